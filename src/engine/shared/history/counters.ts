/** Reads the AUTOINCREMENT counters, for a rewind and for the replay that it runs. */

import type { Database } from "better-sqlite3";

/** The name of a table, and the last id that it has handed out. */
export type Counter = readonly [table: string, id: bigint];

export const HAS_COUNTERS = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_sequence'";
export const COUNTERS = `SELECT CAST(name AS TEXT), CAST(seq AS INTEGER) FROM main.sqlite_sequence
  WHERE name NOT NULL AND seq NOT NULL`;

export function readCounters(database: Database): Counter[] {
  if (database.prepare(HAS_COUNTERS).get() === undefined) return [];
  return database.prepare<[], Counter>(COUNTERS).raw().safeIntegers().all();
}
