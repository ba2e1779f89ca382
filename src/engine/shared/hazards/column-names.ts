/**
 * Guards against the hazards of new columns and their names.
 *
 * SQLite renames duplicate columns of a subquery, view or CREATE TABLE AS to `a:1` through `a:4`,
 * and then to random numbers that differ between nodes. It also lets a new column take over a name
 * that an index already uses, which corrupts the index.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import type { PreparedStatement } from "../statement/prepared-statement.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";
import type { StatementShape } from "../statement/statement-shape.ts";

const COLUMN_TABLES = ["pragma_table_info", "pragma_table_xinfo"];
const BOOLEANS = ["true", "false"];
/** Names that have a meaning until a column takes them. */
const PREDEFINED = [...BOOLEANS, "rowid", "oid", "_rowid_"];

/**
 * Returns the names that end in a long number which neither `text` nor the schema contains, apart
 * from the object `except`.
 */
function randomAmong(
  database: Database,
  names: readonly string[],
  text = "",
  except = "",
): string[] {
  const find = "SELECT 1 FROM main.sqlite_schema WHERE instr(sql, ?) AND name <> ?";
  return names.filter((name) => {
    const [number] = /:\d{3,}$/.exec(name) ?? [];
    if (number === undefined || text.includes(number)) return false;
    return database.prepare(find).get(number, except) === undefined;
  });
}

/** Whether SQLite rejected the SQL itself. An unknown collation has an extended code. */
export function isCompileError(error: unknown): boolean {
  return isSqliteError(error) && error.code.startsWith("SQLITE_ERROR");
}

/** Returns no names for a view that cannot be compiled. */
function columnsOf(database: Database, table: string): string[] {
  const select = "SELECT name FROM temp.pragma_table_xinfo(?, 'main')";
  try {
    return database.prepare<[string], string>(select).pluck().all(table);
  } catch (error) {
    if (isCompileError(error)) return [];
    throw error;
  }
}

function schemaNames(database: Database, clause: string): string[] {
  return database
    .prepare<[], string>(`SELECT name FROM main.sqlite_schema ${clause}`)
    .pluck()
    .all();
}

/** Whether the statement returns a random column name, refers to one, or may look one up. */
export function readsRandomName(
  database: Database,
  { columns, shape: { text, names, strings, pragma } }: PreparedStatement,
  facts: SchemaFacts,
): boolean {
  if (columns !== null && randomAmong(database, columns, text).length > 0) return true;
  const isMentioned = (name: string) => names.has(name) || strings.has(name);
  const listsAny = facts.listsColumns || COLUMN_TABLES.some(isMentioned);
  if (!listsAny && pragma === null && !/:\d{3}/.test(text)) return false;
  // A connection keeps the names of a view's columns, so a client can learn them.
  return schemaNames(database, "WHERE type = 'view'").some((view) => {
    const isListed = listsAny || (pragma !== null && isMentioned(foldCase(view)));
    const random = randomAmong(database, columnsOf(database, view));
    return random.some((name) => isListed || text.includes(name.slice(name.lastIndexOf(":"))));
  });
}

/**
 * Call this after CREATE … AS SELECT.
 * @throws BalsaError REFUSED if it created a table with a random column name
 */
export function refuseRandomName(database: Database, { names, text }: StatementShape): void {
  if (!names.has("table")) return;
  const [table = ""] = schemaNames(database, "WHERE type = 'table' ORDER BY rowid DESC LIMIT 1");
  if (randomAmong(database, columnsOf(database, table), text, table).length === 0) return;
  const message =
    "SQLite would give random names to columns that occur more than five times: name them with AS";
  throw new BalsaError("REFUSED", message);
}

/**
 * @returns the lowercase names of the table and of the column that is added, dropped or the result
 *   of a renaming
 */
