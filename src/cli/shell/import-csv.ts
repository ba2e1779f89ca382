/** `.import`: streams the records of a CSV file into a table. */

import { createReadStream } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { BalsaError, SqlError, type StatementInput, type Value } from "../../client/index.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import { joinLines, linesOf } from "../../std/terminal-text.ts";
import { type CsvRecord, readCsv } from "../csv.ts";
import { CliError, EXIT, errorText, exitCodeOf, Interrupted, type Output } from "../result.ts";
import { SEPARATORS } from "../row-printer.ts";
import { LineError, WriteBatcher } from "./write-batcher.ts";

/** The modes that set the separator of an import, as in sqlite3. */
export type ImportMode = "csv" | keyof typeof SEPARATORS;

export interface CsvImport {
  readonly file: string;
  readonly table: string;
  readonly mode: ImportMode;
  /** Number of leading records to skip. */
  readonly skipped: number;
  /** Whether an empty field without quotes is NULL, rather than an empty string. */
  readonly hasNulls: boolean;
}

/** The part of the shell that an import uses. */
export interface ImportTarget {
  readonly output: Output;
  /** Aborted by Ctrl-C. */
  readonly signal: AbortSignal;
  readonly isInTransaction: boolean;
  /** The last such mode that `.mode` has selected. */
  importMode: ImportMode;
  /** Runs a query that sees the open transaction, or else all completed writes. */
  read(sql: string, args: Value[]): Promise<readonly Value[][]>;
  /** Executes statements atomically, in the open transaction if there is one. */
  write(statements: readonly StatementInput[]): Promise<void>;
}

/**
 * Imports a CSV file and returns the number of inserted rows.
 *
 * @throws CliError that reports which rows were inserted and how to resume
 */
export async function importCsv(shell: ImportTarget, task: CsvImport): Promise<number> {
  const { file, mode } = task;
  const separator = mode === "csv" ? "," : SEPARATORS[mode];
  shell.output.progress({ step: `reading ${file}` });
  // A transaction would time out during the first pass, and can be rolled back instead.
  if (shell.isInTransaction)
    return insertAll(shell, task, readCsv(createReadStream(file), file, separator), null);
  // The file is read twice, so that a syntax error cannot leave it half imported. A pipe has to be
  // buffered for that.
  const buffered = (await stat(file)).isFile() ? null : [await readFile(file)];
  const read = () => readCsv(buffered ?? createReadStream(file), file, separator);
  let total = 0;
  for await (const _ of read()) {
    if (shell.signal.aborted) throw new Interrupted("no row was inserted");
    total += 1;
  }
  return insertAll(shell, task, read(), total);
}

