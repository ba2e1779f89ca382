/**
 * Checks the chains of large transactions: the parts directly precede their last entry in one term,
 * and no node commits its files or installs a snapshot inside a chain that is ever finished.
 */

import type { Entry, EntryId, LogIndex } from "../../../src/raft/entry.ts";
import { decodeCommand, isPart, partCountOf } from "../../../src/wire/log-codec.ts";
import type { Checker, NodeView } from "./view.ts";
import { demand } from "./violation.ts";

export class WholeChains implements Checker {
  finished = 0;
  unfinished = 0;
  /** The parts at the end of the committed log. */
  #parts: EntryId[] = [];
  readonly #inside = new Set<LogIndex>();
  /** What a node has done at an index. */
  readonly #stops = new Map<LogIndex, string>();

  /** Call this once for each committed entry, in log order. */
  committed({ index, term, kind, payload }: Entry): void {
    if (kind === "command" && isPart(payload)) return void this.#parts.push({ index, term });
    const parts = this.#parts.splice(0);
    const count = kind === "command" ? partCountOf(decodeCommand(payload).action) : 0;
    if (count === 0 && parts.length > 0) this.unfinished += 1;
    if (count === 0) return;
    const isWhole = parts.length === count && parts.every((part) => part.term === term);
    demand(isWhole, "a chain is complete", () => `entry ${index} follows ${parts.length} parts`);
    this.finished += 1;
    for (const part of parts) {
      this.#inside.add(part.index);
      this.#check(part.index);
    }
  }

  applied({ id }: NodeView, index: LogIndex): void {
    this.#stopped(index, `node ${id} has committed its files`);
  }

  installing({ id }: NodeView, { index }: EntryId): void {
    this.#stopped(index, `node ${id} has installed a snapshot`);
  }

  #stopped(index: LogIndex, what: string): void {
    this.#stops.set(index, what);
    this.#check(index);
  }

  #check(index: LogIndex): void {
    const what = this.#inside.has(index) ? this.#stops.get(index) : undefined;
    demand(what === undefined, "no file lies inside a chain", () => `${what} at ${index}`);
  }
}
