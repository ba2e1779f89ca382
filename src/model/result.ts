/** Results of statements, as in better-sqlite3. */

import type { IntegerMode, Row, Value } from "./value.ts";

export interface RunResult {
  /** Rows inserted, updated or deleted by the statement itself (not by triggers). */
  readonly changes: number;
  /** The rowid of the request's last successful INSERT, or 0 if there was none. */
  readonly lastInsertRowid: number | bigint;
  /**
   * The log index at which the write took effect, or 0 if nothing was logged. Pass it as `atLeast`
   * to a session read.
   */
  readonly index: number;
}

/** The result of one statement in a batch. */
export interface StatementResult<R = Row> {
  readonly columns: readonly string[];
  /**
   * The declared type of each column, such as "DATETIME", or null for an expression or a column
   * without a type.
   */
  readonly types: readonly (string | null)[];
  /**
   * The rows as objects keyed by column name, or as arrays of values if the `raw` option is set.
   */
  readonly rows: readonly R[];
  readonly changes: number;
  readonly lastInsertRowid: number | bigint;
}

/**
 * A column of a statement's result, as in better-sqlite3. For an expression, all fields but `name`
 * are null.
 */
export interface ColumnDefinition {
  /** The column's name in the result. */
  readonly name: string;
  /** The column's name in its source table. */
  readonly column: string | null;
  readonly table: string | null;
  /** The schema of the source table, which is always "main". */
  readonly database: string | null;
  /** The column's declared type, such as "DATETIME", or null if it has none. */
  readonly type: string | null;
}

/** The total number of rows changed by a script, and the result of each of its statements. */
export interface ExecResult extends RunResult {
  readonly results: readonly StatementResult[];
}

/**
 * Creates an empty statement result. A new object is returned each time, because callers may modify
 * it.
 */
export function emptyResult<R extends object>(): StatementResult<R> {
  return { columns: [], types: [], rows: [], changes: 0, lastInsertRowid: 0 };
}

/** How a statement returns its rows: as objects, as arrays, or as the value of the first column. */
export interface RowShape {
  readonly mode: "object" | "raw" | "pluck";
  readonly integers: IntegerMode;
}

/**
 * Returns the first value of a raw row, or undefined if there is no row. The caller declares its
 * type.
 */
export function firstValue<V>(row: unknown): V {
  return (row as Value[] | undefined)?.[0] as V;
}

/**
 * Replaces a result's raw rows with their first values. It works in place, because a copy would
 * read a provisional rowid.
 */
export function plucked<T extends { readonly rows: readonly unknown[] }>(result: T): T {
  return Object.assign(result, { rows: result.rows.map(firstValue) });
}
