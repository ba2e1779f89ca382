/**
 * One interactive transaction on the leader: passes its steps to the writer in order.
 * It ends when it is idle or open for too long, or when its caller or the writer process is gone. Once the writer has the
 * commit, it is not aborted: its answer shows the outcome.
 */

import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { WriteAction } from "../../model/write-action.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type {
  BeginCall,
  BeginSink,
  ExecuteSink,
  RunningTransaction,
  StepCall,
} from "../../ports/node-service.ts";
import type { NodeId } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import type { AdmissionControl } from "../admission.ts";
import type { RequestFacts } from "../listable.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import {
  type HoldingTransaction,
  NO_OWNER,
  type WriteOwner,
  WriteRequest,
} from "../writer-driver/write-request.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";

export interface LeaderTransactionParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly driver: Pick<WriterDriver, "submit" | "stepped" | "abandon" | "cancel">;
  readonly admission: Pick<AdmissionControl, "enterWrite" | "leaveWrite">;
  readonly metrics: NodeMetrics;
  readonly idleMs: number;
  readonly totalMs: number;
  /** For each step. */
  readonly writeDeadlineMs: number;
  nextId(): number;
}

export class LeaderTransaction implements HoldingTransaction, RunningTransaction {
  readonly waiting = new Deque<WriteRequest>();
  openedAtMs: number | null = null;
  readonly #parts: LeaderTransactionParts;
  readonly #sink: BeginSink;
  readonly #call: BeginCall;
  readonly #begin: WriteRequest;
  readonly #startedAtMs: number;
  /** Steps without an answer. */
  readonly #steps = new Set<WriteRequest>();
  #state: "waiting" | "open" | "committing" | "ended" = "waiting";
  #lastBatch: Uint8Array;
  #end: Failure | null = null;
  #idle: Timer | null = null;
  #total: Timer | null = null;

