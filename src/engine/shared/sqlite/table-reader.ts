/**
 * Builds SQL that reads a table's rows exactly as they are stored, in key order, starting from any
 * key.
 */

import type { Database } from "better-sqlite3";
import { nameAt, quoteName, tokenize, wordOf } from "../../../model/tokenizer.ts";

/**
 * A stored value: INTEGER as bigint, REAL as number, BLOB as bytes, TEXT as a string or as its
 * bytes.
 */
export type StoredValue =
  | (null | bigint | number | string | Uint8Array)
  | { readonly text: Uint8Array };

/** The rowid, or one primary key column of a WITHOUT ROWID table. */
export interface KeyPart {
  readonly sql: string;
  readonly collation: string;
  readonly isDescending: boolean;
  /** The position of this part among the row's values. */
  readonly at: number;
}

export interface StoredTable {
  readonly name: string;
  /**
   * The key, which is empty if columns shadow every name of the rowid. The rows are still returned
   * in order.
   */
  readonly key: readonly KeyPart[];
  /** SQL expressions for all stored columns. */
  readonly values: readonly string[];
}

/**
 * `small` reads the values as they are. `plain` reads a placeholder instead of a large value.
 * `exact` does so too, reads text as blobs, and adds each value's type.
 */
export type ReadMode = "small" | "plain" | "exact";

interface ColumnRow {
  readonly name: string;
  readonly type: string;
  readonly pk: bigint | number;
  readonly hidden: bigint | number;
}

interface KeyRow {
  readonly name: string;
  readonly coll: string;
  readonly isDescending: bigint | number;
}

export const ROWID_NAMES = ["rowid", "_rowid_", "oid"];
/** The `hidden` values of ordinary columns and stored generated columns. */
const STORED = [0, 3];
/** Larger values are read one at a time, because a row of them may not fit in memory. */
const LARGE_BYTES = 16 * 1024 * 1024;
/**
 * SQLite's limit on result columns. A row with its key and types may therefore need several SELECT
 * statements.
 */
const RESULT_COLUMNS_MAX = 2_000;
/**
 * The placeholder that is read instead of a large value, followed by the value's type and length.
 */
const LARGE_MARK = "a large value: ";

/** Returns the module name from CREATE VIRTUAL TABLE, in lower case. */
export function moduleOf(sql: string): string | null {
  const tokens = tokenize(sql);
  const using = tokens.findIndex((token) => wordOf(sql, token) === "using");
  return nameAt(sql, tokens[using + 1]);
}

/**
 * Returns the names of all tables with stored rows, including shadow tables but excluding those
 * that differ between nodes.
 */
export function storedNames(database: Database): string[] {
  return database
    .prepare<unknown[], string>(
      `SELECT name FROM main.sqlite_schema
       WHERE type = 'table' AND rootpage > 0 
         AND name NOT IN ('balsa_meta', 'balsa_database', 'balsa_quarantine', 'balsa_saved_entry')`,
    )
    .pluck(true)
    .all();
}

/** Describes a table. @returns null if there is no such table */
export function describeTable(database: Database, name: string): StoredTable | null {
  const all = database
    .prepare<unknown[], ColumnRow>(
      "SELECT name, type, pk, hidden FROM temp.pragma_table_xinfo(?, 'main')",
    )
    .all(name);
  const columns = all.filter(({ hidden }) => STORED.includes(Number(hidden)));
  if (columns.length === 0) return null;
  // Unlike PRAGMA table_list, this compiles no views. It accepts the name of a table only if that
  // has no rowid.
  const isWithoutRowid =
    database.prepare("SELECT 1 FROM temp.pragma_index_info(?, 'main')").get(name) !== undefined;
  const values = columns.map((column) => storedSql(database, name, column.name));
  if (isWithoutRowid) return { name, key: primaryKey(database, name, columns), values };
  const rowid = rowidName(all);
  if (rowid === undefined) return { name, key: [], values };
  const key = { sql: rowid, collation: "BINARY", isDescending: false, at: 0 };
  return { name, key: [key], values: [rowid, ...values] };
}

/**
 * Omits FTS5's counter of configuration changes (in row 10 of `_data`), which may differ between
 * nodes.
 */
function storedSql(database: Database, table: string, column: string): string {
  const sql = quoteName(column);
  if (column !== "block" || !table.endsWith("_data")) return sql;
  const owner = database
    .prepare<unknown[], string>(
      "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND rootpage = 0 AND name = ?",
    )
    .pluck(true)
    .get(table.slice(0, -"_data".length));
  return owner !== undefined && moduleOf(owner) === "fts5"
    ? "CASE id WHEN 10 THEN substr(block, 5) ELSE block END"
    : sql;
}

function primaryKey(database: Database, table: string, columns: readonly ColumnRow[]): KeyPart[] {
  const rows = database
    .prepare<unknown[], KeyRow>(
      `SELECT x.name, x.coll, x."desc" AS isDescending
         FROM temp.pragma_index_list(?1, 'main') AS l, temp.pragma_index_xinfo(l.name, 'main') AS x
         WHERE l.origin = 'pk' AND x.key ORDER BY x.seqno`,
    )
    .all({ 1: table });
  return rows.map(({ name, coll, isDescending }) => ({
    sql: quoteName(name),
    collation: coll,
    isDescending: Number(isDescending) !== 0,
    at: columns.findIndex((column) => column.name === name),
  }));
}

/**
 * Returns a name for the rowid of a table with these columns. If they shadow every rowid name,
 * returns the INTEGER PRIMARY KEY, or undefined if there is none. That includes a DESC key, which
 * is not an alias of the rowid. Content digests depend on this.
 */
