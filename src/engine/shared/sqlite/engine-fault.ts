/**
 * Distinguishes statement errors, which are the same on every node, from faults in the file or the
 * host.
 *
 * A fault terminates the writer process. It is not reported as the statement's result, as the
 * statement may succeed elsewhere.
 */

import Database from "better-sqlite3";
import { BalsaError, type Failure, failure, SqlError, toFailure } from "../../../model/errors.ts";
import { runbookOf } from "../../../model/problems.ts";
import type { Fault } from "../../../model/quarantine.ts";
import { isFault, primaryCode } from "../../../model/sqlite-codes.ts";
import { messageOf } from "../../../std/error-message.ts";
import { localTime } from "./local-time.ts";
import { pageDamage } from "./page-checksums.ts";

/**
 * An error that terminates the writer process. The next writer recovers from the database file and
 * the log.
 */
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

/** The catalog is damaged. The node repairs it as if another program had changed it. */
export class CatalogDamaged extends FileChanged {}

/** The file is not a Balsa database. */
export class ForeignFile extends EngineFault {}

/** A fault that concerns only one database, which its node then quarantines. */
export class DatabaseFault extends EngineFault {
  readonly fault: Fault;

  constructor(fault: Fault) {
    super(fault.reason);
    this.fault = fault;
  }
}

/** No check can tell whether such a file is usable, so it counts as changed, and is not retried. */
export class WalDamaged extends DatabaseFault {
  constructor() {
    super({
      cause: "changed",
      isWalDamage: true,
      reason:
        "its WAL is damaged, and has lost commits that are partly in the file, so only another copy or a backup can replace it",
    });
  }
}

/** Errors that mean that the host is short of disk space, memory or file descriptors. */
const SHORTAGE = /^(SQLITE_(NOMEM|IOERR_NOMEM)|ENOSPC|EDQUOT|EMFILE|ENFILE)$/;
/**
 * Errors that may mean that. SQLite also reports a full disk if a database reaches a limit, such as
 * that of FTS5's segments.
 */
const POSSIBLE_SHORTAGE = /^(SQLITE_(FULL|IOERR|CANTOPEN)|NO_SPACE$)/;

/**
 * Classifies an error from using one database. Returns null for a shortage, which would hit the
 * other databases too.
 * @param isShort whether the host is short of disk space or file descriptors
 */
export function faultOf(error: unknown, isShort: () => boolean): Fault | null {
  if (error instanceof DatabaseFault) return error.fault;
  const reason = messageOf(error);
  if (error instanceof FileChanged) return { cause: "changed", reason };
  const cause = error instanceof Error ? (error.cause ?? error) : error;
  const code = `${(cause as { code?: unknown } | null)?.code}`;
  if (SHORTAGE.test(code) || (POSSIBLE_SHORTAGE.test(code) && isShort())) return null;
  return /^SQLITE_(CORRUPT|NOTADB)/.test(code) ? corruption(reason) : { cause: "failed", reason };
}

/** Returns the fault for SQLite's report of corruption, which may be due to a failed checksum. */
export function corruption(message: string): Fault {
  const damage = pageDamage.take();
  if (damage === null) return { cause: "corrupt", reason: message };
  return { cause: "corrupt", reason: damage.reason, isPageDamage: true };
}

/**
 * Applies an entry, and returns SQLite's error message if the file is corrupt. The node treats
 * corruption like any other divergence from the leader: it fetches the database from another node.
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

/** Whether an error from opening a database means that its file is damaged. */
export function isDamage(error: unknown): boolean {
  const cause = error instanceof Error ? (error.cause ?? error) : error;
  if (isSqliteError(cause)) return /^SQLITE_(CORRUPT|NOTADB|ERROR|READONLY$)/.test(cause.code);
  return cause instanceof ForeignFile || cause instanceof SyntaxError;
}

/** Whether the error is a constraint violation or was raised by a trigger. */
export function isViolation(error: unknown): error is Error & { readonly code: string } {
  return isSqliteError(error) && primaryCode(error.code) === "CONSTRAINT";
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

/**
 * Returns the failure of a schema change that has stored SQL which SQLite cannot parse again, such
 * as a view named IF, or null for other errors. SQLite reports corruption, although a rollback
 * leaves the file intact.
 */
export function toSchemaFailure(error: unknown, statementIndex: number): Failure | null {
  const isUnreadable =
    isSqliteError(error) && error.message.startsWith("malformed database schema");
  return isUnreadable ? { ...sqliteFailure(error), statementIndex } : null;
}

/**
 * Converts a statement error to a failure, and rethrows unrelated errors.
 * @throws EngineFault if the error is a fault
 */
export function toStatementFailure(error: unknown, statementIndex: number): Failure {
  if (error instanceof BalsaError || error instanceof SqlError) {
    return { ...toFailure(error), statementIndex: error.statementIndex || statementIndex };
  }
  if (!isSqliteError(error)) throw error;
  if (isFault(error.code)) throw new EngineFault(error.message, { code: error.code, cause: error });
  const refusal = localTime.refusalOf(error);
  return { ...(refusal === null ? sqliteFailure(error) : toFailure(refusal)), statementIndex };
}

/** SQLite quotes values in some of its messages. */
const MESSAGE_MAX = 1024 * 1024;

function sqliteFailure({ code, message }: { code: string; message: string }): Failure {
  return failure(code as `SQLITE_${string}`, message.slice(0, MESSAGE_MAX));
}
