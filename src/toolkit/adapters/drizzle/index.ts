/**
 * Entry point "balsa/drizzle": a driver for Drizzle ORM.
 *
 * Drizzle's own classes build the queries and map the rows.
 * This file executes the queries and implements transactions and batches.
 */

import {
  createTableRelationsHelpers,
  DefaultLogger,
  type DrizzleConfig,
  DrizzleQueryError,
  type ExtractTablesWithRelations,
  extractTablesRelationalConfig,
  type Logger,
  NoopLogger,
  type RelationalSchemaConfig,
  type TablesRelationalConfig,
} from "drizzle-orm";
import type { BatchItem, BatchResponse } from "drizzle-orm/batch";
import { NoopCache } from "drizzle-orm/cache/core";
import type { PreparedQuery } from "drizzle-orm/session";
import {
  BaseSQLiteDatabase,
  SQLiteAsyncDialect,
  SQLiteSession,
  SQLiteTransaction,
  type SQLiteTransactionConfig,
} from "drizzle-orm/sqlite-core";
import { type RemoteCallback, RemotePreparedQuery } from "drizzle-orm/sqlite-proxy";
import { throwAsSqliteError, toParameter, withNumbers } from "../../../client/better-sqlite3.ts";
import { ConnectionTracker } from "../../../client/connection-tracker.ts";
import type {
  BatchStatementResult,
  Database,
  Row,
  RunResult,
  Transaction,
  TransactionOptions,
  Value,
} from "../../../client/index.ts";
import { trackedBy } from "../../../client/options.ts";
import {
  notWatchable,
  type OrmWatchOptions,
  type OrmWatchResult,
  type RowSource,
  watchOrmQuery,
} from "../../../client/orm-watch.ts";
import { inTransaction, setForeignKeys } from "../../../client/sql-connection.ts";
import { type DatabaseOrUrl, toDatabase } from "../../../client/to-database.ts";
import { withRowid } from "../../../client/transaction/rowids.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";
import { checkNames } from "../../../model/option-names.ts";

type Tables = Record<string, unknown>;

/** Options for `drizzle`, the same as for Drizzle's other drivers except for `cache`. */
export type DrizzleOptions<T extends Tables> = Omit<DrizzleConfig<T>, "cache">;

/**
 * Options for a Drizzle transaction. A `behavior` of "immediate" or "exclusive" locks the database,
 * even if the client locks rows.
 */
export interface DrizzleTransactionOptions extends TransactionOptions, SQLiteTransactionConfig {}

/**
 * The transaction object passed to the callback of `transaction`.
 *
 * @example
 * import { sql } from "drizzle-orm";
 *
 * await drizzle(db).transaction(async (tx) => {
 *   const { changes } = await tx.run(sql`DELETE FROM city WHERE name = ${name}`);
 *   if (changes > 1) tx.rollback(); // throws TransactionRollbackError
 * });
 */
export class DrizzleTransaction<T extends Tables = Record<string, never>> extends SQLiteTransaction<
  "async",
  RunResult,
  T,
  ExtractTablesWithRelations<T>
> {}

/** A Drizzle database backed by a Balsa cluster, as returned by `drizzle`. */
export class DrizzleDatabase<T extends Tables = Record<string, never>> extends BaseSQLiteDatabase<
  "async",
  RunResult,
  T