  constructor(
    call: BeginCall,
    deadlineAtMs: number,
    sink: BeginSink,
    parts: LeaderTransactionParts,
  ) {
    this.#parts = parts;
    this.#sink = sink;
    this.#call = call;
    this.#lastBatch = call.batch;
    this.#startedAtMs = parts.metrics.nowMs();
    this.#begin = this.#request({ kind: "begin", batch: call.batch }, deadlineAtMs, {
      done: (result, index) => this.#opened(index, result),
      failed: (why) => this.#fail(why),
    });
    // Foreign keys can be turned off only between SQLite's transactions.
    this.#begin.isApart = call.writeOptions?.foreignKeys === false;
  }

  /** Waits for its turn among the writes. */
  start(refusal: Failure | null): void {
    const { admission, driver, environment } = this.#parts;
    const full = admission.enterWrite(this.#begin.bytes, this.#call.user);
    const why = refusal ?? full;
    if (why === null) driver.submit(this.#begin);
    else environment.defer(() => this.#begin.fail(why));
  }

  step(call: StepCall, sink: ExecuteSink): { cancel(): void } {
    const { environment, admission, driver, writeDeadlineMs } = this.#parts;
    const timeoutMs =
      call.timeoutMs > 0 ? Math.min(call.timeoutMs, writeDeadlineMs) : writeDeadlineMs;
    const deadlineAtMs = environment.monotonicMs() + timeoutMs;
    const { step, batch } = call;
    const isLast = step === "commit" || step === "rollback";
    const action = step === "run" ? { kind: step, batch } : { kind: step };
    const request = this.#request(action, deadlineAtMs, sink);
    const full = admission.enterWrite(request.bytes, this.#call.user);
    const refusal = this.#refusal() ?? full;
    if (refusal !== null) {
      environment.defer(() => {
        request.fail(refusal);
        // No other request follows: the transaction would keep the writer until its idle limit.
        if (isLast) this.abort(refusal);
      });
      return { cancel: () => {} };
    }
    this.#steps.add(request);
    if (step === "run") this.#lastBatch = batch;
    this.#idle?.cancel();
    if (isLast) this.#state = "committing";
    this.waiting.push(request);
    driver.stepped();
    return { cancel: () => this.abort(failure("CANCELLED", "the caller gave up a step")) };
  }

  /** The caller gave it up, or has disconnected. */
  cancel(): void {
    if (this.#state === "waiting") this.#parts.driver.cancel(this.#begin);
    this.abort(failure("CANCELLED", "the caller gave up the transaction"));
  }

  abort(why: Failure): void {
    if (this.#state === "ended") return;
    const running = this.#running();
    if (running.some(isEnd)) return;
    // Steps in the writer are stopped if they take long.
    for (const step of [this.#begin, ...running]) step.deadlineAtMs = 0;
    const isBegun = this.#state !== "waiting" || this.#begin.stage === "executing";
    this.#fail(why);
    if (!isBegun) return;
    const rollback = this.#request({ kind: "rollback" }, Number.POSITIVE_INFINITY, NO_SINK);
    this.#parts.admission.enterWrite(rollback.bytes, this.#call.user);
    this.#parts.driver.abandon(this, rollback);
  }

  lost(why: Failure): void {
    this.#fail(why);
  }

  get isOver(): boolean {
    return this.#state === "ended";
  }

  describe(): RequestFacts {
    const running = this.#running();
    const action = running[0]?.call.action;
    const cancel = (why: Failure) => {
      if (this.#begin.stage === "waiting") this.#parts.driver.cancel(this.#begin, why);
      this.abort(why);
    };
    return {
      kind: "transaction",
      sender: this.#call,
      startedAtMs: this.#startedAtMs,
      sql: { kind: "batch", bytes: action?.kind === "run" ? action.batch : this.#lastBatch },
      cancel: running.some(isEnd) ? null : cancel,
    };
  }

  /** The steps that the writer has received. */
  #running(): WriteRequest[] {
    return [...this.#steps].filter((step) => step.stage !== "waiting");
  }

  #request(action: WriteAction, deadlineAtMs: number, sink: ExecuteSink): WriteRequest {
    const { session, sequence, acknowledgedThrough, user, token, writeOptions } = this.#call;
    const call = {
      action,
      session,
      sequence,
      acknowledgedThrough,
      timeoutMs: 0,
      user,
      token,
      writeOptions,
    };
    const answered: WriteOwner["answered"] = (request, why) => this.#answered(request, why);
    const { nextId, metrics } = this.#parts;
    const owner = { ...NO_OWNER, answered };
    const request = new WriteRequest(nextId(), call, deadlineAtMs, sink, owner, this);
    request.startedAtMs = metrics.nowMs();
    return request;
  }

  #opened(index: number, result: Uint8Array): void {
    if (this.#state !== "waiting") return;
    this.#state = "open";
    this.openedAtMs = this.#parts.metrics.nowMs();
    const { environment, totalMs } = this.#parts;
    this.#total = environment.after(totalMs, () => this.abort(tooLong(totalMs)));
    this.#startIdleTimer();
    this.#sink.opened({ node: this.#parts.id, index, lagMs: 0 }, result);
  }

  #answered(request: WriteRequest, why: Failure | null): void {
    const { action } = request.call;
    const { admission, metrics } = this.#parts;
    admission.leaveWrite(request.bytes, this.#call.user);
    if (!this.#steps.delete(request)) return;
    if (action.kind === "run") metrics.stepped(request.startedAtMs, why, action.batch);
    if (isEnd(request)) this.#close(why);
    else if (this.#steps.size === 0) this.#startIdleTimer();
  }

  /** Called when no step is under way. */
  #startIdleTimer(): void {
    if (this.#state !== "open") return;
    const { environment, idleMs } = this.#parts;
    this.#idle?.cancel();
    this.#idle = environment.after(idleMs, () => this.abort(tooIdle(idleMs)));
  }

  #refusal(): Failure | null {
    if (this.#end !== null) return this.#end;
    if (this.#state === "open") return null;
    return failure("INVALID_ARGUMENT", "the transaction is not open");
  }

  /** Ends the transaction, and fails its open steps. */
  #fail(why: Failure): void {
    if (this.#state === "ended") return;
    const wasCommitting = this.#state === "committing";
    this.#end = why;
    this.#close(why);
    this.#begin.fail(why);
    for (const step of [...this.#steps]) step.fail(why);
    this.waiting.drain();
    if (!wasCommitting) this.#sink.failed(why);
  }

  #close(why: Failure | null): void {
    if (this.#state !== "ended") this.#parts.metrics.transactionEnded(this.#startedAtMs, why);
    this.#state = "ended";
    this.#idle?.cancel();
    this.#total?.cancel();
    this.#end ??= failure("INVALID_ARGUMENT", "the transaction has ended");
  }
}

function isEnd({ call }: WriteRequest): boolean {
  return call.action.kind === "commit" || call.action.kind === "rollback";
}

const NO_SINK: ExecuteSink = { done() {}, failed() {} };

function tooIdle(idleMs: number): Failure {
  const message =
    `the transaction was rolled back: no request came for ${idleMs} ms (idleMs, at most --transaction-idle-ms); ` +
    "if it was waiting for another write, make that write a part of it";
  return failure("TRANSACTION_TIMEOUT", message, "not-applied", {
    limit: "idleMs",
    value: `${idleMs}`,
  });
}

function tooLong(totalMs: number): Failure {
  const limit = "totalMs, at most --transaction-total-ms";
  const message = `the transaction was rolled back: it was open for ${totalMs} ms (${limit}); split it up`;
  const facts = { limit: "totalMs", value: `${totalMs}` };
  return failure("TRANSACTION_TIMEOUT", message, "not-applied", facts);
}
