/**
 * Reads all stored rows of a table in key order, for hashing.
 *
 * Text is read as strings, which is fast, until a row with invalid UTF-8 is found. From then on it
 * is read as blobs.
 */

import type { Database } from "better-sqlite3";
import { quoteName } from "../../../model/tokenizer.ts";
import {
  isLargeMark,
  keyOf,
  plainValue,
  type ReadMode,
  rowArguments,
  type StoredTable,
  type StoredValue,
  selectPiece,
  selectRows,
} from "../sqlite/table-reader.ts";
import type { RowBytes } from "./row-encoder.ts";

/** The number of bytes of a large value that are read at a time. */
const PIECE_BYTES = 8 * 1024 * 1024;
/** Rows can be large, and the caller watches the WALs whenever it is called. */
const PROGRESS_ROWS = 64;
/** SQLite's limit on the arguments of a function. */
const ARGUMENTS_MAX = 1_000;

/**
 * Passes rows to `visit` in the order of a scan, until it returns false. This is much faster than
 * an iterator, but `visit` cannot use the connection.
 *
 * @param values SQL expressions for the values of a row
 * @returns whether all rows were visited
 */
export function visitRows(
  database: Database,
  values: readonly string[],
  from: string,
  visit: (row: unknown[]) => boolean,
): boolean {
  const options = { varargs: true, safeIntegers: true, directOnly: true };
  database.function("balsa_visit", options, (...row) => (visit(row) ? null : 1));
  return database.prepare(`SELECT 1 FROM ${from} WHERE balsa_visit(${values})`).get() === undefined;
}

/** Reads all rows, calling `progress` regularly. @returns the number of rows */
export function readRows(
  database: Database,
  table: StoredTable,
  bytes: RowBytes,
  progress: (rows: number) => void,
): number {
  let mode: ReadMode = "plain";
  let last: readonly StoredValue[] = [];
  let rows = 0;
  // The fast path ends before the first row that has invalid UTF-8 or a large value.
  if (table.isKeyRowid && table.values.length <= ARGUMENTS_MAX) {
    const from = `main.${quoteName(table.name)} NOT INDEXED`;
    const isComplete = visitRows(database, table.values.map(plainValue), from, (row) => {
      if (row.some(isLargeMark) || !bytes.plain(row)) return false;
      rows += 1;
      last = [row[0] as bigint];
      if (rows % PROGRESS_ROWS === 0) progress(rows);
      return true;
    });
    if (isComplete) return rows;
  }
  for (;;) {
    let mustReread = false;
    const given = rowArguments(last);
    const parts = selectRows(table, mode, last).map((sql) => {
      return database.prepare<unknown[], unknown[]>(sql).raw(true).safeIntegers(true);
    });
    for (const row of sideBySide(parts.map((part) => part.iterate(given)))) {
      if (mode === "exact") bytes.exact(row);
      else mustReread = !bytes.plain(row);
      if (mustReread) break;
      rows += 1;
      last = keyOf(table, row, mode);
      readLarge(database, table, { row, mode, key: last }, bytes);
      if (rows % PROGRESS_ROWS === 0) progress(rows);
    }
    if (!mustReread) return rows;
    mode = "exact";
    // Without a key, reading has to restart from the first row.
    if (table.key.length === 0) rows = 0;
  }
}

/**
 * Joins the rows of several selects, which return the same rows because they run in one
 * transaction.
 */
function sideBySide(parts: IterableIterator<unknown[]>[]): Iterable<unknown[]> {
  const [first] = parts;
  return first !== undefined && parts.length === 1 ? first : joined(parts);
}

function* joined(parts: IterableIterator<unknown[]>[]): Generator<unknown[]> {
  try {
    for (;;) {
      const row: unknown[] = [];
      for (const part of parts) {
        const { done, value } = part.next();
        if (done === true) return;
        row.push(...value);
      }
      yield row;
    }
  } finally {
    for (const part of parts) part.return?.();
  }
}

/**
 * Reads a row's large values in chunks. The row itself contains only placeholders for these values.
 */
function readLarge(
  database: Database,
  table: StoredTable,
  at: {
    readonly row: readonly unknown[];
    readonly mode: ReadMode;
    readonly key: readonly StoredValue[];
  },
  bytes: RowBytes,
): void {
  if (at.key.length === 0) return;
  for (const [column, sql] of table.values.entries()) {
    const value = at.row[at.mode === "plain" ? column : column * 2];
    if (!isLargeMark(value)) continue;
    const select = database.prepare<unknown[], Uint8Array>(selectPiece(table, sql, at.key)).pluck();
    for (let from = 1; ; from += PIECE_BYTES) {
      const given = rowArguments([...at.key, BigInt(PIECE_BYTES), BigInt(from)]);
      const piece = select.get(given);
      if (piece === undefined || piece === null || piece.length === 0) break;
      bytes.exact([piece, "blob"]);
    }
  }
}