> {
  /** The underlying Balsa client. */
  readonly $client: Database;
  readonly #session: Session<T>;

  /** Use `drizzle` to create an instance. @internal */
  constructor(client: Database, parts: Parts<T>) {
    // Drizzle's column mappers expect numbers: a timestamp, for example, cannot be a bigint.
    const session = new Session(
      client.with({ raw: false, integers: "auto", ...trackedBy(parts.tracker) }),
      parts,
    );
    super("async", parts.dialect, session, parts.schema);
    this.$client = client;
    this.#session = session;
  }

  /**
   * Executes the queries atomically in one round trip, and returns one result per query.
   *
   * @throws DrizzleQueryError with the `SqlError` or `BalsaError` of `db.batch` as its `cause`, and
   *   the same `code`
   * @example
   * import { sqliteTable, text } from "drizzle-orm/sqlite-core";
   *
   * const city = sqliteTable("city", { name: text() });
   * const orm = drizzle(db);
   * const [, cities] = await orm.batch([
   *   orm.insert(city).values({ name: "Faro" }),
   *   orm.select().from(city),
   * ]);
   */
  batch<U extends BatchItem<"sqlite">, Q extends Readonly<[U, ...U[]]>>(
    queries: Q,
  ): Promise<BatchResponse<Q>> {
    const prepared = queries.map((query) => (query as unknown as Preparable)._prepare());
    return this.#session.batch(prepared) as Promise<BatchResponse<Q>>;
  }

  /**
   * Runs the callback in a transaction. Accepts the same options as `db.transaction`.
   *
   * @throws the same errors as `db.transaction`, and any error that the callback throws
   * @example
   * import { sql } from "drizzle-orm";
   *
   * await drizzle(db).transaction(
   *   async (tx) => {
   *     await tx.run(sql`DELETE FROM street WHERE city = ${id}`);
   *     await tx.run(sql`DELETE FROM city WHERE id = ${id}`);
   *   },
   *   { retries: 3 },
   * );
   */
  override transaction<R>(
    run: (tx: DrizzleTransaction<T>) => Promise<R>,
    options?: DrizzleTransactionOptions,
  ): Promise<R> {
    return this.#session.transaction(run, options);
  }
}

/**
 * Creates a Drizzle database from a connection URL or a Balsa client. Call `$client.close()` to
 * disconnect.
 * An instance on a client is cheap and holds no resources, so you can create one for each request.
 *
 * @throws BalsaError INVALID_ARGUMENT if `database` is not a valid URL or a client, or an option is
 *   unknown
 * @example
 * const orm = drizzle(process.env.DATABASE_URL, { schema });
 * const acme = drizzle({ client: db.database("acme"), schema });
 */
export function drizzle<T extends Tables = Record<string, never>>(
  database:
    | DatabaseOrUrl
    | (DrizzleOptions<T> & ({ client: Database } | { connection: string | undefined })),
  options: DrizzleOptions<T> = {},
): DrizzleDatabase<T> {
  if (typeof database === "object" && database !== null) {
    if ("client" in database) {
      const { client, ...rest } = database;
      return drizzle(client, { ...rest, ...options });
    }
    if ("connection" in database) {
      const { connection, ...rest } = database;
      return drizzle(connection, { ...rest, ...options });
    }
  }
  const db = toDatabase(database, 'drizzle("balsa://127.0.0.1:4001", { schema })');
  checkNames("drizzle", options, ["schema", "logger", "casing"]);
  const { schema, logger = false, casing } = options;
  return new DrizzleDatabase<T>(db, {
    dialect: new SQLiteAsyncDialect(casing === undefined ? {} : { casing }),
    schema: schema && relationsOf(schema),
    logger: typeof logger === "object" ? logger : logger ? new DefaultLogger() : new NoopLogger(),
    tracker: new ConnectionTracker(),
    toRow: db.integers === "bigint" ? (row) => row : withNumbers,
  });
}

/** Analyzing a schema would be most of the cost of an instance. */
const analyzed = new WeakMap<Tables, unknown>();

function relationsOf<T extends Tables>(schema: T): Parts<T>["schema"] {
  if (!analyzed.has(schema)) {
    const { tables, tableNamesMap } = extractTablesRelationalConfig(
      schema,
      createTableRelationsHelpers,
    );
    analyzed.set(schema, { fullSchema: schema, schema: tables, tableNamesMap });
  }
  return analyzed.get(schema) as Parts<T>["schema"];
}

/**
 * The source of rows while a watched query is being prepared, which Drizzle does synchronously in
 * `then`.
 */
let watched: RowSource | null = null;

