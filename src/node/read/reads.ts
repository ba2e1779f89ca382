/**
 * Entry point for reads. Each read is checked against the limits, waits at the read gate, and then
 * runs in a reader process.
 */

import { MAIN } from "../../model/databases.ts";
import type { Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import { querySize } from "../../model/statement.ts";
import type { StatementSample } from "../../model/statement-sample.ts";
import type { QuerySink, ReaderLimits, Readers, RunningQuery } from "../../ports/engine.ts";
import type { Environment } from "../../ports/environment.ts";
import type { QueryCall, QueryCallSink, ServedBy } from "../../ports/node-service.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { ReadQuorum } from "../../wire/generated/messages.ts";
import type { AdmissionControl } from "../admission.ts";
import type { NodeConfig } from "../config.ts";
import type { Listable, RequestFacts } from "../listable.ts";
import type { NodeMetrics } from "../node-metrics.ts";
import { RequestCost } from "../request-cost.ts";
import type { ReadGate, Waiter } from "./read-gate.ts";
import { type LimitedRead, WaitLimits } from "./wait-limits.ts";

export interface ReadsParts {
  readonly id: NodeId;
  readonly config: Pick<NodeConfig, "readDeadlineMs">;
  readonly environment: Environment;
  readonly admission: AdmissionControl;
  readonly metrics: NodeMetrics;
  readonly gate: Pick<ReadGate, "admit" | "admitLeased" | "admitProbed" | "waiters" | "isOnLeader">;
  readonly readers: Readers;
  readonly driver: { appliedIn(database: string | undefined): LogIndex };
  /** Returns the error to reject reads with, or null if this node is serving reads. */
  refuseRead(): Failure | null;
  /** See `DatabaseRepair.handleFailure`. */
  handleFailure?(why: Failure): Failure;
}

export class Reads {
  readonly #parts: ReadsParts;
  readonly #waitLimits: WaitLimits;

  constructor(parts: ReadsParts) {
    this.#parts = parts;
    this.#waitLimits = new WaitLimits(parts);
  }

  query(call: QueryCall, sink: QueryCallSink): RunningQuery {
    const { environment, admission, refuseRead } = this.#parts;
    const query = new PendingQuery(call, sink, this.#parts);
    const full = admission.enterRead(query.bytes, call.user);
    // A reader process would interpret an empty statement as a request to hold a snapshot.
    const isEmpty = call.statement.length === 0 && (call.catalog ?? call.tokens) === undefined;
    const empty = isEmpty ? failure("INVALID_ARGUMENT", "the statement is empty") : null;
    const refusal = empty ?? refuseRead() ?? full;
    if (query.hasWaitLimit) this.#waitLimits.watch();
    if (refusal === null) this.#admit(call, query);
    else environment.defer(() => query.refuse(refusal));
    return query;
  }

  #admit(call: QueryCall, query: PendingQuery): void {
    const { gate, metrics } = this.#parts;
    const { lease, quorumTerm = 0, quorumIndex = 0 } = call;
    if (call.consistency !== "linearizable") gate.admit(call, query);
    else if (quorumTerm > 0 && gate.admitProbed(quorumTerm, quorumIndex, query))
      metrics.readsProbed += 1;
    else if (lease !== undefined && gate.admitLeased(lease, query)) metrics.readsLeased += 1;
    else gate.admit(call, query);
  }
}

/** A repair can replace the database with an older snapshot after a read has been admitted. */
export const REPLACED = failure(
  "UNAVAILABLE",
  "the node's database was replaced while the read was waiting; try again",
);
const CANCELLED = failure("CANCELLED", "the caller cancelled the read");

/** A single read, which waits at the gate and then streams its rows from a reader process. */
export class PendingQuery implements RunningQuery, Waiter, QuerySink, Listable, LimitedRead {
  readonly bytes: number;
  readonly database: string | undefined;
  readonly deadlineAtMs: number;
  cancelled = false;
  readonly #call: QueryCall;
  readonly #deadlineMs: number;
  readonly #sink: QueryCallSink;
  readonly #parts: ReadsParts;
  /**
   * Number of chunks that the client can accept. Once the read has started, fetches go directly to
   * the reader.
   */
  #window: number;
  #isHeld = false;
  #waitedMs = 0;
  #running: RunningQuery | null = null;
  #lagMs = -1;
  #lease: number | undefined = undefined;
  #quorum: ReadQuorum | undefined = undefined;
  #admittedIndex: LogIndex = 0;
  #ended = false;
  /** Null if the read has been forwarded to the leader, which counts it. */
  #cost: RequestCost | null = new RequestCost();
  /** The time until the first chunk. A stream then waits mostly for its client. */
  #firstChunkMs: number | null = null;

  constructor(call: QueryCall, sink: QueryCallSink, parts: ReadsParts) {
    const { environment } = parts;
    const { readDeadlineMs } = parts.config;
    this.bytes = querySize(call) + 64;
    this.database =
      (call.catalog ?? call.tokens) === undefined ? (call.database ?? MAIN) : undefined;
    this.#deadlineMs =
      call.timeoutMs > 0 ? Math.min(call.timeoutMs, readDeadlineMs) : readDeadlineMs;
    this.deadlineAtMs = environment.monotonicMs() + this.#deadlineMs;
    this.#window = call.window > 0 ? call.window : Number.POSITIVE_INFINITY;
    this.#call = call;
    this.#sink = sink;
    this.#parts = parts;
  }

  fetch(chunks: number): void {
    if (this.#running === null) this.#window += chunks;
    else this.#running.fetch(chunks);
  }

  hold(isHeld: boolean): void {
    this.#isHeld = isHeld;
    this.#running?.hold?.(isHeld);
  }

  cancel(): void {
    if (this.#ended) return;
    this.cancelled = true;
    this.#end(CANCELLED);
    this.#running?.cancel();
  }

  get hasWaitLimit(): boolean {
    return this.#call.maxWaitMs !== undefined;
  }

  addWait(ms: number): boolean {
    // A read under backpressure is waiting for its own client.
    if (this.#isHeld) return false;
    this.#waitedMs += ms;
    return this.#waitedMs > (this.#call.maxWaitMs ?? Number.POSITIVE_INFINITY);
  }

  /**
   * Returns a waiting read to its client. The metrics do not count this as a failed request, since
   * the client sends it again.
   */
  handBack(why: Failure): void {
    if (this.#ended) return;
    this.cancelled = true;
    this.#running?.cancel();
    this.#leave();
    this.#parts.metrics.readsReturned += 1;
    this.#sink.failed(why);
  }

  describe(): RequestFacts {
    return {
      kind: "read",
      sender: this.#call,
      startedAtMs: this.deadlineAtMs - this.#deadlineMs,
      sql: { kind: "statement", bytes: this.#call.statement },
      cancel: (why) => {
        this.cancelled = true;
        this.failed(why);
        this.#running?.cancel();
      },
    };
  }

  grant(lease: number): void {
    this.#lease = lease;
  }

  offer(quorum: ReadQuorum): void {
    if (this.#call.quorumTerm !== undefined) this.#quorum = quorum;
  }

  /** Starts the read once the node's data is fresh enough. */
  admit(lagMs: number): void {
    if (this.#ended) return;
    this.#lagMs = lagMs;
    this.#admittedIndex = this.#parts.driver.appliedIn(this.database);
    const limits: ReaderLimits = {
      deadlineMs: this.#deadlineMs,
      window: this.#window,
      isHeld: this.#isHeld,
      user: this.#call.user,
      database: this.#call.database,
      databaseToken: this.#call.databaseToken,
      catalog: this.#call.catalog ?? this.#call.tokens,
    };
    this.#running = this.#parts.readers.query(this.#call.statement, limits, this);
  }

  forward(): void {
    const leftMs = Math.ceil(this.deadlineAtMs - this.#parts.environment.monotonicMs());
    const window = Number.isFinite(this.#window) ? this.#window : 0;
    const call = { ...this.#call, window, timeoutMs: Math.max(1, leftMs) };
    const sink: QueryCallSink = {
      chunk: (bytes, done, served) => this.#deliver(bytes, done, served),
      failed: (why) => this.failed(why),
    };
    this.#running = call.forward?.(call, sink) ?? null;
    this.cancelled = this.#running !== null;
    if (this.cancelled) this.#cost = null;
  }

  refuse(failure: Failure): void {
    this.failed(failure);
  }

  /** Adds up the chunks of a stream to one call. */
  measured(samples: StatementSample[]): void {
    const first = this.#cost?.samples[0];
    const next = samples[0];
    if (first === undefined || next === undefined) return this.#cost?.executed(samples);
    first.rows += next.rows;
    first.bytes += next.bytes;
    first.maxMs = first.totalMs += next.totalMs;
  }

  chunk(bytes: Uint8Array, done: boolean, index: LogIndex): void {
    if (index < this.#admittedIndex) {
      this.#running?.cancel();
      return this.failed(REPLACED);
    }
    const node = this.#parts.id;
    const served = { node, index, lagMs: this.#lagMs, lease: this.#lease, quorum: this.#quorum };
    // A later chunk would replace a newer quorum in the client.
    this.#quorum = undefined;
    this.#deliver(bytes, done, served);
  }

  #deliver(bytes: Uint8Array, done: boolean, served: ServedBy): void {
    if (this.#ended) return;
    if (done) this.#end(null);
    else this.#firstChunkMs ??= this.#durationMs;
    this.#sink.chunk(bytes, done, served);
  }

  failed(failure: Failure): void {
    if (this.#ended) return;
    const why = this.#parts.handleFailure?.(failure) ?? failure;
    this.#end(why);
    this.#sink.failed(why);
  }

  #leave(): void {
    this.#ended = true;
    this.#parts.admission.leaveRead(this.bytes, this.#call.user);
  }

  #end(why: Failure | null): void {
    this.#leave();
    const { metrics } = this.#parts;
    metrics.read(this.deadlineAtMs - this.#deadlineMs, why, this.#call);
    const cost = this.#cost;
    if (cost === null) return;
    if (why !== null) cost.unmeasuredMs = this.#running?.runningMs?.() ?? 0;
    const { statement: bytes, database = MAIN } = this.#call;
    const durationMs = this.#firstChunkMs ?? this.#durationMs;
    // It is no error that a client leaves a stream early.
    const failure = why === CANCELLED && this.#firstChunkMs !== null ? null : why;
    metrics.statements?.record({ kind: "statement", bytes, database, cost, durationMs, failure });
  }

  get #durationMs(): number {
    return this.#parts.metrics.nowMs() - (this.deadlineAtMs - this.#deadlineMs);
  }
}
