/**
 * Detects calls on `db` inside `db.transaction`, at any depth. Such a write would deadlock with the transaction, and such a
 * read would miss the transaction's writes.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { BalsaError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";

interface Scope {
  /** The client that owns the transaction, or null if the scope only points to `outer`. */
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

/**
 * Enables async context tracking. Call it well before `reserveScope`: before Node 24, all promises created before the first
 * scope share one context.
 */
export function enableScopes(): void {
  scopes.run({ client: null, isOpen: false, outer: undefined }, () => {});
}

/**
 * Reserves a scope for a transaction that is still beginning. It covers the calling code and everything that this code awaits
 * or starts from now on.
 *
 * @returns a function to call inside the transaction, which places the reserved scope inside it too
 */
export function reserveScope(): () => void {
  const scope: Scope = { client: null, isOpen: false, outer: scopes.getStore() };
  scopes.enterWith(scope);
  return () => {
    const inner = scopes.getStore();
    if (inner !== scope) scope.outer = inner;
  };
}

/** Whether the caller is inside the function of an open read-write transaction of this client. */
function isInside(client: object): boolean {
  for (let scope = scopes.getStore(); scope !== undefined; scope = scope.outer) {
    if (scope.client === client && scope.isOpen) return true;
  }
  return false;
}

/** Whether the caller is inside the function of any client's open transaction. */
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

/** Emits a process warning on the first read through `db` inside a transaction. Stale reads are exempt. */
export function warnInside(client: object, consistency: Consistency): void {
  if (consistency === "stale" || warned.has(client) || !isInside(client)) return;
  warned.add(client);
  const message =
    "a read through db inside db.transaction does not see what the transaction has written: use the tx that the function " +
    'receives, or { consistency: "stale" } if that is intended';
  process.emitWarning(message, { type: "BalsaWarning", code: "BALSA_READ_OUTSIDE_TRANSACTION" });
}
