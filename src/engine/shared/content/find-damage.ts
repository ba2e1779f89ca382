/**
 * Finds damage in a database file: pages and records that cannot be read, and indexes that differ
 * from their tables.
 *
 * SQLite's checks also evaluate constraints and generated columns, which can fail in an intact
 * file: `ADD COLUMN` does not test every expression on existing rows, and a CHECK may depend on the
 * time. Such a failure is not damage, so the search continues.
 */

import type { Database, Statement } from "better-sqlite3";
import { isFault } from "../../../model/sqlite-codes.ts";
import { quoteName, tokenize } from "../../../model/tokenizer.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import { describeTable } from "../sqlite/table-reader.ts";

/** The check to run. `integrity_check` also compares the indexes with their tables. */
type Check = "quick_check" | "integrity_check";

/**
 * The largest limit that SQLite accepts. It is needed because every row may violate a constraint.
 */
const LINES_MAX = 2 ** 31 - 1;
/** SQLite's fixed limit on the output when checking a single table. */
const TABLE_LINES_MAX = 100;
/**
 * Matches errors for a full-text index whose external content differs or is missing. These do not
 * indicate file damage.
 */
const FULL_TEXT = /^(malformed|unable to validate the) inverted index for FTS/;
/** Matches a value that violates NOT NULL or its column's type. */
const CONSTRAINT = /^(NULL|NUMERIC|TEXT|non-[A-Z]+) value in /;

/**
 * Yields one line for each problem found.
 * @throws SqliteError if the file cannot be read, or its schema needs an extension that is not
 *   loaded
 */
export function* findDamage(database: Database, check: Check): Generator<string> {
  database.pragma("ignore_check_constraints = ON");
  const found = new Set<string>();
  for (const line of linesOf(database, check)) {
    if (line === "ok" || FULL_TEXT.test(line) || CONSTRAINT.test(line) || found.has(line)) continue;
    found.add(line);
    yield line;
  }
}

/**
 * Runs the check. If one table's failure aborts it, falls back to checking the tables one by one.
 */
function* linesOf(database: Database, check: Check): Generator<string> {
  const prepare = (argument: number | string) =>
    database.prepare<[], string>(`PRAGMA main.${check}(${argument})`).pluck();
  if ((yield* untilFailure(() => prepare(LINES_MAX))) !== null) return;
  const tables = database.prepare<[], { name: string; rootpage: number }>(
    `SELECT name, rootpage FROM main.sqlite_schema WHERE type = 'table'
     UNION ALL SELECT 'sqlite_schema', 1`,
  );
  for (const { name, rootpage } of tables.all()) {
    // A virtual table may refer to something that was dropped.
    if (rootpage === 0) {
      yield* untilFailure(() => prepare(quoteName(name)));
      continue;
    }
    // SQLite checks the table's pages and counts its index entries before it evaluates the first
    // expression.
    const statement = prepare(quoteName(name));
    const lines = yield* untilFailure(() => statement);
    const isComplete = lines !== null && lines < TABLE_LINES_MAX;
    if (!isComplete && check === "integrity_check") yield* compareIndexes(database, name);
  }
}

/**
 * Yields the statement's output lines.
 * @returns the number of lines, or null if an expression or a virtual table failed
 */
function* untilFailure(prepare: () => Statement<[], string>): Generator<string, number | null> {
  let count = 0;
  try {
    for (const line of prepare().iterate()) {
      count += 1;
      yield line;
    }
    return count;
  } catch (error) {
    if (!isSqliteError(error) || isFault(error.code) || error.code.includes("CORRUPT")) throw error;
    return null;
  }
}

interface IndexRow {
  readonly name: string;
  /** The CREATE INDEX statement, or null for the index of a PRIMARY KEY or UNIQUE constraint. */
  readonly sql: string | null;
  /** 1 if the index holds the rows of a WITHOUT ROWID table. */
  readonly isTable: number;
}

/** Compares each index with its table, evaluating only the expressions that the index contains. */
function* compareIndexes(database: Database, table: string): Generator<string> {
  const indexes = database
    .prepare<[string], IndexRow>(
      `SELECT l.name, s.sql, s.name IS NULL AS isTable FROM temp.pragma_index_list(?, 'main') AS l
       LEFT JOIN main.sqlite_schema AS s ON s.type = 'index' AND s.name = l.name`,
    )
    .all(table);
  const primary = indexes.find(({ isTable }) => isTable === 1);
  const rows = primary === undefined ? "NOT INDEXED" : `INDEXED BY ${quoteName(primary.name)}`;
  const key = describeTable(database, table)?.key.map(({ sql }) => sql) ?? [];
  const columnsOf = database
    .prepare<[string], string | null>("SELECT name FROM temp.pragma_index_info(?, 'main')")
    .pluck();
  for (const { name, sql } of indexes.filter((index) => index !== primary)) {
    const { terms, where } = splitIndex(sql ?? "");
    const values = columnsOf.all(name).map((column, at) => {
      return `(${column === null ? terms[at] : quoteName(column)}) COLLATE BINARY`;
    });
    const select = (source: string) =>
      `SELECT ${[...key, ...values].join(", ")} FROM main.${quoteName(table)} ${source} ${where}`;
    const [stored, indexed] = [select(rows), select(`INDEXED BY ${quoteName(name)}`)];
    const differs = `SELECT 'differs' WHERE EXISTS (${stored} EXCEPT ${indexed}) OR EXISTS (${indexed} EXCEPT ${stored})`;
    const lines = [...untilFailure(() => database.prepare<[], string>(differs).pluck())];
    if (lines.length > 0) yield `index ${name} differs from its table ${table}`;
  }
}

/** Splits CREATE INDEX into its terms, without ASC and DESC, and its WHERE clause, if any. */
function splitIndex(sql: string): { terms: string[]; where: string } {
  const terms: string[][] = [];
  const where: string[] = [];
  let depth = 0;
  for (const token of tokenize(sql)) {
    const text = sql.slice(token.start, token.end);
    if (depth === 0 && terms.length > 0) where.push(text);
    else if (text === "(" && depth++ === 0) terms.push([]);
    else if (text === ")" && --depth === 0) continue;
    else if (text === "," && depth === 1) terms.push([]);
    else terms.at(-1)?.push(text);
  }
  const unordered = terms.map((term) => term.join(" ").replace(/ (asc|desc)$/i, ""));
  return { terms: unordered, where: where.join(" ") };
}
