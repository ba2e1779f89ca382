/** Request limits and their defaults. */

import { BalsaError, type BalsaErrorOptions } from "./errors.ts";

export interface Limits {
  /**
   * Maximum total size of a request's statements and parameters, in bytes. It must be below the 8
   * MiB log entry limit.
   */
  readonly requestBytes: number;
  /**
   * Maximum total size of the statements and parameters that an interactive transaction writes, in
   * bytes. Each call counts 32 bytes more.
   */
  readonly transactionBytes: number;
  /** Maximum size of a single text or blob value, in bytes. */
  readonly valueBytes: number;
  /** Maximum size of a statement's or script's SQL text, in bytes. */
  readonly statementBytes: number;
  /** Maximum number of statements in one batch or script. */
  readonly statements: number;
  /**
   * Maximum number of parameters in one statement. It cannot exceed SQLite's own limit of 32,766.
   */
  readonly parameters: number;
  /**
   * Maximum total size, in bytes, of the rows returned by one write or collected by one call to
   * `all`.
   */
  readonly resultBytes: number;
  /** Maximum number of pending writes on a node. Further writes fail with OVERLOADED. */
  readonly pendingWrites: number;
  /** Maximum number of pending reads on a node. Further reads fail with OVERLOADED. */
  readonly pendingReads: number;
  /** Maximum total size of a node's pending requests, in bytes. */
  readonly pendingBytes: number;
  /**
   * Maximum memory for a process while it executes a read, or a write on the leader. Applying an
   * entry may add twice this.
   */
  readonly memoryBytes: number;
}

const MIB = 1024 * 1024;

/** The maximum size of a log entry's payload. Nodes and archives need not accept a larger one. */
export const ENTRY_BYTES_MAX = 8 * MIB;

/** The size that a step of a transaction counts for, excluding its batch. */
export const STEP_BYTES = 32;

/** A larger transaction is logged in parts of this size. A part can exceed it by one step. */
export const PART_BYTES = MIB;

/** SQLite's limit on the parameters of a statement. */
export const PARAMETERS_MAX = 32_766;

/** The highest values that the limits can be set to. */
export const LIMITS_MAX: Readonly<Partial<Limits>> = {
  requestBytes: ENTRY_BYTES_MAX - 64 * 1024,
  transactionBytes: 2048 * MIB,
  resultBytes: 128 * MIB,
  parameters: PARAMETERS_MAX,
};

export const DEFAULT_LIMITS: Limits = {
  requestBytes: 7 * MIB,
  transactionBytes: 256 * MIB,
  valueBytes: 6 * MIB,
  statementBytes: 7 * MIB,
  statements: 10_000,
  parameters: PARAMETERS_MAX,
  resultBytes: 64 * MIB,
  pendingWrites: 10_000,
  pendingReads: 20_000,
  pendingBytes: 64 * MIB,
  memoryBytes: 512 * MIB,
};

/** The maximum result of a write in a session, even if `resultBytes` is larger. */
export const WRITE_RESULT_BYTES = 16 * MIB;

/** The memory that a writer needs without a transaction, and for each byte of one. */
const WRITER_BYTES = 128 * MIB;
const MEMORY_PER_BYTE = 1.5;

/**
 * Whether a process was nearly as small as a new one while it ran a request. If the request then
 * exceeds `memoryBytes`, a retry in a new process would too.
 */
export function wasSmall(leastBytes: number, memoryBytes: number): boolean {
  return leastBytes <= memoryBytes * (WRITER_BYTES / DEFAULT_LIMITS.memoryBytes);
}

/**
 * Completes the two limits that depend on each other, because a writer keeps a transaction's
 * statements in memory.
 * @param hostBytes the default of `memoryBytes` on this machine
 */
