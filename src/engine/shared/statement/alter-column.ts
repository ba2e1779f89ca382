/**
 * Implements libSQL's `ALTER TABLE t ALTER COLUMN c TO c definition`, which drizzle-kit sends but
 * SQLite does not support.
 *
 * It runs as ordinary statements that rebuild the table, so SQLite validates every row
 * (docs/decisions/clients.md#libsql).
 */

import type { Database } from "better-sqlite3";
import { BalsaError, SqlError } from "../../../model/errors.ts";
import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import { rowidName } from "../sqlite/table-reader.ts";
import type { StatementShape } from "./statement-shape.ts";

/** A parsed ALTER COLUMN statement. All names are lowercase. */
export interface ColumnChange {
  readonly table: string;
  readonly column: string;
  /** The new name, type and constraints. */
  readonly definition: string;
}

interface SchemaRow {
  readonly name: string;
  readonly sql: string;
}

/** Constraints that libSQL does not allow a statement to add or remove, indexed by keyword. */
const FIXED = { primary: "PRIMARY KEY", unique: "UNIQUE", as: "GENERATED" };

/**
 * Conversion to the new type is lossless if one of these expressions reproduces the original value.
 */
const ORIGINALS: readonly ((column: string) => string)[] = [
  (column) => column,
  (column) => `CAST(${column} AS TEXT)`,
  (column) => `CAST(${column} AS NUMERIC)`,
  (column) => `CAST(CAST(${column} AS INTEGER) AS TEXT)`,
];
/** This message is used as a constraint name, which SQLite includes in its error. */
const LOSS =
  "the new type would change a stored value, such as '007' to 7: UPDATE those values first";

/**
 * Parses ALTER COLUMN. Returns null for other statements and for malformed ones, which SQLite then
 * rejects.
 */
export function columnChangeOf({ verb, explain, text }: StatementShape): ColumnChange | null {
  if (verb !== "alter" || explain) return null;
  const all = tokenize(text);
  const hasSchema = nameAt(text, all[2]) === "main" && isOperator(text, all[3], ".");
  const [first, alter, keyword, second, to, ...rest] = all.slice(hasSchema ? 4 : 2);
  const [table, column] = [nameAt(text, first), nameAt(text, second)];
  const words = [all[1], alter, keyword, to].map((token) => wordOf(text, token));
  if (words.join() !== "table,alter,column,to" || rest[0] === undefined) return null;
  if (itemsOf(text, rest)[0]?.at(-1) !== rest.at(-1)) return null;
  const definition = text.slice(rest[0].start);
  return table === null || column === null ? null : { table, column, definition };
}

/**
 * Returns statements that copy the rows out, recreate the table, and copy the rows back. Nothing is
 * renamed, so views, foreign keys and other tables' triggers are unaffected. This relies on DROP
 * TABLE preserving child rows (drop-table.ts).
 *
 * @throws SqlError if the table or column does not exist; BalsaError REFUSED for a change that
 *   libSQL also rejects
 */
