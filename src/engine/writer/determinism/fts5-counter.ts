/**
 * Keeps FTS5's count of buffered rows the same on every node.
 *
 * The count is stored in the index of a `contentless_delete` table, and decides when that index is
 * merged. A flush does not reset it if the rows had no words, but a rollback or a new connection
 * does, and those differ between nodes.
 */

import type { Database } from "better-sqlite3";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";

/** The savepoint flushes FTS5's buffer, and the rollback resets the count. */
const RESET = "SAVEPOINT balsa_fts5; ROLLBACK TO balsa_fts5; RELEASE balsa_fts5";
/** Setting a flag expires all prepared statements, even if its value stays the same. */
const EXPIRE_STATEMENTS = "PRAGMA reverse_unordered_selects = OFF";

export class Fts5Counter {
  readonly #database: Database;

  constructor(database: Database) {
    this.#database = database;
  }

  /** Call this after each successful request or transaction step. */
  afterRequest(facts: SchemaFacts): void {
    this.#run(RESET, facts);
  }

  /**
   * Call this after each statement that changes the schema. Otherwise, any statement that FTS5
   * happens to have cached would start, notice the change and roll back, which resets the count.
   */
  afterSchemaChange(facts: SchemaFacts): void {
    this.#run(EXPIRE_STATEMENTS, facts);
  }

  #run(sql: string, facts: SchemaFacts): void {
    if (facts.hasContentlessDelete) this.#database.exec(sql);
  }
}
