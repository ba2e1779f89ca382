/**
 * A read-only transaction, which waits at the read gate and then reads from a single snapshot in a
 * reader process.
 * It never blocks writes. It is aborted if it stays idle or open for too long, or if its snapshot
 * pins too much of the WAL.
 */

import { MAIN } from "../../model/databases.ts";
import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { StatementSample } from "../../model/statement-sample.ts";
import type { QuerySink, Readers, RunningQuery } from "../../ports/engine.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type {
  BeginSink,
  ExecuteSink,
  RunningTransaction,
  StepCall,
} from "../../ports/node-service.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { AdmissionControl } from "../admission.ts";
import type { Listable, RequestFacts } from "../listable.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import { RequestCost } from "../request-cost.ts";
import type { Waiter } from "./read-gate.ts";
import { REPLACED } from "./reads.ts";

export interface ReadTransactionParts {
  readonly id: NodeId;
  readonly user: string;
  readonly database: string | undefined;
  readonly databaseToken: string | undefined;
  readonly clientAddress: string | undefined;
  readonly environment: Environment;
  readonly readers: Readers;
  readonly driver: { appliedIn(database: string): LogIndex };
  readonly admission: AdmissionControl;
  readonly metrics: NodeMetrics;
  readonly idleMs: number;
  readonly totalMs: number;
  /** Maximum combined execution time of the transaction's statements. */
  readonly readDeadlineMs: number;
}

interface Step {
  readonly sink: ExecuteSink;
  readonly batch: Uint8Array;
  readonly startedAtMs: number;
  readonly cost: RequestCost;
}

const EMPTY = new Uint8Array(0);
/** The overhead, in bytes, that is added to the size of each request's batch. */
const REQUEST_BYTES = 64;

export class ReadTransaction implements RunningTransaction, Waiter, QuerySink, Listable {
  readonly deadlineAtMs: number;
  cancelled = false;
  readonly #sink: BeginSink;
  readonly #startedAtMs: number;
  readonly #parts: ReadTransactionParts;
  #state: "waiting" | "open" | "ended" = "waiting";
  #snapshot: RunningQuery | null = null;
  #lagMs = -1;
  #admittedIndex: LogIndex = 0;
  #end: Failure | null = null;
  /** Steps that are awaiting a response, in order. */
  #steps: Step[] = [];
  #lastBatch: Uint8Array = EMPTY;
  #idle: Timer | null = null;
  #total: Timer | null = null;

  constructor(deadlineAtMs: number, sink: BeginSink, parts: ReadTransactionParts) {
    this.deadlineAtMs = deadlineAtMs;
    this.#sink = sink;
    this.#startedAtMs = parts.metrics.nowMs();
    this.#parts = parts;
  }

  get database(): string {
    return this.#parts.database ?? MAIN;
  }

  /**
   * Counts the transaction as pending until it ends. Returns an error if it is rejected, or null if
   * it is admitted.
   */
  enter(): Failure | null {
    return this.#parts.admission.enterRead(REQUEST_BYTES, this.#parts.user);
  }

  /** Opens the snapshot once the node's data is fresh enough. */
  admit(lagMs: number): void {
    if (this.#state === "ended") return;
    const { readers, readDeadlineMs, user, database, databaseToken } = this.#parts;
    this.#lagMs = lagMs;
    this.#admittedIndex = this.#parts.driver.appliedIn(this.database);
    // An empty statement makes the reader hold a snapshot.
    this.#snapshot = readers.query(
      EMPTY,
      { deadlineMs: readDeadlineMs, window: 1, user, database, databaseToken },
      this,
    );
  }

  refuse(why: Failure): void {
    this.#abort(why);
  }

