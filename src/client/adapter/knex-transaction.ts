/**
 * Makes Knex's transactions all or nothing. Knex itself resolves `trx.commit()` if COMMIT fails,
 * commits while queries or nested transactions are pending, and ignores `readOnly` on SQLite.
 */

import { BalsaError } from "../../model/errors.ts";
import { nextTurn } from "../../std/timers.ts";
import type { OuterReadGuard } from "../tracking/transaction-scope.ts";
import { callsPending, neverRan, untilCallsArrive } from "../transaction/open-calls.ts";
import {
  continueAsCallback,
  expectContinuation,
  exposeAwaits,
  runAsCallback,
} from "./callback-context.ts";
import { type BuilderSource, trackBuilders } from "./knex-builders.ts";
import { Nesting } from "./nesting.ts";

type End = (connection: object, value: unknown) => Promise<unknown>;

/** The members of Knex's `Transaction` class that are used here. */
export interface KnexTransaction {
  readonly txid: string;
  readonly readOnly?: boolean;
  readonly outerTx?: KnexTransaction | null;
  /** Whether it has failed to begin, or its commit or rollback has been called. */
  readonly _completed?: boolean;
  readonly trxClient: BuilderSource & {
    /** Receives Knex's own statements as strings, and rejects all queries after the end. */
    query(connection: object, query: string | object): Promise<unknown>;
    transaction(...args: unknown[]): KnexTransaction;
    _query(connection: object, query: { readonly sql: string }): Promise<unknown>;
  };
  /** Sends one of Knex's own statements. Its error reaches only the transaction's promise. */
  query(connection: object, sql: string, ...rest: unknown[]): Promise<unknown>;
  /** Begins the transaction, and then calls its callback. Old versions of Knex lack it. */
  _onAcquire?(callback: (trx: unknown) => unknown, connection: object): unknown;
  commit: End;
  /** Commits a nested transaction. */
  release: End;
}

/** The queries of a transaction, including those of its nested transactions. */
interface Calls {
  started: number;
  pending: number;
  readonly nesting: Nesting;
}

/** For each transaction, its own calls and those of the transactions around it. */
const callsOf = new WeakMap<object, readonly Calls[]>();
const guarded = new WeakSet<object>();

/** Whether a guarded transaction has used the connection. */
export const isGuarded = (connection: object): boolean => guarded.has(connection);

/**
 * @param target a transaction that has not begun yet, or the prototype of all transactions
 * @param isOnCluster whether a connection is one of Balsa's
 * @param guardOf returns the guard of a connection's transaction, if Knex runs the callback outside
 *   its scope
 */
export function guardKnexTransactions(
  target: KnexTransaction,
  isOnCluster: (connection: object, transaction: KnexTransaction) => boolean,
  guardOf: (connection: object) => OuterReadGuard | undefined = () => undefined,
): void {
  const { query, _onAcquire } = target;
  target._onAcquire &&= function (callback, connection) {
    const watched = (trx: unknown) => {
      const [own, outer] = callsOf.get(this) ?? [];
      const run = () => runAsCallback(guardOf(connection), () => callback(trx));
      if (own !== undefined && outer !== undefined) return own.nesting.run(run);
      return continueAsCallback(guardOf(connection), run());
    };
    return _onAcquire?.call(this, watched, connection);
  };
  target.query = function (connection, sql, ...rest) {
    const isFirst = /^(?:BEGIN|SAVEPOINT)\b/.test(sql) && isOnCluster(connection, this);
    if (isFirst) guard(this, connection, sql.startsWith("SAVEPOINT"));
    const isReadOnly = isFirst && this.readOnly === true && sql.startsWith("BEGIN");
    return query.call(this, connection, isReadOnly ? "BEGIN READONLY;" : sql, ...rest);
  };
}

/** Prepares the client of a Knex dialect for transactions without a callback. */
export function watchKnexClient(prototype: { transaction(...args: unknown[]): unknown }): void {
  const { transaction } = prototype;
  prototype.transaction = function (...args) {
    expectContinuation(args[0]);
    return transaction.apply(this, args);
  };
}

function guard(trx: KnexTransaction, connection: object, isNested: boolean): void {
  const outer = callsOf.get(trx.outerTx ?? trx) ?? [];
  const nesting = new Nesting(outer[0]?.nesting.current);
  const calls: Calls = { started: 0, pending: 0, nesting };
  const levels = [calls, ...outer];
  callsOf.set(trx, levels);
  guarded.add(connection);
  const { trxClient: client } = trx;
  const findUnrun = trackBuilders(client);
  const [query, original] = [client.query.bind(client), client._query.bind(client)];
  const send: typeof original = (on, given) => {
    const result = original(on, given);
    const { isStarting } = nesting;
    nesting.note(given.sql, result);
    if (!isStarting) return result;
    return result.then(async (answer) => {
      // An old Knex has no place to observe the callback, which this answer starts.
      await (trx._onAcquire ? nextTurn() : nesting.resume());
      return answer;
    });
  };
  const nest = client.transaction.bind(client);
  // Nested transactions run one after another, so the latest is the last to end.
  let latest: KnexTransaction | null = null;
  client.transaction = (...args) => {
    exposeAwaits();
    latest = nest(...args);
    return latest;
  };
  let isEnding = false;
  let failure: { readonly error: unknown } | null = null;

  client.query = (on, given) => {
    if (typeof given === "string" && !given.startsWith("SAVEPOINT")) return query(on, given);
    if (isNested && isWritableOutside(trx)) return Promise.reject(notReadOnly());
    for (const level of levels) {
      level.started += 1;
      level.pending += 1;
    }
    return query(on, given).finally(() => {
      for (const level of levels) level.pending -= 1;
    });
  };

  async function sendEnd(end: { readonly sql: string }): Promise<unknown> {
    const { started, pending } = calls;
    try {
      await untilCallsArrive();
      const hasOpenChild = latest !== null && !latest._completed;
      if (pending > 0 || calls.started > started || hasOpenChild) throw callsPending();
      const unrun = findUnrun();
      if (unrun !== null) throw neverRan(unrun);
      if (!isNested && nesting.refusal !== null) throw nesting.refusal;
      return await send(connection, end);
    } catch (error) {
      failure = { error };
      // The transaction may still be open, and must not return to the pool.
      const sql = isNested ? `ROLLBACK TO SAVEPOINT ${trx.txid}` : "ROLLBACK";
      await send(connection, { sql }).catch(() => {});
      throw error;
    }
  }
  client._query = (on, given) => (isEnding ? sendEnd(given) : send(on, given));

  const method = isNested ? "release" : "commit";
  const end = trx[method].bind(trx);
  trx[method] = (on, value) => {
    isEnding = true;
    const ended = end(on, value).then((result) => {
      if (failure !== null) throw failure.error;
      return result;
    });
    isEnding = false;
    // The transaction's own promise has the error too, so this call need not be awaited.
    ended.catch(() => {});
    return ended;
  };
}

function isWritableOutside({ readOnly, outerTx }: KnexTransaction): boolean {
  let outermost = outerTx;
  while (outermost?.outerTx) outermost = outermost.outerTx;
  return readOnly === true && outermost?.readOnly !== true;
}

function notReadOnly(): BalsaError {
  const message =
    "a nested transaction cannot be read-only: pass readOnly to the outermost transaction";
  return new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "readOnly" } });
}
