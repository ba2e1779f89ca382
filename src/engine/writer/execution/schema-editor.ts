/**
 * Executes `UPDATE sqlite_schema`, which migrations send after `PRAGMA writable_schema = ON`
 * (docs/decisions/clients.md#applications).
 *
 * That pragma never reaches SQLite. The client's statement updates a copy of the schema, from which
 * Balsa takes the new text.
 */

import { isDeepStrictEqual } from "node:util";
import Database from "better-sqlite3";
import { BalsaError, SqlError } from "../../../model/errors.ts";
import { switchValueOf } from "../../../model/pragma.ts";
import {
  isOperator,
  onlyStatement,
  quoteName,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import { messageOf } from "../../../std/error-message.ts";
import { refuseStoredRaise } from "../../shared/hazards/column-names.ts";
import { refuseCursorIdAsContent } from "../../shared/hazards/fts5-cursor-id.ts";
import { refuseOverFts5Index } from "../../shared/hazards/fts5-index.ts";
import { refuseSubtypeIndexes } from "../../shared/hazards/index-functions.ts";
import type { UndeclaredNames } from "../../shared/statement/nondeterministic-names.ts";
import type { SchemaReader } from "../../shared/statement/schema-facts.ts";
import { classify, SCHEMA_TABLES } from "../../shared/statement/statement-policy.ts";
import { type StatementShape, shapeOf } from "../../shared/statement/statement-shape.ts";
import type { Quota } from "../request/quota.ts";
import type { RequestProgress } from "../request/request-outcome.ts";
import type { KeySettings } from "./foreign-keys.ts";

interface SchemaEditorParts {
  readonly settings: KeySettings;
  readonly undeclared: UndeclaredNames | null;
  readonly schema: SchemaReader;
  readonly quota: Quota;
}

interface Edit {
  readonly rowid: bigint;
  readonly name: string;
  readonly table: string;
  readonly sql: string;
  readonly isAllowed: bigint | null;
}

/** The copy has neither rowids nor root pages, because they differ between nodes. */
const COPY = `
  CREATE TEMP TABLE balsa_edit (type TEXT, name TEXT, tbl_name TEXT, sql TEXT, balsa_key PRIMARY KEY) WITHOUT ROWID;
  INSERT INTO temp.balsa_edit SELECT type, name, tbl_name, sql, type || name FROM temp.balsa_schema`;
const EDITS = `
  SELECT old.id AS rowid, old.name, old.tbl_name AS "table", new.sql,
    (new.type, new.name, new.tbl_name) = (old.type, old.name, old.tbl_name)
    AND typeof(new.sql) = 'text' AND old.name NOT GLOB 'sqlite_*' AS isAllowed
  FROM temp.balsa_schema AS old LEFT JOIN temp.balsa_edit AS new ON new.balsa_key = old.type || old.name
  WHERE (new.type, new.name, new.tbl_name, new.sql) IS NOT (old.type, old.name, old.tbl_name, old.sql)
  ORDER BY old.type, old.name`;
/** These queries describe how a table's rows are stored. */
const LAYOUT = [
  "SELECT name, pk, hidden FROM temp.pragma_table_xinfo(?, 'main')",
  "SELECT name, origin FROM temp.pragma_index_list(?, 'main') ORDER BY name",
  "SELECT type, wr FROM temp.pragma_table_list(?) WHERE schema = 'main'",
];
const START = /^create\s+(unique\s+)?(table|view|trigger|index)\s+(?:if\s+not\s+exists\s+)?/i;
const REBUILD = "create a new table and copy the rows";

/**
 * SQLite may have seen a corrupt schema, so the transaction ends and the connection is replaced.
 */
export class InvalidSchemaEdit extends BalsaError {}

export function editsSchema({ verb, target, explain }: StatementShape): boolean {
  return verb === "update" && !explain && SCHEMA_TABLES.includes(target ?? "");
}

export function schemaNotWritable(): SqlError {
  return new SqlError("SQLITE_ERROR", "table sqlite_master may not be modified");
}

/** Stores new SQL in rows of sqlite_schema, and makes the connection reload its schema. */
export function rewriteSchema(
  database: Database.Database,
  rows: readonly Pick<Edit, "rowid" | "sql">[],
  notifiesReaders = false,
): void {
  database.unsafeMode(true);
  try {
    database.exec("PRAGMA writable_schema = ON");
    const update = database.prepare("UPDATE main.sqlite_schema SET sql = ? WHERE rowid = ?");
    for (const { sql, rowid } of rows) update.run(sql, rowid);
    if (!notifiesReaders) return;
    const version = Number(database.pragma("main.schema_version", { simple: true }));
    database.exec(`PRAGMA main.schema_version = ${version + 1}`);
  } finally {
    database.unsafeMode(false);
    database.exec("PRAGMA writable_schema = RESET");
  }
}

export class SchemaEditor {
  readonly #database: Database.Database;
  readonly #parts: SchemaEditorParts;

  constructor(database: Database.Database, parts: SchemaEditorParts) {
    this.#database = database;
    this.#parts = parts;
  }

  /**
   * Records `PRAGMA writable_schema` on the leader.
   * @throws BalsaError REFUSED unless the database allows it
   */
  notePragma(
    { pragma }: StatementShape,
    progress: RequestProgress,
    databaseName: string | null,
  ): void {
    if (pragma?.name !== "writable_schema" || pragma.value === null) return;
    const isOn = switchValueOf(pragma) === "on";
    if (isOn && !this.#parts.settings.current.allowWritableSchema) {
      const flag = databaseName === null ? "" : ` --database ${databaseName}`;
      const advice = `use ALTER TABLE, or ask an administrator to run balsa setting allow_writable_schema on${flag}`;
      throw new BalsaError(
        "REFUSED",
        `PRAGMA writable_schema is not allowed in this database: ${advice}`,
      );
    }
    progress.isSchemaWritable = isOn;
  }

  /**
   * If this throws, the caller must roll back and reload the schema.
   *
   * @param isNew false for a log entry, which its leader has checked
   * @param run executes the client's statement on the copy
   * @returns the tables that the edited objects belong to
   */
  edit(update: StatementShape, isNew: boolean, run: (shape: StatementShape) => void): string[] {
    const database = this.#database;
    const checkSize = this.#parts.quota.beforeSchemaChange(database);
    database.exec(COPY);
    run(onCopy(update));
    const edits = database.prepare<[], Edit>(EDITS).all().map(inStoredForm);
    database.exec("DROP TABLE temp.balsa_edit");
    const layouts = new Map(
      isNew ? edits.map((edit) => [edit.table, this.#checkBefore(edit)]) : [],
    );
    rewriteSchema(database, edits, true);
    this.#parts.schema.invalidate();
    // The integrity check misses the surplus entries of a partial index.
    const reindex = () => {
      const tables = [...new Set(edits.map((edit) => edit.table))];
      for (const table of tables) database.exec(`REINDEX main.${quoteName(table)}`);
      return tables;
    };
    if (!isNew) return reindex();
    try {
      checkSize();
      for (const [table, layout] of layouts) this.#checkAfter(table, layout, edits);
      const { facts } = this.#parts.schema;
      refuseOverFts5Index(facts);
      refuseCursorIdAsContent(database, facts);
      refuseSubtypeIndexes(database);
      return reindex();
    } catch (error) {
      const message = `the edited schema is invalid, so its transaction was rolled back: ${messageOf(error)}`;
      throw new InvalidSchemaEdit("REFUSED", message);
    }
  }

  /** @returns the layout of the object's table, or null for a view */
  #checkBefore({ name, table, sql, isAllowed }: Edit): unknown {
    const [[type] = []] = this.#rows(
      "SELECT type FROM temp.pragma_table_list(?) WHERE schema = 'main'",
      table,
    );
    const refused = (why: string) => new BalsaError("REFUSED", `${name} cannot be edited: ${why}`);
    if (isAllowed !== 1n || (type !== "table" && type !== "view"))
      throw refused(
        "writable_schema can change only the sql column of your own tables, indexes, views and triggers",
      );
    const statement = onlyStatement(sql);
    if (!/^CREATE (TABLE|VIEW|TRIGGER|(UNIQUE )?INDEX)\b/i.test(sql))
      throw refused("its sql must be a CREATE statement");
    const shape = shapeOf(statement);
    classify(shape, "write", this.#parts.undeclared);
    refuseStoredRaise(shape);
    if (type === "view") return null;
    // The integrity check does not compare such a column with its expression.
    if (
      this.#rows("SELECT 1 FROM temp.pragma_table_xinfo(?, 'main') WHERE hidden = 3", name).length >
      0
    )
      throw refused(`it has a stored generated column; ${REBUILD}`);
    return this.#layoutOf(table);
  }

  #checkAfter(table: string, layout: unknown, edits: readonly Edit[]): void {
    const definitions = this.#rows(
      `SELECT sql FROM main.sqlite_schema WHERE tbl_name = ? COLLATE NOCASE AND sql NOT NULL
       ORDER BY type IN ('index', 'trigger')`,
      table,
    );
    // Loading a schema skips some of the checks of CREATE.
    const scratch = new Database(":memory:");
    try {
      for (const [sql] of definitions) scratch.prepare(`${sql}`).run();
      // ALTER TABLE and DROP rely on the exact form in which SQLite stores a definition.
      const find = scratch.prepare(
        "SELECT 1 FROM sqlite_schema WHERE (name, tbl_name, sql) = (?, ?, ?)",
      );
      for (const { name, sql } of edits.filter((edit) => edit.table === table))
        if (find.get(name, table, sql) === undefined)
          throw new Error(
            `SQLite would store ${name} differently; keep the start and the end of its definition as they are`,
          );
    } finally {
      scratch.close();
    }
    if (layout === null) return;
    if (!isDeepStrictEqual(this.#layoutOf(table), layout))
      throw new Error(`the columns or keys of ${table} no longer match its rows; ${REBUILD}`);
    // This fails for a first AUTOINCREMENT, because sqlite_sequence is missing.
    this.#database.prepare(`INSERT INTO main.${quoteName(table)} DEFAULT VALUES`);
    const verdict = this.#database.pragma(`main.integrity_check(${quoteName(table)})`, {
      simple: true,
    });
    if (verdict !== "ok") throw new Error(`${verdict}`);
  }

  #layoutOf(table: string): unknown {
    return LAYOUT.map((sql) => this.#rows(sql, table));
  }

  #rows(sql: string, name: string): unknown[][] {
    return this.#database.prepare<[string], unknown[]>(sql).raw().all(name);
  }
}

/**
 * Gives a definition the start and the end that SQLite stores. Otherwise, `ADD COLUMN` would
 * misplace its text.
 */
function inStoredForm(edit: Edit): Edit {
  if (edit.isAllowed !== 1n) return edit;
  const sql = edit.sql
    .trim()
    .replace(
      START,
      (_, unique = "", type) => `CREATE ${unique && "UNIQUE "}${type.toUpperCase()} `,
    );
  return { ...edit, sql: sql.endsWith(";") ? sql.slice(0, -1).trimEnd() : sql };
}

/** Redirects `UPDATE [OR …] [main.]sqlite_schema [AS name]` to the copy. */
function onCopy({ text, target }: StatementShape): StatementShape {
  const tokens = tokenize(text);
  const first = wordOf(text, tokens[1]) === "or" ? 3 : 1;
  const last = isOperator(text, tokens[first + 1], ".") ? first + 2 : first;
  const alias = wordOf(text, tokens[last + 1]) === "as" ? "" : `AS ${target}`;
  const [head, tail] = [text.slice(0, tokens[first]?.start), text.slice(tokens[last]?.end)];
  return shapeOf(onlyStatement(`${head} temp.balsa_edit ${alias} ${tail}`));
}
