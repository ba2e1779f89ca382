/** Dumps a database as SQL from a single snapshot. */

import { isUtf8 } from "node:buffer";
import { BalsaError, type Database, type Transaction } from "../../client/index.ts";
import { nameOf, placedStatements, quoteName, tokenize, wordOf } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { DAY_MS } from "../options.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";

interface SchemaObject {
  readonly type: string;
  readonly name: string;
  readonly sql: string;
}

/**
 * The rowid (or null), followed by each column: text as raw bytes, and any other value as an SQL
 * literal.
 */
type PageRow = [key: Value, ...values: (Buffer | string)[]];

/** Number of rows to read per query. */
const PAGE_ROWS = 2_000;

/** Returns, for each key of a table, a condition for the rows that it does not identify. */
const FIND_KEYS = `WITH columns(key, name) AS (
  SELECT '', name FROM pragma_table_info(?1) WHERE pk
  UNION ALL SELECT list.name, info.name FROM pragma_index_list(?1) AS list, pragma_index_info(list.name) AS info
  WHERE "unique" AND NOT partial)
SELECT group_concat(iif(name IS NULL, '1', format('"%w" IS NULL', name)), ' OR ') AS hasNull FROM columns GROUP BY key`;

/** Returns a row if the table has an INTEGER PRIMARY KEY, the only kind that needs no index. */
const FIND_ROWID_ALIAS = `SELECT 1 FROM pragma_table_info(?1)
WHERE pk AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk')`;

/** The errors of a dump that takes longer than the nodes allow. */
const TOO_SLOW = ["TRANSACTION_TIMEOUT", "DEADLINE_EXCEEDED", "SNAPSHOT_TOO_OLD"];

/**
 * Prints the database as SQL, or just the table named by `only`.
 * @throws CliError for virtual tables, or if the dump takes too long
 */
export function dumpDatabase(db: Database, output: Output, only?: string): Promise<void> {
  return inSnapshot(db, (tx) => dump(tx, output, only ?? null));
}

/**
 * Prints some rows of a table as a transaction of inserts, which fails if one of the rows exists.
 * They name their columns, so they also fit a table that has gained some. A row keeps its implicit
 * rowid, to which a full-text index may refer, unless another row has taken it.
 *
 * @throws CliError if the condition has a parameter or matches no row, or the table is virtual or
 *   has no key
 */
export async function dumpSelected(
  db: Database,
  output: Output,
  table: string,
  { where, allowsDuplicates }: { readonly where: string; readonly allowsDuplicates: boolean },
): Promise<void> {
  if (tokenize(where).some(({ kind }) => kind === "parameter")) {
    const advice = "write its value, which balsa archive search --parameters shows";
    throw new CliError(EXIT.usage, `the condition has a parameter: ${advice}`);
  }
  await inSnapshot(db, async (tx) => {
    const { sql } = (await readSchema(tx, table)).find(({ type }) => type === "table") ?? {};
    if (sql === undefined || /^CREATE VIRTUAL/i.test(sql)) {
      const advice = "copy the rows of the table that it is built from, or rewind with --replace";
      throw new CliError(EXIT.failed, `${table} is a view or a virtual table: ${advice}`);
    }
    if (!allowsDuplicates && (await hasRowWithoutKey(tx, table, where))) {
      const advice =
        "check that the condition selects only missing rows, and pass --allow-duplicates";
      throw new CliError(
        EXIT.failed,
        `${table} has no key for these rows, so those that exist would be doubled: ${advice}`,
      );
    }
    // Only then, because OR ABORT also overrides the conflict clauses in triggers.
    const hasClause = tokenize(sql).some((token) => wordOf(sql, token) === "conflict");
    const selection = { where, verb: hasClause ? "INSERT OR ABORT" : "INSERT" };
    // A dump that fails has no COMMIT, so it is not mistaken for a complete one.
    output.out("BEGIN TRANSACTION;\nPRAGMA defer_foreign_keys=ON;\n");
    const count = await dumpRows(tx, table, output, selection);
    if (count === 0) throw new CliError(EXIT.failed, `no row of ${table} matches`);
    output.out("COMMIT;\n");
    output.err(`rows selected: ${count}\n`);
  });
}

