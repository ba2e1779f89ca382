/** Types that describe the progress and outcome of a request, and helpers that build its errors. */

import type { ConnectionKeys, ConnectionState } from "../../../model/connection.ts";
import { BalsaError, type Failure, failure } from "../../../model/errors.ts";
import { type Limits, limitExceeded, WRITE_RESULT_BYTES } from "../../../model/limits.ts";
import { checksum } from "../../../std/crc.ts";
import type { FailedStatement } from "../../../wire/generated/messages.ts";
import type { LastValues } from "../determinism/connection-values.ts";
import type { ExecutedBatch } from "./logged-batch.ts";

export type RequestOutcome = Done | Failed | Broken;

export interface Done {
  readonly kind: "done";
  /** Encoded balsa.v1.BatchResult. */
  readonly result: Buffer;
  /** Digest of the request's effects. */
  readonly digest: number;
  /**
   * Whether the request must be logged. This can be true even if no row changed, because an ignored
   * row may advance an AUTOINCREMENT sequence undetectably.
   */
  readonly wrote: boolean;
  /** Set if the request returned rows that may differ between nodes. */
  readonly localRows: LocalRows | null;
  /**
   * Whether the request ran inside a savepoint, which makes virtual tables flush their buffered
   * changes.
   */
  readonly guarded: boolean;
  /** Absent after the fast path, which accepts only batches that need no trimming. */
  readonly executed?: ExecutedBatch;
  /** The statements that failed, if the batch continues on error. */
  readonly failed?: readonly FailedStatement[];
  /**
   * The value that the cluster must store if the request was a libSQL stream's
   * `PRAGMA foreign_keys`.
   */
  readonly libsqlKeys?: string;
}

/** The request failed, and its changes were rolled back. */
export interface Failed {
  readonly kind: "failure";
  readonly failure: Failure;
  readonly guarded: boolean;
  /**
   * Set if the request must be retried in its own transaction with keys off, after a commit, or as
   * the step of a transaction.
   */
  readonly retry?: "needsOwnTransaction" | "needsCommit" | "needsSteps";
}

/** The transaction is lost, or the connection's state differs from that of a new connection. */
export interface Broken {
  readonly kind: "broken";
  readonly failure: Failure;
  /**
   * Whether disk space or memory ran out, in which case the request may succeed on another node.
   */
  readonly exhausted: boolean;
}

export interface RequestBounds {
  readonly limits: Limits;
  /**
   * Maximum total result size of a write request. `limits.resultBytes` applies separately to each
   * statement's rows.
   */
  readonly resultBytesMax: number;
}

export type TransactionKind =
  /** It has the database's lock, and stays open between requests. */
  | "held"
  /** It locks rows and is rolled back after each step, so sessions must not be flushed into it. */
  | "repeated"
  /** A batch that continues on error. */
  | "batch"
  /** A procedure call, which must not change the schema. */
  | "procedure"
  /** A follower executes the leader's steps. */
  | "applied";

/** State that one step of a transaction passes to the next. */
export interface TransactionProgress extends LastValues {
  readonly kind: TransactionKind;
  /** The number of the next step's first statement, which selects its stream of random numbers. */
  statement: number;
  /** See `RequestProgress.isRowidInternal`. */
  isRowidInternal?: boolean;
  /**
   * Whether the schema has changed. After such a change is rolled back, the connection's state
   * differs from that of a new connection.
   */
  changedSchema: boolean;
  /**
   * Whether a read in the current step may stop after its first row. Reads are not logged, so
   * followers never set this.
   */
  isOneRowEnough: boolean;
  isSchemaWritable: boolean;
  /** Whether the last step has deleted planner statistics. Only the leader sets it. */
  hasDeletedStatistics?: boolean;
}

/** State of the currently executing request. */
export interface RequestProgress extends LastValues {
  /** Zero-based index of the current statement. */
  index: number;
  /** The transaction that the request belongs to, if any. */
  readonly transaction: TransactionProgress | null;
  wrote: boolean;
  localRows: LocalRows | null;
  /** CREATE, DROP, ALTER, ANALYZE, REINDEX or a full-text command has started. */
  changedSchema: boolean;
  /** The caller's connection state, or undefined if the caller has no connection. */
  readonly connection: ConnectionState | undefined;
  /** The caller's `PRAGMA foreign_keys` value for the current statement. */
  keys: ConnectionKeys;
  /** Whether the caller has turned on `PRAGMA writable_schema`. Only the leader tracks this. */
  isSchemaWritable: boolean;
  /**
   * Whether last_insert_rowid() may be the id of an FTS5 page, which depends on when FTS5 has
   * flushed its buffer.
   */
  isRowidInternal: boolean;
  /** Maximum size of one statement's rows, in bytes. */
  readonly resultBytes: number;
}

/** The last four bytes are reserved. */
const digestTail = Buffer.alloc(16);