/** @param total the number of records in the file, if it is known */
async function insertAll(
  shell: ImportTarget,
  task: CsvImport,
  records: AsyncIterable<CsvRecord>,
  total: number | null,
): Promise<number> {
  const { file, table, hasNulls, skipped } = task;
  const keys = await shell.read(`SELECT pk AND upper(type) = 'INTEGER' FROM pragma_table_info(?)`, [
    table,
  ]);
  let width = keys.length;
  let [seen, count] = [0, 0];
  // The number of the last record that is imported, and of the last one in a request.
  let [done, sent] = [skipped, skipped];
  const queue = new WriteBatcher({
    mayCombine: async () => true,
    send: async (rows) => {
      sent = rows.at(-1)?.record ?? done;
      shell.output.progress({ step: `importing ${file}`, done, total, unit: "rows" });
      await shell.write(rows.map(({ input }) => input));
      count += rows.length;
      done = sent;
    },
  });
  try {
    for await (const { line, fields } of records) {
      seen += 1;
      if (seen <= skipped) continue;
      // In a table with one column, an empty line is NULL. In the rowid, that would be a new id.
      if (
        fields.length === 1 &&
        fields[0] === null &&
        (width !== 1 || Number(keys[0]?.[0]) === 1)
      ) {
        shell.output.err(`${file}:${line}: skipping an empty line\n`);
        continue;
      }
      if (width === 0) {
        const columns = columnNames(fields, shell.output).map((name) => `${quoteName(name)} TEXT`);
        await shell.write([{ sql: `CREATE TABLE ${quoteName(table)} (${columns.join(", ")})` }]);
        width = columns.length;
        done = seen;
        continue;
      }
      if (fields.length !== width) {
        const what =
          fields.length < width ? "filling the rest with NULL" : "ignoring the extra fields";
        shell.output.err(
          `${file}:${line}: ${fields.length} fields for ${width} columns: ${what}\n`,
        );
      }
      const sql = `INSERT INTO ${quoteName(table)} VALUES (?${", ?".repeat(width - 1)})`;
      const empty = (at: number) => (hasNulls || at >= fields.length ? null : "");
      const args = Array.from({ length: width }, (_, at) => fields[at] ?? empty(at));
      await queue.add({ input: { sql, args }, line, record: seen });
    }
    await queue.flush();
  } catch (error) {
    if (!(error instanceof LineError)) throw error;
    const resume = shell.isInTransaction
      ? ""
      : resumeText(error, task, shell.importMode, done, sent - done);
    throw explain(error, task, `${count} rows were inserted before this line${resume}`);
  }
  if (width === 0)
    throw new CliError(EXIT.failed, `${file} has no line with the names of the columns`);
  if (seen >= (total ?? 0)) return count;
  throw new CliError(EXIT.failed, `${file} was truncated after ${count} rows had been inserted`);
}

/** Renames a header's empty and duplicate names as sqlite3 does: `a,a,` becomes `a_1,a_2,?`. */
function columnNames(header: CsvRecord["fields"], output: Output): string[] {
  const given = header.map((name) => name || "?");
  const keys = given.map(foldCase);
  const isUnique = keys.map((key) => keys.indexOf(key) === keys.lastIndexOf(key));
  for (let zeros = ""; ; zeros += "0") {
    const names = given.map((name, at) => (isUnique[at] ? name : `${name}_${zeros}${at + 1}`));
    if (new Set(names.map(foldCase)).size < names.length) continue;
    const renamed = names.filter((name, at) => name !== header[at]);
    if (renamed.length > 0)
      output.err(`renamed empty or duplicate columns: ${renamed.join(", ")}\n`);
    return names;
  }
}

function explain(
  { cause, first }: LineError,
  { file, hasNulls }: CsvImport,
  advice: string,
): CliError {
  const why = cause instanceof SqlError ? joinLines(cause.message) : errorText(cause);
  const isNull =
    hasNulls && cause instanceof SqlError && cause.code === "SQLITE_CONSTRAINT_NOTNULL";
  const hint = isNull ? " (an empty field is NULL, unless you use --no-nulls)" : "";
  return new CliError(
    exitCodeOf(cause),
    linesOf(`${file}:${first}: ${why}${hint}; ${advice}`),
    cause,
  );
}

/**
 * Says how to continue after a failure.
 *
 * @param shellMode the mode of an import without `--csv`
 * @param skip the number of records before the failed request
 * @param failed the number of records in that request
 */
function resumeText(
  { cause }: LineError,
  { file, table, hasNulls, mode }: CsvImport,
  shellMode: ImportMode,
  skip: number,
  failed: number,
): string {
  const isUnknown = cause instanceof BalsaError && cause.outcome !== "not-applied";
  const caveat = isUnknown
    ? `\nFirst check whether the next ${failed} rows were inserted too; if so, use --skip ${skip + failed}.`
    : "";
  const names = [file, table].map((name) => (/[\s']/.test(name) ? `"${name}"` : name)).join(" ");
  const flags = `${mode === shellMode ? "" : " --csv"}${hasNulls ? "" : " --no-nulls"}`;
  const after = mode === "csv" ? "" : ` after .mode ${mode}`;
  return `${caveat}\nTo continue${after}: .import --skip ${skip}${flags} ${names}`;
}
