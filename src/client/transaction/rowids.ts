/** The rowids of inserted rows in an optimistic transaction, until its commit makes them final. */

import { inspect } from "node:util";
import type { StatementResult } from "../../model/result.ts";
import type { IntegerMode } from "../../model/value.ts";
import type { Rowid } from "../../wire/result-codec.ts";
import { toInteger } from "../../wire/value-codec.ts";

/** Values of last_insert_rowid() after a step. Another transaction may change them, unless the function has read one. */
export class StepRowids {
  #values: readonly Rowid[] = [];
  #isRead = false;

  /** For the next replay: those that must stay the same. */
  get fixed(): readonly Rowid[] {
    return this.#isRead ? this.#values : [];
  }

  /** After the step's last statement. Reading it here does not fix it. */
  get last(): Rowid {
    return this.#values.at(-1) ?? 0;
  }

  /** @returns false if the function has read other values */
  update(values: readonly Rowid[]): boolean {
    if (this.#isRead) return values.every((value, at) => value === this.#values[at]);
    this.#values = values;
    return true;
  }

  /** These values are final. */
  commit(values: readonly Rowid[]): void {
    this.#values = values;
  }

  /** Replaces `lastInsertRowid` of each result by a getter that notes when it is read. Call it before the caller has them. */
  watch(results: readonly StatementResult[], integers: IntegerMode): void {
    for (const [at, result] of results.entries()) {
      // Before the transaction's first insert the value is 0, and the result has the rowid of the connection.
      const unset = this.#values[at] === 0 ? result.lastInsertRowid : 0;
      const get = (): number | bigint => {
        this.#isRead = true;
        return toInteger(this.#values[at] || unset, integers);
      };
      Object.defineProperties(result, {
        lastInsertRowid: { get, enumerable: true },
        [inspect.custom]: { value: withValues },
      });
    }
  }
}

/** So that `console.log` prints the rowid instead of `[Getter]`. */
function withValues(this: object): object {
  return { ...this };
}
