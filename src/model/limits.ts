/** Limits of requests, with defaults. */

import { BalsaError, type BalsaErrorOptions } from "./errors.ts";

export interface Limits {
  /** Bytes of one request's statements and parameters together. Below 8 MiB, the largest log entry. */
  readonly requestBytes: number;
  /** Bytes of one text or blob value. */
  readonly valueBytes: number;
  /** Bytes of the text of one statement or script. */
  readonly statementBytes: number;
  /** Statements in one batch or script. */
  readonly statements: number;
  /** Parameters of one statement. At most 32,766, which is SQLite's own bound. */
  readonly parameters: number;
  /** Bytes of the rows that one write may return, or one read collected by `all`. */
  readonly resultBytes: number;
  /** Pending writes of a node; one more is OVERLOADED. */
  readonly pendingWrites: number;
  /** Pending reads of a node; one more is OVERLOADED. */
  readonly pendingReads: number;
  /** Bytes of a node's pending requests. */
  readonly pendingBytes: number;
  /** Memory of a process that executes a write on the leader, or a read. Applying log entries has no limit. */
  readonly memoryBytes: number;
}

const MIB = 1024 * 1024;

/** Highest values. */
export const LIMITS_MAX: Readonly<Partial<Limits>> = {
  // A log entry has at most 8 MiB, with the request and its metadata.
  requestBytes: 8 * MIB - 64 * 1024,
  resultBytes: 128 * MIB,
  parameters: 32_766,
};

export const DEFAULT_LIMITS: Limits = {
  requestBytes: 7 * MIB,
  valueBytes: 6 * MIB,
  statementBytes: 1 * MIB,
  statements: 10_000,
  parameters: 32_766,
  resultBytes: 64 * MIB,
  pendingWrites: 10_000,
  pendingReads: 20_000,
  pendingBytes: 64 * MIB,
  memoryBytes: 512 * MIB,
};

/**
 * Creates a LIMIT_EXCEEDED error with the limit's name and value in its message and its facts.
 * `subject` names what is too large, with the measured size if it is known: "the request (9000 bytes)".
 */
export function limitExceeded(
  limit: string,
  value: number,
  subject: string,
  advice: string,
  options: BalsaErrorOptions = {},
): BalsaError {
  const message = `${subject} exceeds the ${limit} limit of ${value}; ${advice}`;
  const facts = { limit, value: String(value), ...options.facts };
  return new BalsaError("LIMIT_EXCEEDED", message, { ...options, facts });
}

export function requestTooLarge(bytes: number, bytesMax: number): BalsaError {
  const advice = "split it into several requests, or split a large value over several rows";
  return limitExceeded("requestBytes", bytesMax, `the request (${bytes} bytes)`, advice);
}

/** @throws BalsaError LIMIT_EXCEEDED */
export function checkStatementCount(count: number, countMax: number): void {
  if (count <= countMax) return;
  throw limitExceeded("statements", countMax, `the request (${count} statements)`, "split it");
}

/** @throws BalsaError LIMIT_EXCEEDED */
export function checkStatementText(
  sql: string,
  bytesMax = DEFAULT_LIMITS.statementBytes,
  statementIndex = 0,
): void {
  const bytes = Buffer.byteLength(sql);
  if (bytes <= bytesMax) return;
  const advice = "pass values as parameters, and split a long script into several";
  throw limitExceeded("statementBytes", bytesMax, `the statement (${bytes} bytes)`, advice, {
    statementIndex,
  });
}

/** Size of the seed of a write's random values. */
export const SEED_BYTES = 32;

/** The limit of a database's size while no disk is known to restrict it. */
export const NO_SPACE_LIMIT = { bytes: Number.MAX_SAFE_INTEGER, reason: "" };
