/** Dumps a database as SQL from a single snapshot. */

import { isUtf8 } from "node:buffer";
import { BalsaError, type Database } from "../../client/index.ts";
import { BLOB_VIEW, BLOB_VIEW_NAME, OLD_LIMIT } from "../../model/blob-view.ts";
import { foldCase, quoteName, quoteText, tokenize, wordOf } from "../../model/tokenizer.ts";
import { realText } from "../../std/real-text.ts";
import { isPrintable, linesOf } from "../../std/terminal-text.ts";
import { CliError, EXIT, errorText, type Output } from "../result.ts";
import {
  type Definition,
  type Encoding,
  encodingOf,
  readDefinitions,
  toUtf8,
} from "./definitions.ts";
import { type DumpSource, fromCopy, fromSnapshot } from "./dump-sources.ts";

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

/** A dump of more characters is worth the download of the database. */
const SMALL_LENGTH_MAX = 16 * 1024 * 1024;

/** The errors of a dump that needs more time or memory than the nodes allow. */
const BEYOND_LIMITS = [
  "TRANSACTION_TIMEOUT",
  "TRANSACTION_ABORTED",
  "DEADLINE_EXCEEDED",
  "SNAPSHOT_TOO_OLD",
  "LIMIT_EXCEEDED",
];

type DumpOutput = Pick<Output, "data" | "err">;

/**
 * Prints the database as SQL, or just the tables that `only` names. A small dump is read from a
 * node, and any other from a copy. If no copy can be made, it is read from a node after all.
 *
 * @throws CliError for virtual tables, or if it needs a copy that cannot be made
 */
export async function dumpDatabase(
  db: Database,
  output: DumpOutput,
  only: readonly string[],
): Promise<void> {
  if (await dumpIfSmall(db, output, only)) return;
  const print = (source: DumpSource) => dump(source, output, only);
  const obstacle = await fromCopy(db, print);
  if (obstacle === null) return;
  await fromSnapshot(db, print).catch((error) => {
    if (!isBeyondLimits(error)) throw error;
    const advice = `A dump of this size needs a copy of the database, which failed: ${errorText(obstacle)}`;
    throw new CliError(EXIT.failed, `${errorText(error)}. ${advice}`, error);
  });
}

/** Holds the output back until it is complete. @returns false if it has printed nothing */
async function dumpIfSmall(
  db: Database,
  output: DumpOutput,
  only: readonly string[],
): Promise<boolean> {
  const tooLarge = new Error("the dump is too large to hold");
  let [held, length]: [(() => void)[], number] = [[], 0];
  const holding: DumpOutput = {
    err: (text) => void held.push(() => output.err(text)),
    data: (text) => {
      for (const piece of [text].flat()) length += piece.length;
      if (length > SMALL_LENGTH_MAX) throw tooLarge;
      held.push(() => output.data(text));
    },
  };
  try {
    await fromSnapshot(db, (source) => {
      [held, length] = [[], 0];
      return dump(source, holding, only);
    });
  } catch (error) {
    if (error === tooLarge || isBeyondLimits(error)) return false;
    throw error;
  }
  for (const release of held) release();
  return true;
}

function isBeyondLimits(error: unknown): boolean {
  return error instanceof BalsaError && BEYOND_LIMITS.includes(error.code);
}

async function dump(
  source: DumpSource,
  output: DumpOutput,
  only: readonly string[],
): Promise<void> {
  const filter = `tbl_name COLLATE NOCASE IN (${only.map(() => "?").join()})`;
  const { query } = source;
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
  for (const pragma of only.length === 0 ? ["user_version", "application_id"] : []) {
    const [value] = (await query(`PRAGMA ${pragma}`, [])).flat();
    if (value !== 0n) print(`PRAGMA ${pragma}=${value};\n`);
  }
  for (const { name, sql } of tables) {
    print(sql);
    await dumpRows(source, await describe(source, name), encoding, print);
  }
  for (const { name } of tables.filter(hasCounter)) {
    const select = `SELECT ${stored("seq")} FROM sqlite_sequence WHERE name = ? ORDER BY rowid`;
    const key = quoteText(name);
    print(`DELETE FROM sqlite_sequence WHERE name = ${key};\n`);
    for (const seq of (await query(select, [name])).flat() as Stored[])
      print(`INSERT INTO "sqlite_sequence" VALUES(${key},${literalOf(seq, encoding)});\n`);
  }
  // Views, triggers and indexes follow in the order of their creation.
  for (const one of objects)
    if (one.kind !== "table") print(isOldBlobView(one) ? `${BLOB_VIEW};\n` : one.sql);
  print("COMMIT;\n");
}

/** The view of releases before 0.5.0 gives NULL for a large blob. */
function isOldBlobView({ kind, name, sql }: Definition): boolean {
  return kind === "view" && foldCase(name) === BLOB_VIEW_NAME && sql.includes(OLD_LIMIT);
}

function hasCounter({ sql }: Definition): boolean {
  return tokenize(sql).some((token) => wordOf(sql, token) === "autoincrement");
}

/** Uses PRAGMA statements, because a table can have the name of a pragma's function. */
async function describe({ query }: DumpSource, name: string): Promise<Table> {
  const pragma = (pragma: string) => query(`PRAGMA ${pragma}(${quoteText(name)})`, []);
  // Unlike table_info, this lists generated columns, which can shadow the rowid too.
  const all = (await pragma("table_xinfo")).map(([, column, , , , pk, hidden]) => ({
    column: `${column}`,
    pk,
    hidden,
  }));
  const taken = all.map(({ column }) => foldCase(column));
  const hasRowid = (await pragma("table_list")).every(([, , , , withoutRowid]) => !withoutRowid);
  const rowid = ["rowid", "_rowid_", "oid"].find((one) => hasRowid && !taken.includes(one)) ?? null;
  const hasKeyIndex = (await pragma("index_list")).some(([, , , origin]) => origin === "pk");
  const hasIntegerKey = !hasKeyIndex && all.some(({ pk }) => pk !== 0n);
  const columns = all.filter(({ hidden }) => hidden === 0n).map(({ column }) => quoteName(column));
  return { name, columns, rowid, hasIntegerKey };
}

async function dumpRows(
  source: DumpSource,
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
  const expressions = [table.rowid ?? "NULL", ...table.columns.map(stored)];
  for await (const rows of source.pagesOf({ table: name, rowid: table.rowid, expressions }))
    print((rows as StoredRow[]).map(insert).join(""));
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
