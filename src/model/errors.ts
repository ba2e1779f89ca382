/**
 * Request errors. `SqlError` is an error from SQLite, and `BalsaError` means that the request could
 * not be served. No other error reaches a caller.
 */

import { messageOf } from "../std/error-message.ts";

/**
 * The outcome of a failed write. With `unknown`, it may have taken effect or may still do so: read
 * before you write again.
 */
export type Outcome = "applied" | "not-applied" | "unknown";

/** Codes of `BalsaError` and their meanings. */
export const BALSA_CODES = {
  INVALID_ARGUMENT:
    "the request is invalid: an unsupported value, wrong parameters, an unknown option",
  REFUSED:
    "the statement or cluster change is not allowed; the message gives the reason and an alternative",
  UNAUTHENTICATED: "the node does not accept the credentials, or none were sent",
  PERMISSION_DENIED: "the user's role does not allow the request",
  LIMIT_EXCEEDED:
    "the request or its result exceeds a limit; the facts contain the limit's name and value",
  NOT_LEADER: "the node is not the leader; facts.leader is the leader's address, if known",
  NO_LEADER: "the cluster currently has no known leader",
  LEADERSHIP_LOST: "the node lost leadership while it was processing the request",
  UNAVAILABLE: "the node cannot be reached or is not ready",
  OVERLOADED: "a queue is full; facts.limit names its limit. Retry later",
  NO_SPACE:
    "a disk is full, or too many files are open; reads still work, and DELETE and DROP free up space",
  PROCESS_CRASHED:
    "the request repeatedly crashed the process that executed it; it had no effect and is not retried",
  DEADLINE_EXCEEDED: "the deadline has passed",
  CANCELLED: "the request was cancelled by its caller, or by balsa cancel (see facts.activity)",
  SESSION_EXPIRED: "the session has expired; the request was not executed. Open another session",
  SEQUENCE_EXPIRED: "a late duplicate of a write whose response was already acknowledged",
  OUT_OF_ORDER:
    "an earlier write of the session has not run; the client sends both again, in order",
  SNAPSHOT_TOO_OLD: "a streamed read held its snapshot for too long",
  CURSOR_LOST:
    "the change feed does not have all changes after this cursor; start over without a cursor",
  NO_SUCH_BLOB: "there is no blob with that name or id, or it was removed during the operation",
  NO_SUCH_DATABASE: "the cluster has no database with that name; facts.database is the name",
  DATABASE_EXISTS: "the cluster already has a database with that name; facts.database is the name",
  DATABASE_FROZEN: "the database is moving to another shard. Retry later",
  DATABASE_MOVED: "the database has moved to another shard; facts.endpoints has its addresses",
  DATABASE_REPAIRING:
    "the node's copy of the database is out of service until it has been repaired. Retry later, or read from another node",
  DATABASE_BROKEN:
    "no node has a usable copy of the database; an administrator must repair, restore or drop it",
  NO_SUCH_PROCEDURE: "the leader has no procedure with that name; the message gives the reason",
  PROCEDURE_FAILED:
    "the procedure threw an error and was rolled back; facts.name and facts.code come from that error",
  TRANSACTION_TIMEOUT: "the transaction was open or idle for too long, and was rolled back",
  TRANSACTION_ABORTED:
    "the transaction was rolled back, because of a conflict or a failed replay after a failover. It can be retried",
  NESTED_CALL:
    "a call through the client would deadlock with the enclosing transaction, or miss its writes; use tx instead",
  CLOSED: "the client or the node is closed",
  PROTOCOL:
    "the other side is not a Balsa node, runs an incompatible version, or failed the TLS handshake",
  WRONG_CLUSTER: "the node belongs to another cluster",
  NOT_SERVING:
    "the node cannot serve requests because its data has diverged or its disk is full; try another node",
  FILE_CHANGED:
    "another program changed the database file, and no other node has a copy; the message explains what to do",
  INTERNAL: "a bug in Balsa",
} as const;

export type BalsaCode = keyof typeof BALSA_CODES;

/**
 * Details of a failure. All values are strings, so that they can be sent over the wire unchanged.
 */
export type Facts = { readonly [name: string]: string };

export interface BalsaErrorOptions {
  /** The outcome of a write. Defaults to `not-applied`. */
  readonly outcome?: Outcome;
  readonly facts?: Facts;
  /** The position of the failed statement. Defaults to 0. */
  readonly statementIndex?: number;
  readonly cause?: unknown;
}

/**
 * The error for a request that could not be served. docs/API.md lists the codes.
 *
 * @example
 * try {
 *   await db.sql`INSERT INTO city (name) VALUES (${name})`.run();
 * } catch (error) {
 *   if (!(error instanceof BalsaError) || error.outcome !== "unknown") throw error;
 *   // The write may have taken effect, so check before repeating it.
 * }
 */
export class BalsaError extends Error {
  override readonly name = "BalsaError";
  readonly code: BalsaCode;
  readonly outcome: Outcome;
  readonly facts: Facts;
  /** The position of the failed statement in a batch or script, or 0 for other requests. */
  readonly statementIndex: number;

