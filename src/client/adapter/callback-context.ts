/** Finds the code that belongs to an ORM's transaction, which runs outside Balsa's own scope. */

import { AsyncLocalStorage } from "node:async_hooks";
import { types } from "node:util";
import { promiseHooks } from "node:v8";
import { nextTurn } from "../../std/timers.ts";
import { awaited, awaitedWith, type OuterReadGuard } from "../tracking/transaction-scope.ts";
import { untilCallsArrive } from "../transaction/open-calls.ts";

const callbacks = new AsyncLocalStorage<OuterReadGuard>();
const watched = new WeakSet<OuterReadGuard>();

function watch(guard: OuterReadGuard): void {
  if (!watched.has(guard)) guard.addContext(() => callbacks.getStore() === guard);
  watched.add(guard);
}

/** Calls `run`. The guard's transaction does not commit if work that it starts fails unhandled. */
export function runAsCallback<T>(guard: OuterReadGuard | undefined, run: () => T): T {
  if (guard === undefined || callbacks.getStore() === guard) return run();
  watch(guard);
  return callbacks.run(guard, run);
}

/**
 * Like `runAsCallback`, for the code that awaits the start of a transaction without a callback.
 * @param guardsReads whether that code's reads outside the transaction follow `noteOuterRead`. With
 *   SQLite they would wait forever, unless they have a connection of their own.
 */
export async function resumeAsCallback<T>(
  begun: Promise<T>,
  guardOf: (transaction: T) => Promise<OuterReadGuard | undefined> | OuterReadGuard | undefined,
  guardsReads = false,
): Promise<T> {
  exposeAwaits();
  const transaction = await begun;
  const guard = await guardOf(transaction);
  if (guard === undefined || callbacks.getStore() === guard) return transaction;
  watch(guard);
  await nextTurn();
  enterMicrotasks(callbacks, guard);
  if (guardsReads) enterMicrotasks(awaited, awaitedWith(guard));
  return transaction;
}

/** Call this as a transaction is requested, if `continueAsCallback` will get its result. */
export function expectContinuation(callback: unknown): void {
  if (!types.isAsyncFunction(callback)) exposeAwaits();
}

/**
 * Like `resumeAsCallback`, for a callback that passes its transaction on, as to a promise's
 * `resolve`. Call it at the start of a turn, with the result of the callback.
 */
export function continueAsCallback<T>(
  guard: OuterReadGuard | undefined,
  result: T,
  guardsReads = false,
): T {
  if (guard === undefined || typeof Object(result).then === "function") return result;
  watch(guard);
  enterMicrotasks(callbacks, guard);
  if (guardsReads) enterMicrotasks(awaited, awaitedWith(guard));
  return result;
}

/**
 * Sets a store for all code that resumes because the returned promise resolves. An `enterWith` in
 * the call that begins a transaction would also reach the other branches that its caller starts.
 */
export async function resumeWith<T>(storage: AsyncLocalStorage<T>, store: T): Promise<void> {
  await nextTurn();
  enterMicrotasks(storage, store);
}

/** Sets a store for the microtasks of this turn. They must all be consequences of the caller. */
export function enterMicrotasks<T>(storage: AsyncLocalStorage<T>, store: T): void {
  // Before Node 24, this installs the storage's own hook, which must run first.
  storage.run(store, () => {});
  const stop = promiseHooks.onBefore(() => storage.enterWith(store));
  void untilCallsArrive().then(() => stop());
}

/**
 * Lets `resumeWith` reach an `await`, which V8 reports only if a hook is set when it starts.
 * @param until by default, it covers the caller's own
 */
export function exposeAwaits(until: Promise<void> = Promise.resolve()): void {
  const stop = promiseHooks.onBefore(() => {});
  void until.then(() => stop());
}
