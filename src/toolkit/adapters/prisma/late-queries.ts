/**
 * Detects a query that a `$transaction` callback has started and not awaited, as with
 * `forEach(async …)`. Prisma begins the commit before it dispatches such a query, which then awaits
 * the commit's promise and fails without reaching the adapter.
 */

import { promiseHooks } from "node:v8";
import { nextTurn, queueMicrotask } from "../../../std/timers.ts";
import { callSites } from "./call-sites.ts";

/** Prisma's method that makes a query wait for a commit in progress. */
const METHOD = "getTransaction";

/** Call this synchronously in the adapter's `commit`. */
export async function hasLateQuery(): Promise<boolean> {
  /** The promises that Prisma awaits as `commit` returns, one of which stands for the commit. */
  const awaited = new WeakSet<object>();
  let [isReturning, isFound] = [true, false];
  queueMicrotask(() => (isReturning = false));
  const stop = promiseHooks.onInit((_promise, parent) => {
    if (parent === undefined) return;
    if (isReturning) awaited.add(parent);
    else if (awaited.has(parent))
      isFound ||= callSites().some((site) => site.getFunctionName() === METHOD);
  });
  await nextTurn();
  stop();
  return isFound;
}
