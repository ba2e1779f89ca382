/**
 * Keeps a rename from lowering an AUTOINCREMENT counter. A rewind leaves rows in sqlite_sequence
 * for tables that do not exist yet. If another table takes such a name, SQLite uses the first of
 * the two rows.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { quoteText } from "../../../model/tokenizer.ts";

const HAS_COUNTERS = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_sequence'";
const UNUSED = `SELECT rowid FROM main.sqlite_sequence
  WHERE name NOT IN (SELECT name FROM main.sqlite_schema WHERE name NOT NULL)`;
const HIDDEN = `SELECT later.name, later.seq FROM main.sqlite_sequence first, main.sqlite_sequence later
  WHERE first.rowid = ? AND later.name = first.name AND later.rowid > first.rowid AND later.seq > first.seq`;

/** Call this before a rename. @returns the check to make after it, or null if none is needed */
export function beforeRename(database: Database): (() => void) | null {
  if (database.prepare(HAS_COUNTERS).get() === undefined) return null;
  const unused = database.prepare(UNUSED).pluck().all();
  if (unused.length === 0) return null;
  return () => {
    const hidden = database.prepare<[unknown], [string, bigint]>(HIDDEN).raw();
    for (const [name, id] of unused.flatMap((rowid) => hidden.all(rowid)))
      throw new BalsaError(
        "REFUSED",
        `the renamed table would hand out AUTOINCREMENT ids again, because sqlite_sequence has a ` +
          `lower counter for its new name: first run UPDATE sqlite_sequence SET seq = ${id} WHERE name = ${quoteText(`${name}`)}`,
      );
  };
}
