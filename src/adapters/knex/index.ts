/** The package's entry "balsa/knex": a client for the query builder Knex. */

import type { Duplex } from "node:stream";
import { pipeline } from "node:stream/promises";
import { types } from "node:util";
import type { Knex } from "knex";
// @ts-expect-error Knex has no types for its dialects.
import SqliteClient from "knex/lib/dialects/sqlite3/index.js";
import { throwAsSqliteError, toParameter, withNumbers } from "../../client/better-sqlite3.ts";
import { type IssuePlace, IssueQueue } from "../../client/call-order.ts";
import { ConnectionTracker } from "../../client/connection-tracker.ts";
import type { Database } from "../../client/index.ts";
import { SqlConnection, type SqlConnectionOptions } from "../../client/sql-connection.ts";
import { type DatabaseOrUrl, toDatabase } from "../../client/to-database.ts";
import { opensSavepoint } from "../../client/transaction/savepoints.ts";
import { controlOf } from "../../model/control-statement.ts";
import { BalsaError } from "../../model/errors.ts";

/** A compiled query of Knex, which also receives its result. */
interface Query {
  readonly sql: string;
  readonly bindings?: readonly unknown[];
  /** `raw` for `knex.raw`; schema changes have none. */
  readonly method?: string;
  /** From `.options()` of the query. */
  readonly options?: { readonly safeIntegers?: boolean };
  response?: unknown;
  context?: { readonly lastID: number | bigint; readonly changes: number };
}

/** Knex stores the id of the open transaction in it. */
interface Connection extends SqlConnection {
  readonly __knexTxId?: string;
}

interface TransactionConfig {
  readonly connection?: SqlConnection;
  readonly readOnly?: boolean;
  readonly enforceForeignCheck?: boolean | null;
}

/** What a transaction's function is given. */
interface Transactor {
  commit: (value?: unknown) => Promise<unknown>;
  /** Rejects if the commit fails. */
  readonly executionPromise: Promise<unknown>;
}

/** What Knex's class has beyond its types. */
interface SqliteMembers {
  /** Whether this is the client of an open transaction. */
  readonly transacting?: boolean;
}

const Sqlite = SqliteClient as Omit<typeof Knex.Client, "prototype"> &
  (new (
    config: Knex.Config,
  ) => Knex.Client & SqliteMembers);

/**
 * The `client` for Knex's options, as in `knex({ client: knexClient(db) })`.
 *
 * Each query and each transaction has a connection of its own, and all share those of `db` to the nodes. So there is no pool.
 * Knex also makes clients without the constructor, from the prototype: they have no fields.
 *
 * @param database a connection URL, or a client from `connect`. Knex's `destroy` closes it.
 * @throws BalsaError INVALID_ARGUMENT without a valid URL or a client
 */
