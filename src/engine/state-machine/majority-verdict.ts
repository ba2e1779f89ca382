/**
 * Tracks entries that are applied under a majority verdict (docs/decisions/repair.md#when-the-leader-was-wrong).
 *
 * If an entry has different effects on its leader than on a majority of the nodes, a later entry (the verdict) records the
 * majority's result. From the disputed entry up to the verdict, only the verdict's digest is checked.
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

/** Holds the active verdict and the last applied verdict. */
export class VerdictState {
  /** The last applied verdict, which is stored in the database file. */
  applied: Verdict | null = null;
  #verdict: Verdict | null = null;

  begin(verdict: Verdict): void {
    this.#verdict = verdict;
  }

  /** Returns the positions of the entries that the verdict covers, as the range from ≤ position < to. */
  rangeIn(entries: readonly Entry[]): { readonly from: number; readonly to: number } {
    const verdict = this.#verdict;
    if (verdict === null) return { from: entries.length, to: entries.length };
    const { index, at } = verdict;
    const before = entries.filter((entry) => entry.index < index).length;
    return { from: before, to: entries.filter((entry) => entry.index < at).length };
  }

  covers(index: LogIndex): boolean {
    return this.#verdict !== null && index >= this.#verdict.index && index < this.#verdict.at;
  }

  /** Returns the verdict that covers this entry. */
  at(index: LogIndex): Verdict {
    const verdict = this.#verdict;
    invariant(verdict !== null && this.covers(index), "under a verdict");
    return verdict;
  }

  /** Returns a mismatch if this entry cannot be applied because the disputed entry was not applied under the verdict. */
  problem(index: LogIndex): DigestMismatch | null {
    const verdict = this.at(index);
    return index === verdict.index ? null : this.check(verdict, index);
  }

  /**
   * Returns null if this node's result for the disputed entry matches the verdict. Otherwise, returns a mismatch for entry
   * `at`.
   */
  check(verdict: LoggedVerdict, at: LogIndex): DigestMismatch | null {
    const { applied } = this;
    const { index, digest } = verdict;
    if (applied !== null && applied.index === index && isSame(applied, verdict)) return null;
    const detail = `entry ${index} was applied here with its leader's effects, not with the majority's`;
    return { index: at, expected: digest, found: 0, detail };
  }
}

/** Compares two effects by digest, or by `detail` if they have no digest. */
export function isSame(one: EntryEffect, other: EntryEffect): boolean {
  return one.digest === other.digest && (one.digest !== 0 || one.detail === other.detail);
}

/** Returns null if the entry's effects match the verdict. `difference` is null if they matched those on the original leader. */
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

// --- codecs for entries that a node proposes without its state machine -----------------------------------------------

export const verdictCodec: VerdictCodec = {
  encode: (verdict, database) => encodeNodeAction({ kind: "verdict", verdict }, database),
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

/** Decodes a node action. Returns null for other entries, including undecodable ones, which fail later when applied. */
function read({ kind, payload }: Entry): NodeAction | null {
  if (kind !== "command") return null;
  try {
    return decodeNodeAction(payload);
  } catch {
    return null;
  }
}
