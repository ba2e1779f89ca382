/** Collects the databases that have changed, so that only their live queries run again. */

import { MAIN, tableKey } from "../../../model/databases.ts";

/** Beyond this many changed databases, all live queries run again. */
const NAMES_MAX = 1_024;

export class WrittenDatabases {
  /** Null if there are too many. */
  #names: Set<string> | null = new Set();

  add(name: string): void {
    if (this.#names?.add(name).size === NAMES_MAX) this.#names = null;
  }

  /**
   * Replaces `take` while nothing is watched, so that the first watch does not receive old changes
   * as new ones.
   */
  discard(): null {
    this.#names = new Set();
    return null;
  }

  /**
   * Returns the `tableKey`s of everything that may have changed since the last call, or null if
   * anything may have.
   * @param takeTables does the same for the tables of one database
   */
  take(takeTables: (name: string) => readonly string[] | null): string[] | null {
    const names = this.#names;
    if (names?.size === 0) return [];
    this.#names = new Set();
    if (names === null) return null;
    const keys: string[] = [];
    for (const name of names) {
      const tables = takeTables(name);
      if (name === MAIN && tables === null) return null;
      if (tables === null) keys.push(tableKey(name));
      else if (name === MAIN) keys.push(...tables);
      else keys.push(...["", ...tables].map((table) => tableKey(name, table)));
    }
    return keys;
  }
}
