/**
 * Orders the calls of one `Database` as the `sqlite3` package does.
 *
 * A call is first admitted, and then executed. An exclusive call is admitted when all others have finished, including those
 * that their callbacks have made: `db.get(sql, () => db.run(…)); db.close()` runs both statements. Admitted calls execute one
 * at a time, as on one connection of SQLite. An exclusive call has finished before its callback, so the calls that this makes
 * are admitted before those that wait.
 */

import { AsyncResource } from "node:async_hooks";
import type { EventEmitter } from "node:events";
import { nextTick } from "../../std/timers.ts";

// biome-ignore lint/suspicious/noExplicitAny: each method passes other results to its callback.
export type Callback = (this: any, error: Error | null, ...results: any[]) => void;

/** Returns the function that calls the application back. It must not reject. */
export type Work = () => Promise<() => void>;

export class Scheduler {
  /** Whether all calls are exclusive, as in `db.serialize`. */
  isSerialized = false;
  readonly #waiting: { readonly admit: () => void; readonly isExclusive: boolean }[] = [];
  /** Whether the call that was admitted last is exclusive. */
  #isLocked = false;
  #pending = 0;
  #last = Promise.resolve();

  /** Calls `admit` when it is the call's turn. */
  schedule(admit: () => void, isExclusive = false): void {
    if (this.#pending > 0 && (this.#isLocked || isExclusive || this.isSerialized)) {
      // Otherwise it would run in the context of the call before it, such as the span of another request.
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
    this.#last = this.#last.then(work).then((callBack) => {
      if (isExclusive) this.#pending -= 1;
      guarded(callBack);
      if (!isExclusive) this.#pending -= 1;
      this.admitWaiting();
    });
  }

  admitWaiting(): void {
    for (let next = this.#waiting[0]; next !== undefined; next = this.#waiting[0]) {
      if (this.#pending > 0 && (this.#isLocked || next.isExclusive)) return;
      this.#waiting.shift();
      this.#isLocked = next.isExclusive;
      next.admit();
    }
  }
}

/** Calls the application's code. What it throws is an uncaught exception, and does not stop the scheduler. */
export function guarded(call: () => void): void {
  try {
    call();
  } catch (error) {
    nextTick(() => {
      throw error;
    });
  }
}

/** Calls a callback with `this` set. Without a callback, an error is emitted instead. */
export function respond(
  target: EventEmitter,
  callback: Callback | undefined,
  error: Error | null,
  ...results: unknown[]
): void {
  guarded(() => {
    if (callback !== undefined) callback.call(target, error, ...results);
    else if (error !== null) target.emit("error", error);
  });
}

/** Removes the last argument if it is a function, and returns it. */
export function popCallback(args: unknown[]): Callback | undefined {
  return typeof args.at(-1) === "function" ? (args.pop() as Callback) : undefined;
}