/**
 * Yields the result of a query, and a new result whenever it changes; see `Statement.watch`.
 * `rows` is what `await query` returns, for `select`, `findMany`, `findFirst`, `$count`, and raw
 * SQL in `orm.all`.
 *
 * @throws the same errors as `Statement.watch`, during iteration; BalsaError REFUSED for a write or
 *   a transaction's query; INVALID_ARGUMENT if `query` is not a query of this adapter, or an option
 *   is invalid
 * @example
 * import { watch } from "balsa/drizzle";
 * import { sqliteTable, text } from "drizzle-orm/sqlite-core";
 *
 * const city = sqliteTable("city", { name: text() });
 * for await (const { rows } of watch(drizzle(db).select().from(city))) console.log(rows[0]?.name);
 */
export function watch<Q extends PromiseLike<unknown>>(
  query: Q,
  options: OrmWatchOptions = {},
): AsyncIterableIterator<OrmWatchResult<Awaited<Q>>> {
  if (typeof query?.then !== "function") throw notWatchable();
  return watchOrmQuery((source) => {
    watched = source;
    try {
      return query.then((rows) => rows) as PromiseLike<Awaited<Q>>;
    } finally {
      watched = null;
    }
  }, options);
}

interface Parts<T extends Tables> {
  readonly dialect: SQLiteAsyncDialect;
  readonly schema: RelationalSchemaConfig<ExtractTablesWithRelations<T>> | undefined;
  readonly logger: Logger;
  /** Shared by all queries, because Drizzle uses a single connection with SQLite. */
  readonly tracker: ConnectionTracker;
  /**
   * Rounds integers beyond 2^53 as better-sqlite3 does, unless the client has `integers: "bigint"`.
   */
  readonly toRow: <R extends object>(row: R) => R;
}

/** A Drizzle query builder, with a method that Drizzle's type declarations omit. */
interface Preparable {
  _prepare(): PreparedQuery;
}

type Prepare = SQLiteSession<"async", RunResult, Tables, TablesRelationalConfig>["prepareQuery"];

/** Executes Drizzle's queries, either directly on the database or in a transaction. */
class Session<T extends Tables> extends SQLiteSession<
  "async",
  RunResult,
  T,
  ExtractTablesWithRelations<T>
