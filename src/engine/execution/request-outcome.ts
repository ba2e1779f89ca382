/** The progress and the outcome of a request, and the errors of its limits. */

import type { ConnectionKeys, ConnectionState } from "../../model/connection.ts";
import { BalsaError, type Failure } from "../../model/errors.ts";
import { type Limits, limitExceeded } from "../../model/limits.ts";
import { checksum } from "../../std/crc.ts";
import type { FailedStatement } from "../../wire/generated/messages.ts";
import type { LastValues } from "./connection-values.ts";
import { ROWID_REFUSED } from "./max-rowid.ts";

export type RequestOutcome = Done | Failed | Broken;

export interface Done {
  readonly kind: "done";
  /** Encoded balsa.v1.BatchResult. */
  readonly result: Buffer;
  /** Digest of its effects. */
  readonly digest: number;
  /**
   * It belongs into the log, even if no row changed: an ignored row may advance the sequence of an AUTOINCREMENT table, and
   * nothing shows whether it did.
   */
  readonly wrote: boolean;
  /** It returned rows that may differ between nodes. */
  readonly inspected: boolean;
  /** It ran inside a savepoint, at which virtual tables write the changes that they buffer. */
  readonly guarded: boolean;
  /** Statements that failed, of a batch that continues after an error. */
  readonly failed?: readonly FailedStatement[];
  /** It was the `PRAGMA foreign_keys` of a libSQL stream: the cluster must remember this value. */
  readonly libsqlKeys?: string;
}

/** Its changes were undone. */
export interface Failed {
  readonly kind: "failure";
  readonly failure: Failure;
  readonly guarded: boolean;
  /** Nothing was executed: it must run in a transaction of its own, with foreign keys off. */
  readonly needsOwnTransaction?: true;
}

/** The transaction is lost, or the connection's state differs from that of a new connection. */
export interface Broken {
  readonly kind: "broken";
  readonly failure: Failure;
  /** Disk space or memory ran out: on another node the request may succeed. */
  readonly exhausted: boolean;
}

export interface RequestBounds {
  readonly limits: Limits;
  /** Of the results of a request that writes. `limits.resultBytes` bounds the rows of each statement. */
  readonly resultBytesMax: number;
}

/** State that one step of a transaction passes to the next. */
export interface TransactionProgress extends LastValues {
  /** Number of the next step's first statement; selects its random numbers. */
  statement: number;
  /** As Progress.isRowidLost. */
  isRowidLost?: boolean;
  /** After a rollback of a schema change, the connection's state differs from that of a new connection. */
  changedSchema: boolean;
  /** It is optimistic, and rolled back after each step: ANALYZE and REINDEX must not store the sessions in it. */
  readonly isRepeated: boolean;
  /** It is a batch that continues after an error. */
  readonly isBatch: boolean;
}

/** State of the request that is executing. */
export interface RequestProgress extends LastValues {
  /** The current statement, from 0. */
  index: number;
  /** The transaction that the request is a step of. */
  readonly transaction: TransactionProgress | null;
  wrote: boolean;
  inspected: boolean;
  /** CREATE, DROP, ALTER, ANALYZE, REINDEX or a full-text command has started. */
  changedSchema: boolean;
  /** Undefined: the caller has no connection. */
  readonly connection: ConnectionState | undefined;
  /** `PRAGMA foreign_keys` of the caller for the current statement. */
  keys: ConnectionKeys;
  /** After a failed insert, last_insert_rowid() is not known, and that of the connection no longer applies. */
  isRowidLost: boolean;
  /** Bound of the rows of one statement, bytes. */
  readonly resultBytes: number;
}

/** The last four bytes are reserved. */
const digestTail = Buffer.alloc(16);

/**
 * Digest of a request's effects: CRC-32 of its result, its number of changes and its number of statements.
 *
 * @param changes of SQLite's total_changes() @returns an unsigned 32-bit number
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

/** Adds the values that a failed request leaves on its connection: as in SQLite, a rollback does not restore them. */
export function withValues(
  outcome: Failed | Broken,
  { rowid, changes, isRowidLost }: LastValues & { readonly isRowidLost?: boolean },
): RequestOutcome {
  const facts = { ...outcome.failure.facts };
  if (rowid !== null) facts["lastInsertRowid"] = String(rowid);
  else if (isRowidLost === true) facts["lastInsertRowid"] = "unknown";
  if (changes !== null) facts["changes"] = String(changes);
  return { ...outcome, failure: { ...outcome.failure, facts } };
}

export function isSqlite(failure: Failure): boolean {
  return failure.code.startsWith("SQLITE_");
}

export function resultTooLarge(bytesMax: number): BalsaError {
  const advice =
    "read in parts with LIMIT, or with iterate() of Balsa's client, or write without RETURNING";
  return limitExceeded("resultBytes", bytesMax, "the result", advice);
}

/** A request that writes must not also return rows that may differ between nodes. */
export function readsNodeState(): BalsaError {
  return new BalsaError(
    "REFUSED",
    "EXPLAIN, and PRAGMAs and tables that describe a single node, are not allowed in a request that " +
      "writes; send them in a request of their own",
  );
}

/** An error that one of Balsa's triggers raised (max-rowid.ts) is a refusal. */
export function explain(failure: Failure): Failure {
  return failure.message === ROWID_REFUSED ? { ...failure, code: "REFUSED" } : failure;
}
