/** A write request inside the node, from its arrival until it is answered. */

import { CATALOG, databaseNameOf, MAIN } from "../../model/databases.ts";
import { type Failure, failure } from "../../model/errors.ts";
import { isOfDatabase } from "../../model/settings.ts";
import { batchBytes, withoutForeignKeys } from "../../model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome } from "../../ports/engine.ts";
import type {
  BeginCall,
  ExecuteCall,
  ExecuteSink,
  RunningWrite,
} from "../../ports/node-service.ts";
import type { Deque } from "../../std/deque.ts";
import type { Listable, RequestFacts } from "../listable.ts";
import { RequestCost } from "../request-cost.ts";

type SessionCall = Pick<ExecuteCall, "session" | "sequence" | "user" | "writeOptions">;

/** Whether two calls belong to the same session. Session ids are unique only within a database. */
export function isSameSession(one: SessionCall, other: SessionCall): boolean {
  if (one.session === 0 || one.session !== other.session || one.user !== other.user) return false;
  return one.writeOptions?.database === other.writeOptions?.database;
}

/** An interactive transaction that holds the lock of its database, or is waiting for it. */
export interface HoldingTransaction extends Listable {
  readonly call: BeginCall;
  readonly database: string;
  /**
   * The monotonic time at which the writer opened the transaction, or null if it is not open yet.
   */
  readonly openedAtMs: number | null;
  /** Whether the client has received its final response. */
  readonly isOver: boolean;
  /** The size of its steps so far, as `TransactionSize` counts it. */
  readonly bytes: number;
  /** Steps that are waiting for the writer. */
  readonly waiting: Deque<WriteRequest>;
  /** Fails the transaction and rolls it back in the writer. */
  abort(error: Failure): void;
  /**
   * Fails the transaction without a rollback, because the writer has already discarded it. Nothing
   * was proposed.
   */
  fail(error: Failure): void;
}

/** Relates a request to the transaction that locks rows. */
export interface RowOwner {
  /** See `WriteContext.lockOwner`. */
  readonly id: number;
  readonly transaction: HoldingTransaction;
  /** Receives the outcomes that neither complete a request nor end the transaction. */
  returned(request: WriteRequest, outcome: ReturnedStep): void;
}

export type ReturnedStep = Extract<ExecuteOutcome, { kind: "stepFailed" | "needsDatabase" }>;

export type WriteStage = "waiting" | "executing" | "blocked" | "proposed" | "answered";

/**
 * Receives a callback when a request is answered or cancelled. A single owner is shared by many
 * requests.
 */
export interface WriteOwner {
  /** Called once per request. `error` is null on success. */
  answered(request: WriteRequest, error: Failure | null): void;
  /** Called to cancel a request. `error` is omitted if the caller cancelled it. */
  cancelled(request: WriteRequest, error?: Failure): void;
  /** Called instead of `cancelled` if the caller's connection is lost. */
  disconnected(request: WriteRequest): void;
}

/** Further copies of a running write are queued, and deduplicated by the writer. */
const RESENDS_MAX = 100;

/** The owner of requests that are not counted and cannot be cancelled. */
export const NO_OWNER: WriteOwner = {
  answered: () => {},
  cancelled: () => {},
  disconnected: () => {},
};

/**
 * A write request. It doubles as the caller's handle, which saves memory when thousands are queued
 * during an overload.
 */