export function rowidName(
  columns: readonly Pick<ColumnRow, "name" | "type" | "pk">[],
): string | undefined {
  const taken = new Set(columns.map(({ name }) => name.toLowerCase()));
  const free = ROWID_NAMES.find((name) => !taken.has(name));
  if (free !== undefined) return free;
  const keys = columns.filter(({ pk }) => Number(pk) > 0);
  const alias = keys.find(({ type }) => keys.length === 1 && type.toUpperCase() === "INTEGER");
  return alias === undefined ? undefined : quoteName(alias.name);
}

/**
 * Selects the rows after a key, which is passed as parameters (`rowArguments`). A table with many
 * columns needs several statements that are read side by side, each returning the next columns of
 * the same rows.
 */
export function selectRows(
  table: StoredTable,
  mode: ReadMode,
  after: readonly StoredValue[],
): string[] {
  const selected =
    mode === "small" ? table.values : table.values.flatMap(mode === "plain" ? plain : exact);
  const statements: string[] = [];
  for (let at = 0; at < selected.length; at += RESULT_COLUMNS_MAX) {
    const some = selected.slice(at, at + RESULT_COLUMNS_MAX);
    statements.push(selectColumns(table, some, after));
  }
  return statements;
}

/** Selects a key as the `plain` mode reads it. The parameter is the offset of its row. */
export function selectKey(table: StoredTable): string {
  return `${selectColumns(
    table,
    table.key.flatMap(({ sql }) => plain(sql)),
    [],
  )} LIMIT 1 OFFSET ?`;
}

function selectColumns(
  { name, key }: StoredTable,
  selected: readonly string[],
  after: readonly StoredValue[],
): string {
  const where = after.length === 0 ? "" : ` WHERE ${isAfter(key, after)}`;
  const order = key.map(({ sql, collation, isDescending }) => {
    return `${sql} COLLATE ${quoteName(collation)}${isDescending ? " DESC" : ""}`;
  });
  const ordered = order.length === 0 ? "" : ` ORDER BY ${order.join(", ")}`;
  const from = `main.${quoteName(name)} NOT INDEXED`;
  return `SELECT ${selected.join(", ")} FROM ${from}${where}${ordered}`;
}

function large(sql: string): string {
  return `'${LARGE_MARK}' || typeof(${sql}) || ' ' || octet_length(${sql})`;
}

function plain(sql: string): string[] {
  return [`iif(octet_length(${sql}) > ${LARGE_BYTES}, ${large(sql)}, ${sql})`];
}

function exact(sql: string): string[] {
  const isLarge = `WHEN octet_length(${sql}) > ${LARGE_BYTES} THEN ${large(sql)}`;
  const asBlob = `WHEN typeof(${sql}) = 'text' THEN CAST(${sql} AS BLOB)`;
  return [`CASE ${isLarge} ${asBlob} ELSE ${sql} END`, `typeof(${sql})`];
}

/**
 * Builds the condition for rows after a key. A row value comparison can use the b-tree, but only if
 * all columns sort the same way.
 */
function isAfter(key: readonly KeyPart[], after: readonly StoredValue[]): string {
  const [first] = key;
  const columns = key.map(({ sql, collation }) => `${sql} COLLATE ${quoteName(collation)}`);
  const parameters = after.map((value, at) => parameter(value, at + 1));
  if (first === undefined || key.every((part) => part.isDescending === first.isDescending)) {
    const operator = first?.isDescending === true ? "<" : ">";
    return `(${columns.join(", ")}) ${operator} (${parameters.join(", ")})`;
  }
  // A chain of AND and OR would exceed SQLite's limit on the depth of an expression if the key is
  // wide.
  const cases = key.map(({ isDescending }, at) => {
    const [column, value] = [columns[at], parameters[at]];
    return `WHEN ${column} <> ${value} THEN ${column} ${isDescending ? "<" : ">"} ${value}`;
  });
  const bound = `${columns[0]} ${first.isDescending ? "<=" : ">="} ${parameters[0]}`;
  return `${bound} AND CASE ${cases.join(" ")} END`;
}

function parameter(value: StoredValue, number: number): string {
  return isText(value) ? `CAST(?${number} AS TEXT)` : `?${number}`;
}

function isText(value: StoredValue): value is { readonly text: Uint8Array } {
  return typeof value === "object" && value !== null && "text" in value;
}

/** Selects one value as a blob. The parameters are the row's key. */
export function selectValue(
  { name, key }: StoredTable,
  sql: string,
  at: readonly StoredValue[],
): string {
  const columns = key.map((part) => `${part.sql} COLLATE ${quoteName(part.collation)}`);
  const where = `(${columns.join(", ")}) = (${at.map((value, i) => parameter(value, i + 1)).join(", ")})`;
  return `SELECT CAST(${sql} AS BLOB) FROM main.${quoteName(name)} NOT INDEXED WHERE ${where}`;
}

export function isLargeMark(value: unknown): boolean {
  return typeof value === "string" && value.startsWith(LARGE_MARK);
}

/** Builds the parameters for `selectRows` and `selectValue`. */
export function rowArguments(values: readonly StoredValue[]): unknown[] {
  return values.map((value) => (isText(value) ? value.text : value));
}

/** Returns the key of a row that was read in the given mode. */
export function keyOf(
  { key }: StoredTable,
  row: readonly unknown[],
  mode: ReadMode,
): StoredValue[] {
  return key.map(({ at }) => {
    const value = row[mode === "exact" ? at * 2 : at];
    if (mode === "exact" && row[at * 2 + 1] === "text") return { text: value as Uint8Array };
    return value as StoredValue;
  });
}
