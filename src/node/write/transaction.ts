/**
 * An interactive transaction on the leader. It passes its steps to the writer in order.
 * The transaction is aborted if it is idle or open for too long, if its client disconnects, or if
 * the writer process exits. Once the writer has received the commit, the transaction can no longer
 * be aborted, and the response reports the outcome.
 */

import { databaseNameOf } from "../../model/databases.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { totalMsOf } from "../../model/statement-sample.ts";
import { TransactionSize, totalTimeout } from "../../model/transaction-ends.ts";
import type { WriteAction } from "../../model/write-action.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type {
  BeginCall,
  BeginSink,
  ExecuteSink,
  RunningTransaction,
  StepCall,
} from "../../ports/node-service.ts";
import type { EntryId, NodeId } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import type { AdmissionControl } from "../admission.ts";
import type { RequestFacts } from "../listable.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import type { ReadGate } from "../read/read-gate.ts";
import type { TransactionCost } from "../request-cost.ts";
import {
  type HoldingTransaction,
  NO_OWNER,
  type WriteOwner,
  WriteRequest,
} from "../writer-driver/write-request.ts";
import type { WriterLeader } from "../writer-driver/writer-leader.ts";
import { LOCK_LOST, type LockGap } from "./lost-lock.ts";

export interface LeaderTransactionParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly leader: Pick<WriterLeader, "submit" | "stepQueued" | "abandon" | "cancel">;
  readonly admission: Pick<AdmissionControl, "enterWrite" | "leaveWrite">;
  readonly gate: Pick<ReadGate, "barrier">;
  readonly metrics: NodeMetrics;
  readonly idleMs: number;
  readonly totalMs: number;
  /** See `Limits.transactionBytes`. Beyond it, steps no longer start `totalMs` again. */
  readonly bytesMax: number;
  /** The maximum duration of each step. */
  readonly writeDeadlineMs: number;
  nextId(): number;
  /** See `WriterLeader.lastProposed`. */
  lastProposed(): EntryId;
  isUnwritten(gap: LockGap): boolean;
  /** Adds an answered request to the statistics. Returns the first statement that it has run. */
  record(request: WriteRequest, error: Failure | null): string | null;
  /** Returns for how much of the last `idleMs` another write has waited for the transaction. */
  blockingMs(idleMs: number): number;
  /** Called once, when the transaction has ended. */
  ended?(): void;
}

export class LeaderTransaction implements HoldingTransaction, RunningTransaction {
  readonly waiting = new Deque<WriteRequest>();
  openedAtMs: number | null = null;
  readonly #parts: LeaderTransactionParts;
  readonly #sink: BeginSink;
  readonly call: BeginCall;
  readonly database: string;
  readonly #begin: WriteRequest;
  readonly #startedAtMs: number;
  /** Steps that have not been answered yet. */
  readonly #steps = new Set<WriteRequest>();
  readonly #size = new TransactionSize();
  #state: "waiting" | "open" | "committing" | "ended" = "waiting";
  #lastBatch: Uint8Array;
  #endError: Failure | null = null;
  #idleTimer: Timer | null = null;
  #totalTimer: Timer | null = null;
  /** The statistics charge `#cost` to this statement. It is null until one has been counted. */
  #firstStatement: string | null = null;
  readonly #cost: TransactionCost = { errors: 0, waitMs: 0, idleMs: 0, blockingMs: 0 };
  /** Null unless the transaction is open and waiting for its client's next step. */
  #idleSinceMs: number | null = null;

