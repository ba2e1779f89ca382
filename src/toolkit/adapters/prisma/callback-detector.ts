/**
 * Detects queries on the outer client that would deadlock with the `$transaction` callback that
 * issued them.
 *
 * The async context shows which callbacks started a query, and V8's async stack trace shows whether
 * they are awaiting it. If Prisma renames its private method, a deadlock is only detected once the
 * transaction is idle.
 * See docs/decisions/clients.md#deadlocks.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { promiseHooks } from "node:v8";
import type { Nesting } from "../../../client/adapter/nesting.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { BalsaError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";
import { clearTimeout, nextTick, nextTurn, performance, setInterval } from "../../../std/timers.ts";
import { BatchedReads } from "./batched-reads.ts";
import { callSites } from "./call-sites.ts";

/**
 * Prisma's private method that awaits ENGINE_METHOD to start a transaction, then calls and awaits
 * the callback.
 */
const METHOD = "_transactionWithCallback";
const ENGINE_METHOD = "transaction";
/** The method that runs `$transaction([…])`, in the context of any request from the same tick. */
const BATCH_METHOD = "requestBatch";
const ADVICE = "use the tx passed to the callback";
const DEADLOCK =
  "a write through prisma inside prisma.$transaction would deadlock, " +
  `because it waits for the transaction to end: ${ADVICE}`;
const STALLED =
  "a read through prisma is waiting for an earlier write, which is blocked by an idle prisma.$transaction: " +
  `if the transaction is awaiting this read, ${ADVICE}; otherwise, move slow work out of the transaction`;
/**
 * How long a transaction may stay idle while a read is waiting: a read that its own callback
 * started, or any other read. The second limit is just below Prisma's default transaction timeout.
 */
const IDLE_MS = { own: 1000, other: 4000 };
const POLL_MS = 100;

/**
 * `idleSince` is when the transaction's last statement finished, or Infinity while a statement is
 * running.
 */
interface Transaction {
  readonly idleSince: number;
  readonly outerReadGuard: OuterReadGuard | undefined;
  readonly level: Nesting;
  preventRetry(): void;
  preventCommit(error: BalsaError): void;
}

/** The callback of an interactive transaction. */
interface Callback {
  isOpen: boolean;
  readonly isInteractive: boolean;
  /** The batches on the outer client that the callback may have started. */
  readonly batches: Transaction[];
}

/**
 * The callbacks that started the running code, innermost first. They may belong to different Prisma
 * clients.
 */
const context = new AsyncLocalStorage<readonly Callback[]>();
// Before Node 24, promises created before the first use of the storage all share one context.
context.run([], () => {});

/**
 * Whether the calling code is starting an interactive transaction, as opposed to a batch or a
 * nested write.
 */
export const hasCallback = (): boolean => awaitedByMethod()[0] === ENGINE_METHOD;

/** Tracks the transactions of one Prisma client. */
export class CallbackDetector {
  /**
   * The callbacks of open transactions, by transaction. A transaction without a callback has a
   * placeholder.
   */
  readonly #open = new Map<Transaction, Callback>();
  readonly #batched = new BatchedReads(() => this.#transaction());

