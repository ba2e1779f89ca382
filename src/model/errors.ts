/**
 * Errors of requests. `SqlError` is SQLite's own error; `BalsaError` means that the request could not be served. No
 * other error reaches a caller.
 */

import { messageOf } from "../std/error-message.ts";

/** Outcome of a failed write. `unknown`: it may still take effect; a retry in the same session is safe. */
export type Outcome = "applied" | "not-applied" | "unknown";

/** Codes of `BalsaError` and their meanings. */
export const BALSA_CODES = {
  INVALID_ARGUMENT:
    "the request is invalid: an unsupported value, wrong parameters, an unknown option",
  REFUSED:
    "the statement or the change of the cluster is not allowed; the message gives the reason and an alternative",
  UNAUTHENTICATED: "the node does not accept the credentials, or none were sent",
  PERMISSION_DENIED: "the role of the user does not allow it",
  LIMIT_EXCEEDED:
    "the request or its result exceeds a limit; the facts contain the limit's name and value",
  NOT_LEADER: "the node is not the leader; facts.leader is the leader's address, if known",
  NO_LEADER: "the cluster has no known leader at the moment",
  LEADERSHIP_LOST: "the node lost the leadership while it processed the request",
  UNAVAILABLE: "the node cannot be reached or is not ready",
  OVERLOADED: "a queue is full; facts.limit names its limit. Retry later",
  NO_SPACE:
    "a disk is full, or too many files are open; reads still work, and DELETE and DROP make space",
  PROCESS_CRASHED:
    "the request crashed the process that executed it, repeatedly; it is not retried, and had no effect",
  DEADLINE_EXCEEDED: "the deadline has passed",
  CANCELLED: "the caller cancelled the request, or balsa cancel did; then facts.activity is its id",
  SESSION_EXPIRED: "the session has expired; the request was not executed. Open another session",
  SEQUENCE_EXPIRED: "a late duplicate of a write whose response was already acknowledged",
  SNAPSHOT_TOO_OLD: "a streamed read held its snapshot for too long",
  NO_SUCH_BLOB: "there is no blob with that name or id, or it was removed during the operation",
  TRANSACTION_TIMEOUT: "the transaction was open or idle for too long, and was rolled back",
  TRANSACTION_ABORTED:
    "the transaction was rolled back before its commit, because the leader or the connection was lost. It can be retried",
  NESTED_CALL:
    "a write through the client inside its own transaction would wait for that transaction; use its tx instead",
  CLOSED: "the client or the node is closed",
  PROTOCOL:
    "the other side is not a Balsa node, or an incompatible version, or one with which TLS fails",
  WRONG_CLUSTER: "the node belongs to another cluster",
  NOT_SERVING:
    "the node cannot serve: its data has diverged from the majority's, or its disk is full; try another node",
  FILE_CHANGED:
    "the database file was changed from outside, and no other node has a copy; the message gives the next step",
  INTERNAL: "a bug in Balsa",
} as const;

export type BalsaCode = keyof typeof BALSA_CODES;

/** Facts of a failure as flat text, so that they survive the wire. */
export type Facts = { readonly [name: string]: string };

export interface BalsaErrorOptions {
  /** Outcome of a write. Default `not-applied`. */
  readonly outcome?: Outcome;
  readonly facts?: Facts;
  /** Default 0. */
  readonly statementIndex?: number;
  readonly cause?: unknown;
}

/** A request that could not be served. */
export class BalsaError extends Error {
  override readonly name = "BalsaError";
  readonly code: BalsaCode;
  readonly outcome: Outcome;
  readonly facts: Facts;
  /** Index of the statement that caused it, in a batch or script; else 0. */
  readonly statementIndex: number;

  constructor(code: BalsaCode, message: string, options: BalsaErrorOptions = {}) {
    super(message, options.cause === undefined ? {} : { cause: options.cause });
    this.code = code;
    this.outcome = options.outcome ?? "not-applied";
    this.facts = options.facts ?? {};
    this.statementIndex = options.statementIndex ?? 0;
  }
}

/** SQLite refused a statement. Nothing of the request took effect. */
export class SqlError extends Error {
  override readonly name = "SqlError";
  /** SQLite's extended result code by name, e.g. `SQLITE_CONSTRAINT_UNIQUE`. */
  readonly code: string;
  /** Which statement of the request failed, from 0. */
  readonly statementIndex: number;
  /** The text of that statement, without the values of its parameters. Undefined if the commit of a transaction has failed. */
  readonly sql: string | undefined;

  readonly #facts: Facts;

  constructor(code: string, message: string, statementIndex = 0, facts: Facts = {}) {
    super(message);
    this.#facts = facts;
    this.code = code;
    this.statementIndex = statementIndex;
  }

  /** On a connection: `lastInsertRowid` and `changes` after the failure, if the request has set them. */
  get facts(): Facts {
    return this.#facts;
  }
}

/** Sets `sql` of a SqlError that has none yet, and returns the same error. */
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

/** Makes a failure without an Error: capturing a stack for each refusal would be too slow in an overload. */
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

/** Converts any error; one that is neither class is a bug, and becomes INTERNAL. */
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