  constructor(code: BalsaCode, message: string, options: BalsaErrorOptions = {}) {
    const limit = raiseStackLimit();
    super(message, options.cause === undefined ? {} : { cause: options.cause });
    Reflect.set(Error, "stackTraceLimit", limit);
    this.code = code;
    this.outcome = options.outcome ?? "not-applied";
    this.facts = options.facts ?? {};
    this.statementIndex = options.statementIndex ?? 0;
  }
}

/**
 * The error for a statement that SQLite rejected. No part of the request took effect.
 *
 * @example
 * try {
 *   await db.sql`INSERT INTO city (name) VALUES (${name})`.run();
 * } catch (error) {
 *   if (!(error instanceof SqlError) || error.code !== "SQLITE_CONSTRAINT_UNIQUE") throw error;
 *   console.log(`${name} already exists`);
 * }
 */
export class SqlError extends Error {
  override readonly name = "SqlError";
  /** SQLite's extended result code by name, e.g. `SQLITE_CONSTRAINT_UNIQUE`. */
  readonly code: string;
  /** The zero-based position of the failed statement in the request. */
  readonly statementIndex: number;
  /**
   * The text of the failed statement, without parameter values. Undefined if the error occurred at
   * commit.
   */
  readonly sql: string | undefined;

  readonly #facts: Facts;

  constructor(code: string, message: string, statementIndex = 0, facts: Facts = {}) {
    const limit = raiseStackLimit();
    super(message);
    Reflect.set(Error, "stackTraceLimit", limit);
    this.#facts = facts;
    this.code = code;
    this.statementIndex = statementIndex;
  }

  /**
   * On a connection, the `lastInsertRowid` and `changes` after the failure, if the request set
   * them.
   */
  get facts(): Facts {
    return this.#facts;
  }
}

/**
 * Returns the `SqlError` or `BalsaError` that an error is or wraps, or null if there is none.
 * Unlike `instanceof`, it also works with Drizzle and TypeORM, which wrap the errors of queries.
 *
 * @example
 * const statusOf = (error: unknown) =>
 *   findDatabaseError(error)?.code === "SQLITE_CONSTRAINT_UNIQUE" ? 409 : 500;
 */
export function findDatabaseError(error: unknown): SqlError | BalsaError | null {
  // A set also visits the values that are added during the loop, and ends a cycle.
  const chain = new Set([error]);
  for (const each of chain) {
    if (each instanceof SqlError || each instanceof BalsaError) return each;
    const { driverError, cause } = Object(each);
    chain.add(driverError ?? cause);
  }
  return null;
}

/**
 * Makes room in the next stack for Balsa's own frames, which would crowd out the caller's. Returns
 * the previous limit.
 */
function raiseStackLimit(): number {
  const limit = Error.stackTraceLimit;
  // Unlike an assignment, this does not throw if Error is frozen.
  if (limit > 0) Reflect.set(Error, "stackTraceLimit", limit + 15);
  return limit;
}

/** Sets `sql` on a SqlError that does not have it yet, and returns the same error. */
export function withSql<E>(error: E, sql: string | undefined): E {
  return error instanceof SqlError && error.sql === undefined
    ? Object.assign(error, { sql })
    : error;
}

/** An error as plain data, for sending between processes. `SQLITE_*` codes become SqlError. */
export interface Failure {
  readonly code: BalsaCode | `SQLITE_${string}`;
  readonly message: string;
  readonly outcome: Outcome;
  readonly statementIndex: number;
  readonly facts: Facts;
}

/**
 * Creates a failure without an Error, because capturing a stack for each rejection would be too
 * slow under overload.
 */
export function failure(
  code: Failure["code"],
  message: string,
  outcome: Outcome = "not-applied",
  facts: Failure["facts"] = {},
): Failure {
  return { code, message, outcome, statementIndex: 0, facts };
}

export function isBalsaCode(code: string): code is BalsaCode {
  return Object.hasOwn(BALSA_CODES, code);
}

export function toError(failure: Failure): BalsaError | SqlError {
  if (isBalsaCode(failure.code)) {
    const { outcome, facts, statementIndex } = failure;
    return new BalsaError(failure.code, failure.message, { outcome, facts, statementIndex });
  }
  return new SqlError(failure.code, failure.message, failure.statementIndex, failure.facts);
}

/**
 * Converts any error to a failure. An error of any other class indicates a bug, and becomes
 * INTERNAL.
 */
export function toFailure(reason: unknown): Failure {
  if (reason instanceof BalsaError) {
    const { code, message, outcome, facts, statementIndex } = reason;
    return { code, message, outcome, statementIndex, facts };
  }
  if (reason instanceof SqlError) {
    const { message, statementIndex, facts } = reason;
    const code = reason.code as `SQLITE_${string}`;
    return { code, message, outcome: "not-applied", statementIndex, facts };
  }
  const message = messageOf(reason);
  return failure("INTERNAL", message, "unknown");
}
