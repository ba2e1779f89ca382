/** Measures how long log entries have been waiting to be uploaded. */

import type { LogIndex } from "../../raft/entry.ts";

/** Records that all entries up to `index` had been applied by `atMs`. */
interface Mark {
  readonly index: LogIndex;
  readonly atMs: number;
}

/**
 * Marks are thinned out beyond this count, which bounds memory use when the archive is unreachable
 * for days.
 */
const MARKS_MAX = 1_000;

export class PendingAge {
  #marks: Mark[] = [];
  #archived: LogIndex = 0;

  /** Records that the node has applied all entries up to `index`. */
  applied(index: LogIndex, nowMs: number): void {
    if (index <= Math.max(this.#archived, this.#marks.at(-1)?.index ?? 0)) return;
    this.#marks.push({ index, atMs: nowMs });
    if (this.#marks.length <= MARKS_MAX) return;
    // Keep the first mark, because it determines the age.
    this.#marks = this.#marks.filter((_, at) => at === 0 || at % 2 === 1);
  }

  archived(index: LogIndex): void {
    // If objects were lost, `index` moves backward and the entries after it count as new.
    this.#archived = index;
    this.#marks = this.#marks.filter((mark) => mark.index > index);
  }

  /** Returns the age of the oldest unarchived entry, or 0 if there is none. */
  ageMs(nowMs: number): number {
    const [oldest] = this.#marks;
    return oldest === undefined ? 0 : nowMs - oldest.atMs;
  }
}
