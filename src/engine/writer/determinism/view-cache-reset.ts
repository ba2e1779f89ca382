/**
 * Discards the state that SQLite stores on a view when it compiles a statement, before a statement
 * that could depend on it.
 *
 * That state depends on what each node has compiled, including reads and failed requests
 * (docs/decisions/execution.md#determinism).
 */

import type { Database } from "better-sqlite3";
import { isCompileError } from "../../shared/hazards/column-names.ts";
import { connectionUseOf } from "../../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import { intersects, type SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { countsChanges } from "../../shared/statement/statement-rules.ts";

/** Forces SQLite to reload its schema by rolling back a schema change. */
export const RELOAD_SCHEMA = `
  SAVEPOINT balsa_reload;
  CREATE TEMP TABLE balsa_reload(value);
  ROLLBACK TO balsa_reload;
  RELEASE balsa_reload;
`;
/** Compiling any DROP makes SQLite forget the columns of all views. This is never executed. */
const FORGET_VIEW_COLUMNS = "DROP TABLE IF EXISTS main.balsa_meta";

export class ViewCacheReset {
  readonly #database: Database;
  readonly #hasInvalidView = new WeakMap<SchemaFacts, boolean>();

  constructor(database: Database) {
    this.#database = database;
  }

  /** Discards all state. SQLite then recompiles each prepared statement when it next runs. */
  reload(): void {
    this.#database.exec(RELOAD_SCHEMA);
  }

  /**
   * Discards only the columns, which is cheaper. They are all that a query of a view depends on.
   */
  forgetColumns(): void {
    this.#database.prepare(FORGET_VIEW_COLUMNS);
  }

  /**
   * Whether a statement updates or deletes from a view, even through triggers or foreign keys. Such
   * a statement uses the view's row estimate, which queries overwrite, and its column affinities,
   * which outlive the columns and can then crash SQLite.
   */
  isChangedBy(prepared: PreparedStatement, { viewTriggers }: SchemaFacts): boolean {
    if (viewTriggers.size === 0 || !countsChanges(prepared)) return false;
    return intersects(connectionUseOf(this.#database, prepared).triggers, viewTriggers);
  }

  /**
   * Whether a view may compile only because of an earlier statement. SQLite keeps the columns even
   * if their collation is unknown, or if they refer to the row of the trigger that it was
   * compiling.
   */
  hasInvalidView(facts: SchemaFacts): boolean {
    if (facts.suspectViews.length === 0) return false;
    const found = this.#hasInvalidView.get(facts) ?? !this.#allCompile(facts.suspectViews);
    this.#hasInvalidView.set(facts, found);
    return found;
  }

  #allCompile(views: readonly string[]): boolean {
    const columns = this.#database.prepare("SELECT 1 FROM temp.pragma_table_xinfo(?, 'main')");
    this.forgetColumns();
    try {
      for (const view of views) columns.all(view);
      return true;
    } catch (error) {
      if (isCompileError(error)) return false;
      throw error;
    }
  }
}
