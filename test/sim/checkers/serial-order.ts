/**
 * Checks that transactions are serializable: each transaction's reads must match its position in
 * the order of rows.
 *
 * Every write adds a row and increments a counter, so a counter's value equals the number of
 * earlier rows for that counter.
 */

import { demand } from "./violation.ts";

interface Attempt {
  readonly key: number;
  /** Counters that the transaction has read. */
  readonly seen: ReadonlyMap<number, number>;
}

const NOTHING: Attempt["seen"] = new Map();

export class SerialOrder {
  readonly #attempts = new Map<number, Attempt>();

  attempted(key: number, row: number, seen = NOTHING): void {
    this.#attempts.set(row, { key, seen });
  }

  /** `rows` lists the rows of a node's database in insertion order. */
  check(node: number, rows: Iterable<number>): void {
    const counters = new Map<number, number>();
    for (const row of rows) {
      const attempt = this.#attempts.get(row);
      if (attempt === undefined) continue;
      for (const [key, value] of attempt.seen) {
        const expected = counters.get(key) ?? 0;
        demand(value === expected, "transactions are serializable", () => {
          return `row ${row} on node ${node}: counter ${key} was ${expected}, its transaction read ${value}`;
        });
      }
      counters.set(attempt.key, (counters.get(attempt.key) ?? 0) + 1);
    }
  }
}
