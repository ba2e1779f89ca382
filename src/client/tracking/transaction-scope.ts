/**
 * Detects calls on `db` inside `db.transaction`, at any depth. A write on `db` would deadlock with
 * the transaction, and a read would miss the transaction's writes.
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { databaseNameOf } from "../../model/databases.ts";
import type { BalsaError } from "../../model/errors.ts";
import type { Consistency } from "../../model/statement.ts";

/** The options of a call that may be inside a transaction. */
type InnerCall = Parameters<typeof databaseNameOf>[0] & { readonly consistency: Consistency };

/** Protects a transaction against a call that its function makes outside of it. */
export interface OuterReadGuard {
  /** Records a call that failed before it was sent. As for any call, its error must be handled. */
  noteFailure(): void;
  /** Makes unhandled errors count in a function that an ORM runs in its own async context. */
  addContext(isInContext: () => boolean): void;
  /** Returns the error for a refused call. The transaction does not commit unless it is handled. */
  refuse(message: string): BalsaError;
  /**
   * Resolves once the transaction has its lock and all earlier writes have committed, so that the
   * data cannot change between a read that starts then and the commit. It rejects with
   * NESTED_CALL if the transaction has written, or locks rows.
   */
  lock(): Promise<void>;
}

interface Scope {
  /** The client that owns the transaction, or null if the scope only points to `outer`. */
  readonly client: object | null;
  readonly database?: string;
  readonly guard?: OuterReadGuard;
  isOpen: boolean;
  outer: Scope | undefined;
}

const scopes = new AsyncLocalStorage<Scope | undefined>();
/** The client and database of each transaction whose function is running. */
const running = new WeakMap<OuterReadGuard, Scope>();

/**
 * The transactions without a callback whose start the running code has awaited, latest first. Its
 * reads are guarded as in a callback. Its writes may wait, because it can end the transaction.
 */
export const awaited = new AsyncLocalStorage<readonly OuterReadGuard[] | undefined>();

/** Returns the value of `awaited` for the code that resumes when a transaction has begun. */
export function awaitedWith(guard: OuterReadGuard): readonly OuterReadGuard[] {
  return [guard, ...(awaited.getStore() ?? []).filter((one) => running.has(one))];
}

/** Runs a transaction callback in a scope that belongs to the given client and database. */
export async function runInScope<T>(
  client: object,
  database: string,
  guard: OuterReadGuard,
  run: () => Promise<T>,
): Promise<T> {
  const scope: Scope = { client, database, guard, isOpen: true, outer: scopes.getStore() };
  const isOutermost = !running.has(guard);
  if (isOutermost) running.set(guard, scope);
  try {
    return await scopes.run(scope, run);
  } finally {
    if (isOutermost) running.delete(guard);
    scope.isOpen = false;
  }
}

/**
 * Enables async context tracking. Call it well before `reserveScope`: before Node 24, all promises
 * created before the first scope share one context.
 */
export function enableScopes(): void {
  scopes.run({ client: null, isOpen: false, outer: undefined }, () => {});
}

/**
 * Reserves a scope for a transaction that is still beginning. It covers the calling code and
 * everything that this code awaits or starts from now on.
 *
 * @returns a function to call inside the transaction, which moves the reserved scope into the
 *   transaction's scope
 */
export function reserveScope(): () => void {
  const scope: Scope = { client: null, isOpen: false, outer: scopes.getStore() };
  scopes.enterWith(scope);
  return () => {
    const inner = scopes.getStore();
    if (inner !== scope) scope.outer = inner;
  };
}

/** Runs a call that the client makes for itself, and that no transaction's function depends on. */
export function outsideScopes<T>(run: () => T): T {
  if (awaited.getStore() !== undefined) return awaited.run(undefined, outsideScopes<T>, run);
  return scopes.getStore() === undefined ? run() : scopes.run(undefined, run);
}

/** Returns the innermost matching read-write transaction whose callback is running the caller. */
function enclosing(matches: (scope: Scope) => boolean): Scope | null {
  for (let scope = scopes.getStore(); scope !== undefined; scope = scope.outer) {
    if (scope.isOpen && matches(scope)) return scope;
  }
  return null;
}

/** Whether `noteOuterRead` would attribute the caller's reads to this guard's transaction. */
export function isInScopeOf(guard: OuterReadGuard): boolean {
  return enclosing((scope) => scope.guard === guard) !== null;
}

/** Whether the guard's function, which may have returned since, has started the caller. */
export function wasStartedBy(guard: OuterReadGuard): boolean {
  let scope = scopes.getStore();
  while (scope !== undefined && scope.guard !== guard) scope = scope.outer;
  return scope !== undefined;
}

/** Whether the caller is running inside the callback of an open transaction on any client. */
export function isInTransaction(): boolean {
  const scope = scopes.getStore();
  return (scope?.client === null ? scope.outer : scope)?.isOpen === true;
}

/** @throws BalsaError NESTED_CALL if called inside one of this client's transactions */
export function refuseInside(client: object, what: string, options: InnerCall): void {
  const scope = enclosing((one) => one.client === client);
  if (scope?.guard === undefined) return;
  const message =
    scope.database === databaseNameOf(options)
      ? `${what} inside db.transaction would cause a deadlock, because it waits for the transaction to end: ` +
        "use the tx passed to the function"
      : `${what} inside another database's db.transaction could cause a deadlock, and would not be rolled back with it: ` +
        "do it before or after the transaction";
  throw scope.guard.refuse(message);
}

/** Returns the guard of the caller's transaction on this client and database, if there is one. */
export function enclosingGuard(client: object, database: string): OuterReadGuard | undefined {
  const matches = (one?: Scope) => one?.client === client && one.database === database;
  return enclosing(matches)?.guard ?? awaited.getStore()?.find((one) => matches(running.get(one)));
}

/**
 * Handles a read through `db`. Inside a transaction on the same database, it must either return
 * what a read through `tx` would, or fail, unless it is stale.
 *
 * @returns a promise that the read must wait for, or null
 */
export function noteOuterRead(client: object, options: InnerCall): Promise<void> | null {
  const guard = enclosingGuard(client, databaseNameOf(options));
  if (guard === undefined || options.consistency === "stale") return null;
  const locked = guard.lock();
  // An iterator may never be started.
  locked.catch(() => {});
  return locked;
}