function parseAlter(text: string) {
  const all = tokenize(text);
  const [first, second, ...rest] = all.slice(isOperator(text, all[3], ".") ? 4 : 2);
  const verb = wordOf(text, second);
  const [one, , other] = rest.slice(wordOf(text, rest[0]) === "column" ? 1 : 0);
  const column = nameAt(text, verb === "rename" ? other : one);
  return { table: nameAt(text, first) ?? "", verb, column };
}

/**
 * Applies the checks of CREATE TABLE after ALTER TABLE, which skips some. For example, it accepts
 * strings in double quotes and generated columns that do not compile. The file could then be
 * neither vacuumed nor exported. @throws SQLite's error
 */
export function checkAlteredTable(database: Database, { text }: StatementShape): void {
  const { table, verb, column } = parseAlter(text);
  const find =
    "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND lower(name) = ? AND rootpage > 0";
  const renamed =
    verb === "rename" && column === null
      ? nameAt(
          text,
          tokenize(text).findLast(({ kind }) => kind !== "semicolon"),
        )
      : null;
  const sql = database
    .prepare<[string], string>(find)
    .pluck()
    .get(renamed ?? table);
  if (sql === undefined) return;
  // Compiling the statement is enough. In `temp`, the table can keep its name, which its
  // constraints may use.
  database.prepare(sql.replace(/^CREATE/i, "CREATE TEMP"));
  if (column !== null && verb !== "drop")
    database.prepare(`SELECT * FROM main.${quoteName(table)}`);
}

/**
 * Call this after a schema change. VACUUM can copy a table with generated columns only if its
 * expressions compare as equal, which RAISE never does. @throws BalsaError REFUSED
 */
export function refuseStoredRaise({ text, functions }: StatementShape): void {
  if (!functions.has("raise")) return;
  const words = tokenize(text).map((token) => wordOf(text, token));
  if (words[1] === "trigger" || words[1] === "view") return;
  if (
    words.some(
      (word, at) => word === "raise" && /^(abort|fail|ignore|rollback)$/.test(words[at + 2] ?? ""),
    )
  )
    throw new BalsaError(
      "REFUSED",
      "RAISE() in a table or index would keep the file from being vacuumed; use it in a trigger",
    );
}

/**
 * Call this before ALTER TABLE.
 * @throws BalsaError REFUSED if it would change the meaning of a name in an index
 */
export function refuseRebinding(database: Database, { text }: StatementShape): void {
  const { table, verb, column } = parseAlter(text);
  if (column === null || (verb === "drop" && !PREDEFINED.includes(column))) return;
  const objects = database
    .prepare<[string], { type: string; name: string; sql: string }>(
      `SELECT type, name, coalesce(sql, '') AS sql FROM main.sqlite_schema
       WHERE lower(tbl_name) = ? AND type IN ('table', 'index')`,
    )
    .all(table);
  const indexes = objects.filter(({ type }) => type === "index");
  // An index can also depend on a generated column.
  for (const { name, sql } of BOOLEANS.includes(column) && indexes[0] ? objects : indexes) {
    const tokens = tokenize(sql);
    const body = tokens.slice(tokens.findIndex((token) => isOperator(sql, token, "(")));
    // In an imported schema, a name in double quotes is a string if there is no such column.
    const isAmbiguous = (token: Token) => PREDEFINED.includes(column) || sql[token.start] === '"';
    const isUsed = body.some(
      (token, at) =>
        nameAt(sql, token) === column && isAmbiguous(token) && !isOperator(sql, body[at + 1], "."),
    );
    if (!isUsed || (verb !== "drop" && hasColumn(database, table, column))) continue;
    const advice = "choose another name, or drop the index first";
    const message = `this would change what ${column} means in ${name}, and corrupt an index: ${advice}`;
    throw new BalsaError("REFUSED", message);
  }
}

function hasColumn(database: Database, table: string, column: string): boolean {
  return columnsOf(database, table).some((name) => foldCase(name) === column);
}
