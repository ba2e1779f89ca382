/** Counts and durations of a node's requests, for monitoring. Updated for each request, so they are plain numbers. */

import type { Failure } from "../model/errors.ts";
import type { Consistency } from "../model/statement.ts";
import type { EncodedSql } from "../ports/activity.ts";
import type { Environment } from "../ports/environment.ts";
import { EventCounter, Histogram } from "../std/metrics.ts";
import type { AdmissionControl } from "./admission.ts";
import { CachedClock } from "./time/cached-clock.ts";

export type RequestKind = "write" | "read" | "transaction";

export interface SlowRequest extends EncodedSql {
  readonly durationMs: number;
}

/** Why writer processes are replaced, as shown in the metrics. After `leadership` and `long_write` nothing is wrong. */
const WRITER_RESTARTS = [
  "leadership",
  "long_write",
  "rollback",
  "deadline",
  "cancel",
  "memory",
  "crash",
] as const;
export type WriterRestart = (typeof WRITER_RESTARTS)[number];

/** Shorter requests are never reported as slow. */
const SLOW_MS = 10;
/** Failures of requests that were stopped because they took too long. */
const STOPPED: ReadonlySet<string> = new Set([
  "DEADLINE_EXCEEDED",
  "CANCELLED",
  "SNAPSHOT_TOO_OLD",
]);

export class NodeMetrics {
  /** Called for each request that took 10 ms or more, unless it failed for another reason than time or a cancellation. */
  onSlow: (request: SlowRequest) => void = () => {};
  /** From the arrival of a request to its answer. */
  readonly durations: { readonly [of in Consistency | "write" | "transaction"]: Histogram } = {
    write: new Histogram(),
    transaction: new Histogram(),
    linearizable: new Histogram(),
    session: new Histogram(),
    stale: new Histogram(),
  };
  readonly succeeded = { write: 0, read: 0, transaction: 0 };
  /** By error code. */
  readonly failed: { readonly [kind in RequestKind]: EventCounter } = {
    write: new EventCounter(),
    read: new EventCounter(),
    transaction: new EventCounter(),
  };
  /** From the proposal of a write until a majority has stored it. */
  readonly commits = new Histogram();
  readonly writerRestarts = new EventCounter(WRITER_RESTARTS);
  digestMismatches = 0;
  readonly #clock: CachedClock;

  constructor(environment: Environment) {
    this.#clock = new CachedClock(environment);
  }

  /** Monotonic time at some moment of this turn of the event loop. */
  nowMs(): number {
    return this.#clock.nowMs();
  }

  /** `batch`: absent if the request has no statements. */
  wrote(startedAtMs: number, why: Failure | null, batch?: Uint8Array): void {
    const durationMs = this.nowMs() - startedAtMs;
    this.durations.write.observe(durationMs);
    this.answered("write", why);
    if (durationMs >= SLOW_MS) this.#slow("batch", batch, durationMs, why);
  }

  read(startedAtMs: number, why: Failure | null, of: Consistency, statement: Uint8Array): void {
    const durationMs = this.nowMs() - startedAtMs;
    this.durations[of].observe(durationMs);
    this.answered("read", why);
    if (durationMs >= SLOW_MS) this.#slow("statement", statement, durationMs, why);
  }

  /** A step of a transaction has its answer. */
  stepped(startedAtMs: number, why: Failure | null, batch: Uint8Array): void {
    const durationMs = this.nowMs() - startedAtMs;
    if (durationMs >= SLOW_MS) this.#slow("batch", batch, durationMs, why);
  }

  transactionEnded(startedAtMs: number, why: Failure | null): void {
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
  ): void {
    if (why !== null && !STOPPED.has(why.code)) return;
    if (bytes !== undefined && bytes.length > 0) this.onSlow({ kind, bytes, durationMs });
  }
}

export interface NodeGauges {
  readonly pending: AdmissionControl["pending"];
  /** This node's clock minus a majority's or the leader's; NaN: unknown. */
  readonly clockOffsetMs: number;
}
