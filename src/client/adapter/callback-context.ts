/** Attributes unhandled errors to a transaction whose callback an ORM runs outside its scope. */

import { AsyncLocalStorage } from "node:async_hooks";
import type { OuterReadGuard } from "../tracking/transaction-scope.ts";

const callbacks = new AsyncLocalStorage<OuterReadGuard>();

/** Calls `run`. The guard's transaction does not commit if work that it starts fails unhandled. */
export function runAsCallback<T>(guard: OuterReadGuard | undefined, run: () => T): T {
  if (guard === undefined || callbacks.getStore() === guard) return run();
  guard.addContext(() => callbacks.getStore() === guard);
  return callbacks.run(guard, run);
}
