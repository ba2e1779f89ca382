/**
 * Orders the calls of one `Database` as the `sqlite3` package does.
 *
 * A call is first admitted, then executed. An exclusive call is admitted once all other calls have
 * finished, including calls made by their callbacks: `db.get(sql, () => db.run(…)); db.close()`
 * runs both statements. Admitted calls execute one at a time, as on a single SQLite connection. An
 * exclusive call counts as finished before its callback runs, so calls made by that callback are
 * admitted ahead of queued calls.
 */

import { AsyncResource } from "node:async_hooks";
import type { EventEmitter } from "node:events";
import { Deque } from "../../../std/deque.ts";
import { nextTick } from "../../../std/timers.ts";

// biome-ignore lint/suspicious/noExplicitAny: each method passes different results to its callback.
export type Callback = (this: any, error: Error | null, ...results: any[]) => void;

/**
 * The work of one call. Resolves to a function that invokes the application's callback, and must
 * never reject.
 */
export type Work = () => Promise<() => void>;

export class Scheduler {
  /** Whether all calls are exclusive, as in `db.serialize`. */
  isSerialized = false;
  /** The connection's `busyTimeout`. See `WriteLock`. */
  busyMs = 1_000;
  /** The calls of statements that read, and have not started. */
  queuedReads = 0;
  readonly #waiting = new Deque<{ readonly admit: () => void; readonly isExclusive: boolean }>();
  /** Whether the most recently admitted call is exclusive. */
  #isLocked = false;
  #pending = 0;
  #last = Promise.resolve();

  get isIdle(): boolean {
    return this.#pending === 0;
  }

  /** Queues a call, and invokes `admit` once the call may start. */
  schedule(admit: () => void, isExclusive = false): void {
    if (this.#pending > 0 && (this.#isLocked || isExclusive || this.isSerialized)) {
      // Preserve the async context, or the call would inherit the previous call's, including
      // another request's span.
      const caller = new AsyncResource("balsa/sqlite3");
      this.#waiting.push({
        admit: () => caller.runInAsyncScope(admit),
        isExclusive: isExclusive || this.isSerialized,
      });
      return;
    }
    this.#isLocked = isExclusive;
    admit();
  }

  /** Runs the work of an admitted call after all earlier work. */
  execute(work: Work, isExclusive = false): void {
    this.#pending += 1;
    this.#last = this.#last.then(work).then((notify) => {
      if (isExclusive) this.#pending -= 1;
      callUserCode(notify);
      if (!isExclusive) this.#pending -= 1;
      this.admitWaiting();
    });
  }

  /** Like `execute`, but later work does not wait for it. It must never reject. */
  executeBeside(work: () => Promise<unknown>): void {
    this.#pending += 1;
    void this.#last.then(work).then(() => {
      this.#pending -= 1;
      this.admitWaiting();
    });
  }

  admitWaiting(): void {
    for (let next = this.#waiting.first(); next !== undefined; next = this.#waiting.first()) {
      if (this.#pending > 0 && (this.#isLocked || next.isExclusive)) return;
      this.#waiting.shift();
      this.#isLocked = next.isExclusive;
      next.admit();
    }
  }
}

/**
 * Calls application code. Anything it throws is rethrown as an uncaught exception, without stopping
 * the scheduler.
 */
export function callUserCode(call: () => void): void {
  try {
    call();
  } catch (error) {
    nextTick(() => {
      throw error;
    });
  }
}

/**
 * Invokes a callback with `target` as `this`. If there is no callback, any error is emitted as an
 * `error` event.
 */
export function respond(
  target: EventEmitter,
  callback: Callback | undefined,
  error: Error | null,
  ...results: unknown[]
): void {
  callUserCode(() => {
    if (callback !== undefined) callback.call(target, error, ...results);
    else if (error !== null) target.emit("error", error);
  });
}

/** Removes the last argument if it is a function, and returns it. */
export function popCallback(args: unknown[]): Callback | undefined {
  return typeof args.at(-1) === "function" ? (args.pop() as Callback) : undefined;
}