> {
  readonly #on: Database | Transaction;
  readonly #parts: Parts<T>;

  constructor(on: Database | Transaction, parts: Parts<T>) {
    super(parts.dialect);
    this.#on = on;
    this.#parts = parts;
  }

  override prepareQuery(
    ...[query, fields, method, isArrayMode, mapper, metadata, cache]: Parameters<Prepare>
  ) {
    const isMapped = fields !== undefined || mapper !== undefined;
    const source = watched;
    // A logger may execute queries of its own.
    watched = null;
    return new Query(
      createExecutor(this.#on, this.#parts, isMapped, source),
      query,
      this.#parts.logger,
      new NoopCache(),
      metadata,
      cache,
      fields,
      method,
      isArrayMode,
      mapper,
    );
  }

  override transaction<R>(
    run: (tx: DrizzleTransaction<T>) => Promise<R>,
    { behavior = "deferred", ...own }: DrizzleTransactionOptions = {},
  ): Promise<R> {
    const isImmediate = behavior !== "deferred" && "close" in this.#on;
    const options = isImmediate ? { ...own, locking: own.locking ?? "database" } : own;
    const { dialect, schema } = this.#parts;
    const inside = (tx: Transaction): Promise<R> => {
      return run(new DrizzleTransaction("async", dialect, new Session(tx, this.#parts), schema));
    };
    // A nested transaction rejects any options argument, even an empty one.
    const given = Object.keys(options).length === 0 ? [] : [options];
    return this.#on.transaction(inside, ...(given as never[]));
  }

  /**
   * Called by Drizzle's migrator for libSQL, which is not safe if several instances start at once.
   */
  migrate(): never {
    const message =
      'import { migrate } from "balsa/migrate" instead of Drizzle\'s, and call migrate(orm.$client, folder)';
    throw new BalsaError("INVALID_ARGUMENT", message);
  }

  /** Executes a batch. Only called on the top-level session, never in a transaction. */
  async batch(queries: readonly PreparedQuery[]): Promise<unknown[]> {
    const client = this.#on as Database;
    const statements = queries.map((query) => query.getQuery());
    for (const { sql, params } of statements) this.#parts.logger.logQuery(sql, params);
    const args = statements.map(({ sql, params }) => ({ sql, args: params.map(toParameter) }));
    try {
      const results = await client
        .batch<Value[]>(args.map(inTransaction), { raw: true, integers: "auto" })
        .catch(throwAsSqliteError);
      for (const { rows } of results) rows.forEach(this.#parts.toRow);
      return results.map((result, at) => resultOf(queries[at] as PreparedQuery, result));
    } catch (error) {
      const { statementIndex = 0 } = error as { readonly statementIndex?: number };
      const { sql, params } = statements[statementIndex] ?? { sql: "", params: [] };
      return throwWithCode(new DrizzleQueryError(sql, params, error as Error));
    }
  }
}

/**
 * Drizzle's prepared query for async drivers, extended so that errors carry the same `code` as with
 * better-sqlite3.
 */
class Query extends RemotePreparedQuery {
  /** Every execution passes through this method, which Drizzle's type declarations omit. */
  queryWithCache(...args: unknown[]): Promise<unknown> {
    // @ts-expect-error See above.
    return super.queryWithCache(...args).catch(throwWithCode);
  }
}

function throwWithCode(error: Error): never {
  throw Object.assign(error, { code: (error.cause as { code?: string } | undefined)?.code });
}

/**
 * Creates the callback that executes queries. It returns rows as arrays if Drizzle maps them, and
 * as objects for raw SQL.
 */
function createExecutor(
  on: Database | Transaction,
  { tracker, toRow }: Pick<Parts<Tables>, "tracker" | "toRow">,
  isMapped: boolean,
  source: RowSource | null,
): RemoteCallback {
  const send: RemoteCallback = async (sql, given, method) => {
    const params = given.map(toParameter);
    if (source !== null) {
      if (method === "run")
        throw new BalsaError("REFUSED", "only a query that returns rows can be watched");
      const raw = isMapped || method === "values";
      const rows = (await source("with" in on ? on.prepare(sql).with({ raw }) : null, params)).map(
        toRow,
      );
      return { rows: (method === "get" ? rows[0] : rows) as unknown[] };
    }
    const control = controlOf(sql);
    if ((control.kind === "keys" || control.kind === "defer") && method === "run" && "with" in on) {
      if (control.kind === "keys") {
        await tracker.order.pragma(() => setForeignKeys(on, tracker, control.isOff));
      } else tracker.defersNext = !control.isOff;
      const result: RunResult = { changes: 0, lastInsertRowid: tracker.rowid, index: 0 };
      return toRow(result) as unknown as { rows: [] };
    }
    const statement = on.prepare(sql);
    if (method === "run") {
      const result = await statement.run(params);
      const own = toRow({ changes: result.changes, lastInsertRowid: 0, index: result.index });
      const toId = (id: number | bigint) => toRow({ id }).id;
      // Drizzle passes this result through unchanged.
      return withRowid(own, "lastInsertRowid", result, toId) as unknown as { rows: [] };
    }
    const shaped = isMapped || method === "values" ? statement.raw() : statement;
    if (method !== "get") return { rows: (await shaped.all(params)).map(toRow) };
    const row = await shaped.get(params);
    return { rows: (row && toRow(row)) as unknown[] };
  };
  return (...args) => send(...args).catch(throwAsSqliteError);
}

/** Converts a batch result to the form that the query returns when it runs on its own. */
function resultOf(query: PreparedQuery, result: BatchStatementResult<Value[]>): unknown {
  const { method } = query.getQuery() as { readonly method?: string };
  const { columns, rows, changes, lastInsertRowid, index } = result;
  if (method === "run") return { changes, lastInsertRowid, index };
  if (query instanceof RemotePreparedQuery) {
    return query.mapResult({ rows: method === "get" ? rows[0] : rows }, true);
  }
  if (method === "values") return rows;
  const named = rows.map((row): Row => {
    return Object.fromEntries(columns.map((name, at) => [name, row[at] ?? null]));
  });
  return method === "get" ? named[0] : named;
}
