/**
 * The follower half of the writer driver: sends committed log entries to the writer process in
 * batches.
 * Each batch costs a message, a wake-up and a COMMIT, so batches are throttled unless a read or a
 * new leader is waiting.
 */

import type { Environment, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { Entry, LogIndex } from "../../raft/entry.ts";
import type { LongWrite } from "../../wire/generated/messages.ts";
import { BUSY_WRITES_MIN, UNREAD_TRANSACTION_MS, type WriterProgress } from "./writer-state.ts";

export interface WriterFollowerParts {
  readonly log: Log;
  readonly environment: Environment;
  /**
   * Whether the application reads this node's database file directly. The node cannot observe such
   * reads.
   */
  readonly isReadLocally: boolean;
  /**
   * Returns how many of these entries can be applied now. If any are held back, `applicable` is
   * called again later.
   */
  admit(entries: readonly Entry[]): number;
  readonly events: { broken(error: Error): void };
}

/** Maximum entries and payload bytes that a follower applies per SQLite transaction. */
const BATCH_ENTRIES_MAX = 4_096;
const BATCH_BYTES_MAX = 4 * 1024 * 1024;
/**
 * Minimum interval between throttled batches. The shorter interval applies while this node is
 * serving stale reads.
 */
const THROTTLE_MS = 25;
const THROTTLE_WITH_READS_MS = 5;
/**
 * Without reads, the interval grows until batches reach this size or duration. A new leader must
 * first apply such a backlog.
 */
const UNREAD_BATCH_BYTES = 192 * 1024;
const UNREAD_BATCH_MS = 30;
/** How long the shorter interval stays in effect after a stale read. */
const RECENT_READ_MS = 1_000;
/**
 * Reads do not wait for a write that runs longer than this
 * (docs/decisions/execution.md#execute-first).
 */
export const LONG_WRITE_MS = 500;
/** A long write explains a lag for as long again as it has taken, plus this time. */
const CATCH_UP_MS = 5_000;

export class WriterFollower {
  readonly #parts: WriterFollowerParts;
  readonly #progress: WriterProgress;
  readonly #pump: () => void;
  /** The time at which the current batch was sent, or null if no batch is in progress. */
  #applyingSinceMs: number | null = null;
  /** The time at which the writer was sent the first of the parts that it keeps, if any. */
  #chainSinceMs: number | null = null;
  #throttle: Timer | null = null;
  #intervalMs = THROTTLE_MS;
  /** The size of the current batch, or null if the next batch may follow it immediately. */
  #throttled: { readonly entries: number; readonly bytes: number } | null = null;
  #staleReadAtMs = Number.NEGATIVE_INFINITY;
  /** The upper bound of the most recent batch. */
  #batchEnd: LogIndex = 0;
  /**
   * The last entry that this writer has been sent and has not applied, or 0. Between batches, it is
   * a part of a large transaction, which the writer keeps.
   */
  #sent: LogIndex = 0;
  /**
   * Entries up to this index are applied one at a time, to isolate an entry that crashes the
   * writer.
   */
  #isolateThrough: LogIndex = 0;
  /** The entry that the writer has last reported, and when it first did. */
  #reported = { index: 0, sinceMs: 0 };
  #long: { readonly write: LongWrite; readonly untilMs: number } | null = null;

  constructor(parts: WriterFollowerParts, progress: WriterProgress, pump: () => void) {
    this.#parts = parts;
    this.#progress = progress;
    this.#pump = pump;
  }

  get isApplyingLongWrite(): boolean {
    const sinceMs = this.#chainSinceMs ?? this.#applyingSinceMs;
    return sinceMs !== null && this.#parts.environment.monotonicMs() - sinceMs >= LONG_WRITE_MS;
  }

  /**
   * The long write that the writer is applying, or whose backlog it may still be working off. It
   * expires if the writer stops reporting, so that it does not hide a stalled process.
   */
  get longWrite(): LongWrite | undefined {
    const long = this.#long;
    const isCurrent = long !== null && this.#parts.environment.monotonicMs() < long.untilMs;
    return isCurrent ? long.write : undefined;
  }

  /** See `WriterEvents.applying`. */
  applying(index: LogIndex, leaderMs: number): void {
    const nowMs = this.#parts.environment.monotonicMs();
    if (index !== this.#reported.index) this.#reported = { index, sinceMs: nowMs };
    const elapsedMs = Math.round(nowMs - this.#reported.sinceMs);
    if (Math.min(elapsedMs, leaderMs) < LONG_WRITE_MS) return;
    const untilMs = Math.max(nowMs + elapsedMs + CATCH_UP_MS, this.#long?.untilMs ?? 0);
    this.#long = { write: { index, leaderMs, elapsedMs }, untilMs };
  }

  /**
   * Sends the next batch if one is due. Returns true if the writer is idle and has applied every
   * applicable entry.
   * @param isHeld see `Loans.holdsEntries`
   */
  catchUp(isElected: boolean, isHeld = false): boolean {
    const { applied, committing, applicable, demanded } = this.#progress;
    // If this node has just stepped down, its last COMMIT may still be in progress.
    if (this.#applyingSinceMs !== null || committing > applied) return false;
    if (Math.max(applied, this.#sent) >= applicable) return true;
    const isUrgent = isElected || demanded > applied;
    if (!isHeld && (isUrgent || this.#throttle === null)) this.#applyNext(isUrgent);
    return false;
  }

  /** Records that there is a new writer, which has no batch and no parts. */
  writerOpened(): void {
    this.endBatch(this.#sent);
  }

  /** Makes the next batch begin after the applied index, because the writer has stopped early. */
  resend(): void {
    this.#sent = 0;
  }

  /** Records that no batch is in progress, and how far the writer has applied the log. */
  endBatch(applied: LogIndex): void {
    const sinceMs = this.#applyingSinceMs;
    this.#applyingSinceMs = null;
    if (applied < this.#sent) {
      this.#chainSinceMs ??= sinceMs;
      return;
    }
    this.#sent = 0;
    this.#chainSinceMs = null;
    if (sinceMs === null || this.#throttled === null) return;
    const { environment, isReadLocally } = this.#parts;
    const { entries, bytes } = this.#throttled;
    const nowMs = environment.monotonicMs();
    if (isReadLocally || nowMs - this.#staleReadAtMs < RECENT_READ_MS) {
      this.#intervalMs = THROTTLE_WITH_READS_MS;
    } else if (nowMs < this.#progress.readUntilMs || entries < BUSY_WRITES_MIN) {
      this.#intervalMs = THROTTLE_MS;
    } else {
      const load = Math.max(bytes / UNREAD_BATCH_BYTES, (nowMs - sinceMs) / UNREAD_BATCH_MS);
      const fittingMs = Math.min(this.#intervalMs / load, UNREAD_TRANSACTION_MS);
      this.#intervalMs = Math.max(fittingMs, THROTTLE_MS);
    }
    const remainingMs = sinceMs + this.#intervalMs - nowMs;
    if (remainingMs <= 0) return;
    this.#throttle = environment.after(remainingMs, () => {
      this.#throttle = null;
      this.#pump();
    });
  }

  writerCrashed(): void {
    this.#isolateThrough = this.#batchEnd;
  }

  recordStaleRead(nowMs: number): void {
    this.#staleReadAtMs = nowMs;
  }

  /** Ends the current interval, so that the next batch is due immediately. */
  cancelThrottle(): void {
    this.#throttle?.cancel();
    this.#throttle = null;
    this.#throttled = null;
  }

  #applyNext(isUrgent: boolean): void {
    const { log, admit, environment, events } = this.#parts;
    const from = Math.max(this.#progress.applied, this.#sent) + 1;
    const countMax = from <= this.#isolateThrough ? 1 : BATCH_ENTRIES_MAX;
    this.#batchEnd = Math.min(this.#progress.applicable, from + countMax - 1);
    try {
      const entries = log.entries(from, this.#batchEnd + 1, BATCH_BYTES_MAX);
      const count = admit(entries);
      if (count === 0) return;
      this.#sent = from + count - 1;
      this.#applyingSinceMs = environment.monotonicMs();
      const bytes = entries.reduce((sum, { payload }) => sum + payload.length, 0);
      this.#throttled = isUrgent ? null : { entries: count, bytes };
      this.#progress.state.writer?.apply(
        count < entries.length ? entries.slice(0, count) : entries,
      );
    } catch (error) {
      return events.broken(error instanceof Error ? error : new Error(String(error)));
    }
  }
}
