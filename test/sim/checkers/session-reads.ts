/**
 * Checks that a read's index is consistent with its rows: a read with a higher index never sees a
 * lower counter value.
 */

import { demand } from "./violation.ts";

export interface IndexedRead {
  readonly key: number;
  readonly value: number;
  readonly index: number;
}

export class SessionReads {
  readonly #reads = new Map<number, IndexedRead[]>();

  add(read: IndexedRead): void {
    const others = this.#reads.get(read.key) ?? [];
    const goesBack = (from: IndexedRead, to: IndexedRead) =>
      from.index <= to.index && from.value > to.value;
    const other = others.find((one) => goesBack(one, read) || goesBack(read, one));
    demand(other === undefined, "a read's index covers its rows", () => {
      return `counter ${read.key} was ${read.value} at index ${read.index}, and ${other?.value} at ${other?.index}`;
    });
    this.#reads.set(read.key, [...others, read]);
  }
}
