/**
 * Distinguishes statement errors, which are the same on every node, from faults in the file or the host.
 *
 * A fault terminates the writer process. It is not reported as the statement's result, as the statement may succeed elsewhere.
 */

import Database from "better-sqlite3";
import { BalsaError, type Failure, failure, SqlError, toFailure } from "../model/errors.ts";
import { runbookOf } from "../model/problems.ts";

/** An error that terminates the writer process. The next writer recovers from the database file and the log. */
export class EngineFault extends Error {
  override readonly name = "EngineFault";
  /** SQLite's extended code, or "ENGINE". */
  readonly code: string;

  constructor(message: string, options: { readonly code?: string; readonly cause?: unknown } = {}) {
    super(message, options.cause === undefined ? {} : { cause: options.cause });
    this.code = options.code ?? "ENGINE";
  }
}

/** Another program has written to the database file. */
export class FileChanged extends EngineFault {}

/**
 * Primary result codes that indicate a fault. All others are statement errors, including SQLITE_LOCKED: the connection has no
 * shared cache, so only the statement itself can cause it, for example by reading an R*Tree while a trigger writes to it.
 */
const FAULTS: ReadonlyMap<string, number> = new Map([
  ["PERM", 3],
  ["BUSY", 5],
  ["NOMEM", 7],
  ["READONLY", 8],
  ["INTERRUPT", 9],
  ["IOERR", 10],
  ["CORRUPT", 11],
  ["FULL", 13],
  ["CANTOPEN", 14],
  ["PROTOCOL", 15],
  ["MISUSE", 21],
  ["NOLFS", 22],
  ["NOTADB", 26],
]);
/** These codes are not faults, because a statement can cause them through the contents of a virtual table or sqlite_sequence. */
const STATEMENT_ERRORS: ReadonlySet<string> = new Set([
  "SQLITE_CORRUPT_VTAB",
  "SQLITE_CORRUPT_SEQUENCE",
]);
/** The name that better-sqlite3 gives to an extended code it does not recognize. */
const UNNAMED = /^UNKNOWN_SQLITE_ERROR_(\d+)$/;

/**
 * Applies an entry, and returns SQLite's error message if the file is corrupt. The node treats corruption like any other
 * divergence from the leader: it fetches the database from another node.
 */
export function orCorruption<T>(apply: () => T): T | string {
  try {
    return apply();
  } catch (error) {
    const isCorrupt = error instanceof EngineFault && error.code.startsWith("SQLITE_CORRUPT");
    if (isCorrupt) return `${error.code}: ${error.message}`;
    throw error;
  }
}

export function isSqliteError(error: unknown): error is Error & { readonly code: string } {
  return error instanceof Database.SqliteError;
}

/** Whether the error is a constraint violation or was raised by a trigger. */
export function isViolation(error: unknown): error is Error & { readonly code: string } {
  return isSqliteError(error) && primaryCode(error.code) === "CONSTRAINT";
}

/** Whether an SQLite error with this code is a fault. */
export function isFault(code: string): boolean {
  const unnamed = UNNAMED.exec(code);
  if (unnamed !== null) return [...FAULTS.values()].includes(Number(unnamed[1]) & 0xff);
  return FAULTS.has(primaryCode(code)) && !STATEMENT_ERRORS.has(code);
}

function primaryCode(code: string): string {
  return code.split("_")[1] ?? "";
}

/** Returns the failure to report if disk space or memory ran out, or null for other errors. */
export function toExhaustion(error: unknown, statementIndex: number): Failure | null {
  if (!isSqliteError(error)) return null;
  const primary = primaryCode(error.code);
  if (primary === "FULL") {
    const fix = "A large change, even a DELETE, needs temporary space: change fewer rows at a time";
    const message = `the disk is full: ${error.message}. ${fix} (${runbookOf("DISK_FULL")})`;
    return { ...failure("NO_SPACE", message), statementIndex };
  }
  if (primary !== "NOMEM" && error.code !== "SQLITE_IOERR_NOMEM") return null;
  return { ...sqliteFailure(error), statementIndex };
}

/** Converts a statement error to a failure, and rethrows unrelated errors. @throws EngineFault if the error is a fault */
export function toStatementFailure(error: unknown, statementIndex: number): Failure {
  if (error instanceof BalsaError || error instanceof SqlError) {
    return { ...toFailure(error), statementIndex: error.statementIndex || statementIndex };
  }
  if (!isSqliteError(error)) throw error;
  if (isFault(error.code)) throw new EngineFault(error.message, { code: error.code, cause: error });
  return { ...sqliteFailure(error), statementIndex };
}

function sqliteFailure({ code, message }: { code: string; message: string }): Failure {
  return failure(code as `SQLITE_${string}`, message);
}
