/** The rowids of inserted rows in an optimistic transaction, until its commit makes them final. */

import { inspect } from "node:util";
import type { StatementResult } from "../../sql/result.ts";
import type { IntegerMode } from "../../sql/value.ts";
import type { Rowid } from "../../wire/result-codec.ts";
import { toInteger } from "../../wire/value-codec.ts";

/** Values of last_insert_rowid() after a step. Another transaction may change them, unless the function has read one. */
export class Rowids {
  #values: readonly Rowid[] = [];
  #isRead = false;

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

  /** These values are final. */
  commit(values: readonly Rowid[]): void {
    this.#values = values;
  }

  /** Replaces `lastInsertRowid` of each result by a getter that notes when it is read. Call it before the caller has them. */
  watch(results: readonly StatementResult[], integers: IntegerMode): void {
    for (const [at, result] of results.entries()) {
      const get = (): number | bigint => {
        this.#isRead = true;
        return toInteger(this.#values[at] ?? 0, integers);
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
