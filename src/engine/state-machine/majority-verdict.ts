/**
 * Entries that are applied under a majority's verdict (docs/decisions/divergence.md).
 *
 * If the effects of an entry differ on its leader from those on a majority of the nodes, a later entry, the verdict, says so.
 * From the first of these entries up to the second, no digest counts but the verdict's own.
 */

import type {
  ContentCodec,
  DigestMismatch,
  EntryEffect,
  Verdict,
  VerdictCodec,
} from "../../ports/engine.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import { invariant } from "../../std/invariant.ts";
import type { LoggedVerdict } from "../../wire/generated/messages.ts";
import { decodeNodeAction, encodeNodeAction, type NodeAction } from "../../wire/log-codec.ts";

/** The verdict in force, and the last one that was applied. */
export class VerdictState {
  /** The last applied verdict, which the database file contains. */
  applied: Verdict | null = null;
  #verdict: Verdict | null = null;

  begin(verdict: Verdict): void {
    this.#verdict = verdict;
  }

  /** Positions of the entries that are under the verdict: from ≤ position < to. */
  rangeIn(entries: readonly Entry[]): { readonly from: number; readonly to: number } {
    const verdict = this.#verdict;
    if (verdict === null) return { from: entries.length, to: entries.length };
    const { index, at } = verdict;
    const before = entries.filter((entry) => entry.index < index).length;
    return { from: before, to: entries.filter((entry) => entry.index < at).length };
  }

  /** The verdict that this entry is under. */
  at(index: LogIndex): Verdict {
    const verdict = this.#verdict;
    invariant(verdict !== null && index >= verdict.index && index < verdict.at, "under a verdict");
    return verdict;
  }

  /** Why this entry cannot be applied: the entry before it that began the verdict was not applied under it. */
  problem(index: LogIndex): DigestMismatch | null {
    const verdict = this.at(index);
    return index === verdict.index ? null : this.check(verdict, index);
  }

  /** Null if the verdict's first entry was applied here as the verdict says. `at`: the entry to report. */
  check(verdict: LoggedVerdict, at: LogIndex): DigestMismatch | null {
    const { applied } = this;
    const { index, digest } = verdict;
    if (applied !== null && applied.index === index && isSame(applied, verdict)) return null;
    const detail = `entry ${index} was applied here with its leader's effects, not with the majority's`;
    return { index: at, expected: digest, found: 0, detail };
  }
}

/** Without a digest, `detail` says what happened. */
function isSame(one: EntryEffect, other: EntryEffect): boolean {
  return one.digest === other.digest && (one.digest !== 0 || one.detail === other.detail);
}

/** Null if the entry had the verdict's effects. `difference`: from its leader's effects; null: it had those. */
export function compare(
  verdict: Verdict,
  difference: DigestMismatch | null,
): DigestMismatch | null {
  const { index, digest: expected } = verdict;
  const detail = "it has its leader's effects here, not the majority's";
  if (difference === null) return { index, expected, found: 0, detail };
  const effect = { digest: difference.found, detail: difference.detail };
  return isSame(verdict, effect) ? null : { ...difference, expected };
}

// --- codecs of the entries that a node proposes without its state machine --------------------------------------------

export const verdictCodec: VerdictCodec = {
  encode: (verdict) => encodeNodeAction({ kind: "verdict", verdict }),
  read: (entry) => {
    const found = read(entry);
    return found?.kind === "verdict" ? { ...found.verdict, at: entry.index } : null;
  },
};

export const contentCodec: ContentCodec = {
  encode: (content) => encodeNodeAction({ kind: "content", content }),
  read: (entry) => {
    const found = read(entry);
    return found?.kind === "content" ? found.content : null;
  },
};

/** Null also for an entry that this program cannot decode: applying it fails later. */
function read({ kind, payload }: Entry): NodeAction | null {
  if (kind !== "command") return null;
  try {
    return decodeNodeAction(payload);
  } catch {
    return null;
  }
}
