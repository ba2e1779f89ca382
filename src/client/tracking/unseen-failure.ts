/**
 * Detects that the application has not handled the failure of a transaction's call.
 *
 * The error may pass through an ORM and through any number of async functions, as in
 * `forEach(async …)`, so only Node knows whether its last promise has a handler. Any unhandled
 * rejection between a failure and the end of the transaction therefore counts.
 */

/** The open transactions with a failed call. Only they need a listener on the process. */
const watching = new Set<UnseenFailure>();

function onUnhandled(reason: unknown): void {
  for (const each of watching) each.found = { reason };
  watching.clear();
  // A listener suppresses Node's own reaction, which is to end the process by default.
  if (process.listenerCount("unhandledRejection") === 0) void Promise.reject(reason);
}

export class UnseenFailure {
  /** The unhandled rejection, or null if there has been none. */
  found: { readonly reason: unknown } | null = null;
  #isClosed = false;

  /** Whether a call has failed, and a rejection may still turn out to be unhandled. */
  get isWatching(): boolean {
    return watching.has(this);
  }

  /** Call this before a promise is rejected for a failed call. */
  watch(): void {
    if (this.#isClosed || this.found !== null) return;
    if (watching.size === 0) process.prependOnceListener("unhandledRejection", onUnhandled);
    watching.add(this);
  }

  close(): void {
    this.#isClosed = true;
    if (watching.delete(this) && watching.size === 0)
      process.off("unhandledRejection", onUnhandled);
  }
}