export class WriteRequest implements Listable {
  readonly id: number;
  readonly call: ExecuteCall;
  readonly bytes: number;
  /**
   * The database whose lock the request needs. For a change to the catalog, it is the database that
   * is created or dropped.
   */
  database: string;
  /**
   * Whether this is an administrative request, which overtakes the other requests for its database.
   */
  isUrgent: boolean;
  /** Whether the request takes access away, and therefore preempts even long-running requests. */
  isRevocation = false;
  /** The monotonic time at which the request times out. */
  deadlineAtMs: number;
  stage: WriteStage = "waiting";
  /** The arrival time, for monitoring. */
  startedAtMs = 0;
  /** The requests that are sent for one step of a transaction that locks rows share it. */
  cost = new RequestCost();
  /** Whether the request must run in its own SQLite transaction. */
  needsOwnTransaction: boolean;
  /**
   * Whether the request may be slow, and must not delay the COMMIT of earlier writes to any
   * database.
   */
  needsCleanWriter = false;
  /** Whether the request has turned out to be long, and runs in a side writer from now on. */
  isLong = false;
  /** Whether a side writer has crashed while it executed the request. */
  hasCrashedAside = false;
  /** The earlier steps of its transaction, until a side writer has them. */
  history: Uint8Array | null = null;
  /**
   * The request's position among all that have been sent to the writer. It is infinite until it is
   * first sent.
   */
  turn = Number.POSITIVE_INFINITY;
  /**
   * How many writer processes crashed or ran out of memory with this request in flight. If nonzero,
   * the request runs alone.
   */
  crashes = 0;
  /** The least memory that a writer has used while it executed this request. */
  leastMemoryBytes = Number.POSITIVE_INFINITY;
  /**
   * Whether the request was cancelled during execution, in which case its effects must not be
   * proposed.
   */
  isDiscarded = false;
  /** The interactive transaction that this step belongs to, if any. */
  readonly transaction: HoldingTransaction | null;
  /** Set if the request is sent for a transaction that locks rows. */
  rowOwner: RowOwner | null = null;
  /** Called when the request is answered, if it has waited for a lock. */
  onAnswered: (() => void) | null = null;
  readonly #sink: ExecuteSink;
  /** The callers that have resent the request while it was running, or null if none has. */
  #resent: ExecuteSink[] | null = null;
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
    const { action } = call;
    this.needsOwnTransaction = this.isUrgent = action.kind === "setting";
    this.database = databaseNameOf(call);
    if (action.kind === "setting" && this.database === MAIN && !isOfDatabase(action.setting.name))
      this.database = CATALOG;
  }

  /** What `balsa activity` lists for the request. */
  get whole(): WriteRequest | HoldingTransaction {
    return this.transaction ?? this.rowOwner?.transaction ?? this;
  }

  /** Whether the request continues an open transaction that locks rows. */
  get isRowStep(): boolean {
    return this.rowOwner !== null && this.rowOwner.transaction.openedAtMs !== null;
  }

  get isSetting(): boolean {
    return this.call.action.kind === "setting";
  }

  get isCall(): boolean {
    const { action } = this.call;
    return action.kind === "batch" && action.isCall === true;
  }

  /** Whether an administrator has exempted the request from the node's time limit. */
  get isLongRunning(): boolean {
    return this.call.writeOptions?.longRunning === true;
  }

  /** Whether a client that resends the request can join it while it runs. */
  get isJoinable(): boolean {
    const { action, session } = this.call;
    return action.kind === "batch" && session !== 0 && !this.isCall && !this.isOver;
  }

  /** Whether the request begins a further attempt of a transaction that was lost. */
  get isReplay(): boolean {
    return this.call.action.kind === "begin" && this.transaction?.call.isReplay === true;
  }

  /**
   * Whether this is an intermediate step of a transaction. Only the final step has to wait for
   * Raft.
   */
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
    // Other actions cannot be cancelled: they are short, and several calls may depend on them.
    if (call.action.kind !== "batch") return { ...facts, sql: null, cancel: null };
    const sql = { kind: "batch", bytes: call.action.batch } as const;
    return { ...facts, sql, cancel: (error) => this.#owner.cancelled(this, error) };
  }

  /**
   * Builds the job for the writer process. The log time and the random seed ensure the same result
   * on every node.
   */
  toJob(timeMs: number, seed: ExecuteJob["seed"], isEarly: boolean): ExecuteJob {
    const { id, call } = this;
    // A batch needs its own transaction only in order to disable foreign keys.
    const disablesKeys = this.needsOwnTransaction && call.action.kind === "batch";
    return {
      id,
      action: call.action,
      session: call.session,
      sequence: call.sequence,
      acknowledgedThrough: call.acknowledgedThrough,
      follows: call.follows,
      lockOwner: this.rowOwner?.id,
      user: call.user,
      token: call.token,
      writeOptions: disablesKeys ? withoutForeignKeys(call.writeOptions) : call.writeOptions,
      timeMs,
      seed,
      isEarly,
    };
  }

  /** Cancels the request on behalf of its first caller, unless another has joined it. */
  cancel(cause?: "disconnected"): void {
    if (this.#resent === null) this.#cancel(cause);
  }

  #cancel(cause?: "disconnected"): void {
    if (cause === undefined) this.#owner.cancelled(this);
    else this.#owner.disconnected(this);
  }

  /**
   * Lets a resent copy share this request's outcome. The latest copy sets the deadline, and only
   * its caller can cancel the request.
   *
   * @returns the copy's handle, or null if the call is another write
   */
  join(call: ExecuteCall, deadlineAtMs: number, sink: ExecuteSink): RunningWrite | null {
    const isCopy = call.sequence === this.call.sequence && isSameSession(call, this.call);
    if (!isCopy || call.action.kind !== "batch" || !this.isJoinable) return null;
    this.#resent ??= [];
    if (this.#resent.length >= RESENDS_MAX) return null;
    const count = this.#resent.push(sink);
    this.deadlineAtMs = deadlineAtMs;
    return {
      cancel: (cause) => {
        if (this.#resent?.length === count) this.#cancel(cause);
      },
    };
  }

  done(result: Uint8Array, index: number): void {
    if (!this.#answer(null)) return;
    this.#sink.done(result, index);
    if (this.#resent !== null) for (const sink of this.#resent) sink.done(result, index);
  }

  fail(failure: Failure): void {
    if (!this.#answer(failure)) return;
    this.#sink.failed(failure);
    if (this.#resent !== null) for (const sink of this.#resent) sink.failed(failure);
  }

  #answer(error: Failure | null): boolean {
    if (this.stage === "answered") return false;
    this.stage = "answered";
    this.#owner.answered(this, error);
    this.onAnswered?.();
    return true;
  }
}

export function queueTimeout(): Failure {
  return failure("DEADLINE_EXCEEDED", "the deadline passed while the request was queued");
}
