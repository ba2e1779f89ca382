/** Measures how long log entries have been waiting for their upload. */

import type { LogIndex } from "../../raft/entry.ts";

/** Entries up to `index` were applied at `atMs` or before. */
interface Mark {
  readonly index: LogIndex;
  readonly atMs: number;
}

/** Older marks are thinned out, so that an archive may be out of reach for days. */
const MARKS_MAX = 1_000;

export class PendingAge {
  #marks: Mark[] = [];
  #archived: LogIndex = 0;

  /** The database contains everything up to `index`. */
  applied(index: LogIndex, nowMs: number): void {
    if (index <= Math.max(this.#archived, this.#marks.at(-1)?.index ?? 0)) return;
    this.#marks.push({ index, atMs: nowMs });
    if (this.#marks.length <= MARKS_MAX) return;
    // The first one stays, because the age is counted from there.
    this.#marks = this.#marks.filter((_, at) => at === 0 || at % 2 === 1);
  }

  archived(index: LogIndex): void {
    // After a loss, `index` is lower than before, and the entries after it count as new.
    this.#archived = index;
    this.#marks = this.#marks.filter((mark) => mark.index > index);
  }

  /** Age of the oldest entry that is not archived; 0: all are. */
  ageMs(nowMs: number): number {
    const [oldest] = this.#marks;
    return oldest === undefined ? 0 : nowMs - oldest.atMs;
  }
}
