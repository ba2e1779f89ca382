/**
 * Detects that the function of an open `$transaction` has started the calling code, and awaits it.
 *
 * The asynchronous context says whose function it is, and V8's asynchronous stack says that a function awaits it. If Prisma
 * renames its method, nothing is detected. See docs/decisions/adapters.md.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { promiseHooks } from "node:v8";
import { BalsaError } from "../../model/errors.ts";
import { nextTick, nextTurn } from "../../std/timers.ts";

/** Prisma's method that awaits ENGINE_METHOD for the start of a transaction, and then calls and awaits its function. */
const METHOD = "_transactionWithCallback";
const ENGINE_METHOD = "transaction";
const FRAMES_MAX = 200;

/** The transaction in whose function the code was started. */
const context = new AsyncLocalStorage<object>();
// Before Node 24, only promises that are made after the first use have a context of their own.
context.run({}, () => {});

/** For the transactions of one Prisma client. */
export class CallbackDetector {
  /** The open transactions that have a function. */
  readonly #open = new Set<object | undefined>();

  get hasOpen(): boolean {
    return this.#open.size > 0;
  }

  /** Begins a transaction. Return the result to Prisma without waiting for anything else. @throws as `refuseInside` */
  async start<T extends object>(begin: () => Promise<T>): Promise<T> {
    this.refuseInside();
    const hasFunction = awaitedByMethod()[0] === ENGINE_METHOD;
    const transaction = await begin();
    if (!hasFunction) return transaction;
    await nextTurn();
    this.#open.add(transaction);
    passToFunction(transaction);
    return transaction;
  }

  end(transaction: object): void {
    this.#open.delete(transaction);
  }

  /** @throws BalsaError NESTED_CALL if the function of an open transaction awaits the calling code */
  refuseInside(): void {
    if (!this.#open.has(context.getStore())) return;
    // The context also reaches writes that are not awaited, and those of other requests that Prisma sends in the same tick.
    if (!isAwaitedByFunction()) return;
    const message =
      "a write through prisma inside prisma.$transaction would cause a deadlock, because it waits for the transaction " +
      "to end: use the tx that the function receives";
    throw new BalsaError("NESTED_CALL", message);
  }
}

/** Whether the function of any `$transaction` awaits the calling code. */
export function isAwaitedByFunction(): boolean {
  return awaitedByMethod().some((name) => name !== ENGINE_METHOD);
}

/**
 * Sets the context of each promise reaction until Prisma has called the function.
 * Call it in a turn of its own: these reactions are then only those that pass the transaction up to METHOD.
 */
function passToFunction(transaction: object): void {
  let isCalled = false;
  const stop = promiseHooks.createHook({
    before: () => (isCalled ? stop() : context.enterWith(transaction)),
    // Node 24 does not call `before` for what was awaited without a hook, and Prisma's promises restore their own context.
    init: () => {
      if (callSites().some((site) => site.getFunctionName() === METHOD && !site.isAsync())) {
        isCalled = true;
        context.enterWith(transaction);
      } else if (isCalled) stop();
    },
  });
  // Prisma does not call the function if it has given up waiting.
  nextTick(() => stop());
}

/** For each call of METHOD that awaits the calling code, innermost first: the name of the function that it awaits. */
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
