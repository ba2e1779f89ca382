/** Results of statements, as in better-sqlite3. */

import type { Row } from "./value.ts";

export interface RunResult {
  /** Rows inserted, updated or deleted by the statement itself (not by triggers). */
  readonly changes: number;
  /** Rowid of the last successful INSERT of the request; 0 when there was none. */
  readonly lastInsertRowid: number | bigint;
  /** Log index at which the write took effect: a token for session reads. 0 if nothing was logged. */
  readonly index: number;
}

/** One statement's part of a batch. */
export interface StatementResult<R extends object = Row> {
  readonly columns: readonly string[];
  /** Declared type of each column, such as "DATETIME"; null for an expression and for a column without a type. */
  readonly types: readonly (string | null)[];
  /** Objects by column name; with the option `raw` lists of values. */
  readonly rows: readonly R[];
  readonly changes: number;
  readonly lastInsertRowid: number | bigint;
}

/** A column of a statement's result, as in better-sqlite3. For an expression, all fields but `name` are null. */
export interface ColumnDefinition {
  /** Its name in the result. */
  readonly name: string;
  /** Its name in the table that it comes from. */
  readonly column: string | null;
  readonly table: string | null;
  /** The schema of that table: "main". */
  readonly database: string | null;
  /** Its declared type, such as "DATETIME"; null if it has none. */
  readonly type: string | null;
}

/** Changes of a whole script, and the result of each of its statements. */
export interface ExecResult extends RunResult {
  readonly results: readonly StatementResult[];
}

/** The result of a statement that returns and changes nothing. A new object each time, because callers may modify it. */
export function emptyResult<R extends object>(): StatementResult<R> {
  return { columns: [], types: [], rows: [], changes: 0, lastInsertRowid: 0 };
}
