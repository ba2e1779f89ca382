/**
 * The calls of an interactive transaction. The begin call stays pending while the transaction is
 * open, and each step is sent once on the same connection. A separate call queries the outcome of a
 * commit.
 */

import { BalsaError, SqlError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";
import type { ExecuteResponse, LogPosition, StepKind } from "../../wire/generated/messages.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import { answerOf } from "./answer.ts";
import { Call, type CallOwner, type CallTerms, type Receipt, unexpected } from "./call.ts";
import { type Served, servedOf } from "./served.ts";
import { NumberedCall, WriteCall } from "./write-call.ts";

export interface BeginTerms extends CallTerms {
  /** The request's `timeoutMs` and its place in the session are set for each attempt. */
  readonly request: Extract<RequestBody, { kind: "begin" }>;
}

export interface BeginEvents {
  /**
   * @param result the first step's result as an encoded balsa.v1.BatchResult, or empty if the step
   *   must be sent again
   */
  opened(begin: TransactionBeginCall, result: Uint8Array): void;
  /** Called if no node opens the transaction, or if it ends on the node. */
  failed(error: BalsaError | SqlError): void;
}

/**
 * Begins a transaction. It can be retried on another node until the transaction is open. It then
 * stays pending until the transaction ends, and losing the connection ends the transaction. It
 * keeps its sequence number until the outcome is known.
 */
export class TransactionBeginCall extends NumberedCall {
  readonly kind = "transaction";
  override readonly keepsNumber = true;
  readonly #terms: BeginTerms;
  readonly #events: BeginEvents;
  /** Set once the transaction is open. */
  served: Served = { node: 0, index: 0, lagMs: null };
  /** See `BeginResponse.lockedAt`. */
  lockedAt: LogPosition | undefined;
  /** See `Carried`. */
  heldSince: number | undefined;
  #isOpen = false;

  /**
   * @param replayed the begin request of the transaction's first attempt, or null if this is the
   *   first attempt
   */
  constructor(
    owner: CallOwner,
    terms: BeginTerms,
    replayed: NumberedCall | null,
    events: BeginEvents,
  ) {
    super(owner, terms);
    this.#terms = terms;
    this.#events = events;
    this.isReplay = replayed !== null;
    this.isUnordered = terms.request.locksRows === true;
    if (replayed !== null) this.continues(replayed);
  }

  override get readConsistency(): Consistency | null {
    const { readOnly, consistency } = this.#terms.request;
    return readOnly ? consistency : null;
  }

  body(now: number): RequestBody {
    if (!this.#terms.request.readOnly) this.heldSince = now;
    return {
      ...this.#terms.request,
      consistency: this.consistencyFor(this.#terms.request.consistency),
      session: this.session?.id ?? 0,
      sequence: this.sequence,
      acknowledgedThrough: this.session?.acknowledgedThrough ?? 0,
      follows: this.follows,
      timeoutMs: this.timeoutMs(now),
    };
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "begin") throw unexpected(response.kind);
    this.#isOpen = true;
    this.served = servedOf(response);
    this.lockedAt = response.lockedAt;
    // From now on, the node enforces the transaction's timeouts and each step has its own deadline.
    this.deadline = Number.POSITIVE_INFINITY;
    this.saw(response.index);
    this.#events.opened(this, response.result);
    return "more";
  }

  override restart(): boolean {
    return !this.#isOpen;
  }

  override get interrupted(): string {
    return "the connection broke while the transaction was open";
  }

  fail(error: BalsaError | SqlError): void {
    this.#events.failed(error);
  }
}

export interface StepToSend {
  readonly kind: StepKind;
  readonly batch: Uint8Array;
  readonly isReplay: boolean;
}

export interface StepEvents {
  /** @param result an encoded balsa.v1.BatchResult */
  done(result: Uint8Array): void;
  failed(error: BalsaError | SqlError, call: TransactionStepCall): void;
}

/**
 * A step is never retried by itself, because the outcome of a lost step follows from the outcome of
 * its transaction.
 */
export class TransactionStepCall extends Call {
  readonly kind = "step";
  readonly begin: TransactionBeginCall;
  readonly #step: StepToSend;
  readonly #events: StepEvents;

  constructor(begin: TransactionBeginCall, terms: CallTerms, step: StepToSend, events: StepEvents) {
    super(begin.owner, terms);
    this.begin = begin;
    this.isReplay = step.isReplay;
    this.#step = step;
    this.#events = events;
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "execute") throw unexpected(response.kind);
    this.saw(response.index);
    this.#events.done(response.result);
    return "last";
  }

  fail(error: BalsaError | SqlError): void {
    this.#events.failed(error, this);
  }

  body(now: number): RequestBody {
    const timeoutMs = this.timeoutMs(now);
    return {
      kind: "step",
      transaction: this.begin.id,
      step: this.#step.kind,
      batch: this.#step.batch,
      timeoutMs,
    };
  }

  override restart(): boolean {
    return false;
  }

  override get interrupted(): string {
    return "the connection broke inside a transaction";
  }
}

/** An idempotent batch, which needs no sequence number. */
export class IdempotentCall extends Call {
  readonly kind = "step";
  readonly promise: Promise<ExecuteResponse>;
  readonly #batch: Uint8Array;
  #resolve!: (response: ExecuteResponse) => void;
  #reject!: (error: BalsaError | SqlError) => void;

  constructor(owner: CallOwner, terms: CallTerms, batch: Uint8Array) {
    super(owner, terms);
    this.#batch = batch;
    this.promise = answerOf((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "execute") throw unexpected(response.kind);
    this.saw(response.index);
    this.#resolve(response);
    return "last";
  }

  fail(error: BalsaError | SqlError): void {
    this.#reject(error);
  }

  body(now: number): RequestBody {
    return {
      kind: "execute",
      batch: this.#batch,
      session: 0,
      sequence: 0,
      acknowledgedThrough: 0,
      timeoutMs: this.timeoutMs(now),
      noForward: true,
      writeOptions: this.writeOptions,
    };
  }
}

/**
 * Looks up the outcome of a write by its sequence number. A write that has not been applied by then
 * never will be.
 */
export class ResolveTransactionCall extends WriteCall {
  override readonly keepsNumber = true;

  constructor(write: NumberedCall, terms: CallTerms) {
    super(write.owner, terms, new Uint8Array(0));
    this.continues(write);
    this.uncertain = true;
  }

  override body(now: number): RequestBody {
    return { ...this.executeBody(now), resolveTransaction: true };
  }
}

/** Errors that are reported unchanged, because retrying the transaction would fail the same way. */
const FINAL: ReadonlySet<string> = new Set([
  "CANCELLED",
  "SNAPSHOT_TOO_OLD",
  "NO_SUCH_DATABASE",
  "DATABASE_MOVED",
  "LIMIT_EXCEEDED",
  "PROCESS_CRASHED",
  "NO_SPACE",
]);

/** Converts the error for a transaction that the node ended without applying any changes. */
export function abortedBy(error: BalsaError | SqlError): BalsaError {
  if (error instanceof BalsaError) {
    const { code, facts } = error;
    if (code.startsWith("TRANSACTION_") || FINAL.has(code)) return error;
    // No node could serve the transaction before the deadline. Report this in the same way as for
    // any other call.
    if (facts["last"] !== undefined) return error;
    const message = `the transaction was rolled back: ${error.message}; it can be retried`;
    const why = { reason: code, ...facts };
    return new BalsaError("TRANSACTION_ABORTED", message, { facts: why, cause: error });
  }
  const message = `the transaction was rolled back: ${error.message}`;
  const facts = { reason: "statement", code: error.code, message: error.message };
  return new BalsaError("TRANSACTION_ABORTED", message, { facts, cause: error });
}

/**
 * Returns SQLite's error if a statement such as INSERT OR ROLLBACK ended the transaction, otherwise
 * null.
 */
export function endingError(ended: BalsaError | null): SqlError | null {
  if (ended?.facts["reason"] !== "statement") return null;
  if (ended.cause instanceof SqlError) return ended.cause;
  const { code = "", message = ended.message, statementIndex = 0 } = ended.facts;
  return code.startsWith("SQLITE_") ? new SqlError(code, message, Number(statementIndex)) : null;
}