  constructor(
    call: BeginCall,
    deadlineAtMs: number,
    sink: BeginSink,
    parts: LeaderTransactionParts,
  ) {
    this.#parts = parts;
    this.#sink = sink;
    this.call = call;
    this.database = databaseNameOf(call);
    this.#lastBatch = call.batch;
    this.#size.add(call.batch);
    this.#startedAtMs = parts.metrics.nowMs();
    this.#begin = this.#request({ kind: "begin", batch: call.batch }, deadlineAtMs, {
      done: (result, index) => this.#opened(index, result),
      failed: (error) => {
        this.#record(this.#begin, error);
        this.fail(error);
      },
    });
    // SQLite can disable foreign keys only outside a transaction.
    this.#begin.needsOwnTransaction = call.writeOptions?.foreignKeys === false;
  }

  /** Queues the transaction behind the pending writes, or fails it if it was refused. */
  start(refusal: Failure | null): void {
    const { admission, leader, environment } = this.#parts;
    const overload = admission.enterWrite(this.#begin.bytes, this.call.user);
    const error = refusal ?? overload;
    if (error === null) leader.submit(this.#begin);
    else environment.defer(() => this.#begin.fail(error));
  }

  step(call: StepCall, sink: ExecuteSink): { cancel(): void } {
    const { environment, admission, leader, writeDeadlineMs, bytesMax } = this.#parts;
    const { step, batch } = call;
    const extraMs = step === "commit" ? this.#size.commitMs : 0;
    const timeoutMs = Math.min(call.timeoutMs || Infinity, writeDeadlineMs + extraMs);
    const deadlineAtMs = environment.monotonicMs() + timeoutMs;
    const isLast = step === "commit" || step === "rollback";
    const action = step === "run" ? { kind: step, batch } : { kind: step };
    const request = this.#request(action, deadlineAtMs, sink);
    const overload = admission.enterWrite(request.bytes, this.call.user);
    // The pending writes may be waiting for this transaction, so it can always send one step.
    const isNext = this.#steps.size === 0 && overload?.code === "OVERLOADED";
    const refusal = this.#refusal() ?? (isNext ? null : overload);
    if (refusal !== null) {
      environment.defer(() => {
        request.fail(refusal);
        // No further request will arrive, so the transaction would otherwise hold its lock until
        // its idle timeout.
        if (isLast) this.abort(refusal);
      });
      return { cancel: () => {} };
    }
    this.#endIdleTime();
    this.#steps.add(request);
    if (step === "run") this.#lastBatch = batch;
    if (this.#size.add(batch) && this.#size.bytes <= bytesMax) this.#startTotalTimer();
    // Reads would wait for uncommitted earlier writes until all parts have been replicated.
    request.needsCleanWriter = extraMs > 0;
    this.#idleTimer?.cancel();
    if (isLast) this.#state = "committing";
    this.waiting.push(request);
    leader.stepQueued(this);
    return {
      cancel: () =>
        this.abort(failure("CANCELLED", "the caller cancelled a step of the transaction")),
    };
  }

  keepAlive(): void {
    if (this.#steps.size === 0) this.#startIdleTimer();
  }

  /** Cancels the transaction because the client requested it or disconnected. */
  cancel(): void {
    if (this.#state === "waiting") this.#parts.leader.cancel(this.#begin);
    this.abort(failure("CANCELLED", "the caller cancelled the transaction"));
  }

  abort(error: Failure): void {
    if (this.#state === "ended") return;
    const running = this.#running();
    if (running.some(isFinalStep)) return;
    // Expire the steps that are executing, so that they are stopped if they run for a long time.
    for (const step of [this.#begin, ...running]) step.deadlineAtMs = 0;
    const hasBegun = this.#state !== "waiting" || this.#begin.stage === "executing";
    this.fail(error);
    if (!hasBegun) return;
    const rollback = this.#request({ kind: "rollback" }, Number.POSITIVE_INFINITY, NO_SINK);
    this.#parts.admission.enterWrite(rollback.bytes, this.call.user);
    this.#parts.leader.abandon(this, rollback);
  }

  get bytes(): number {
    return this.#size.bytes;
  }

  get isOver(): boolean {
    return this.#state === "ended";
  }

  describe(): RequestFacts {
    const running = this.#running();
    const action = running[0]?.call.action;
    const cancel = (error: Failure) => {
      if (this.#begin.stage === "waiting") this.#parts.leader.cancel(this.#begin, error);
      this.abort(error);
    };
    return {
      kind: "transaction",
      sender: this.call,
      startedAtMs: this.#startedAtMs,
      sql: { kind: "batch", bytes: action?.kind === "run" ? action.batch : this.#lastBatch },
      cancel: running.some(isFinalStep) ? null : cancel,
    };
  }

  /** Returns the steps that have been sent to the writer. */
  #running(): WriteRequest[] {
    return [...this.#steps].filter((step) => step.stage !== "waiting");
  }

  #request(action: WriteAction, deadlineAtMs: number, sink: ExecuteSink): WriteRequest {
    const { session, sequence, acknowledgedThrough, follows, user, token, writeOptions } =
      this.call;
    const call = {
      action,
      // The client may replay an aborted transaction, so its rollback must not end its turn in the
      // session.
      session: this.isOver ? 0 : session,
      sequence,
      acknowledgedThrough,
      follows,
      timeoutMs: 0,
      user,
      token,
      writeOptions,
    };
    const answered: WriteOwner["answered"] = (request, error) => this.#answered(request, error);
    const { nextId, metrics } = this.#parts;
    const owner = { ...NO_OWNER, answered };
    const request = new WriteRequest(nextId(), call, deadlineAtMs, sink, owner, this);
    request.startedAtMs = metrics.nowMs();
    return request;
  }

  #opened(index: number, result: Uint8Array): void {
    if (this.#state !== "waiting") return;
    // Without a result, the client sends its first step again.
    if (result.length === 0) this.#begin.cost.retried();
    this.#record(this.#begin, null);
    this.#state = "open";
    this.openedAtMs = this.#idleSinceMs = this.#parts.metrics.nowMs();
    this.#startTotalTimer();
    this.#startIdleTimer();
    const [lockedAt, earlier] = [this.#parts.lastProposed(), this.call.lockedAt];
    const admit = () => {
      if (this.isOver) return;
      const gap = earlier && {
        database: this.database,
        lockedAt: earlier,
        through: lockedAt.index,
      };
      if (gap !== undefined && !this.#parts.isUnwritten(gap)) return this.abort(LOCK_LOST);
      this.#sink.opened({ node: this.#parts.id, index, lagMs: 0 }, result, lockedAt);
    };
    if (!this.#begin.isReplay) return admit();
    // The client concludes that no earlier attempt has committed, which a deposed leader cannot
    // know.
    const { deadlineAtMs } = this.#begin;
    const refuse = (error: Failure) => this.abort(error);
    this.#parts.gate.barrier({ admit, refuse, deadlineAtMs, cancelled: false });
  }

  #answered(request: WriteRequest, error: Failure | null): void {
    const { admission, metrics } = this.#parts;
    admission.leaveWrite(request.bytes, this.call.user);
    if (!this.#steps.delete(request)) return;
    this.#record(request, error);
    if (isFinalStep(request)) this.#close(error);
    else if (this.#steps.size === 0 && !this.isOver) {
      this.#idleSinceMs = metrics.nowMs();
      this.#startIdleTimer();
    }
  }

  #record(request: WriteRequest, error: Failure | null): void {
    const { record, metrics } = this.#parts;
    const statement = record(request, error);
    this.#firstStatement ??= statement;
    if (statement !== null) return;
    const durationMs = metrics.nowMs() - request.startedAtMs;
    this.#cost.waitMs += Math.max(0, durationMs - totalMsOf(request.cost.samples));
  }

  #endIdleTime(): void {
    const { metrics, blockingMs } = this.#parts;
    if (this.#idleSinceMs === null || metrics.statements === null) return;
    const idleMs = metrics.nowMs() - this.#idleSinceMs;
    this.#idleSinceMs = null;
    this.#cost.idleMs += idleMs;
    this.#cost.blockingMs += blockingMs(idleMs);
  }

  #startTotalTimer(): void {
    const { environment, totalMs } = this.#parts;
    this.#totalTimer?.cancel();
    this.#totalTimer = environment.after(totalMs, () =>
      this.abort(toFailure(totalTimeout(totalMs))),
    );
  }

  /** Restarts the idle timeout. Called when no step is in progress. */
  #startIdleTimer(): void {
    if (this.#state !== "open") return;
    const { environment, idleMs } = this.#parts;
    this.#idleTimer?.cancel();
    this.#idleTimer = environment.after(idleMs, () => this.abort(idleTimeout(idleMs)));
  }

  #refusal(): Failure | null {
    if (this.#endError !== null) return this.#endError;
    if (this.#state === "open") return null;
    return failure("INVALID_ARGUMENT", "the transaction is not open");
  }

  /** Ends the transaction and fails its pending steps. */
  fail(error: Failure): void {
    if (this.#state === "ended") return;
    const wasCommitting = this.#state === "committing";
    this.#endError = error;
    // This comes first, because a caller that receives the error may make the leader send more.
    this.waiting.drain();
    this.#close(error);
    this.#begin.fail(error);
    for (const step of [...this.#steps]) step.fail(error);
    if (!wasCommitting) this.#sink.failed(error);
  }

  #close(error: Failure | null): void {
    const wasOver = this.isOver;
    const { metrics } = this.#parts;
    this.#endIdleTime();
    // A pending step would count the error itself.
    if (this.#steps.size === 0 && OWN_ERROR.test(error?.code ?? "")) this.#cost.errors = 1;
    if (!wasOver) metrics.transactionEnded(this.#startedAtMs, error, this.database);
    if (!wasOver && this.openedAtMs !== null)
      metrics.statements?.recordTransaction(this.database, this.#firstStatement, this.#cost);
    this.#state = "ended";
    this.#idleTimer?.cancel();
    this.#totalTimer?.cancel();
    this.#endError ??= failure("INVALID_ARGUMENT", "the transaction has ended");
    if (!wasOver) this.#parts.ended?.();
  }
}

/** The errors of a COMMIT or a timeout, as opposed to those after which the client replays. */
const OWN_ERROR = /^(SQLITE_|TRANSACTION_TIMEOUT)/;

function isFinalStep({ call }: WriteRequest): boolean {
  return call.action.kind === "commit" || call.action.kind === "rollback";
}

const NO_SINK: ExecuteSink = { done() {}, failed() {} };

function idleTimeout(idleMs: number): Failure {
  const message =
    `the transaction was rolled back: it was idle for ${idleMs} ms (idleMs, at most --transaction-idle-ms); ` +
    "if it was waiting for another write, move that write into the transaction";
  return failure("TRANSACTION_TIMEOUT", message, "not-applied", {
    limit: "idleMs",
    value: `${idleMs}`,
  });
}
