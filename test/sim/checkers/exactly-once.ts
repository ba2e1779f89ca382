/**
 * Each write inserts one row with a unique number. This checks that the row exists exactly once if
 * the write was acknowledged, not at all if it was refused, and at most once if its outcome is
 * unknown.
 */

import { demand } from "./violation.ts";

export type RowState = "acknowledged" | "unknown" | "refused";

export class ExactlyOnce {
  readonly #rows = new Map<number, RowState>();

  attempted(row: number): void {
    demand(!this.#rows.has(row), "row numbers are used once", () => `row ${row}`);
    this.#rows.set(row, "unknown");
  }

  acknowledged(row: number): void {
    demand(this.#rows.get(row) === "unknown", "one answer a write", () => `row ${row}`);
    this.#rows.set(row, "acknowledged");
  }

  refused(row: number): void {
    demand(this.#rows.get(row) === "unknown", "one answer a write", () => `row ${row}`);
    this.#rows.set(row, "refused");
  }

  /** `found` is the number of occurrences of each row in a node's database. */
  check(node: number, found: ReadonlyMap<number, number>): void {
    for (const [row, state] of this.#rows) {
      const count = found.get(row) ?? 0;
      demand(count <= 1, "exactly once", () => `row ${row} is ${count} times on node ${node}`);
      const kept = state !== "acknowledged" || count === 1;
      demand(kept, "nothing acknowledged is lost", () => `row ${row} is missing on node ${node}`);
      const refused = state !== "refused" || count === 0;
      demand(refused, "not-applied means not applied", () => `row ${row} is on node ${node}`);
    }
    for (const row of found.keys()) {
      demand(this.#rows.has(row), "nothing is invented", () => `row ${row} on node ${node}`);
    }
  }
}
