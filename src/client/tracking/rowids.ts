/**
 * Tracks the provisional rowids of the rows that a transaction inserts. A replay can change them
 * until the commit.
 */

import { inspect } from "node:util";
import type { StatementResult } from "../../model/result.ts";
import type { IntegerMode } from "../../model/value.ts";
import type { Rowid } from "../../wire/result-codec.ts";
import { toInteger } from "../../wire/value-codec.ts";

/**
 * Values of last_insert_rowid() after a step. Another transaction may change them, unless the
 * function has read any of them.
 */
export class StepRowids {
  #values: readonly Rowid[];
  #isRead = false;

  constructor(values: readonly Rowid[]) {
    this.#values = values;
  }

  /** The value after the step's last statement. Reading it here does not pin it. */
  get last(): Rowid {
    return this.#values.at(-1) ?? 0;
  }

  /** @returns false if the function has already read different values */
  update(values: readonly Rowid[]): boolean {
    if (this.#isRead) return values.every((value, at) => value === this.#values[at]);
    this.#values = values;
    return true;
  }

  /**
   * Replaces each result's `lastInsertRowid` with a getter that records reads. Call it before the
   * caller sees the results.
   */
  watch(results: readonly StatementResult[], integers: IntegerMode): void {
    for (const [at, result] of results.entries()) {
      // Before the transaction's first insert, the value is 0 and the result carries the
      // connection's rowid.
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

/**
 * Sets a property to the result's `lastInsertRowid`. A provisional rowid is not read until that
 * property is.
 */
export function withRowid<T extends object>(
  target: T,
  key: string,
  result: Pick<StatementResult, "lastInsertRowid">,
  convert = (rowid: Rowid): Rowid => rowid,
): T {
  const get = () => convert(result.lastInsertRowid);
  if (!(inspect.custom in result)) {
    (target as Record<string, Rowid>)[key] = get();
    return target;
  }
  const set = (value: unknown) => Object.defineProperty(target, key, { value, writable: true });
  return Object.defineProperties(target, {
    [key]: { get, set, enumerable: true, configurable: true },
    [inspect.custom]: { value: withValues },
  });
}

/** Makes `console.log` print the rowid instead of `[Getter]`. */
function withValues(this: object): object {
  return Array.isArray(this) ? [...this] : { ...this };
}