  step(call: StepCall, sink: ExecuteSink): { cancel(): void } {
    const { environment, admission, metrics } = this.#parts;
    const bytes = bytesOf(call);
    const full = admission.enterRead(bytes, this.#parts.user);
    const refusal = this.#refusal() ?? full;
    if (refusal !== null || call.step !== "run") {
      admission.leaveRead(bytes, this.#parts.user);
      const isLast = call.step === "commit" || call.step === "rollback";
      if (refusal === null && isLast) this.#close(null);
      environment.defer(() => (refusal === null ? sink.done(EMPTY, 0) : sink.failed(refusal)));
      return { cancel: () => {} };
    }
    this.#idle?.cancel();
    this.#lastBatch = call.batch;
    const cost = new RequestCost();
    this.#steps.push({ sink, batch: call.batch, startedAtMs: metrics.nowMs(), cost });
    this.#snapshot?.step?.(call.batch);
    return { cancel: () => this.cancel() };
  }

  keepAlive(): void {
    if (this.#state === "open" && this.#steps.length === 0) this.#startIdleTimer();
  }

  cancel(): void {
    this.#abort(failure("CANCELLED", "the caller cancelled the transaction"));
  }

  describe(): RequestFacts {
    return {
      kind: "readTransaction",
      sender: this.#parts,
      startedAtMs: this.#startedAtMs,
      sql: { kind: "batch", bytes: this.#steps[0]?.batch ?? this.#lastBatch },
      cancel: (why) => this.#abort(why),
    };
  }

  /**
   * The first chunk confirms that the snapshot is open, and each later chunk is the response to a
   * step.
   */
  chunk(bytes: Uint8Array, _done: boolean, index: LogIndex): void {
    if (this.#state === "ended") return;
    if (index < this.#admittedIndex) return this.#abort(REPLACED);
    if (this.#state === "waiting") return this.#opened(index);
    const step = this.#steps.shift();
    if (step === undefined) return;
    const { admission, readers } = this.#parts;
    admission.leaveRead(bytesOf(step), this.#parts.user);
    if (this.#steps.length === 0) this.#startIdleTimer();
    const answer = readers.readStep?.(bytes) ?? { result: bytes };
    this.#record(step, "failure" in answer ? answer.failure : null);
    if ("result" in answer) step.sink.done(answer.result, index);
    else step.sink.failed(answer.failure);
  }

  measured(samples: StatementSample[]): void {
    this.#steps[0]?.cost.executed(samples);
  }

  #record({ batch: bytes, cost, startedAtMs }: Step, failure: Failure | null): void {
    const { metrics, database = MAIN } = this.#parts;
    const durationMs = metrics.nowMs() - startedAtMs;
    metrics.statements?.record({ kind: "batch", bytes, database, cost, durationMs, failure });
  }

  #measureRunning(): void {
    const cost = this.#steps[0]?.cost;
    if (cost !== undefined) cost.unmeasuredMs ||= this.#snapshot?.runningMs?.() ?? 0;
  }

  failed(why: Failure): void {
    this.#measureRunning();
    this.#snapshot = null;
    this.#abort(why);
  }

  #opened(index: LogIndex): void {
    this.#state = "open";
    const { environment, totalMs } = this.#parts;
    this.#total = environment.after(totalMs, () => this.#abort(timeout("totalMs", totalMs)));
    this.#startIdleTimer();
    this.#sink.opened({ node: this.#parts.id, index, lagMs: this.#lagMs }, EMPTY);
  }

  #startIdleTimer(): void {
    const { environment, idleMs } = this.#parts;
    this.#idle?.cancel();
    this.#idle = environment.after(idleMs, () => this.#abort(timeout("idleMs", idleMs)));
  }

  #refusal(): Failure | null {
    if (this.#end !== null) return this.#end;
    return this.#state === "open"
      ? null
      : failure("INVALID_ARGUMENT", "the transaction is not open");
  }

  /** Ends the transaction and fails its pending steps. */
  #abort(why: Failure): void {
    if (this.#state === "ended") return;
    this.#end = why;
    this.#measureRunning();
    this.#close(why);
    for (const step of this.#steps.splice(0)) {
      this.#record(step, why);
      this.#parts.admission.leaveRead(bytesOf(step), this.#parts.user);
      step.sink.failed(why);
    }
    this.#sink.failed(why);
  }

  #close(why: Failure | null): void {
    this.#parts.metrics.transactionEnded(
      this.#startedAtMs,
      why,
      this.#parts.database ?? MAIN,
      false,
    );
    this.#state = "ended";
    this.cancelled = true;
    this.#idle?.cancel();
    this.#total?.cancel();
    this.#snapshot?.cancel();
    this.#end ??= failure("INVALID_ARGUMENT", "the transaction has ended");
    this.#parts.admission.leaveRead(REQUEST_BYTES, this.#parts.user);
  }
}

function bytesOf({ batch }: { readonly batch: Uint8Array }): number {
  return batch.length + REQUEST_BYTES;
}

function timeout(limit: "idleMs" | "totalMs", value: number): Failure {
  const what = limit === "idleMs" ? "it was idle for" : "it was open for";
  const flag = limit === "idleMs" ? "--transaction-idle-ms" : "--transaction-total-ms";
  const message = `the transaction has ended: ${what} ${value} ms (${limit}, at most ${flag})`;
  return failure("TRANSACTION_TIMEOUT", message, "not-applied", { limit, value: `${value}` });
}
