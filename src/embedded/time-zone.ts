/** SQLite's time zone on the application's thread, for `node.local` and for `localReads`. */

import Database from "better-sqlite3";
import { Hooks, REAL_TIME } from "../engine/shared/sqlite/hooks.ts";

let clock: Hooks | undefined;

/**
 * Makes UTC the local time zone, as in a reader process. Turn it off before the application's own
 * code runs.
 */
export function useUtc(isOn: boolean): void {
  clock ??= new Hooks(new Database(":memory:"));
  clock.setClock(isOn ? REAL_TIME : null);
}

export function inUtc<T>(read: () => T): T {
  useUtc(true);
  try {
    return read();
  } finally {
    useUtc(false);
  }
}
