/** Dumps a database as SQL from a single snapshot. */

import { isUtf8 } from "node:buffer";
import { BalsaError, type Database, type Transaction } from "../../client/index.ts";
import { foldCase, quoteName, quoteText, tokenize, wordOf } from "../../model/tokenizer.ts";
import { realText } from "../../std/real-text.ts";
import { isPrintable, linesOf } from "../../std/terminal-text.ts";
import { DAY_MS } from "../options.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";
import {
  type Definition,
  type Encoding,
  encodingOf,
  type RawQuery,
  readDefinitions,
  toUtf8,
} from "./definitions.ts";

/** Text as its stored bytes, a REAL as a number, and any other value as an SQL literal. */
type Stored = Buffer | number | string;

/** The rowid, if the table has one, followed by the columns. */
type StoredRow = [rowid: bigint | null, ...values: Stored[]];

interface Table {
  readonly name: string;
  /** The quoted names of the columns that are not generated. */
  readonly columns: readonly string[];
  /** A name for the rowid, or null if there is none or columns shadow all its names. */
  readonly rowid: string | null;
  /** Whether a column is the rowid. */
  readonly hasIntegerKey: boolean;
}

/** Number of rows to read per query. */
const PAGE_ROWS = 2_000;

/** The errors of a dump that takes longer than the nodes allow. */
const TOO_SLOW = ["TRANSACTION_TIMEOUT", "DEADLINE_EXCEEDED", "SNAPSHOT_TOO_OLD"];

/**
 * Prints the database as SQL, or just the tables that `only` names.
 * @throws CliError for virtual tables, or if the dump takes too long
 */
export function dumpDatabase(db: Database, output: Output, only: readonly string[]): Promise<void> {
  return inSnapshot(db, (tx) => dump(tx, output, only));
}

async function inSnapshot(db: Database, print: (tx: Transaction) => Promise<void>): Promise<void> {
  // Printing a page can take long, and a dump blocks nobody, so only the nodes' limits apply.
  const options = { readOnly: true, idleMs: DAY_MS, totalMs: DAY_MS };
  try {
    await db.with({ integers: "bigint" }).transaction(print, options);
  } catch (error) {
    if (!(error instanceof BalsaError && TOO_SLOW.includes(error.code))) throw error;
    const advice = "Use balsa export, which copies databases of any size";
    throw new CliError(EXIT.failed, `${errorText(error)}. ${advice}`, error);
  }
}

async function dump(tx: Transaction, output: Output, only: readonly string[]): Promise<void> {
  const filter = `tbl_name COLLATE NOCASE IN (${only.map(() => "?").join()})`;
  const query: RawQuery = (sql, args) => tx.prepare(sql).raw().all(args);
  const objects = await readDefinitions(query, filter, only, output);
  const missing = only.find((table) =>
    objects.every(
      ({ kind, name }) =>
        kind === "trigger" || kind.endsWith("index") || foldCase(name) !== foldCase(table),
    ),
  );
  if (missing !== undefined) throw new CliError(EXIT.failed, `there is no table ${missing}`);
  if (objects.some(({ kind }) => kind === "virtual table")) {
    const message = "virtual tables cannot be written as SQL: use balsa export, or .dump TABLE";
    throw new CliError(EXIT.failed, message);
  }
  const print = (sql: string) => output.data(linesOf(sql));
  const encoding = await encodingOf(query);
  const tables = objects.filter(({ kind }) => kind === "table");
  print("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n");
  for (const { name, sql } of tables) {
    print(sql);
    await dumpRows(tx, await describe(tx, name), encoding, print);
  }
  for (const { name } of tables.filter(hasCounter)) {
    const select = `SELECT ${stored("seq")} FROM sqlite_sequence WHERE name = ? ORDER BY rowid`;
    const key = quoteText(name);
    print(`DELETE FROM sqlite_sequence WHERE name = ${key};\n`);
    for (const seq of (await tx.prepare(select).pluck().all(name)) as Stored[])
      print(`INSERT INTO "sqlite_sequence" VALUES(${key},${literalOf(seq, encoding)});\n`);
  }
  // Views, triggers and indexes follow in the order of their creation.
  for (const { kind, sql } of objects) if (kind !== "table") print(sql);
  print("COMMIT;\n");
}

function hasCounter({ sql }: Definition): boolean {
  return tokenize(sql).some((token) => wordOf(sql, token) === "autoincrement");
}