/**
 * Computes the digest of a request's effects: a CRC-32 of its result, change count and statement
 * count.
 *
 * @param changes the increase in SQLite's total_changes() @returns an unsigned 32-bit number
 */
export function digestOfEffects(result: Uint8Array, changes: number, statements: number): number {
  digestTail.writeUInt32LE(changes >>> 0, 0);
  digestTail.writeUInt32LE(Math.floor(changes / 2 ** 32), 4);
  digestTail.writeUInt32LE(statements, 8);
  return checksum(digestTail, 0, digestTail.length, checksum(result, 0, result.length));
}

export function describe(failure: Failure): string {
  return `${failure.code}: ${failure.message}`;
}

/**
 * Adds the connection values that a failed request leaves behind. As in SQLite, a rollback does not
 * restore them.
 */
export function withValues(
  outcome: Failed | Broken,
  { rowid, changes }: LastValues,
): RequestOutcome {
  const facts = { ...outcome.failure.facts };
  if (rowid !== null) facts["lastInsertRowid"] = String(rowid);
  if (changes !== null) facts["changes"] = String(changes);
  return { ...outcome, failure: { ...outcome.failure, facts } };
}

export function isSqlite(failure: Failure): boolean {
  return failure.code.startsWith("SQLITE_");
}

export function resultTooLarge(bytesMax: number): BalsaError {
  const advice =
    "read fewer rows with LIMIT, stream them with iterate() in Balsa's client, or write without RETURNING";
  if (bytesMax !== WRITE_RESULT_BYTES)
    return limitExceeded("resultBytes", bytesMax, "the result", advice);
  const subject = "the result of a write, which is kept for retries,";
  return limitExceeded("resultBytes", bytesMax, subject, advice, { isFixed: true });
}

/** Why a statement's rows may differ between nodes. */
export type LocalRows = keyof typeof LOCAL_ROWS;

const LOCAL_ROWS = {
  nodeState:
    "EXPLAIN, and PRAGMAs and tables that describe a single node, are not allowed in a request that writes",
  randomName:
    "a request that writes cannot use the random names that SQLite gives to columns that occur more than five times",
};

/** A write request must not return rows that may differ between nodes. */
export function readsLocalRows(cause: LocalRows): BalsaError {
  return new BalsaError("REFUSED", `${LOCAL_ROWS[cause]}; send them in a separate request`);
}

export function readsInternalRowid(): BalsaError {
  const message =
    "last_insert_rowid() has no value here, because a DELETE from a full-text table with contentless_delete has overwritten " +
    "it: read it before the DELETE, or use RETURNING";
  return new BalsaError("REFUSED", message);
}

export function changesSchemaInProcedure(): BalsaError {
  const message =
    "CREATE, DROP, ALTER, ANALYZE and REINDEX are not allowed in a procedure; use a migration or db.exec()";
  return new BalsaError("REFUSED", message);
}

/** Updates a transaction's progress after one of its steps. */
export function endStep(
  transaction: TransactionProgress,
  statements: number,
  progress: RequestProgress,
  outcome: RequestOutcome,
): void {
  transaction.statement += statements;
  if (outcome.kind === "done") transaction.changedSchema ||= progress.changedSchema;
  // A step that Balsa rejected leaves the values unchanged, as if it had not been sent.
  else if (!isSqlite(outcome.failure)) return;
  transaction.isSchemaWritable = progress.isSchemaWritable;
  transaction.rowid = progress.rowid;
  transaction.isRowidInternal = progress.isRowidInternal;
  transaction.changes = progress.changes;
}

/** Signals that the caller must retry the request in a separate transaction. */
export const NEEDS_OWN_TRANSACTION: Failed = {
  kind: "failure",
  failure: failure("REFUSED", "the request must run in a transaction of its own"),
  guarded: false,
  retry: "needsOwnTransaction",
};
export const NEEDS_COMMIT: Failed = { ...NEEDS_OWN_TRANSACTION, retry: "needsCommit" };
export const NEEDS_STEPS: Failed = { ...NEEDS_OWN_TRANSACTION, retry: "needsSteps" };

export const NOTHING_DONE: Done = {
  kind: "done",
  result: Buffer.alloc(0),
  digest: 0,
  wrote: false,
  localRows: null,
  guarded: false,
};

export function startProgress(
  transaction: TransactionProgress | null,
  connection: RequestProgress["connection"],
  { limits }: RequestBounds,
): RequestProgress {
  return {
    index: 0,
    transaction,
    wrote: false,
    localRows: null,
    changedSchema: false,
    rowid: transaction?.rowid ?? null,
    isRowidInternal: transaction?.isRowidInternal === true,
    changes: transaction?.changes ?? null,
    connection,
    keys: "default",
    isSchemaWritable: transaction?.isSchemaWritable === true,
    resultBytes: limits.resultBytes,
  };
}
