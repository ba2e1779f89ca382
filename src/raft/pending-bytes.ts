/** Tracks the sizes of entries that are waiting to be acknowledged, committed or applied. */

import type { LogIndex } from "./entry.ts";

/** The arrays are compacted once this many slots at the front are unused. */
const FREE_MAX = 1024;

export class PendingBytes {
  /** The last index of each message or batch, in ascending order starting at #head. */
  readonly #lasts: number[] = [];
  readonly #sizes: number[] = [];
  #head = 0;
  #total = 0;

  get count(): number {
    return this.#lasts.length - this.#head;
  }

  /** The total size in bytes. */
  get total(): number {
    return this.#total;
  }

  add(last: LogIndex, bytes: number): void {
    this.#lasts.push(last);
    this.#sizes.push(bytes);
    this.#total += bytes;
  }

  /** Removes everything up to `index`. */
  releaseThrough(index: LogIndex): void {
    while (this.#head < this.#lasts.length && (this.#lasts[this.#head] ?? 0) <= index) {
      this.#total -= this.#sizes[this.#head] ?? 0;
      this.#head++;
    }
    if (this.#head === this.#lasts.length) this.clear();
    else if (this.#head > FREE_MAX) {
      this.#lasts.splice(0, this.#head);
      this.#sizes.splice(0, this.#head);
      this.#head = 0;
    }
  }

  clear(): void {
    this.#lasts.length = 0;
    this.#sizes.length = 0;
    this.#head = 0;
    this.#total = 0;
  }
}
