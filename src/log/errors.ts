/** Errors of opening and writing the log. After each the node must halt. */

import { isError } from "../std/error-message.ts";

/**
 * The log may lack entries that were acknowledged: voting with it could lose committed data (traps F2, F3). The next
 * start sets the log aside, and the cluster readmits the node.
 */
export abstract class LogUntrustedError extends Error {
  abstract readonly code: "LOG_CORRUPTED" | "LOG_POISONED" | "LOG_COPIED";
  readonly reason: string;

  constructor(message: string, reason: string, cause?: unknown) {
    super(message, cause === undefined ? {} : { cause });
    this.reason = reason;
  }
}

/** Acknowledged bytes are missing or changed. Never repaired by truncation (trap F3). */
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
        "nodes go on without this one; keep its directory, and see docs/operating/runbooks.md#a-disk-fails",
      reason,
      cause,
    );
    this.file = file;
    this.offset = offset;
  }
}

/**
 * A write or a sync failed. It is not repeated. Until the machine restarts, reads may return data from the page cache
 * that is not on the disk (trap F2).
 */
export class LogPoisonedError extends LogUntrustedError {
  override readonly name = "LogPoisonedError";
  readonly code = "LOG_POISONED";
  readonly directory: string;

  constructor(directory: string, reason: string, cause?: unknown) {
    super(
      `LOG_POISONED: a write or sync of the log in ${directory} failed: ${reason}. It is not repeated, and what ` +
        "is on the disk is not known before the machine restarts. The other nodes go on without this " +
        "one; check the disk, and see docs/operating/runbooks.md#a-disk-fails",
      reason,
      cause,
    );
    this.directory = directory;
  }
}

/** The log is a copy: the original has acknowledged entries or given votes that this one lacks, or still does. */
export class LogCopiedError extends LogUntrustedError {
  override readonly name = "LogCopiedError";
  readonly code = "LOG_COPIED";

  constructor(message: string) {
    super(`LOG_COPIED: ${message}`, "it is an outdated copy of the node's log");
  }
}

/** A file of the running log was deleted, moved or replaced. The next start checks what is left, so no marker is written. */
export class LogMissingError extends Error {
  override readonly name = "LogMissingError";
  readonly file: string;

  constructor(file: string) {
    super(`LOG_MISSING: ${file} was deleted, moved or replaced, or its volume was unmounted`);
    this.file = file;
  }
}

export type LogOpenCode =
  /** A part of the path is a file. */
  | "NOT_A_DIRECTORY"
  /** It cannot be created, read or written. */
  | "UNUSABLE_DIRECTORY"
  /** Written by another version of Balsa. */
  | "UNKNOWN_VERSION"
  /** It belongs to another node id. */
  | "OTHER_NODE";

export class LogOpenError extends Error {
  override readonly name = "LogOpenError";
  readonly code: LogOpenCode;

  constructor(code: LogOpenCode, message: string, cause?: unknown) {
    super(`${code}: ${message}`, cause === undefined ? {} : { cause });
    this.code = code;
  }
}

/** Turns an I/O error of a read into corruption. Other errors are returned as they are. */
export function unreadable(error: unknown, file: string, offset: number): unknown {
  if (codeOf(error) !== "EIO") return error;
  return new LogCorruptionError(file, offset, "the disk cannot read it (EIO)", error);
}

/** Temporary: no disk space, no quota, or too many open files. */
const TEMPORARY = new Set(["ENOSPC", "EDQUOT", "EMFILE", "ENFILE"]);

export function isOutOfSpace(error: unknown): boolean {
  return TEMPORARY.has(codeOf(error));
}

/** System calls that write no data: after their failure the log can still be trusted. */
const HARMLESS_CALLS = new Set(["open", "rename", "unlink", "close", "mkdir", "scandir"]);

/** Classifies the error of a running log: LogPoisonedError if a write may be lost, otherwise the same error. */
export function classifyFailure(error: Error, directory: string): Error {
  if (error instanceof LogUntrustedError || error instanceof LogMissingError) return error;
  const { syscall } = error as NodeJS.ErrnoException;
  const isHarmless = HARMLESS_CALLS.has(syscall ?? "") && codeOf(error) !== "EIO";
  return isHarmless ? error : new LogPoisonedError(directory, error.message, error);
}

function codeOf(error: unknown): string {
  return isError(error) ? ((error as NodeJS.ErrnoException).code ?? "") : "";
}
