/** Entry point "balsa/knex": a client for the Knex query builder. */

import type { Duplex } from "node:stream";
import { pipeline } from "node:stream/promises";
import { types } from "node:util";
import type { Knex } from "knex";
// @ts-expect-error Knex has no types for its dialects.
import SqliteClient from "knex/lib/dialects/sqlite3/index.js";
import {
  exactNumber,
  throwAsSqliteError,
  toParameters,
  withNumbers,
} from "../../../client/adapter/better-sqlite3.ts";
import {
  continueAsCallback,
  expectContinuation,
} from "../../../client/adapter/callback-context.ts";
import {
  guardKnexTransactions,
  type KnexTransaction,
} from "../../../client/adapter/knex-transaction.ts";
import { checkPeer } from "../../../client/adapter/peer-packages.ts";
import {
  SqlConnection,
  type SqlConnectionOptions,
} from "../../../client/adapter/sql-connection.ts";
import { type DatabaseOrUrl, toDatabase } from "../../../client/adapter/to-database.ts";
import type { Database } from "../../../client/index.ts";
import { type IssuePlace, IssueQueue } from "../../../client/tracking/call-order.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import { withRowid } from "../../../client/tracking/rowids.ts";
import { opensSavepoint } from "../../../client/transaction/savepoints.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";

checkPeer("knex");

/** A compiled Knex query. The result is stored on the same object. */
interface Query {
  readonly sql: string;
  readonly bindings?: readonly unknown[];
  /** The builder method: `raw` for `knex.raw`, and undefined for schema changes. */
  readonly method?: string;
  /** Set by the query's `.options()`. */
  readonly options?: { readonly safeIntegers?: boolean };
  response?: unknown;
  readonly returning?: unknown;
  readonly output?: unknown;
  context?: { readonly changes: number };
  /** The result of an insert without `returning`. */
  ids?: unknown[];
}

/** A connection, on which Knex stores the ID of the open transaction. */
interface Connection extends SqlConnection {
  readonly __knexTxId?: string;
}

interface TransactionConfig {
  readonly connection?: SqlConnection;
  readonly readOnly?: boolean;
  readonly enforceForeignCheck?: boolean | null;
}

/** Members of Knex's client class that its type declarations omit. */
interface SqliteMembers {
  /** Whether this client belongs to an open transaction. */
  readonly transacting?: boolean;
  processResponse(query: Query, runner: unknown): unknown;
}

const Sqlite = SqliteClient as Omit<typeof Knex.Client, "prototype"> &
  (new (
    config: Knex.Config,
  ) => Knex.Client & SqliteMembers);

// In an unsupported version, importing this class would fail before the check.
const QueryBuilder = SqliteClient.prototype.queryBuilder().constructor;

/** Knex would round the amount of `increment` and `decrement`. */
class ExactBuilder extends (QueryBuilder as new (
  client: unknown,
) => {
  readonly _single: { counter: Record<string, unknown> };
  _counter(column: string, amount: unknown): unknown;
}) {
  override _counter(column: string, amount: unknown): this {
    super._counter(column, amount);
    const exact = exactNumber(amount);
    if (typeof exact === "bigint") this._single.counter[column] = exact;
    return this;
  }
}

/**
 * Creates a Knex client class that connects to a Balsa cluster.
 *
 * There is no pool: each query or transaction gets a logical connection, and all of them share the
 * network connections of `db`. The class has no instance fields, because Knex also creates clients
 * from the prototype without calling the constructor.
 *
 * @param database a connection URL, or a client from `connect`. Knex's `destroy` closes it.
 * @throws BalsaError INVALID_ARGUMENT if `database` is not a valid URL or a client
 * @example
 * import knex from "knex";
 *
 * const sql = knex({ client: knexClient(process.env.DATABASE_URL) });
 * const cities = await sql("city").where({ country: "PT" });
 * await sql.destroy();
 */