async function hasRowWithoutKey(tx: Transaction, table: string, where: string): Promise<boolean> {
  const keys = await tx.prepare<{ hasNull: string }>(FIND_KEYS).all(table);
  const conditions = [where, ...keys.map(({ hasNull }) => hasNull)].map((one) => `(${one}\n)`);
  const text = `SELECT 1 FROM ${quoteName(table)} WHERE ${conditions.join(" AND ")}`;
  return (await tx.prepare(text).get()) !== undefined;
}

async function inSnapshot(db: Database, print: (tx: Transaction) => Promise<void>): Promise<void> {
  // Printing a page can take long, and a dump blocks nobody, so only the nodes' limits apply.
  const options = { readOnly: true, idleMs: DAY_MS, totalMs: DAY_MS };
  try {
    await db.transaction(print, options);
  } catch (error) {
    if (!(error instanceof BalsaError && TOO_SLOW.includes(error.code))) throw error;
    const advice = "Use balsa export, which copies databases of any size";
    throw new CliError(EXIT.failed, `${errorText(error)}. ${advice}`, error);
  }
}

async function dump(tx: Transaction, output: Output, only: string | null): Promise<void> {
  const objects = await readSchema(tx, only);
  if (objects.some(({ sql }) => /^CREATE VIRTUAL/i.test(sql))) {
    const message = "virtual tables cannot be written as SQL: use balsa export, or .dump TABLE";
    throw new CliError(EXIT.failed, message);
  }
  const tables = objects.filter(({ type }) => type === "table");
  output.out("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n");
  for (const table of tables) {
    output.out(terminated(table.sql));
    await dumpRows(tx, table.name, output);
  }
  await dumpSequences(tx, tables, output);
  for (const { type, sql } of objects) if (type !== "table") output.out(terminated(sql));
  output.out("COMMIT;\n");
}

async function readSchema(tx: Transaction, only: string | null): Promise<SchemaObject[]> {
  // The dump has tables first, then views, triggers and indexes in creation order.
  const text = `SELECT type, name, sql FROM sqlite_schema WHERE sql IS NOT NULL AND name NOT GLOB 'sqlite_*'
    AND (?1 IS NULL OR tbl_name = ?1 COLLATE NOCASE)`;
  const objects = await tx.prepare<{ type: string; name: string; sql: string }>(text).all(only);
  if (objects.length > 0 || only === null) return objects;
  throw new CliError(EXIT.failed, `there is no table ${only}`);
}

/**
 * Appends a semicolon. SQLite stores views and indexes with their trailing comments, which could
 * swallow it.
 */
function terminated(sql: string): string {
  const isComplete = (text: string) => placedStatements(text).next().value?.end != null;
  return [`${sql};\n`, `${sql}\n;\n`].find(isComplete) ?? `${sql}*/;\n`;
}

/**
 * Dumps the counters of AUTOINCREMENT tables only, because sqlite_sequence does not exist unless
 * there is such a table.
 */
async function dumpSequences(
  tx: Transaction,
  tables: readonly SchemaObject[],
  output: Output,
): Promise<void> {
  const text = `SELECT quote(name) AS name, quote(seq) AS seq FROM sqlite_sequence WHERE name = ?`;
  for (const { name, sql } of tables) {
    if (
      !tokenize(sql).some(
        (token) => token.kind === "word" && nameOf(sql, token) === "autoincrement",
      )
    )
      continue;
    const row = await tx.prepare<{ name: string; seq: string }>(text).get(name);
    if (row === undefined) continue;
    output.out(`DELETE FROM sqlite_sequence WHERE name = ${row.name};\n`);
    output.out(`INSERT INTO "sqlite_sequence" VALUES(${row.name},${row.seq});\n`);
  }
}

