/**
 * Request counts and durations for monitoring. They are plain numbers because they are updated on
 * every request.
 */

import { MAIN } from "../model/databases.ts";
import type { Failure } from "../model/errors.ts";
import type { Consistency } from "../model/statement.ts";
import type { Environment } from "../ports/environment.ts";
import { EventCounter, Histogram } from "../std/metrics.ts";
import type { QueryRequest } from "../wire/generated/messages.ts";
import type { AdmissionControl } from "./admission.ts";
import { DatabaseLoads } from "./database-loads.ts";
import type { StatementRecorder } from "./request-cost.ts";
import { CachedClock } from "./time/cached-clock.ts";

export type RequestKind = "write" | "read" | "transaction";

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

export class NodeMetrics {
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
  /** Null if the statement statistics are off. */
  statements: StatementRecorder | null = null;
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
  /** Linearizable reads that the leader admitted without a round, for their clients to confirm. */
  readsProbed = 0;
  /** Linearizable reads that the leader admitted under its lease. */
  readsLeased = 0;
  readonly #clock: CachedClock;

  constructor(environment: Environment) {
    this.#clock = new CachedClock(environment);
  }

  /** Returns the monotonic time, cached for the current turn of the event loop. */
  nowMs(): number {
    return this.#clock.nowMs();
  }

  /** Records a finished write. `database` is null if the request has no statements. */
  wrote(startedAtMs: number, why: Failure | null, database: string | null): void {
    const durationMs = this.nowMs() - startedAtMs;
    this.durations.write.observe(durationMs);
    this.answered("write", why);
    if (database !== null) this.loads.add(database, true, startedAtMs + durationMs);
  }

  read(
    startedAtMs: number,
    why: Failure | null,
    query: Pick<QueryRequest, "consistency" | "database">,
  ): void {
    const { consistency, database = MAIN } = query;
    const durationMs = this.nowMs() - startedAtMs;
    this.durations[consistency].observe(durationMs);
    this.answered("read", why);
    this.loads.add(database, false, startedAtMs + durationMs);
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
