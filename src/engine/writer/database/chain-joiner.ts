/**
 * Joins the entries of a large transaction (docs/decisions/writes.md#large-transactions).
 *
 * Its parts are held back until the next other entry shows whether the chain was finished. Since
 * nothing is committed at the index of a part before that, no file, floor or copy ever lies inside
 * a finished chain, and a recovery always reads a chain from its start.
 */

import type { Entry, LogIndex } from "../../../raft/entry.ts";
import { NO_BYTES } from "../../../wire/codec.ts";
import type { LoggedStep, TransactionAction } from "../../../wire/generated/messages.ts";
import { decodeCommand, isPart, partCountOf, stepsOfPart } from "../../../wire/log-codec.ts";

/** An entry, with the entries directly before it if it ends a chain. */
export interface WholeEntry extends Entry {
  readonly parts?: readonly Entry[];
}

export class ChainJoiner {
  #held: Entry[] = [];

  /**
   * Takes the next entries, and returns those that can be applied. The parts of an unfinished chain
   * become no-ops.
   */
  join(entries: Iterable<Entry>): WholeEntry[] {
    const whole: WholeEntry[] = [];
    for (const entry of entries) {
      if (entry.kind === "command" && isPart(entry.payload)) {
        // Copy the payload, because the frame's memory will be reused.
        this.#held.push({ ...entry, payload: Buffer.from(entry.payload) });
      } else if (this.#held.length === 0) whole.push(entry);
      else {
        const held = this.#held.splice(0);
        const parts = held.splice(Math.max(0, held.length - wantedBy(entry)));
        for (const part of held) whole.push({ ...part, kind: "noop", payload: NO_BYTES });
        whole.push(parts.length === 0 ? entry : { ...entry, parts });
      }
    }
    return whole;
  }

  /** Like `join`, but reads only as many entries as it needs. */
  *commands(entries: Iterable<Entry>): Generator<WholeEntry> {
    for (const entry of entries) yield* this.join([entry]).filter(({ kind }) => kind === "command");
  }
}

/** An entry that cannot be decoded is reported when it is applied. */
function wantedBy({ kind, payload }: Entry): number {
  try {
    return kind === "command" ? partCountOf(decodeCommand(payload).action) : 0;
  } catch {
    return 0;
  }
}

/** Returns the index that precedes an entry and its parts. */
export function indexBefore({ index, parts }: WholeEntry): LogIndex {
  return index - 1 - (parts?.length ?? 0);
}

/** Returns all steps of a transaction. Each iteration decodes one part at a time. */
export function stepsOf({ parts }: WholeEntry, { steps }: TransactionAction): Iterable<LoggedStep> {
  if (parts === undefined) return steps;
  return {
    *[Symbol.iterator]() {
      for (const { payload } of parts) yield* stepsOfPart(payload);
      yield* steps;
    },
  };
}
