/**
 * The databases that are moving to or from this cluster, or have left it. The table is in
 * catalog.db.
 */

import type { Database } from "better-sqlite3";
import { noSuchDatabase } from "../../../model/databases.ts";
import type { BalsaError } from "../../../model/errors.ts";
import { type MoveRecord, moveError } from "../../../model/moves.ts";
import type { MovedToken } from "../../../wire/generated/messages.ts";

const MOVE_SCHEMA = `CREATE TABLE IF NOT EXISTS balsa_move(
  name TEXT NOT NULL,
  ticket TEXT NOT NULL,
  record TEXT NOT NULL,
  tokens TEXT NOT NULL,
  PRIMARY KEY (name, ticket)
) WITHOUT ROWID`;

/**
 * Reads and writes the table through a connection to catalog.db, in that connection's transaction.
 */
export class MoveTable {
  readonly #database: Database;

  constructor(database: Database) {
    this.#database = database;
  }

  all(): MoveRecord[] {
    return this.#select("record", "true");
  }

  leaving(): MoveRecord[] {
    return this.#select("record", "record ->> 'state' = 'leaving'");
  }

  /** Returns at most one record that is leaving or has left, and any number that are arriving. */
  of(name: string): MoveRecord[] {
    return this.#select("record", "name = ? AND record ->> 'state' != 'arrived'", name);
  }

  /** Returns the tokens that an arriving database brings along. */
  tokensOf({ name, ticket }: MoveRecord): MovedToken[] {
    return this.#select<MovedToken[]>("tokens", "name = ? AND ticket = ?", name, ticket).flat();
  }

  /** Builds the error for a name that is not in the catalog. */
  missing(name: string): BalsaError {
    const records = this.of(name);
    const record = records.find(({ state }) => state === "left") ?? records[0];
    return record === undefined ? noSuchDatabase(name) : moveError(record);
  }

  put(record: MoveRecord, tokens: readonly MovedToken[] = []): void {
    this.#database.exec(MOVE_SCHEMA);
    this.#database
      .prepare("INSERT OR REPLACE INTO main.balsa_move VALUES (?, ?, ?, ?)")
      .run(record.name, record.ticket, JSON.stringify(record), JSON.stringify(tokens));
  }

  remove({ name, ticket }: MoveRecord): void {
    this.#database
      .prepare("DELETE FROM main.balsa_move WHERE name = ? AND ticket = ?")
      .run(name, ticket);
  }

  #select<T>(column: string, where: string, ...args: string[]): T[] {
    const exists = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_move'";
    if (this.#database.prepare(exists).get() === undefined) return [];
    const select = this.#database.prepare<string[], string>(
      `SELECT ${column} FROM main.balsa_move WHERE ${where}`,
    );
    return select
      .pluck()
      .all(...args)
      .map((json) => JSON.parse(json) as T);
  }
}