export function withMemoryLimits(given: Partial<Limits>, hostBytes: number): Partial<Limits> {
  const neededBytes = WRITER_BYTES + MEMORY_PER_BYTE * (Number(given.transactionBytes) || 0);
  const { memoryBytes = Math.ceil(Math.max(hostBytes, neededBytes)) } = given;
  const fitting = Math.floor((memoryBytes - WRITER_BYTES) / MEMORY_PER_BYTE) || 0;
  const {
    transactionBytes = Math.min(
      DEFAULT_LIMITS.transactionBytes,
      Math.max(ENTRY_BYTES_MAX, fitting),
    ),
  } = given;
  return { ...given, memoryBytes, transactionBytes };
}

/**
 * Creates a LIMIT_EXCEEDED error with the limit's name and value in its message and its facts, and
 * its flag in the message.
 * `subject` names what is too large, with the measured size if it is known: "the request (9000
 * bytes)". Pass that number as `size` too, to include it in the facts. Pass `isFixed` if the flag
 * cannot raise this value.
 */
export function limitExceeded(
  limit: string,
  value: number,
  subject: string,
  advice: string,
  {
    size,
    isFixed,
    ...options
  }: BalsaErrorOptions & { readonly size?: number; readonly isFixed?: boolean } = {},
): BalsaError {
  const message = `${subject} exceeds the ${limit} limit of ${value}; ${advice}${isFixed ? "" : settingOf(limit)}`;
  const measured = size === undefined ? {} : { size: String(size) };
  const facts = { limit, value: String(value), ...measured, ...options.facts };
  return new BalsaError("LIMIT_EXCEEDED", message, { ...options, facts });
}

/** The limits of a request that the client checks too. */
const CLIENT_LIMITS = ["requestBytes", "valueBytes", "statementBytes", "statements", "resultBytes"];

/** Names the flag and the option that set a limit, if there are any. */
function settingOf(limit: string): string {
  if (!(limit in DEFAULT_LIMITS)) return "";
  const flag = `--max-${limit.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
  const option = CLIENT_LIMITS.includes(limit) ? `, and the client's limits.${limit}` : "";
  return ` (the limit is set by balsa serve ${flag}${option})`;
}

export function requestTooLarge(size: number, bytesMax: number): BalsaError {
  const advice = "split it into several requests, or split a large value over several rows";
  return limitExceeded("requestBytes", bytesMax, `the request (${size} bytes)`, advice, { size });
}

export function entryTooLarge(size: number): BalsaError {
  const subject = `the write's log entry, with its errors and results (${size} bytes),`;
  return limitExceeded("entryBytes", ENTRY_BYTES_MAX, subject, "split the write", { size });
}

/** @throws BalsaError LIMIT_EXCEEDED */
export function checkStatementCount(count: number, countMax: number): void {
  if (count <= countMax) return;
  const subject = `the request (${count} statements)`;
  throw limitExceeded("statements", countMax, subject, "split it", { size: count });
}

export function tooManyParameters(size: number, countMax: number, statementIndex = 0): BalsaError {
  const advice = "bind a JSON array, and read it with json_each(?)";
  const subject = `the statement (${size} parameters)`;
  return limitExceeded("parameters", countMax, subject, advice, { size, statementIndex });
}

/** @throws BalsaError LIMIT_EXCEEDED */
export function checkStatementText(
  sql: string,
  bytesMax = DEFAULT_LIMITS.statementBytes,
  statementIndex = 0,
): void {
  const bytes = Buffer.byteLength(sql);
  if (bytes <= bytesMax) return;
  const advice = "pass values as parameters, or split the statement";
  throw limitExceeded("statementBytes", bytesMax, `the statement (${bytes} bytes)`, advice, {
    statementIndex,
    size: bytes,
  });
}

/** The size in bytes of the seed for a write's random values. */
export const SEED_BYTES = 32;

/** The database size limit that applies as long as no disk is known to be low on space. */
export const NO_SPACE_LIMIT = { bytes: Number.MAX_SAFE_INTEGER, reason: "" };