export function knexClient(database: DatabaseOrUrl): typeof Knex.Client {
  const db = toDatabase(database, 'knexClient("balsa://127.0.0.1:4001")');
  // On SQLite, the pool of Knex has one connection.
  const tracker = new ConnectionTracker();
  // Any query may ask for exact integers.
  const exact = db.integers === "auto" ? db.with({ integers: "bigint" }) : db;
  const toRow = <R extends object>({ options }: Query, row: R): R => {
    return (options?.safeIntegers ?? db.integers === "bigint") ? row : withNumbers(row);
  };
  const queue = new IssueQueue();
  const open = (options: SqlConnectionOptions) => enqueue(queue, exact, { ...options, tracker });
  class BalsaClient extends Sqlite {
    constructor(config: Knex.Config) {
      refuseOptions(config);
      super({ useNullAsDefault: true, ...config });
    }

    override async acquireConnection(): Promise<SqlConnection> {
      return open({});
    }

    override async releaseConnection(connection: SqlConnection): Promise<void> {
      await connection.release();
    }

    override async destroy(callback?: (error?: unknown) => void): Promise<void> {
      await tracker.order.drain({ transactions: true });
      await db.close();
      callback?.();
    }

    override transaction(
      container: (trx: Transactor) => unknown,
      given: TransactionConfig | undefined,
      outer: unknown,
    ) {
      const { readOnly = false, enforceForeignCheck, ...config } = given ?? {};
      if (this.transacting || config.connection !== undefined) {
        return super.transaction(container, given, outer);
      }
      const keys =
        typeof enforceForeignCheck === "boolean" ? { foreignKeys: enforceForeignCheck } : {};
      const connection = open({ readOnly, ...keys, isForOneTransaction: true });
      const run = (trx: Transactor) => {
        reportFailedCommit(trx);
        return connection.enter(() => container(trx));
      };
      return super.transaction(run, { ...config, connection }, outer);
    }

    async _query(connection: Connection, query: Query): Promise<Query> {
      if (query.method === "raw" && connection.__knexTxId === undefined) refuseLost(query.sql);
      const send = () => connection.query(query.sql, toValues(query.bindings));
      const result = await inOrder(connection, send).catch(throwAsSqliteError);
      const { columns, rows, changes, lastInsertRowid } = result;
      const written = toRow(query, { changes, lastInsertRowid });
      query.response = columns.length > 0 ? rows.map((row) => toRow(query, row)) : written;
      query.context = { lastID: written.lastInsertRowid, changes };
      return query;
    }

    _stream(connection: SqlConnection, query: Query, stream: Duplex): Promise<void> {
      return pipeRows(connection, rowsOf(connection, query, toRow), stream);
    }
  }
  // Libraries such as Feathers choose their SQL by this name.
  Object.assign(BalsaClient.prototype, { driverName: "better-sqlite3" });
  return BalsaClient;
}

/** Of the connections that have not issued a statement. */
const places = new WeakMap<SqlConnection, IssuePlace>();

function enqueue(queue: IssueQueue, db: Database, options: SqlConnectionOptions): SqlConnection {
  const connection = new SqlConnection(db, options);
  places.set(connection, queue.next());
  return connection;
}

async function inOrder<T>(connection: SqlConnection, issue: () => Promise<T>): Promise<T> {
  const place = places.get(connection);
  if (place !== undefined) {
    await place.ready;
    places.delete(connection);
    place.onIssued();
  }
  return issue();
}

async function pipeRows(
  connection: SqlConnection,
  rows: AsyncGenerator<object, void>,
  stream: Duplex,
) {
  // The stream would ask for it in a later turn, after later writes.
  const first = inOrder(connection, () => rows.next());
  const all = async function* () {
    const { done, value } = await first;
    if (done === true) return;
    yield value;
    yield* rows;
  };
  await Promise.all([first, pipeline(all, stream)]).finally(() => rows.return());
}

async function* rowsOf(
  connection: SqlConnection,
  query: Query,
  toRow: (query: Query, row: object) => object,
) {
  try {
    for await (const row of connection.iterate(query.sql, toValues(query.bindings)))
      yield toRow(query, row);
  } catch (error) {
    throwAsSqliteError(error);
  }
}

/** @throws BalsaError INVALID_ARGUMENT for an option that would have no effect */
function refuseOptions(config: Knex.Config): void {
  for (const name of ["connection", "connectionPool", "pool"] as const) {
    if (config[name] === undefined) continue;
    const message = `Knex's option "${name}" has no effect with knexClient(db): remove it, and pass a URL to knexClient()`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: name } });
  }
}

/** Makes `trx.commit` reject if the commit has failed. Knex's own resolves even then. */
function reportFailedCommit(trx: Transactor): void {
  const { commit } = trx;
  trx.commit = async (value) => {
    await commit(value);
    return trx.executionPromise;
  };
}

/** @throws BalsaError REFUSED for a statement that begins a transaction */
function refuseLost(sql: string): void {
  if (controlOf(sql).kind !== "begin" && !opensSavepoint(sql)) return;
  const message =
    `${sql.trim()} has no effect here, because the next query would not be part of its transaction: ` +
    "use knex.transaction()";
  throw new BalsaError("REFUSED", message);
}

/** As Knex does for better-sqlite3: a Date becomes its milliseconds, and a boolean 0 or 1. */
function toValues(bindings: readonly unknown[] = []): unknown[] {
  return bindings.map((value) => {
    return toParameter(types.isDate(value) || typeof value === "boolean" ? Number(value) : value);
  });
}