export function rebuildStatements(database: Database, change: ColumnChange): string[] {
  const objects = database
    .prepare<unknown[], SchemaRow>(
      `SELECT name, sql FROM main.sqlite_schema
       WHERE lower(tbl_name) = ? AND sql IS NOT NULL ORDER BY rowid`,
    )
    .all(change.table);
  const table = objects.find(({ sql }) => sql.startsWith("CREATE TABLE"));
  if (table === undefined) {
    const why = objects.length === 0 ? "no such table" : "not an ordinary table";
    throw new SqlError("SQLITE_ERROR", `${why}: ${change.table}`);
  }
  const columns = database
    .prepare<unknown[], { name: string; type: string; pk: bigint; hidden: bigint }>(
      "SELECT name, type, pk, hidden FROM temp.pragma_table_xinfo(?, 'main')",
    )
    .all(table.name);
  const position = columns.findIndex(({ name }) => foldCase(name) === change.column);
  const created = withDefinition(table.sql, position, change);
  const stored = columns.filter(({ hidden }) => !hidden).map(({ name }) => quoteName(name));
  const isWithoutRowid = database
    .prepare("SELECT wr FROM temp.pragma_table_list(?) WHERE schema = 'main'")
    .pluck(true)
    .get(table.name);
  const rowid = isWithoutRowid ? undefined : rowidName(columns);
  // If the list contains both the rowid and its alias, SQLite uses whichever comes last.
  const list = [...(rowid === undefined ? [] : [rowid]), ...stored];
  const [name, copy] = [quoteName(table.name), quoteName(`${table.name} before ALTER COLUMN`)];
  const hasSequence = [table.sql, created].every((sql) =>
    tokenize(sql).some((token) => wordOf(sql, token) === "autoincrement"),
  );
  const copied = list.map((_, index) => `c${index}`).join();
  const column = quoteName(columns[position]?.name ?? "");
  const at = list.indexOf(column);
  const exceptKept = ORIGINALS.map((original) => `EXCEPT SELECT ${original(column)} FROM ${name}`);
  return [
    `CREATE TABLE ${copy} (${copied}, lost CONSTRAINT ${quoteName(LOSS)} CHECK (lost IS NULL))`,
    `INSERT INTO ${copy} (${copied}) SELECT ${list.join()} FROM ${name}`,
    `DROP TABLE ${name}`,
    created,
    ...(hasSequence ? sequenceStatements(database, table.name) : []),
    // Override the table's own ON CONFLICT clause, which could skip rows.
    `INSERT OR ABORT INTO ${name} (${list.join()}) SELECT ${copied} FROM ${copy}`,
    ...(at < 0
      ? []
      : [
          `INSERT INTO ${copy} (lost) SELECT 1 FROM (SELECT c${at} FROM ${copy} ${exceptKept.join(" ")})`,
        ]),
    `DROP TABLE ${copy}`,
    ...objects.filter((object) => object !== table).map(({ sql }) => sql),
  ];
}

/** Returns the CREATE TABLE statement with a new definition for the column at this position. */
function withDefinition(sql: string, position: number, change: ColumnChange): string {
  const { column, definition } = change;
  const tokens = tokenize(sql);
  const open = tokens.findIndex((token) => isOperator(sql, token, "("));
  const old = itemsOf(sql, tokens.slice(open + 1))[position];
  const [first, last] = [old?.[0], old?.at(-1)];
  if (first === undefined || last === undefined) {
    throw new SqlError("SQLITE_ERROR", `no such column: "${column}"`);
  }
  const [name] = tokenize(definition);
  if (nameAt(definition, name) !== column) {
    throw new BalsaError("REFUSED", `ALTER COLUMN cannot rename ${column}: use RENAME COLUMN`);
  }
  const before = sql.slice(first.start, last.end);
  for (const [word, constraint] of Object.entries(FIXED)) {
    if (hasWord(before, word) === hasWord(definition, word)) continue;
    const message =
      `ALTER COLUMN cannot add or remove ${constraint}, and the column is now "${before}": ` +
      "keep that constraint as it is, or create a new table and copy the rows";
    throw new BalsaError("REFUSED", message);
  }
  return `${sql.slice(0, first.end)}${definition.slice(name?.end)}${sql.slice(last.end)}`;
}

/** Returns statements that restore the table's AUTOINCREMENT counter, which DROP TABLE discards. */
function sequenceStatements(database: Database, name: string): string[] {
  const select =
    "SELECT quote(name) || ', ' || quote(seq) FROM main.sqlite_sequence WHERE name = ?";
  const rows = database.prepare<unknown[], string>(select).pluck(true).all(name);
  return rows.map((row) => `INSERT INTO sqlite_sequence (name, seq) VALUES (${row})`);
}

/** Splits a list of tokens at its commas, stopping at the closing parenthesis. */
export function itemsOf(text: string, tokens: readonly Token[]): Token[][] {
  const items: Token[][] = [[]];
  let depth = 0;
  for (const token of tokens) {
    depth += depthChange(text, token);
    if (depth < 0) break;
    if (depth === 0 && isOperator(text, token, ",")) items.push([]);
    else items.at(-1)?.push(token);
  }
  return items;
}

/** Whether the text contains this keyword outside parentheses. */
function hasWord(text: string, word: string): boolean {
  return findWord(text, tokenize(text), word) >= 0;
}

/** Returns the position of a keyword outside parentheses, or -1. */
export function findWord(text: string, tokens: readonly Token[], word: string): number {
  let depth = 0;
  return tokens.findIndex((token) => {
    depth += depthChange(text, token);
    return depth === 0 && wordOf(text, token) === word;
  });
}

function depthChange(text: string, token: Token): number {
  return Number(isOperator(text, token, "(")) - Number(isOperator(text, token, ")"));
}
