/**
 * Distinguishes errors of a statement, which are the same on every node, from faults of the file or the machine.
 *
 * A fault ends the writer process. It is not an answer to the statement, which may succeed on another node.
 */

import Database from "better-sqlite3";
import { BalsaError, type Failure, failure, SqlError, toFailure } from "../model/errors.ts";
import { runbookOf } from "../model/problems.ts";

/** Ends the process. The next one starts from the file and the log. */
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
 * Primary result codes of faults. All others are errors of the statement. So is SQLITE_LOCKED: this connection shares no cache,
 * so only the statement itself can cause it, for example if it reads an R*Tree while a trigger writes to it.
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
/** Exceptions: a statement causes them by the content of a virtual table or of sqlite_sequence. */
const STATEMENT_ERRORS: ReadonlySet<string> = new Set([
  "SQLITE_CORRUPT_VTAB",
  "SQLITE_CORRUPT_SEQUENCE",
]);
/** better-sqlite3's name for an extended code that it does not know. */
const UNNAMED = /^UNKNOWN_SQLITE_ERROR_(\d+)$/;

/**
 * Applies an entry, and returns SQLite's error if the file is corrupt. The node treats it like other effects that differ from the
 * leader's: it fetches the database from another node.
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

/** A constraint was violated, or a trigger raised an error. */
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

/** The failure to report if disk space or memory ran out; null for other errors. */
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

/** The failure to report for a statement's error. @throws EngineFault for a fault, and errors of other kinds unchanged */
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