/** Uses PRAGMA statements, because a table can have the name of a pragma's function. */
async function describe(tx: Transaction, name: string): Promise<Table> {
  const pragma = (pragma: string) => tx.prepare(`PRAGMA ${pragma}(${quoteText(name)})`).all();
  // Unlike table_info, this lists generated columns, which can shadow the rowid too.
  const all = await pragma("table_xinfo");
  const taken = all.map((column) => foldCase(`${column["name"]}`));
  const hasRowid = (await pragma("table_list")).every(({ wr }) => wr === 0n);
  const rowid = ["rowid", "_rowid_", "oid"].find((one) => hasRowid && !taken.includes(one)) ?? null;
  const hasKeyIndex = (await pragma("index_list")).some(({ origin }) => origin === "pk");
  const hasIntegerKey = !hasKeyIndex && all.some(({ pk }) => pk !== 0n);
  const columns = all
    .filter(({ hidden }) => hidden === 0n)
    .map((one) => quoteName(`${one["name"]}`));
  return { name, columns, rowid, hasIntegerKey };
}

async function dumpRows(
  tx: Transaction,
  table: Table,
  encoding: Encoding,
  print: (sql: string) => void,
): Promise<void> {
  const name = quoteName(table.name);
  let next = 1n;
  // Applications and full-text indexes can refer to rowids, so write those that SQLite would not
  // choose again.
  const insert = ([rowid, ...row]: StoredRow) => {
    const values = row.map((value) => literalOf(value, encoding)).join();
    const isImplied = rowid === null || rowid === next || table.hasIntegerKey;
    next = (rowid ?? 0n) + 1n;
    if (isImplied) return `INSERT INTO ${name} VALUES(${values});\n`;
    return `INSERT INTO ${name}(${table.rowid},${table.columns.join()}) VALUES(${rowid},${values});\n`;
  };
  for await (const rows of pagesOf(tx, table)) print(rows.map(insert).join(""));
}

async function* pagesOf(
  tx: Transaction,
  { name, columns, rowid }: Table,
): AsyncGenerator<StoredRow[], void> {
  // An index could change the order of the rows.
  const select = `SELECT ${rowid ?? "NULL"}, ${columns.map(stored).join()} FROM ${quoteName(name)} NOT INDEXED`;
  const order = rowid === null ? "" : `ORDER BY ${rowid}`;
  let last: bigint | null = null;
  let size = PAGE_ROWS;
  for (let count = 0; ; ) {
    // OFFSET rescans all earlier rows, so use it only for tables without a rowid.
    const [after, offset]: [string, number] =
      last === null ? ["", count] : [`WHERE ${rowid} > ?2`, 0];
    const page = tx.prepare(`${select} ${after} ${order} LIMIT ${size} OFFSET ?1`).raw();
    let rows: StoredRow[];
    try {
      rows = (await page.all(offset, ...(last === null ? [] : [last]))) as StoredRow[];
    } catch (error) {
      if (!(error instanceof BalsaError && error.code === "LIMIT_EXCEEDED") || size === 1)
        throw error;
      size = Math.ceil(size / 2);
      continue;
    }
    yield rows;
    last = rows.at(-1)?.[0] ?? null;
    count += rows.length;
    if (rows.length < size) return;
  }
}

/** Selects a column as `Stored`. quote() would cut text at NUL, and drop the sign of -0.0. */
function stored(column: string): string {
  return `CASE typeof(${column}) WHEN 'text' THEN CAST(${column} AS BLOB) WHEN 'real' THEN ${column} ELSE quote(${column}) END`;
}

function literalOf(value: Stored, encoding: Encoding): string {
  if (typeof value === "string") return value;
  return typeof value === "number" ? realLiteral(value) : textLiteral(toUtf8(value, encoding));
}

/** Uses hex for text that a shell could alter, or that could control a terminal. */
function textLiteral(bytes: Buffer): string {
  const text = bytes.toString();
  const isPlain = isUtf8(bytes) && !text.includes("\r") && isPrintable(text);
  return isPlain ? quoteText(text) : `CAST(X'${bytes.toString("hex")}' AS TEXT)`;
}

/**
 * Older versions of SQLite misread some numbers with fewer than 18 digits, such as 0.00000982, and
 * any form of the smallest numbers. Dividing by a power of two is exact.
 */
function realLiteral(value: number): string {
  if (value === 0 || !Number.isFinite(value)) return realText(value);
  if (Math.abs(value) < 1e-280) return `${realLiteral(value * 2 ** 62)}/${2n ** 62n}`;
  const text = value.toPrecision(18);
  return text.includes(".") ? text.replace(/(\.\d+?)0*(e|$)/, "$1$2") : `${text}.0`;
}