/**
 * Formats a value as a literal. quote() would truncate text at NUL, and shells alter carriage
 * returns and invalid UTF-8.
 */
function literalOf(value: Buffer | string): string {
  if (typeof value === "string") return value;
  const isPlain = isUtf8(value) && !value.includes(0) && !value.includes("\r");
  return isPlain
    ? `'${value.toString().replaceAll("'", "''")}'`
    : `CAST(X'${value.toString("hex")}' AS TEXT)`;
}

interface Selection {
  readonly where: string;
  readonly verb: string;
}

/** @returns the number of rows */
async function dumpRows(
  tx: Transaction,
  table: string,
  output: Output,
  selection?: Selection,
): Promise<number> {
  const { where = "1", verb = "INSERT" } = selection ?? {};
  const columns = await tx
    .prepare<{ name: string }>("SELECT name FROM pragma_table_info(?)")
    .all(table);
  const names = columns.map(({ name }) => name);
  const key = await rowidOf(tx, table, names);
  // An imported file may store its text as UTF-16.
  const encoding = (await tx.prepare("PRAGMA encoding").get())?.["encoding"];
  const inUtf8 = (value: Buffer | string) => {
    if (typeof value === "string" || encoding === "UTF-8") return value;
    return Buffer.from((encoding === "UTF-16be" ? value.swap16() : value).toString("utf16le"));
  };
  const values = names
    .map(quoteName)
    .map((name) => `iif(typeof(${name}) = 'text', CAST(${name} AS BLOB), quote(${name}))`);
  const select = `SELECT ${key ?? "NULL"}, ${values.join(", ")} FROM ${quoteName(table)} WHERE (${where}\n)`;
  const keepsRowid = selection && key && !(await tx.prepare(FIND_ROWID_ALIAS).get(table));
  const targets = [...(keepsRowid ? [key] : []), ...names.map(quoteName)];
  const into = quoteName(table) + (selection === undefined ? "" : `(${targets})`);
  const ifFree = (rowid: Value) =>
    `nullif(${rowid},(SELECT ${key} FROM ${quoteName(table)} WHERE ${key}=${rowid})),`;
  const order = key === null ? "" : `ORDER BY ${key}`;
  let last: Value = null;
  let size = PAGE_ROWS;
  for (let count = 0; ; ) {
    // OFFSET rescans all earlier rows, so use it only for tables without a rowid.
    const [after, offset]: [string, Value] = last === null ? ["", count] : [`AND ${key} > ?2`, 0];
    const text = `${select} ${after} ${order} LIMIT ${size} OFFSET ?1`;
    const page = tx.prepare(text).raw();
    let rows: PageRow[];
    try {
      rows = (await page.all(offset, ...(last === null ? [] : [last]))) as PageRow[];
    } catch (error) {
      if (!(error instanceof BalsaError && error.code === "LIMIT_EXCEEDED") || size === 1)
        throw error;
      size = Math.ceil(size / 2);
      continue;
    }
    const insert = ([rowid, ...row]: PageRow) =>
      `${verb} INTO ${into} VALUES(${keepsRowid ? ifFree(rowid) : ""}${row.map(inUtf8).map(literalOf).join()});\n`;
    output.out(rows.map(insert).join(""));
    last = rows.at(-1)?.[0] ?? null;
    count += rows.length;
    if (rows.length < size) return count;
  }
}

/** Returns a name for the table's rowid, or null if it has none or columns shadow all its names. */
async function rowidOf(
  tx: Transaction,
  table: string,
  columns: readonly string[],
): Promise<string | null> {
  const text =
    "SELECT 1 FROM pragma_table_list WHERE schema = 'main' AND name = ? COLLATE NOCASE AND wr = 0";
  if ((await tx.prepare(text).get(table)) === undefined) return null;
  const taken = columns.map((name) => name.toLowerCase());
  return ["rowid", "_rowid_", "oid"].find((name) => !taken.includes(name)) ?? null;
}
