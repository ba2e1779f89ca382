/** `.import`: streams the records of a CSV file into a table, in atomic batches. */

import { createReadStream } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { BalsaError, type Database, SqlError } from "../../client/index.ts";
import { quoteName } from "../../model/tokenizer.ts";
import { linesOf } from "../../std/terminal-text.ts";
import { type CsvRecord, readCsv } from "../csv.ts";
import { CliError, errorText, exitCodeOf, Interrupted, type Output } from "../result.ts";

export interface CsvImport {
  readonly file: string;
  readonly table: string;
  /** Number of leading records to skip. */
  readonly skipped: number;
  readonly db: Database;
  readonly output: Output;
  /** Stops the import after the current request. */
  readonly signal: AbortSignal;
}

/** Maximum rows per request. */
const ROWS_MAX = 1_000;

/**
 * Imports a CSV file and returns the number of inserted rows.
 *
 * @throws CliError that reports which rows were inserted and how to resume
 */
export async function importCsv(task: CsvImport): Promise<number> {
  const { file, output, signal } = task;
  output.progress({ step: `reading ${file}` });
  // The file is read twice, so that a syntax error cannot leave it half imported. A pipe has to be
  // buffered for that.
  const buffered = (await stat(file)).isFile() ? null : [await readFile(file)];
  const read = () => readCsv(buffered ?? createReadStream(file), file);
  let total = 0;
  for await (const _ of read()) {
    if (signal.aborted) throw new Interrupted("no row was inserted");
    total += 1;
  }
  const records = read();
  return insertRecords(task, records, total).finally(() => records.return());
}

async function insertRecords(
  task: CsvImport,
  records: AsyncGenerator<CsvRecord, void>,
  recordCount: number,
): Promise<number> {
  const { file, table, db, output, signal } = task;
  let { skipped } = task;
  for (let at = 0; at < Math.min(skipped, recordCount); at += 1) await records.next();
  const countColumns = db
    .with({ integers: "auto" })
    .prepare<{ n: number }>("SELECT count(*) AS n FROM pragma_table_info(?)");
  let width = (await countColumns.get(table))?.n ?? 0;
  if (width === 0) {
    if (signal.aborted) throw new Interrupted("no row was inserted");
    // Untyped columns preserve values such as 007.
    const names = (await records.next()).value?.fields ?? [];
    await db.exec(`CREATE TABLE ${quoteName(table)} (${names.map(quoteName).join(", ")})`);
    width = names.length;
    skipped += 1;
  }
  const total = recordCount - skipped;
  const sql = `INSERT INTO ${quoteName(table)} VALUES (${new Array(width).fill("?").join(", ")})`;
  let count = 0;
  while (count < total) {
    const part: CsvRecord[] = [];
    while (part.length < Math.min(ROWS_MAX, total - count)) {
      const { value } = await records.next();
      if (value === undefined)
        throw new Error(`${file} was truncated after ${count} rows had been inserted`);
      part.push(value);
    }
    const rows = part.map(({ line, fields }) => {
      if (fields.length !== width) {
        const what =
          fields.length < width ? "filling the rest with NULL" : "ignoring the extra fields";
        output.err(`${file}:${line}: ${fields.length} fields for ${width} columns: ${what}\n`);
      }
      return { sql, args: Array.from({ length: width }, (_, at) => fields[at] ?? null) };
    });
    output.progress({ step: `importing ${file}`, done: count, total, unit: "rows" });
    try {
      if (signal.aborted) throw new Interrupted();
      await db.batch(rows);
    } catch (error) {
      const lines = part.map(({ line }) => line);
      throw explain(error, task, lines, count, skipped + count);
    }
    count += rows.length;
  }
  return count;
}

/**
 * Builds the error for a failed batch.
 *
 * @param lines the line number of each row in the batch
 * @param count the number of rows inserted so far
 * @param skip the number of records before the batch
 */
function explain(
  error: unknown,
  { file, table }: CsvImport,
  lines: readonly number[],
  count: number,
  skip: number,
): CliError {
  const why =
    error instanceof SqlError
      ? `${file}:${lines[error.statementIndex]}: ${error.message}`
      : errorText(error);
  const done = `${count} rows were inserted, up to but not including line ${lines[0]}`;
  const isUnknown = error instanceof BalsaError && error.outcome !== "not-applied";
  const caveat = isUnknown
    ? `\nFirst check whether the next ${lines.length} rows were inserted too; if so, use --skip ${skip + lines.length}.`
    : "";
  const names = [file, table].map((name) => (/[\s']/.test(name) ? `"${name}"` : name)).join(" ");
  const message = `${why}; ${done}.${caveat}\nTo continue: .import --skip ${skip} ${names}`;
  return new CliError(exitCodeOf(error), linesOf(message), error);
}