export function knexClient(database: DatabaseOrUrl): typeof Knex.Client {
  const db = toDatabase(database, 'knexClient("balsa://127.0.0.1:4001")');
  // Shared by all queries, because Knex's pool has a single connection with SQLite.
  const tracker = new ConnectionTracker(undefined, db);
  // Always fetch bigints, because any query can set `safeIntegers`.
  const exact = db.integers === "auto" ? db.with({ integers: "bigint" }) : db;
  const toRow = <R extends object>({ options }: Query, row: R): R => {
    return (options?.safeIntegers ?? db.integers === "bigint") ? row : withNumbers(row);
  };
  const queue = new IssueQueue();
  const open = (options: SqlConnectionOptions) => enqueue(queue, exact, { ...options, tracker });
  class BalsaClient extends Sqlite {
    constructor(config: Knex.Config) {
      rejectUnusedOptions(config);
      super({ useNullAsDefault: true, ...config });
    }

    override queryBuilder(): Knex.QueryBuilder {
      return new ExactBuilder(this) as unknown as Knex.QueryBuilder;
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
      container: (trx: unknown) => unknown,
      given: TransactionConfig | undefined,
      outer: unknown,
    ) {
      const { readOnly = false, enforceForeignCheck, ...config } = given ?? {};
      if (this.transacting || config.connection !== undefined) {
        return guarded(super.transaction(container, given, outer));
      }
      const keys =
        typeof enforceForeignCheck === "boolean" ? { foreignKeys: enforceForeignCheck } : {};
      const connection = open({ readOnly, ...keys, isForOneTransaction: true });
      const run = (trx: unknown) =>
        connection.enter(() => continueAsCallback(connection.outerReadGuard, container(trx), true));
      expectContinuation(container);
      return guarded(super.transaction(run, { ...config, connection }, outer), readOnly);
    }

    async _query(connection: Connection, query: Query): Promise<Query> {
      if (query.method === "raw" && connection.__knexTxId === undefined) rejectRawBegin(query.sql);
      const send = () => connection.query(query.sql, toValues(connection, query));
      const result = await inOrder(connection, send).catch(throwAsSqliteError);
      const { columns, rows, changes } = result;
      const toId = (id: number | bigint) => toRow(query, { id }).id;
      query.response =
        columns.length > 0
          ? rows.map((row) => toRow(query, row))
          : withRowid({ changes }, "lastInsertRowid", result, toId);
      query.context = withRowid({ changes }, "lastID", result, toId);
      if (query.method === "insert" && !query.returning && !query.output)
        query.ids = withRowid([], "0", result, toId);
      return query;
    }

    /**
     * Knex's implementation would read the rowid of every insert, which causes conflicts when a
     * transaction is replayed.
     */
    override processResponse(query: Query, runner: unknown): unknown {
      return query.ids ?? super.processResponse(query, runner);
    }

    _stream(connection: SqlConnection, query: Query, stream: Duplex): Promise<void> {
      return pipeRows(connection, rowsOf(connection, query, toRow), stream);
    }
  }
  // Libraries such as Feathers select their SQL dialect by this name.
  Object.assign(BalsaClient.prototype, { driverName: "better-sqlite3" });
  return BalsaClient;
}

/** The queue positions of connections that have not issued a statement yet. */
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
  // Fetch the first row now. The stream would only request it in a later event loop turn, after
  // subsequent writes.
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
    for await (const row of connection.iterate(query.sql, toValues(connection, query)))
      yield toRow(query, row);
  } catch (error) {
    throwAsSqliteError(error);
  }
}

/** Rejects Knex options that would have no effect. @throws BalsaError INVALID_ARGUMENT */
function rejectUnusedOptions(config: Knex.Config): void {
  for (const name of ["connection", "connectionPool", "pool"] as const) {
    if (config[name] === undefined) continue;
    const message = `Knex's option "${name}" has no effect with knexClient(db): remove it, and pass a URL to knexClient()`;
    throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: name } });
  }
}

/** @param readOnly is set only as BEGIN is sent, because Knex would warn that it has no effect */
function guarded<T extends object>(transaction: T, readOnly = false): T {
  guardKnexTransactions(transaction as T & KnexTransaction, () => {
    if (readOnly) Object.assign(transaction, { readOnly });
    return true;
  });
  return transaction;
}

/** Rejects raw SQL that begins a transaction. @throws BalsaError REFUSED */
function rejectRawBegin(sql: string): void {
  if (controlOf(sql).kind !== "begin" && !opensSavepoint(sql)) return;
  const message =
    `${sql.trim()} has no effect here, because the next query would not be part of its transaction: ` +
    "use knex.transaction()";
  throw new BalsaError("REFUSED", message);
}

/**
 * Converts bindings as Knex does for better-sqlite3: dates to epoch milliseconds, and booleans to 0
 * or 1.
 */
function toValues(connection: SqlConnection, { bindings = [] }: Query): unknown[] {
  const values = bindings.map((value) => (types.isDate(value) ? Number(value) : value));
  return toParameters(values, connection.outerReadGuard);
}
