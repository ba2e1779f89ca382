/** Limits of requests, with defaults. */

import { BalsaError } from "./errors.ts";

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

/** @throws BalsaError LIMIT_EXCEEDED */
export function checkStatementText(sql: string, bytesMax = DEFAULT_LIMITS.statementBytes): void {
  const bytes = Buffer.byteLength(sql);
  if (bytes <= bytesMax) return;
  const message =
    `the statement has ${bytes} bytes, more than a statement may have (${bytesMax}); ` +
    "pass values as parameters, and split a long script into several";
  const facts = { limit: "statementBytes", value: String(bytesMax) };
  throw new BalsaError("LIMIT_EXCEEDED", message, { facts });
}

/** Size of the seed of a write's random values. */
export const SEED_BYTES = 32;

/** The limit of a database's size while no disk is known to restrict it. */
export const NO_SPACE_LIMIT = { bytes: Number.MAX_SAFE_INTEGER, reason: "" };
