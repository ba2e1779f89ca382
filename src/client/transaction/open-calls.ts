/**
 * The calls of a transaction, including its nested ones. It may commit only if its function has
 * waited for all of them, and has handled every failure.
 */

import { throwWithCaller } from "../../model/caller-stack.ts";
import { BalsaError } from "../../model/errors.ts";
import { UnrunQueries } from "../../model/unrun-queries.ts";
import { nextTick, nextTurn } from "../../std/timers.ts";
import { UnseenFailure } from "../tracking/unseen-failure.ts";

export class OpenCalls {
  readonly unrun = new UnrunQueries();
  readonly unseen = new UnseenFailure();
  /** Whether a call was made on a `tx` whose function had already returned. */
  hasLateCall = false;
  #pending = 0;
  #isOver = false;

  track<T>(run: () => Promise<T>): Promise<T> {
    const promise: Promise<T> = run().then(this.#succeeded, (error: unknown) => {
      this.#pending -= 1;
      this.unseen.noteFailure();
      try {
        return throwWithCaller(error);
      } finally {
        // This comes last, because a second handler hides the caller from the stack.
        if (this.#isOver) promise.catch(() => {});
      }
    });
    this.#pending += 1;
    return promise;
  }

  readonly #succeeded = <T>(result: T): T => {
    this.#pending -= 1;
    return result;
  };

  /**
   * Call this when the outermost function has returned.
   * @throws BalsaError INVALID_ARGUMENT if the transaction must not commit
   */
  async checkComplete(): Promise<void> {
    await untilCallsArrive();
    if (this.#pending > 0 || this.hasLateCall) throw callsPending();
    // Node reports unhandled rejections after all microtasks.
    await nextTurn();
    if (this.unseen.found !== null) throw unhandledFailure(this.unseen.found.reason);
    const write = this.unrun.findWrite();
    if (write !== null) throw neverRan(write);
  }

  /**
   * Called when the transaction has ended and all of its calls fail. The function may have stopped
   * at the first failure, so this prevents the remaining failures from crashing the process as
   * unhandled rejections.
   */
  end(): void {
    this.#isOver = true;
  }
}

/**
 * Waits until the calls that a function has started have passed through an ORM, which takes some
 * microtasks. No response can arrive in the meantime.
 */
export async function untilCallsArrive(): Promise<void> {
  // A `nextTick` callback scheduled from a microtask runs after all microtasks.
  await undefined;
  await new Promise((resolve) => nextTick(resolve));
}

export function callsPending(): BalsaError {
  return rolledBack(
    "its function returned while one of its calls was still pending: " +
      "await each call, and use for…of or Promise.all instead of forEach(async …)",
  );
}

export function neverRan(write: string): BalsaError {
  return rolledBack(`its function built ${write} and never ran it: await each query`);
}

export function unhandledFailure(cause: unknown): BalsaError {
  return rolledBack("an error was not handled while it ran (see `cause`): await each call", cause);
}

export function rolledBack(why: string, cause?: unknown): BalsaError {
  const message = `the transaction was rolled back, because ${why}`;
  return new BalsaError("INVALID_ARGUMENT", message, { cause });
}
