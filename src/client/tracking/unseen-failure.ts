/**
 * Detects that a transaction's function has started work that failed, and that nothing has handled
 * the error, as with `forEach(async …)`.
 *
 * The error may come from any code and pass through any number of async functions, so only Node
 * knows whether its last promise has a handler. Node reports it in that promise's async context,
 * which identifies the transaction.
 */

import { nextTurn } from "../../std/timers.ts";

/** The open transactions. */
const watching = new Set<UnseenFailure>();
/** Marks the listeners of all copies of this module, because a bundle may have several. */
const IS_WATCHER = Symbol.for("balsa.unseenFailure");

function report(reason: unknown): void {
  for (const each of watching) each.report(reason);
}

function onUnhandled(reason: unknown): void {
  report(reason);
  if (!process.listeners("unhandledRejection").every((listener) => IS_WATCHER in listener)) return;
  // A listener suppresses Node's own reaction, which is to end the process by default.
  process.off("unhandledRejection", onUnhandled);
  if (process.listenerCount("unhandledRejection") === 0) void Promise.reject(reason);
  void nextTurn().then(updateListeners);
}
Object.assign(onUnhandled, { [IS_WATCHER]: true });

function updateListeners(): void {
  process.off("unhandledRejection", onUnhandled).off("uncaughtExceptionMonitor", report);
  if (watching.size === 0) return;
  process.prependListener("unhandledRejection", onUnhandled).on("uncaughtExceptionMonitor", report);
}

export class UnseenFailure {
  /** The unhandled error, or null if there has been none. */
  found: { readonly reason: unknown } | null = null;
  /** Tests of whether the transaction's function has started the running code. */
  readonly #contexts: (() => boolean)[] = [];
  /** Whether a call from an unknown context has failed, whose error may surface anywhere. */
  #countsAll = false;

  /** Starts watching. From now on, an unhandled error counts if `isInContext` returns true. */
  open(isInContext: () => boolean): void {
    this.addContext(isInContext);
    if (watching.add(this).size === 1) updateListeners();
  }

  addContext(isInContext: () => boolean): void {
    this.#contexts.push(isInContext);
  }

  /** Call this in the context of a call that has failed. */
  noteFailure(): void {
    this.#countsAll ||= !this.#isInContext();
  }

  /** Call this in the context of an unhandled error. */
  report(reason: unknown): void {
    if (this.#countsAll || this.#isInContext()) this.found ??= { reason };
  }

  close(): void {
    if (watching.delete(this) && watching.size === 0) updateListeners();
  }

  #isInContext(): boolean {
    return this.#contexts.some((isInContext) => isInContext());
  }
}
