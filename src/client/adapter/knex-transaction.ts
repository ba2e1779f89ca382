/**
 * Makes Knex's transactions all or nothing. Knex itself resolves `trx.commit()` if COMMIT fails,
 * commits while queries are pending, and ignores `readOnly` on SQLite.
 */

import { BalsaError } from "../../model/errors.ts";
import { callsPending, untilCallsArrive } from "../transaction/open-calls.ts";

type End = (connection: object, value: unknown) => Promise<unknown>;

/** The members of Knex's `Transaction` class that are used here. */
export interface KnexTransaction {
  readonly txid: string;
  readonly readOnly?: boolean;
  readonly outerTx?: KnexTransaction | null;
  readonly trxClient: {
    /** Receives Knex's own statements as strings, and rejects all queries after the end. */
    query(connection: object, query: string | object): Promise<unknown>;
    _query(connection: object, query: { readonly sql: string }): Promise<unknown>;
  };
  /** Sends one of Knex's own statements. Its error reaches only the transaction's promise. */
  query(connection: object, sql: string, ...rest: unknown[]): Promise<unknown>;
  commit: End;
  /** Commits a nested transaction. */
  release: End;
}

/** The queries of a transaction, including those of its nested transactions. */
interface Calls {
  started: number;
  pending: number;
}

/** For each connection, the calls of its latest transaction. */
const callsOf = new WeakMap<object, Calls>();

/** Whether a guarded transaction has used the connection. */
export const isGuarded = (connection: object): boolean => callsOf.has(connection);

/**
 * @param target a transaction that has not begun yet, or the prototype of all transactions
 * @param isOnCluster whether a connection is one of Balsa's
 */
export function guardKnexTransactions(
  target: KnexTransaction,
  isOnCluster: (connection: object, transaction: KnexTransaction) => boolean,
): void {
  const { query } = target;
  target.query = function (connection, sql, ...rest) {
    const isFirst = /^(?:BEGIN|SAVEPOINT)\b/.test(sql) && isOnCluster(connection, this);
    if (isFirst) guard(this, connection, sql.startsWith("SAVEPOINT"));
    const isReadOnly = isFirst && this.readOnly === true && sql.startsWith("BEGIN");
    return query.call(this, connection, isReadOnly ? "BEGIN READONLY;" : sql, ...rest);
  };
}

function guard(trx: KnexTransaction, connection: object, isNested: boolean): void {
  const calls = (isNested ? callsOf.get(connection) : undefined) ?? { started: 0, pending: 0 };
  callsOf.set(connection, calls);
  const { trxClient: client } = trx;
  const [query, send] = [client.query.bind(client), client._query.bind(client)];
  let isEnding = false;
  let failure: { readonly error: unknown } | null = null;

  client.query = (on, given) => {
    if (typeof given === "string" && !given.startsWith("SAVEPOINT")) return query(on, given);
    if (isNested && isWritableOutside(trx)) return Promise.reject(notReadOnly());
    calls.started += 1;
    calls.pending += 1;
    return query(on, given).finally(() => (calls.pending -= 1));
  };

  async function sendEnd(end: { readonly sql: string }): Promise<unknown> {
    const { started, pending } = calls;
    try {
      await untilCallsArrive();
      if (pending > 0 || calls.started > started) throw callsPending();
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
