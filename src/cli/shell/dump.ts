/** Dumps a database as SQL from a single snapshot. */

import { isUtf8 } from "node:buffer";
import { BalsaError, type Database, type Transaction } from "../../client/index.ts";
import { nameOf, placedStatements, quoteName, tokenize } from "../../model/tokenizer.ts";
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

/** The errors of a dump that takes longer than the nodes allow. */
const TOO_SLOW = ["TRANSACTION_TIMEOUT", "DEADLINE_EXCEEDED", "SNAPSHOT_TOO_OLD"];

/**
 * Prints the database as SQL, or just the table named by `only`.
 * @throws CliError for virtual tables, or if the dump takes too long
 */
export function dumpDatabase(db: Database, output: Output, only?: string): Promise<void> {
  return inSnapshot(db, (tx) => dump(tx, output, only ?? null));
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

async function dumpRows(tx: Transaction, table: string, output: Output): Promise<void> {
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
  const select = `SELECT ${key ?? "NULL"}, ${values.join(", ")} FROM ${quoteName(table)}`;
  const order = key === null ? "" : `ORDER BY ${key}`;
  let last: Value = null;
  let size = PAGE_ROWS;
  for (let count = 0; ; ) {
    // OFFSET rescans all earlier rows, so use it only for tables without a rowid.
    const [after, offset]: [string, Value] = last === null ? ["", count] : [`WHERE ${key} > ?2`, 0];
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
    const insert = ([, ...row]: PageRow) =>
      `INSERT INTO ${quoteName(table)} VALUES(${row.map(inUtf8).map(literalOf).join()});\n`;
    output.out(rows.map(insert).join(""));
    last = rows.at(-1)?.[0] ?? null;
    count += rows.length;
    if (rows.length < size) return;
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
