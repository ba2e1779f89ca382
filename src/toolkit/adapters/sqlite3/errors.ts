/**
 * Errors in the format of the `sqlite3` package, which only exposes SQLite's primary result codes.
 */

import { SqlError } from "../../../model/errors.ts";

/** SQLite's primary result codes, without the `SQLITE_` prefix. */
export const RESULT_CODES = {
  ...{ OK: 0, ERROR: 1, INTERNAL: 2, PERM: 3, ABORT: 4, BUSY: 5, LOCKED: 6, NOMEM: 7, READONLY: 8 },
  ...{ INTERRUPT: 9, IOERR: 10, CORRUPT: 11, NOTFOUND: 12, FULL: 13, CANTOPEN: 14, PROTOCOL: 15 },
  ...{ EMPTY: 16, SCHEMA: 17, TOOBIG: 18, CONSTRAINT: 19, MISMATCH: 20, MISUSE: 21, NOLFS: 22 },
  ...{ AUTH: 23, FORMAT: 24, RANGE: 25, NOTADB: 26 },
} as const;

type ResultCode = keyof typeof RESULT_CODES;

/**
 * Creates an error like "SQLITE_CONSTRAINT: NOT NULL constraint failed: t.a", with a matching
 * `code` and `errno`.
 */
export function driverError(name: ResultCode, message: string): Error {
  const code = `SQLITE_${name}`;
  return Object.assign(new Error(`${code}: ${message}`), { errno: RESULT_CODES[name], code });
}

/** Converts a `SqlError` to the package's format. Other errors pass through unchanged. */
export function toDriverError(error: unknown): Error {
  if (!(error instanceof SqlError)) return error as Error;
  const [, name = ""] = error.code.split("_");
  return driverError(name in RESULT_CODES ? (name as ResultCode) : "ERROR", error.message);
}
