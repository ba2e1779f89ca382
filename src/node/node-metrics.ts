/**
 * Request counts and durations for monitoring. They are plain numbers because they are updated on
 * every request.
 */

import { MAIN } from "../model/databases.ts";
import type { Failure } from "../model/errors.ts";
import type { Consistency } from "../model/statement.ts";
import type { EncodedSql } from "../ports/activity.ts";
import type { Environment } from "../ports/environment.ts";
import { EventCounter, Histogram } from "../std/metrics.ts";
import type { QueryRequest } from "../wire/generated/messages.ts";
import type { AdmissionControl } from "./admission.ts";
import { DatabaseLoads } from "./database-loads.ts";
import { CachedClock } from "./time/cached-clock.ts";

export type RequestKind = "write" | "read" | "transaction";

export interface SlowRequest extends EncodedSql {
  readonly durationMs: number;
  readonly database: string;
}

/**
 * The reasons for a writer restart, as shown in the metrics. `leadership` and `long_write` are part
 * of normal operation.
 */
const WRITER_RESTARTS = [
  "leadership",
  "long_write",
  "rollback",
  "deadline",
  "cancel",
  "memory",
  "crash",
  "reload",
] as const;
export type WriterRestart = (typeof WRITER_RESTARTS)[number];

/** Requests faster than this are never reported as slow. */
const SLOW_MS = 10;
/** Error codes of requests that were stopped because they took too long. */
const STOPPED: ReadonlySet<string> = new Set([
  "DEADLINE_EXCEEDED",
  "CANCELLED",
  "SNAPSHOT_TOO_OLD",
]);

export class NodeMetrics {
  /**
   * Called for each request that took 10 ms or more and either succeeded, timed out or was
   * cancelled.
   */
  onSlow: (request: SlowRequest) => void = () => {};
  /** Time from the arrival of a request to its response. */
  readonly durations: { readonly [of in Consistency | "write" | "transaction"]: Histogram } = {
    write: new Histogram(),
    transaction: new Histogram(),
    linearizable: new Histogram(),
    session: new Histogram(),
    stale: new Histogram(),
  };
  readonly succeeded = { write: 0, read: 0, transaction: 0 };
  /** Failed requests, counted by error code. */
  readonly failed: { readonly [kind in RequestKind]: EventCounter } = {
    write: new EventCounter(),
    read: new EventCounter(),
    transaction: new EventCounter(),
  };
  /** Time from the proposal of a write until a majority has stored it. */
  readonly commits = new Histogram();
  readonly writerRestarts = new EventCounter(WRITER_RESTARTS);
  readonly loads = new DatabaseLoads();
  digestMismatches = 0;
  /**
   * The longest delay of Raft's timer since the monitor reset this. A separate timer would wake an
   * idle node.
   */
  eventLoopDelayMs = 0;
  /**
   * Reads that were rejected after waiting too long, so that their clients can try another node.
   */
  readsReturned = 0;
  /** Linearizable reads that the leader admitted without a round. */
  readsLeased = 0;
  readonly #clock: CachedClock;

  constructor(environment: Environment) {
    this.#clock = new CachedClock(environment);
  }

  /** Returns the monotonic time, cached for the current turn of the event loop. */
  nowMs(): number {
    return this.#clock.nowMs();
  }

  /** Records a finished write. `batch` is omitted if the request has no statements. */
  wrote(startedAtMs: number, why: Failure | null, database: string, batch?: Uint8Array): void {
    const durationMs = this.nowMs() - startedAtMs;
    this.durations.write.observe(durationMs);
    this.answered("write", why);
    if (batch !== undefined) this.loads.add(database, true, startedAtMs + durationMs);
    if (durationMs >= SLOW_MS) this.#slow("batch", batch, durationMs, why, database);
  }

  read(
    startedAtMs: number,
    why: Failure | null,
    query: Pick<QueryRequest, "consistency" | "statement" | "database">,
  ): void {
    const { consistency, statement, database = MAIN } = query;
    const durationMs = this.nowMs() - startedAtMs;
    this.durations[consistency].observe(durationMs);
    this.answered("read", why);
    this.loads.add(database, false, startedAtMs + durationMs);
    if (durationMs >= SLOW_MS) this.#slow("statement", statement, durationMs, why, database);
  }

  /** Records a finished transaction step. */
  stepped(startedAtMs: number, why: Failure | null, database: string, batch: Uint8Array): void {
    const durationMs = this.nowMs() - startedAtMs;
    if (durationMs >= SLOW_MS) this.#slow("batch", batch, durationMs, why, database);
  }

  transactionEnded(
    startedAtMs: number,
    why: Failure | null,
    database: string,
    isWrite = true,
  ): void {
    this.loads.add(database, isWrite, this.nowMs());
    this.durations.transaction.observe(this.nowMs() - startedAtMs);
    this.answered("transaction", why);
  }

  answered(kind: RequestKind, why: Failure | null): void {
    if (why === null) this.succeeded[kind] += 1;
    else this.failed[kind].add(why.code);
  }

  #slow(
    kind: SlowRequest["kind"],
    bytes: Uint8Array | undefined,
    durationMs: number,
    why: Failure | null,
    database: string,
  ): void {
    if (why !== null && !STOPPED.has(why.code)) return;
    if (bytes !== undefined && bytes.length > 0) this.onSlow({ kind, bytes, durationMs, database });
  }
}

export interface NodeGauges {
  readonly pending: AdmissionControl["pending"];
  /** Live queries that are waiting for a change. */
  readonly watches: number;
  /**
   * How far this node's clock is ahead of the majority's (or the leader's, on a follower), or NaN
   * if unknown.
   */
  readonly clockOffsetMs: number;
}
