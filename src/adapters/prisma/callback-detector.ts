/**
 * Detects queries on the outer client that would deadlock with the `$transaction` callback that issued them.
 *
 * The async context shows which callbacks started a query, and V8's async stack trace shows whether they are awaiting it.
 * If Prisma renames its private method, nothing is detected. See docs/decisions/adapters.md.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { promiseHooks } from "node:v8";
import { BalsaError } from "../../model/errors.ts";
import { nextTick, nextTurn } from "../../std/timers.ts";

/** Prisma's private method that awaits ENGINE_METHOD to start a transaction, then calls and awaits the callback. */
const METHOD = "_transactionWithCallback";
const ENGINE_METHOD = "transaction";
const FRAMES_MAX = 200;
const ADVICE = "use the tx passed to the callback";

/** The callback of an interactive transaction. */
interface Callback {
  isOpen: boolean;
  /** Whether the callback has started a write or transaction on the outer client that is now blocked. */
  hasBlockedWrite: boolean;
  /** The event loop turn of the callback's most recent write on the outer client. */
  writeTurn: object | null;
}

/** The callbacks that started the running code, innermost first. They may belong to different Prisma clients. */
const context = new AsyncLocalStorage<readonly Callback[]>();
// Before Node 24, promises created before the first use of the storage all share one context.
context.run([], () => {});

/** Tracks the interactive transactions of one Prisma client. */
export class CallbackDetector {
  /** The callbacks of open transactions, by transaction. */
  readonly #open = new Map<object, Callback>();

  get hasOpen(): boolean {
    return this.#open.size > 0;
  }

  /**
   * Begins a transaction. The caller must return the result to Prisma without awaiting anything else.
   *
   * @throws BalsaError NESTED_CALL if the callback of an open transaction is awaiting the calling code
   */
  async start<T extends object>(begin: () => Promise<T>): Promise<T> {
    this.checkWrite();
    const hasCallback = awaitedByMethod()[0] === ENGINE_METHOD;
    const enclosing = openCallbacks();
    // As with Prisma's own adapter, reads issued in this turn do not wait for a transaction that is queued behind another one.
    if (this.hasOpen) await nextTurn();
    const transaction = await begin();
    if (!hasCallback) return transaction;
    await nextTurn();
    const callback = { isOpen: true, hasBlockedWrite: false, writeTurn: null };
    this.#open.set(transaction, callback);
    passToCallback([callback, ...enclosing]);
    return transaction;
  }

  /** Stops tracking a transaction. Warns if it timed out while blocking its own write, because Prisma's error gives no cause. */
  end(transaction: object): void {
    const callback = this.#open.get(transaction);
    if (callback === undefined) return;
    this.#open.delete(transaction);
    callback.isOpen = false;
    if (!callback.hasBlockedWrite || awaitedByMethod().length > 0) return;
    const message =
      "prisma.$transaction expired while a write through prisma in its callback was waiting for it to end, " +
      `which is a deadlock if the callback awaits that write: ${ADVICE}`;
    process.emitWarning(message, { type: "BalsaWarning", code: "BALSA_WRITE_OUTSIDE_TRANSACTION" });
  }

  /** @throws BalsaError NESTED_CALL if the callback of an open transaction is awaiting the calling code */
  checkWrite(turn?: object): void {
    const callback = this.#caller();
    if (callback === undefined) return;
    // The context alone is not enough: it also covers unawaited writes, and batches that Prisma sends for other requests.
    if (countAwaitingCallbacks() > openCallbacks().indexOf(callback)) {
      const message =
        "a write through prisma inside prisma.$transaction would deadlock, " +
        `because it waits for the transaction to end: ${ADVICE}`;
      throw new BalsaError("NESTED_CALL", message);
    }
    callback.hasBlockedWrite = true;
    if (turn !== undefined) callback.writeTurn = turn;
  }

  /**
   * Returns whether a read comes from a callback, and therefore must not wait for the writes that the transaction blocks.
   *
   * @throws BalsaError NESTED_CALL if the read could either deadlock or miss a write that the same code has just issued
   */
  isCallbackRead(turn: object): boolean {
    if (countAwaitingCallbacks() > 0) return true;
    const callback = this.#caller();
    if (callback?.writeTurn !== turn) return callback !== undefined;
    const message =
      "a read through prisma inside prisma.$transaction could deadlock, because it waits for the preceding write " +
      `through prisma, which waits for the transaction to end: ${ADVICE}, or write after the transaction`;
    throw new BalsaError("NESTED_CALL", message);
  }

  /** Returns this client's innermost open callback that started the running code. */
  #caller(): Callback | undefined {
    return openCallbacks().find((callback) => [...this.#open.values()].includes(callback));
  }
}

function openCallbacks(): Callback[] {
  return context.getStore()?.filter(({ isOpen }) => isOpen) ?? [];
}

/** Counts the `$transaction` callbacks, across all clients, that are awaiting the calling code. */
function countAwaitingCallbacks(): number {
  return awaitedByMethod().filter((name) => name !== ENGINE_METHOD).length;
}

/**
 * Sets the async context of every promise reaction until Prisma has called the callback.
 * Call this in a fresh event loop turn, so that the only reactions are those that return the transaction to METHOD.
 */
function passToCallback(callbacks: readonly Callback[]): void {
  let isCalled = false;
  const stop = promiseHooks.createHook({
    before: () => (isCalled ? stop() : context.enterWith(callbacks)),
    // Node 24 skips `before` for promises awaited before the hook was installed, and Prisma's promises restore their own context.
    init: () => {
      if (callSites().some((site) => site.getFunctionName() === METHOD && !site.isAsync())) {
        isCalled = true;
        context.enterWith(callbacks);
      } else if (isCalled) stop();
    },
  });
  // Prisma never calls the callback if `maxWait` has expired.
  nextTick(() => stop());
}

/** Returns the name of the function that each METHOD frame on the async stack is awaiting, innermost first. */
function awaitedByMethod(): (string | null)[] {
  const names = callSites().map((site) => site.getFunctionName());
  return names.filter((_name, at) => names[at + 1] === METHOD);
}

function callSites(): NodeJS.CallSite[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  // Unlike an assignment, this does not throw if Error is frozen.
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  Reflect.set(Error, "prepareStackTrace", (_error: Error, sites: unknown) => sites);
  const sites: unknown = new Error().stack;
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);
  return Array.isArray(sites) ? sites : [];
}
