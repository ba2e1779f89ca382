/**
 * Measures for how long a request or a transaction has kept at least one other write waiting, for
 * the statement statistics.
 */

import type { Deque } from "../../std/deque.ts";
import type { LockWaits } from "./lock-waits.ts";
import type { WriteRequest } from "./write-request.ts";
import type { WriteScheduler } from "./write-scheduler.ts";

type Whole = WriteRequest["whole"];

export interface BlockingMeterParts {
  readonly scheduler: Pick<WriteScheduler, "holderOf" | "firstWaitingIn" | "fronts">;
  readonly rowLocks: Pick<LockWaits, "waitedSinceMs">;
  readonly executing: Deque<WriteRequest>;
  nowMs(): number;
}

/** For a shorter execution, only the next request in the pipe and in its queue are considered. */
const SHORT_MS = 5;

export class BlockingMeter {
  readonly #parts: BlockingMeterParts;
  /** The waits that `observe` has seen, because a write may time out before its blocker ends. */
  readonly #observed = new WeakMap<Whole, { sinceMs: number; untilMs: number }>();

  constructor(parts: BlockingMeterParts) {
    this.#parts = parts;
  }

  /** Call this periodically for each holder of a lock, and for the running request. */
  observe(whole: Whole, isRunning: boolean): void {
    const sinceMs = this.#oldestWaitMs(whole, isRunning, true);
    if (sinceMs === Infinity) return;
    const seen = this.#observed.get(whole) ?? { sinceMs, untilMs: 0 };
    seen.untilMs = this.#parts.nowMs();
    this.#observed.set(whole, seen);
  }

  /** Returns for how much of the last `ms`, in which it has run or been idle, others waited. */
  blockingMs(whole: Whole, ms: number, isRunning: boolean): number {
    const nowMs = this.#parts.nowMs();
    const isLong = ms >= SHORT_MS;
    const waitedMs = nowMs - this.#oldestWaitMs(whole, isRunning, isLong);
    const seen = isLong ? this.#observed.get(whole) : undefined;
    const seenMs = seen === undefined ? 0 : seen.untilMs - Math.max(seen.sinceMs, nowMs - ms);
    return Math.max(0, Math.min(ms, Math.max(waitedMs, seenMs)));
  }

  /** Returns when the oldest write that waits for it has arrived, or Infinity if none waits. */
  #oldestWaitMs(whole: Whole, isRunning: boolean, isLong: boolean): number {
    const { scheduler, rowLocks, executing } = this.#parts;
    const arrivalOf = (other: WriteRequest | undefined) =>
      other === undefined || other.isOver || other.whole === whole ? Infinity : other.startedAtMs;
    let sinceMs = rowLocks.waitedSinceMs(whole);
    if (isRunning || scheduler.holderOf(whole.database) === whole)
      sinceMs = Math.min(sinceMs, arrivalOf(scheduler.firstWaitingIn(whole.database)));
    if (!isRunning) return sinceMs;
    if (!isLong) return Math.min(sinceMs, arrivalOf(executing.first()));
    for (const other of [...executing.toArray(), ...scheduler.fronts()])
      sinceMs = Math.min(sinceMs, arrivalOf(other));
    return sinceMs;
  }
}
