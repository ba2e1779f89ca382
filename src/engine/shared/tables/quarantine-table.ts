/**
 * The databases that are out of service on this node, and the log entries that their files lack
 * (docs/decisions/repair.md#quarantine). catalog.ts creates both tables. They are not replicated.
 */

import type { Database } from "better-sqlite3";
import type { Fault } from "../../../model/quarantine.ts";
import type { Entry, LogIndex } from "../../../raft/entry.ts";

export const QUARANTINE_SCHEMA = `
  CREATE TABLE balsa_quarantine(id INTEGER PRIMARY KEY, fault TEXT NOT NULL);
  CREATE TABLE balsa_saved_entry(
    log_index INTEGER PRIMARY KEY,
    id INTEGER NOT NULL,
    term INTEGER NOT NULL,
    payload BLOB NOT NULL
  )`;

/** The number of a database's saved entries, and their lowest and highest index. */
export interface SavedRange {
  readonly count: number;
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/**
 * Works in the transaction of a connection to the file with the catalog, which must list the
 * database.
 */
export class QuarantineTable {
  readonly #database: Database;

  constructor(database: Database) {
    this.#database = database;
  }

  /** Takes a database out of service, or replaces its fault. `CatalogRow.fault` reads it. */
  set(id: number, fault: Fault): void {
    this.#prepare("REPLACE INTO main.balsa_quarantine VALUES (?, ?)").run(
      id,
      JSON.stringify(fault),
    );
  }

  /** Returns a database to service, and deletes its saved entries. */
  clear(id: number): void {
    for (const table of ["balsa_quarantine", "balsa_saved_entry"])
      this.#erasing(`DELETE FROM main.${table} WHERE id = ?`, id);
  }

  save(id: number, { index, term, payload }: Entry): void {
    const insert = "INSERT OR IGNORE INTO main.balsa_saved_entry VALUES (?, ?, ?, ?)";
    this.#erasing(insert, index, id, term, payload);
  }

  /** Yields the saved entries after an index, in log order. */
  *saved(id: number, after: LogIndex): Generator<Entry> {
    const next = this.#prepare<Entry>(
      `SELECT log_index AS "index", term, 'command' AS kind, payload FROM main.balsa_saved_entry
       WHERE id = ? AND log_index > ? ORDER BY log_index LIMIT 1`,
    );
    for (let entry = next.get(id, after); entry !== undefined; entry = next.get(id, entry.index))
      yield entry;
  }

  /** Returns null if there are no saved entries after the index. */
  savedRange(id: number, after: LogIndex): SavedRange | null {
    const range = this.#prepare<SavedRange>(
      `SELECT count(*) AS count, min(log_index) AS first, max(log_index) AS last FROM main.balsa_saved_entry
       WHERE id = ? AND log_index > ?`,
    ).get(id, after);
    return range === undefined || range.count === 0 ? null : range;
  }

  /**
   * Zeroes the space that a statement frees, so that no saved entry outlasts a drop. Inserts free
   * space in page splits.
   */
  #erasing(sql: string, ...args: unknown[]): void {
    this.#database.pragma("secure_delete = ON");
    try {
      this.#prepare(sql).run(args);
    } finally {
      this.#database.pragma("secure_delete = OFF");
    }
  }

  #prepare<Row>(sql: string) {
    return this.#database.prepare<unknown[], Row>(sql).safeIntegers(false);
  }
}
