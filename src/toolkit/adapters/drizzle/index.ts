/**
 * Entry point "balsa/drizzle": a driver for Drizzle ORM.
 *
 * Drizzle's own classes build the queries and map the rows. This file implements transactions and
 * batches, executor.ts sends the queries, and versions.ts hides how Drizzle 0.45 and 1.0 differ.
 */

import type * as orm from "drizzle-orm";
import type { BatchItem, BatchResponse } from "drizzle-orm/batch";
import type * as core from "drizzle-orm/sqlite-core";
import { throwAsSqliteError, toParameter } from "../../../client/adapter/better-sqlite3.ts";
import {
  notWatchable,
  type OrmWatchOptions,
  type OrmWatchResult,
  watchOrmQuery,
} from "../../../client/adapter/orm-watch.ts";
import { inTransaction } from "../../../client/adapter/sql-connection.ts";
import { type DatabaseOrUrl, toDatabase } from "../../../client/adapter/to-database.ts";
import type {
  Database,
  RunResult,
  Transaction,
  TransactionOptions,
  Value,
} from "../../../client/index.ts";
import { trackedBy } from "../../../client/options/options.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import { neverRan, untilCallsArrive } from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";
import { checkNames } from "../../../model/option-names.ts";
import { type Executor, executorOf, resultOf, withSource } from "./executor.ts";
import { refuseBegin, startUnlessUsed, useInBatch } from "./raw-writes.ts";
import { trackWrites } from "./unrun-writes.ts";
import { loggerOf, type Prepared, queryError, type Settings, version } from "./versions.ts";

/** The schema in Drizzle 0.45, and the relations in 1.0. */
type Tables = Record<string, unknown>;

/**
 * Selects a type by the installed version. The other one may not exist, which `skipLibCheck`
 * ignores.
 */
type ByVersion<Old, New> = "defineRelations" extends keyof typeof orm ? New : Old;

type NoTables = ByVersion<Record<string, never>, Record<never, never>>;

const BaseDatabase: new <T extends Tables>(
  ...args: unknown[]
) => ByVersion<
  core.BaseSQLiteDatabase<"async", RunResult, T>,
  // @ts-expect-error See `ByVersion`.
  core.SQLiteAsyncDatabase<"async", RunResult, T>
> = version.Database;

const BaseTransaction: new <T extends Tables>(
  ...args: unknown[]
) => ByVersion<
  core.SQLiteTransaction<"async", RunResult, T, orm.ExtractTablesWithRelations<T>>,
  // @ts-expect-error See `ByVersion`.
  core.SQLiteAsyncTransaction<"async", RunResult, T>
> = version.Transaction;

/** Options for `drizzle`, the same as for Drizzle's other drivers except for `cache`. */
export type DrizzleOptions<T extends Tables> = Omit<orm.DrizzleConfig<T>, "cache">;

/**
 * Options for a Drizzle transaction. A `behavior` of "immediate" or "exclusive" locks the database
 * before the callback runs, even if the client locks rows.
 */
export interface DrizzleTransactionOptions
  extends TransactionOptions,
    core.SQLiteTransactionConfig {}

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
export class DrizzleTransaction<T extends Tables = NoTables> extends BaseTransaction<T> {}

/** A Drizzle database backed by a Balsa cluster, as returned by `drizzle`. */
export class DrizzleDatabase<T extends Tables = NoTables> extends BaseDatabase<T> {
  /** The underlying Balsa client. */
  readonly $client: Database;
  readonly #session: Session;

  static {
    for (const name of ["run", "all", "get", "values"]) {
      const inherited = version.Database.prototype[name];
      const value = function (this: DrizzleDatabase, given: unknown) {
        refuseBegin(given);
        const query = inherited.call(this, given);
        startUnlessUsed(query, name === "run", this.$client);
        return query;
      };
      Object.defineProperty(DrizzleDatabase.prototype, name, {
        value,
        writable: true,
        configurable: true,
      });
    }
  }

  /** Use `drizzle` to create an instance. @internal */
  constructor(client: Database, options: DrizzleOptions<T>) {
    const parts: Parts = {
      ...version.configure(options),
      logger: loggerOf(options),
      tracker: new ConnectionTracker(undefined, client),
    };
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
    const refusal = useInBatch(queries);
    if (refusal !== null) return Promise.reject(refusal);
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
    this.$client.turnOrder.issueDeferred();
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
export function drizzle<T extends Tables = NoTables>(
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
  checkNames("drizzle", options, version.optionNames);
  return new DrizzleDatabase<T>(db, options);
}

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
  const start = () => query.then((rows) => rows) as PromiseLike<Awaited<Q>>;
  return watchOrmQuery((source) => withSource(source, start), options);
}

interface Parts extends Settings {
  /** Shared by all queries, because Drizzle uses a single connection with SQLite. */
  readonly tracker: ConnectionTracker;
}

/** A Drizzle query builder, with a method that Drizzle's type declarations omit. */
interface Preparable {
  _prepare(): Prepared;
}

/** Executes Drizzle's queries, either directly on the database or in a transaction. */
class Session extends version.Session {
  readonly #on: Database | Transaction;
  readonly #parts: Parts;
  readonly #execute: Executor;

  constructor(on: Database | Transaction, parts: Parts) {
    super(parts.dialect, "async");
    this.#on = on;
    this.#parts = parts;
    this.#execute = executorOf(on, parts.tracker);
  }

  prepareQuery(...args: unknown[]): Prepared {
    return version.prepare(this.#execute, this.#parts, args);
  }

  transaction<T extends Tables, R>(
    run: (tx: DrizzleTransaction<T>) => Promise<R>,
    { behavior = "deferred", ...own }: DrizzleTransactionOptions = {},
  ): Promise<R> {
    const isImmediate = ["immediate", "exclusive"].includes(behavior) && "close" in this.#on;
    const options = isImmediate ? { ...own, locking: own.locking ?? "database" } : own;
    const { dialect, schema } = this.#parts;
    const inside = async (tx: Transaction): Promise<R> => {
      if (isImmediate) await tx.lockDatabase();
      const own = new DrizzleTransaction<T>("async", dialect, new Session(tx, this.#parts), schema);
      const unrun = trackWrites(own);
      const result = await run(own);
      // A write that was awaited in a function that nothing awaits starts in a later microtask.
      if (unrun.size > 0) await untilCallsArrive();
      const [write] = unrun.values();
      if (write !== undefined) throw neverRan(write);
      return result;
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
  async batch(queries: readonly Prepared[]): Promise<unknown[]> {
    const [client, parts] = [this.#on as Database, this.#parts];
    const statements = queries.map((query) => query.getQuery());
    for (const { sql, params } of statements) parts.logger.logQuery(sql, params);
    const args = statements.map(({ sql, params }) => ({ sql, args: params.map(toParameter) }));
    try {
      const results = await client
        .batch<Value[]>(args.map(inTransaction), { raw: true, integers: "auto" })
        .catch(throwAsSqliteError);
      return results.map((result, at) =>
        version.fromBatch(queries[at] as Prepared, (shape) => resultOf(result, shape)),
      );
    } catch (error) {
      const { statementIndex = 0 } = error as { readonly statementIndex?: number };
      const { sql, params } = statements[statementIndex] ?? { sql: "", params: [] };
      throw queryError(sql, parts.paramsInErrors ? params : undefined, error);
    }
  }
}
