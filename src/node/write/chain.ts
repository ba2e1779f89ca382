/**
 * Proposes the entries of a large transaction, a few at a time, so that heartbeats and reads
 * continue (docs/decisions/writes.md#large-transactions).
 *
 * The entries must be consecutive. No other write is proposed in between, and after an entry of the
 * node itself, such as a membership change, the chain starts again.
 */

import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { invariant } from "../../std/invariant.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

/** Maximum number of a chain's entries that wait for a majority or for this node's disk. */
const WINDOW = 4;

export class Chain {
  /** The last entry that has been proposed, or null if there is none. */
  last: EntryId | null = null;
  /**
   * Set this to false when the writer that executed the transaction is gone, because its successor
   * may apply an entry that the transaction has not seen.
   */
  mayRestart = true;
  readonly #raft: Pick<RaftLoop, "propose" | "status">;
  readonly #payloads: readonly Uint8Array[];
  /** The entry that the chain follows, and how many entries of the chain come after it. */
  #before: LogIndex;
  #count = 0;

  constructor(raft: Pick<RaftLoop, "propose" | "status">, payloads: readonly Uint8Array[]) {
    this.#raft = raft;
    this.#payloads = payloads;
    this.#before = raft.status().lastIndex;
  }

  /**
   * Proposes the entries that fit in the window.
   * @param stored the last entry that is committed and durable on this node
   * @returns the chain's last entry once that is proposed. An `interrupted` chain has no effect
   */
  advance(stored: LogIndex): EntryId | "waiting" | "interrupted" {
    const { lastIndex } = this.#raft.status();
    if (lastIndex !== this.#before + this.#count) {
      if (!this.mayRestart) return "interrupted";
      [this.#before, this.#count] = [lastIndex, 0];
    }
    while (this.#before + this.#count - stored < WINDOW) {
      const proposed = this.#raft.propose(this.#payloads[this.#count] as Uint8Array);
      if (proposed.kind !== "accepted") {
        // Any other refusal is temporary, or is followed by the end of this node's leadership.
        invariant(proposed.reason !== "tooLarge", "a part fits in a log entry");
        break;
      }
      this.last = proposed.last;
      this.#count += 1;
      if (this.#count === this.#payloads.length) return proposed.last;
    }
    return "waiting";
  }
}
