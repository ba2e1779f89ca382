/**
 * Applies the rule for outer reads to `findUnique`. Prisma's loader sends the calls of one tick
 * together, in the async context of the first caller, which does not show whose read it is.
 *
 * The loader does create each caller's promise in that caller's context. If an outer read resolves
 * a callback's promise, that callback made the read, and only that promise may have to fail.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { promiseHooks } from "node:v8";
import type { Nesting } from "../../../client/adapter/nesting.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { nextTick, nextTurn } from "../../../std/timers.ts";
import { callSites } from "./call-sites.ts";

/** The frames that create the loader's promise for a request, and that send a tick's requests. */
const CREATION = "Promise,request,request";
const DISPATCH = "dispatchBatches";
const FRAMES_MAX = 10;
const UNLOCKED =
  "a read through prisma inside prisma.$transaction ran without the transaction's lock, and could lose an update: " +
  "use the tx passed to the callback";

interface ReadingTransaction {
  /** Infinity while a statement is running. */
  readonly idleSince: number;
  readonly outerReadGuard: OuterReadGuard | undefined;
  /** The nested transaction, or else the outermost one, that the running code belongs to. */
  readonly level: Nesting;
}

/** A request that a callback has given to the loader, through `tx` or through the outer client. */
interface LoaderRequest {
  readonly transaction: ReadingTransaction;
  readonly level: Nesting;
  /** The outcome of `OuterReadGuard.lock`, or null if the read did not wait for it. */
  lock: Promise<void> | null;
}

/** The requests that callbacks have made in one tick. */
interface Tick {
  readonly owner: BatchedReads;
  readonly requests: LoaderRequest[];
  /** Null until the tick's first outer read. */
  locked: Promise<unknown> | null;
}

/** The tick whose requests the running code is sending. */
const sending = new AsyncLocalStorage<Tick>();

/** Returns the levels of a transaction that have made the requests which the caller is sending. */
export function batchedLevels(transaction: ReadingTransaction): Nesting[] {
  const requests = sending.getStore()?.requests ?? [];
  return requests.filter((one) => one.transaction === transaction).map(({ level }) => level);
}

export class BatchedReads {
  /** Returns the transaction whose callback has started the running code. */
  readonly #current: () => ReadingTransaction | undefined;
  readonly #watched = new Set<ReadingTransaction>();
  #stopHook: (() => void) | null = null;
  /** The tick that the loader has yet to send, or null. */
  #tick: Tick | null = null;
  /** Whether the running microtasks are passing on the result of an outer read. */
  #isDelivering = false;

  constructor(current: () => ReadingTransaction | undefined) {
    this.#current = current;
  }

  watch(transaction: ReadingTransaction): void {
    this.#watched.add(transaction);
    let followsRoot = false;
    this.#stopHook ??= promiseHooks.onInit((promise, parent) => {
      // Fast path: both promises of interest follow that of an async function, and have no parent.
      const isCandidate = followsRoot && parent === undefined;
      followsRoot = parent === undefined;
      if (isCandidate) this.#inspect(promise);
    }) as () => void;
  }

  unwatch(transaction: ReadingTransaction): void {
    this.#watched.delete(transaction);
    if (this.#watched.size > 0) return;
    this.#stopHook?.();
    this.#stopHook = null;
  }

  /** Runs an outer read if it may be batched with a callback's request, or else returns null. */
  run<T>(read: () => Promise<T>): Promise<T> | null {
    const tick = sending.getStore();
    if (tick?.owner !== this) return null;
    tick.locked ??= this.#lock(tick.requests);
    return tick.locked.then(read).then(async (result) => {
      // In a fresh turn, the only promises to be resolved are those that depend on the result.
      await nextTurn();
      this.#isDelivering = true;
      nextTick(() => (this.#isDelivering = false));
      return result;
    });
  }

  #inspect(promise: Promise<unknown>): void {
    const transaction = this.#current();
    const tick = this.#tick === sending.getStore() ? null : this.#tick;
    if (transaction === undefined && tick === null) return;
    const frames = `${callSites(FRAMES_MAX).map((site) => site.getFunctionName())}`;
    if (tick !== null && frames.includes(DISPATCH)) sending.enterWith(tick);
    else if (transaction !== undefined && frames.includes(CREATION))
      this.#intercept(promise, { transaction, level: transaction.level, lock: null });
  }

  /** Waits for the lock of each transaction whose callback may have made an outer read. */
  async #lock(requests: readonly LoaderRequest[]): Promise<void> {
    const lock = (request: LoaderRequest) => {
      request.lock ??= request.transaction.outerReadGuard?.lock() ?? null;
      request.lock?.catch(() => {});
    };
    // A callback with several requests may use both clients, and may be about to write.
    for (const one of requests)
      if (requests.some((other) => other !== one && other.transaction === one.transaction))
        lock(one);
    // By the next turn, a request through `tx` has reached its transaction.
    await nextTurn();
    const isIdle = ({ transaction }: LoaderRequest) =>
      this.#watched.has(transaction) && transaction.idleSince !== Infinity;
    requests.filter(isIdle).forEach(lock);
    await Promise.allSettled(requests.map((request) => request.lock));
  }

  #intercept(promise: Promise<unknown>, request: LoaderRequest): void {
    this.#tick ??= { owner: this, requests: [], locked: null };
    this.#tick.requests.push(request);
    // The loader has already scheduled its own tick, which therefore runs first.
    nextTick(() => {
      if (this.#tick?.requests.at(-1) === request) this.#tick = null;
    });
    const then = promise.then.bind(promise);
    const check = () => {
      const guard = request.transaction.outerReadGuard;
      if (!this.#isDelivering || !this.#watched.has(request.transaction) || !guard) return then();
      return request.lock?.then(() => then()) ?? Promise.reject(guard.refuse(UNLOCKED));
    };
    // `await` calls the `then` of a promise only if its constructor is not Promise.
    Object.assign(promise, {
      constructor: undefined,
      // biome-ignore lint/suspicious/noThenProperty: this replaces the promise's own method.
      then: (...handlers: []) => then(check, check).then(...handlers),
    });
  }
}
