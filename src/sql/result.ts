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
  /** Objects by column name; with the option `raw` lists of values. */
  readonly rows: readonly R[];
  readonly changes: number;
  readonly lastInsertRowid: number | bigint;
}

/** Changes of a whole script, and the result of each of its statements. */
export interface ExecResult extends RunResult {
  readonly results: readonly StatementResult[];
}

/** The result of a statement that returns and changes nothing. A new object each time, because callers may modify it. */
export function emptyResult<R extends object>(): StatementResult<R> {
  return { columns: [], rows: [], changes: 0, lastInsertRowid: 0 };
}