  /**
   * Begins a transaction. The caller must return the result to Prisma without awaiting anything
   * else.
   *
   * @throws BalsaError NESTED_CALL if the callback of an open transaction has started it
   */
  async start<T extends Transaction>(begin: () => Promise<T>): Promise<T> {
    const caller = this.#caller();
    const isBatch = caller && callSites().some((site) => site.getFunctionName() === BATCH_METHOD);
    if (!isBatch) this.checkWrite();
    const isInteractive = hasCallback();
    const enclosing = openCallbacks();
    // As with Prisma's own adapter, reads from this turn do not wait for a callback queued behind
    // another transaction.
    if (isInteractive && this.#open.size > 0) await nextTurn();
    const transaction = await begin();
    caller?.batches.push(transaction);
    const callback = { isOpen: true, isInteractive, batches: [] };
    this.#open.set(transaction, callback);
    if (!isInteractive) return transaction;
    this.#batched.watch(transaction);
    transaction.outerReadGuard?.addContext(() => context.getStore()?.includes(callback) === true);
    await nextTurn();
    passToCallback(context, [callback, ...enclosing]);
    return transaction;
  }

  /**
   * Stops tracking a transaction. If it has timed out, a batch that it was blocking fails too,
   * because the callback was probably awaiting that batch.
   *
   * @returns whether the transaction has a callback
   */
  end(transaction: Transaction): boolean {
    const callback = this.#open.get(transaction);
    if (callback === undefined) return false;
    this.#open.delete(transaction);
    this.#batched.unwatch(transaction);
    callback.isOpen = false;
    if (callback.batches.length > 0) {
      transaction.preventRetry();
      if (awaitedByMethod().length === 0)
        for (const batch of callback.batches)
          batch.preventCommit(new BalsaError("NESTED_CALL", DEADLOCK));
    }
    return callback.isInteractive;
  }

  /**
   * @throws BalsaError NESTED_CALL if an open callback has started a write, or a new transaction
   *   (no `sql`)
   */
  checkWrite(sql?: string): void {
    const guard = this.#transaction()?.outerReadGuard;
    if (guard !== undefined && (sql === undefined || routeOf(sql) !== "read"))
      throw guard.refuse(DEADLOCK);
  }

  /** Runs a statement on the outer client, under the rule of `noteOuterRead`. */
  runOuter<T>(run: () => Promise<T>): Promise<T> {
    return this.#batched.run(run) ?? this.#transaction()?.outerReadGuard?.lock().then(run) ?? run();
  }

  /** Returns the transaction of `#caller`. */
  #transaction(): Transaction | undefined {
    const caller = this.#open.size > 0 ? this.#caller() : undefined;
    return caller && [...this.#open].find(([, callback]) => callback === caller)?.[0];
  }

  /**
   * Makes a read wait for earlier writes, unless a callback is known to await the read. The
   * returned promise rejects with NESTED_CALL if a transaction stays idle, because its callback may
   * be awaiting the read in a way that the stack does not show.
   */
  guardRead(writes: Promise<unknown>): Promise<unknown> | null {
    const caller = this.#caller();
    if (caller !== undefined && isAwaitedBy(caller)) return null;
    return new Promise((resolve, reject) => {
      const timer = setInterval(() => {
        for (const [{ idleSince }, callback] of this.#open) {
          if (performance.now() - idleSince >= IDLE_MS[callback === caller ? "own" : "other"])
            reject(new BalsaError("NESTED_CALL", STALLED));
        }
      }, POLL_MS);
      writes.finally(() => clearTimeout(timer)).then(resolve, reject);
    });
  }

  /** Returns this client's innermost open callback that started the running code. */
  #caller(): Callback | undefined {
    return openCallbacks().find((callback) => [...this.#open.values()].includes(callback));
  }
}

function openCallbacks(): Callback[] {
  return context.getStore()?.filter(({ isOpen }) => isOpen) ?? [];
}

/**
 * Whether an open callback is awaiting the calling code. The context alone is not enough: it also
 * covers unawaited calls, and batches that Prisma sends for other requests.
 */
function isAwaitedBy(callback: Callback): boolean {
  const awaiting = awaitedByMethod().filter((name) => name !== ENGINE_METHOD);
  return awaiting.length > openCallbacks().indexOf(callback);
}

/**
 * Sets the async context of every promise reaction until Prisma has called the callback.
 * Call this in a fresh event loop turn, so that the only reactions are those that return the
 * transaction to METHOD.
 */
export function passToCallback<T>(
  storage: AsyncLocalStorage<T>,
  store: T,
  onCall?: () => void,
): void {
  let isCalled = false;
  const stop = promiseHooks.createHook({
    before: () => (isCalled ? stop() : storage.enterWith(store)),
    // Node 24 skips `before` for promises awaited before the hook was installed, and Prisma's
    // promises restore their own context.
    init: () => {
      if (callSites().some((site) => site.getFunctionName() === METHOD && !site.isAsync())) {
        isCalled = true;
        storage.enterWith(store);
        onCall?.();
      } else if (isCalled) stop();
    },
  });
  // Prisma never calls the callback if `maxWait` has expired.
  nextTick(() => stop());
}

/**
 * Returns the name of the function that each METHOD frame on the async stack is awaiting, innermost
 * first.
 */
function awaitedByMethod(): (string | null)[] {
  const names = callSites().map((site) => site.getFunctionName());
  return names.filter((_name, at) => names[at + 1] === METHOD);
}
