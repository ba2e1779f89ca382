/** Errors that can occur while opening or writing the log. The node must halt after any of them. */

import { isError } from "../std/error-message.ts";

/**
 * The log may be missing acknowledged entries, so voting with it could lose committed data (traps
 * F2, F3). The next startup sets the log aside, and the cluster readmits the node.
 */
export abstract class LogUntrustedError extends Error {
  abstract readonly code: "LOG_CORRUPTED" | "LOG_POISONED" | "LOG_COPIED";
  readonly reason: string;

  constructor(message: string, reason: string, cause?: unknown) {
    super(message, cause === undefined ? {} : { cause });
    this.reason = reason;
  }
}

/**
 * Acknowledged bytes are missing or have changed. This is never repaired by truncation (trap F3).
 */
export class LogCorruptionError extends LogUntrustedError {
  override readonly name = "LogCorruptionError";
  readonly code = "LOG_CORRUPTED";
  /** Path of the damaged file. */
  readonly file: string;
  /** Byte offset at which the damage was found. */
  readonly offset: number;

  constructor(file: string, offset: number, reason: string, cause?: unknown) {
    super(
      `LOG_CORRUPTED: ${file} at byte ${offset}: ${reason}. Nothing was changed. The other ` +
        "nodes continue without this one; keep its directory, and see docs/operating/runbooks.md#a-disk-fails",
      reason,
      cause,
    );
    this.file = file;
    this.offset = offset;
  }
}

/**
 * A write or sync failed. It is never retried, because until the machine restarts, reads may return
 * cached data that is not on the disk (trap F2).
 */
export class LogPoisonedError extends LogUntrustedError {
  override readonly name = "LogPoisonedError";
  readonly code = "LOG_POISONED";
  readonly directory: string;

  constructor(directory: string, reason: string, cause?: unknown) {
    super(
      `LOG_POISONED: a write or sync of the log in ${directory} failed: ${reason}. It is not retried, and the ` +
        "state of the disk is unknown until the machine restarts. The other nodes continue without this " +
        "one; check the disk, and see docs/operating/runbooks.md#a-disk-fails",
      reason,
      cause,
    );
    this.directory = directory;
  }
}

/**
 * The log is a copy, and the original node is either still running or has acknowledged entries or
 * cast votes that the copy lacks.
 */
export class LogCopiedError extends LogUntrustedError {
  override readonly name = "LogCopiedError";
  readonly code = "LOG_COPIED";

  constructor(message: string) {
    super(`LOG_COPIED: ${message}`, "it is an outdated copy of the node's log");
  }
}

/**
 * One of the open log's files was deleted, moved or replaced. No marker is written, because the
 * next startup checks the remaining files.
 */
export class LogMissingError extends Error {
  override readonly name = "LogMissingError";
  readonly file: string;

  constructor(file: string) {
    super(`LOG_MISSING: ${file} was deleted, moved or replaced, or its volume was unmounted`);
    this.file = file;
  }
}

export type LogOpenCode =
  /** A component of the path is a file. */
  | "NOT_A_DIRECTORY"
  /** The directory cannot be created, read or written. */
  | "UNUSABLE_DIRECTORY"
  /** The log was written by another version of Balsa. */
  | "UNKNOWN_VERSION"
  /** The log belongs to another node id. */
  | "OTHER_NODE";

export class LogOpenError extends Error {
  override readonly name = "LogOpenError";
  readonly code: LogOpenCode;

  constructor(code: LogOpenCode, message: string, cause?: unknown) {
    super(`${code}: ${message}`, cause === undefined ? {} : { cause });
    this.code = code;
  }
}

/**
 * Converts an I/O error from a read into a corruption error. Other errors are returned unchanged.
 */
export function unreadable(error: unknown, file: string, offset: number): unknown {
  if (codeOf(error) !== "EIO") return error;
  return new LogCorruptionError(file, offset, "the disk cannot read it (EIO)", error);
}

/** Temporary errors: the disk is full, the quota is exceeded, or too many files are open. */
const TEMPORARY = new Set<string | null>(["ENOSPC", "EDQUOT", "EMFILE", "ENFILE"]);

export function isOutOfSpace(error: unknown): boolean {
  return TEMPORARY.has(codeOf(error));
}

/** System calls that write no data, so the log can still be trusted after they fail. */
const HARMLESS_CALLS = new Set(["open", "rename", "unlink", "close", "mkdir", "scandir"]);

/**
 * Classifies an error in a running log. Returns LogPoisonedError if a write may have been lost, or
 * else the same error.
 */
export function classifyFailure(error: Error, directory: string): Error {
  if (error instanceof LogUntrustedError || error instanceof LogMissingError) return error;
  const { syscall } = error as NodeJS.ErrnoException;
  const isHarmless = HARMLESS_CALLS.has(syscall ?? "") && codeOf(error) !== "EIO";
  return isHarmless ? error : new LogPoisonedError(directory, error.message, error);
}

function codeOf(error: unknown): string | null {
  return isError(error) ? ((error as NodeJS.ErrnoException).code ?? null) : null;
}
