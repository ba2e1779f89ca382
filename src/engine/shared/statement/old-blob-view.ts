/**
 * Keeps the view `db_blob_value` of releases before 0.5.0 from giving NULL for a large blob, until
 * an upload replaces it. Readers substitute the current query, and
 * hazards/old-blob-data.ts refuses any other use.
 */

import type { Database } from "better-sqlite3";
import { BLOB_QUERY, BLOB_VIEW_NAME, OLD_LIMIT } from "../../../model/blob-view.ts";
import { withCommonTables } from "./read-only-statement.ts";
import type { StatementShape } from "./statement-shape.ts";

/** NULL without the old view, and otherwise whether another view or a trigger may use it. */
const STATE = `SELECT (
  SELECT EXISTS (SELECT 1 FROM main.sqlite_schema WHERE name != v.name AND sql LIKE '%${BLOB_VIEW_NAME}%')
  FROM main.sqlite_schema AS v WHERE name = '${BLOB_VIEW_NAME}' AND instr(sql, '${OLD_LIMIT}'))`;

type Use = "absent" | "direct" | "indirect";

export class OldBlobView {
  readonly #database: Database;
  /** Null until it is needed under the current schema. */
  #use: Use | null = null;

  constructor(database: Database) {
    this.#database = database;
  }

  schemaChanged(): void {
    this.#use = null;
  }

  /** Shadows the view in a reader's text. That misses `main.db_blob_value`, and other views. */
  shadowIn(text: string, shape: StatementShape): string {
    const isQuery = shape.verb === "select" || shape.verb === "with";
    if (!isQuery || !shape.names.has(BLOB_VIEW_NAME) || this.#currentUse() === "absent")
      return text;
    return withCommonTables(text, `${BLOB_VIEW_NAME} AS NOT MATERIALIZED (${BLOB_QUERY})`);
  }

  /** Whether the statement may use the old view, also through another view or a trigger. */
  mayBeUsedBy({ pragma, explain, changesSchema, names, strings }: StatementShape): boolean {
    if (pragma !== null || explain || (changesSchema && !names.has("select"))) return false;
    const use = this.#currentUse();
    const isNamed = names.has(BLOB_VIEW_NAME) || strings.has(BLOB_VIEW_NAME);
    return use === "indirect" || (use === "direct" && isNamed);
  }

  #currentUse(): Use {
    if (this.#use !== null) return this.#use;
    const isShared = this.#database.prepare(STATE).pluck().get();
    this.#use = isShared === null ? "absent" : Number(isShared) === 1 ? "indirect" : "direct";
    return this.#use;
  }
}
