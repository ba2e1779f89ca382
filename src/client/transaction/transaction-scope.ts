/**
 * Detects calls of `db` inside `db.transaction`, at any depth: such a write would wait for the transaction, and the
 * transaction for it. Such a read misses the transaction's writes.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";

interface Scope {
  /** The client that has it open; null: the scope only refers to `outer`. */
  readonly client: object | null;
  isOpen: boolean;
  outer: Scope | undefined;
}

const scopes = new AsyncLocalStorage<Scope>();

/** Runs the function of a transaction of this client. */
export async function runInScope<T>(client: object, run: () => Promise<T>): Promise<T> {
  const scope: Scope = { client, isOpen: true, outer: scopes.getStore() };
  try {
    return await scopes.run(scope, run);
  } finally {
    scope.isOpen = false;
  }
}

/** Call it well before `reserveScope`. Before Node 24, all promises that are older than the first scope share one context. */
export function enableScopes(): void {
  scopes.run({ client: null, isOpen: false, outer: undefined }, () => {});
}

/**
 * Reserves a scope for the calling code and all that it awaits or starts from now on, for a transaction that is still beginning.
 *
 * @returns a function to call inside that transaction: the code is then inside it too
 */
export function reserveScope(): () => void {
  const scope: Scope = { client: null, isOpen: false, outer: scopes.getStore() };
  scopes.enterWith(scope);
  return () => {
    const inner = scopes.getStore();
    if (inner !== scope) scope.outer = inner;
  };
}

/** Whether this is called by the function of a transaction that writes and is still open. */
function isInside(client: object): boolean {
  for (let scope = scopes.getStore(); scope !== undefined; scope = scope.outer) {
    if (scope.client === client && scope.isOpen) return true;
  }
  return false;
}

/** Whether this is called by the function of an open transaction of any client. */
export function isInTransaction(): boolean {
  const scope = scopes.getStore();
  return (scope?.client === null ? scope.outer : scope)?.isOpen === true;
}

/** @throws BalsaError NESTED_CALL inside a transaction of this client */
export function refuseInside(client: object, what: string): void {
  if (!isInside(client)) return;
  const message =
    `${what} inside db.transaction would cause a deadlock, because it waits for the transaction to end: ` +
    "use the tx that the function receives";
  throw new BalsaError("NESTED_CALL", message);
}

const warned = new WeakSet<object>();

/** Emits a warning of the process at the first read inside a transaction of this client. A stale read may miss its writes. */
export function warnInside(client: object, consistency: Consistency): void {
  if (consistency === "stale" || warned.has(client) || !isInside(client)) return;
  warned.add(client);
  const message =
    "a read through db inside db.transaction does not see what the transaction has written: use the tx that the function " +
    'receives, or { consistency: "stale" } if that is intended';
  process.emitWarning(message, { type: "BalsaWarning", code: "BALSA_READ_OUTSIDE_TRANSACTION" });
}
