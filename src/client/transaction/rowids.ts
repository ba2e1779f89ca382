/** The rowids of inserted rows in an optimistic transaction, until its commit makes them final. */

import type { StatementResult } from "../../sql/result.ts";
import type { IntegerMode } from "../../sql/value.ts";
import type { Rowid } from "../../wire/result-codec.ts";
import { toInteger } from "../../wire/value-codec.ts";

/** Values of last_insert_rowid() after a step. Another transaction may change them, unless the function has read one. */
export class Rowids {
  #values: readonly Rowid[] = [];
  #isRead = false;
  #watched: readonly StatementResult[] = [];
  #integers: IntegerMode = "auto";

  /** For the next replay: those that must stay the same. */
  get fixed(): readonly Rowid[] {
    return this.#isRead ? this.#values : [];
  }

  /** @returns false if the function has read other values */
  update(values: readonly Rowid[]): boolean {
    if (this.#isRead) return values.every((value, at) => value === this.#values[at]);
    this.#values = values;
    return true;
  }

  /** These values are final: the results become plain objects. */
  commit(values: readonly Rowid[]): void {
    this.#values = values;
    for (const [at, result] of this.#watched.entries()) {
      const rowid = values[at] ?? 0;
      // The function has committed: it must not fail because of a rowid that is too large for its type of integers.
      if (typeof rowid === "bigint" && this.#integers === "number") continue;
      const value = toInteger(rowid, this.#integers);
      Object.defineProperty(result, "lastInsertRowid", { value, writable: true });
    }
  }

  /** Replaces `lastInsertRowid` of each result by a property that notes when it is read. */
  watch(results: readonly StatementResult[], integers: IntegerMode): void {
    this.#watched = results;
    this.#integers = integers;
    for (const [at, result] of results.entries()) {
      const get = (): number | bigint => {
        this.#isRead = true;
        return toInteger(this.#values[at] ?? 0, integers);
      };
      Object.defineProperty(result, "lastInsertRowid", {
        get,
        enumerable: true,
        configurable: true,
      });
    }
  }
}
