/** One write request inside the node, from its arrival to its answer. */

import { type Failure, failure, isBalsaCode, toFailure } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import { batchBytes, withoutForeignKeys } from "../../model/write-action.ts";
import type { ExecuteJob } from "../../ports/engine.ts";
import type { Environment } from "../../ports/environment.ts";
import type { ExecuteCall, ExecuteSink } from "../../ports/node-service.ts";
import type { Deque } from "../../std/deque.ts";
import type { Listable, RequestFacts } from "../listable.ts";

/** An interactive transaction that holds the writer. */
export interface HoldingTransaction extends Listable {
  /** Monotonic time at which the writer opened it; null: it has not yet. */
  readonly openedAtMs: number | null;
  /** Its client has the last answer. */
  readonly isOver: boolean;
  /** Steps that wait for the writer. */
  readonly waiting: Deque<WriteRequest>;
  /** Ends it; the writer can still roll it back. */
  abort(why: Failure): void;
  /** Its writer or the leadership is lost: nothing of it was proposed. */
  lost(why: Failure): void;
}

export type WriteStage = "waiting" | "executing" | "proposed" | "answered";

/** Notified when a request is answered or cancelled. One object serves all requests. */
export interface WriteOwner {
  /** `why`: the failure; null: it succeeded. */
  answered(request: WriteRequest, why: Failure | null): void;
  /** `why`: absent if its caller gave up. */
  cancelled(request: WriteRequest, why?: Failure): void;
}

/** For requests that are neither counted nor cancelled. */
export const NO_OWNER: WriteOwner = { answered: () => {}, cancelled: () => {} };

/** It is also the caller's handle: one object each, because thousands wait during an overload. */
export class WriteRequest implements Listable {
  readonly id: number;
  readonly call: ExecuteCall;
  readonly bytes: number;
  /** Monotonic time after which the caller waits no more. */
  deadlineAtMs: number;
  stage: WriteStage = "waiting";
  /** When it arrived, for monitoring. */
  startedAtMs = 0;
  /** Needs a SQLite transaction of its own. */
  isApart: boolean;
  /** Writer processes that ended while it was in them. Above 0 it is executed alone. */
  deaths = 0;
  /** It was cancelled in the writer: its effects must not be proposed. */
  isDiscarded = false;
  /** The interactive transaction of which this is a step. */
  readonly transaction: HoldingTransaction | null;
  readonly #sink: ExecuteSink;
  readonly #owner: WriteOwner;

  constructor(
    id: number,
    call: ExecuteCall,
    deadlineAtMs: number,
    sink: ExecuteSink,
    owner: WriteOwner,
    transaction: HoldingTransaction | null = null,
  ) {
    this.id = id;
    this.call = call;
    this.bytes = batchBytes(call.action) + 64;
    this.deadlineAtMs = deadlineAtMs;
    this.#sink = sink;
    this.#owner = owner;
    this.transaction = transaction;
    this.isApart = call.action.kind === "setting";
  }

  get isSetting(): boolean {
    return this.call.action.kind === "setting";
  }

  /** A transaction's answers before its end need not wait for Raft, because that does. */
  get isProvisional(): boolean {
    const { kind } = this.call.action;
    return this.transaction !== null && kind !== "commit" && kind !== "rollback";
  }

  get isOver(): boolean {
    return this.stage === "answered";
  }

  describe(): RequestFacts {
    const { call, startedAtMs } = this;
    const facts = { kind: "write", sender: call, startedAtMs } as const;
    // Other actions are short, and more than one call may depend on them.
    if (call.action.kind !== "batch") return { ...facts, sql: null, cancel: null };
    const sql = { kind: "batch", bytes: call.action.batch } as const;
    return { ...facts, sql, cancel: (why) => this.#owner.cancelled(this, why) };
  }

  /** Prepares it for another execution, in a SQLite transaction of its own. */
  setApart(): this {
    this.isApart = true;
    if (this.stage !== "answered") this.stage = "waiting";
    return this;
  }

  /** The caller gives it up. */
  cancel(): void {
    this.#owner.cancelled(this);
  }

  done(result: Uint8Array, index: number): void {
    if (this.#answer(null)) this.#sink.done(result, index);
  }

  fail(failure: Failure): void {
    if (this.#answer(failure)) this.#sink.failed(failure);
  }

  #answer(why: Failure | null): boolean {
    if (this.stage === "answered") return false;
    this.stage = "answered";
    this.#owner.answered(this, why);
    return true;
  }
}

/** Builds the writer's job. Log time and a random seed make it deterministic on every node. */
export function jobOf(
  { id, call, isApart }: WriteRequest,
  timeMs: number,
  environment: Environment,
): ExecuteJob {
  // A batch needs a transaction of its own only to turn foreign keys off.
  const isOwnTransaction = isApart && call.action.kind === "batch";
  return {
    id,
    action: call.action,
    session: call.session,
    sequence: call.sequence,
    acknowledgedThrough: call.acknowledgedThrough,
    user: call.user,
    token: call.token,
    writeOptions: isOwnTransaction ? withoutForeignKeys(call.writeOptions) : call.writeOptions,
    timeMs,
    seed: environment.seed(),
  };
}

export function lateInLine(): Failure {
  return failure("DEADLINE_EXCEEDED", "the deadline passed while the request waited for its turn");
}

export function stoppedAfter(ranMs: number, limitMs: number): Failure {
  const limit = `the node's limit is ${limitMs} ms (writeDeadlineMs, balsa serve --write-deadline-ms)`;
  const message = `the write was stopped after ${Math.round(ranMs)} ms; ${limit}`;
  return failure("DEADLINE_EXCEEDED", message);
}

/**
 * Its writer process has used too much memory. The first time earlier requests may be the cause, so it is executed again in
 * a new process. A step of a transaction cannot be, and ends the transaction.
 */
export function outgrown(request: WriteRequest, bytes: number, limitBytes: number): void {
  request.deaths += 1;
  if (request.deaths < 2 && request.transaction === null) return;
  const subject = `the process that executed the write (${bytes} bytes of memory)`;
  const why = toFailure(limitExceeded("memoryBytes", limitBytes, subject, "split the write"));
  request.transaction?.lost(why);
  request.fail(why);
}

const DATA_FREE: ReadonlySet<string> = new Set([
  "REFUSED",
  "INVALID_ARGUMENT",
  "NO_LEADER",
  "NO_SPACE",
  "TRANSACTION_ABORTED",
]);

/**
 * True for refusals that do not depend on the data, and for transactions to be run again: they need not wait until the open
 * transaction is committed.
 */
export function saysNothingOfData(code: string): boolean {
  if (!isBalsaCode(code)) return false;
  return DATA_FREE.has(code);
}
