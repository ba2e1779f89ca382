/** Entry point "balsa/kysely": a dialect for the Kysely query builder. */

import {
  CompiledQuery,
  type DatabaseConnection,
  type Dialect,
  type Driver,
  type KyselyPlugin,
  type MigrationLockOptions,
  type QueryResult,
  SqliteAdapter,
  SqliteIntrospector,
  SqliteQueryCompiler,
  type TransactionSettings,
} from "kysely";
import { throwAsSqliteError, toParameters } from "../../../client/adapter/better-sqlite3.ts";
import {
  notWatchable,
  type OrmWatchOptions,
  type OrmWatchResult,
  watching,
  watchOrmQuery,
} from "../../../client/adapter/orm-watch.ts";
import { checkPeer } from "../../../client/adapter/peer-packages.ts";
import { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import { type DatabaseOrUrl, toDatabase } from "../../../client/adapter/to-database.ts";
import type { Database } from "../../../client/index.ts";
import { IssueQueue } from "../../../client/tracking/call-order.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import { withRowid } from "../../../client/tracking/rowids.ts";
import { enableScopes, reserveScope } from "../../../client/tracking/transaction-scope.ts";
import { callsPending, untilCallsArrive } from "../../../client/transaction/open-calls.ts";
import { notAwaited } from "../../../client/transaction/transaction-steps.ts";
import { BalsaError } from "../../../model/errors.ts";
import { checkNames } from "../../../model/option-names.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { BindValue } from "../../../model/value.ts";
import { guardControlledCommits } from "./controlled-commit.ts";
import { enableLazyInsertId } from "./lazy-insert-id.ts";
import { MigrationLock } from "./migration-lock.ts";

checkPeer("kysely");

/** Options for `BalsaDialect`. */
export interface BalsaDialectConfig {
  /**
   * A connection URL, or a client from `connect`. Kysely's `destroy` closes it, for all of its
   * databases.
   */
  readonly database: DatabaseOrUrl;
}

/**
 * A Kysely dialect that connects to a Balsa cluster.
 *
 * @example
 * import { Kysely } from "kysely";
 *
 * const db = new Kysely<{ city: City }>({
 *   dialect: new BalsaDialect({ database: process.env.DATABASE_URL }),
 * });
 * const cities = await db.selectFrom("city").selectAll().execute();
 */
export class BalsaDialect implements Dialect {
  readonly #database: Database;

  /**
   * @throws BalsaError INVALID_ARGUMENT if `database` is not a valid URL or a client, or an option
   *   is unknown
   */
  constructor(config: BalsaDialectConfig) {
    const example = 'new BalsaDialect({ database: "balsa://127.0.0.1:4001" })';
    const given: Partial<BalsaDialectConfig> = config ?? {};
    this.#database = toDatabase("database" in Object(given) ? given.database : null, example);
    checkNames("BalsaDialect", config, ["database"]);
  }

  /** Called by Kysely. @internal */
  createAdapter(): SqliteAdapter {
    return new BalsaAdapter(this.#database);
  }

  /** Called by Kysely. @internal */
  createDriver(): Driver {
    return new BalsaDriver(this.#database);
  }

  /** Called by Kysely. @internal */
  createIntrospector(db: ConstructorParameters<typeof SqliteIntrospector>[0]): SqliteIntrospector {
    return new SqliteIntrospector(db);
  }

  /** Called by Kysely. @internal */
  createQueryCompiler(): SqliteQueryCompiler {
    return new SqliteQueryCompiler();
  }
}

/**
 * Yields the result of a `selectFrom` query, and a new result whenever it changes; see
 * `Statement.watch`.
 * `rows` is what `query.execute()` returns, after all plugins.
 *
 * @throws the same errors as `Statement.watch`, during iteration; BalsaError REFUSED for a write or
 *   a transaction's query; INVALID_ARGUMENT if `query` is not a query of this adapter, or an option
 *   is invalid
 * @example
 * import { watch } from "balsa/kysely";
 * import { Kysely } from "kysely";
 *
 * const kysely = new Kysely<{ city: City }>({ dialect: new BalsaDialect({ database: db }) });
 * for await (const { rows } of watch(kysely.selectFrom("city").select("name")))
 *   console.log(rows[0]?.name);
 */
export function watch<R>(
  query: { withPlugin(plugin: KyselyPlugin): { execute(): Promise<R[]> } },
  options: OrmWatchOptions = {},
): AsyncIterableIterator<OrmWatchResult<R[]>> {
  if (typeof query?.withPlugin !== "function") throw notWatchable();
  return watchOrmQuery((source) => {
    // Marks a copy of the query's syntax tree, because other queries may share the original and the
    // query id. This plugin runs last, so the connection receives that copy.
    const mark: KyselyPlugin = {
      transformQuery({ node }) {
        const copy = { ...node };
        watching.sources.set(copy, source);
        return copy;
      },
      transformResult: async ({ result }) => result,
    };
    return query.withPlugin(mark).execute();
  }, options);
}

/**
 * Adds a migration lock. As on SQLite, migrations run outside a transaction so that
 * `PRAGMA foreign_keys` takes effect.
 */
class BalsaAdapter extends SqliteAdapter {
  readonly #lock: MigrationLock;

  constructor(database: Database) {
    super();
    this.#lock = new MigrationLock(database);
  }

  /**
   * Stops Kysely 0.29 from blocking all queries while a transaction is open, including queries that
   * the transaction awaits.
   */
  get supportsMultipleConnections(): boolean {
    return true;
  }

  override acquireMigrationLock(_db: unknown, options: MigrationLockOptions): Promise<void> {
    return this.#lock.acquire(options);
  }

  override releaseMigrationLock(_db: unknown, options: MigrationLockOptions): Promise<void> {
    return this.#lock.release(options);
  }
}

const isBalsaAdapter = (adapter: object): boolean => adapter instanceof BalsaAdapter;
const refuseCommit = (connection: DatabaseConnection) => (connection as Connection).refuseCommit();

const send = (sql: string) => async (connection: DatabaseConnection) => {
  await connection.executeQuery(CompiledQuery.raw(sql));
};

class BalsaDriver implements Driver {
  readonly #database: Database;
  /** Shared by all queries, because Kysely uses a single connection with SQLite. */
  readonly #tracker: ConnectionTracker;
  readonly #queue = new IssueQueue();

  constructor(database: Database) {
    this.#database = database;
    this.#tracker = new ConnectionTracker(undefined, database);
    enableScopes();
    guardControlledCommits(
      isBalsaAdapter,
      refuseCommit,
      (connection) => (connection as Connection).guard,
    );
  }

  async init(): Promise<void> {}

  /**
   * Creates a logical connection with its own transaction state. All of them share the client's
   * network connections.
   */
  async acquireConnection(): Promise<DatabaseConnection> {
    const { ready, onIssued } = this.#queue.next();
    await ready;
    return new Connection(this.#database, this.#tracker, onIssued);
  }

  /**
   * Begins a transaction and marks the async context, so that writes through the outer `db` are
   * rejected in the callback. It is serializable, which satisfies any isolation level.
   */
  async beginTransaction(
    connection: DatabaseConnection,
    { accessMode }: TransactionSettings,
  ): Promise<void> {
    enableLazyInsertId();
    const begun = send(accessMode === "read only" ? "begin readonly" : "begin")(connection);
    const join = reserveScope();
    await begun;
    (connection as Connection).enter(join);
  }

  async commitTransaction(connection: DatabaseConnection): Promise<void> {
    await untilCallsArrive();
    await (connection as Connection).end("commit");
  }

  rollbackTransaction(connection: DatabaseConnection): Promise<void> {
    return (connection as Connection).end("rollback");
  }

  savepoint(connection: DatabaseConnection, name: string): Promise<void> {
    return send(`savepoint ${quoteName(name)}`)(connection);
  }

  rollbackToSavepoint(connection: DatabaseConnection, name: string): Promise<void> {
    return send(`rollback to ${quoteName(name)}`)(connection);
  }

  releaseSavepoint(connection: DatabaseConnection, name: string): Promise<void> {
    return send(`release ${quoteName(name)}`)(connection);
  }

  async releaseConnection(connection: DatabaseConnection): Promise<void> {
    await (connection as Connection).release();
  }

  async destroy(): Promise<void> {
    await this.#tracker.order.drain({ transactions: false });
    await this.#database.close();
  }
}

class Connection implements DatabaseConnection {
  readonly #connection: SqlConnection;
  readonly #onIssued: () => void;
  /** Whether a transaction is ending, or still needs the rollback after its failed commit. */
  #isEnding = false;

  constructor(database: Database, tracker: ConnectionTracker, onIssued: () => void) {
    this.#onIssued = onIssued;
    this.#connection = new SqlConnection(database, { tracker });
  }

  #toValues(parameters: readonly unknown[]): BindValue[] {
    return toParameters(parameters, this.#connection.outerReadGuard);
  }

  get guard(): SqlConnection["outerReadGuard"] {
    return this.#connection.outerReadGuard;
  }

  refuseCommit(): void {
    this.#connection.preventCommit(callsPending());
  }

  /** Until Kysely knows of the end, it passes on queries that would commit on their own. */
  async end(sql: "commit" | "rollback"): Promise<void> {
    this.#isEnding = false;
    const ended = send(sql)(this);
    this.#isEnding = true;
    await (sql === "commit" ? ended : ended.finally(() => (this.#isEnding = false)));
    this.#isEnding = false;
  }

  enter(run: () => void): void {
    this.#connection.enter(run);
  }

  /**
   * Releases the connection.
   * @throws BalsaError REFUSED if a raw BEGIN or SAVEPOINT left a transaction open
   */
  async release(): Promise<void> {
    const wasOpen = this.#connection.isOpen;
    await this.#connection.release();
    if (!wasOpen) return;
    const message =
      "a transaction started with raw SQL was rolled back, because the next query would not be part of it: " +
      "use db.transaction(), or begin and end it within a single db.connection()";
    throw new BalsaError("REFUSED", message);
  }

  async executeQuery<R>({ sql, parameters, query }: CompiledQuery): Promise<QueryResult<R>> {
    this.#onIssued();
    if (this.#isEnding) throw notAwaited();
    const source = watching.sources.get(query);
    if (source !== undefined) {
      const { db, isInTransaction } = this.#connection;
      const rows = await source(
        isInTransaction ? null : db.prepare(sql),
        this.#toValues(parameters),
      );
      return { rows: rows as R[] };
    }
    const result = await this.#connection
      .query(sql, this.#toValues(parameters))
      .catch(throwAsSqliteError);
    const { columns, rows, changes } = result;
    // Kysely expects numAffectedRows and insertId only from statements that return no rows.
    if (columns.length > 0) return { rows: rows as R[] };
    return withRowid({ rows: [], numAffectedRows: BigInt(changes) }, "insertId", result, BigInt);
  }

  async *streamQuery<R>(
    { sql, parameters }: CompiledQuery,
    chunkSize: number,
  ): AsyncIterableIterator<QueryResult<R>> {
    this.#onIssued();
    let rows: R[] = [];
    try {
      for await (const row of this.#connection.iterate(sql, this.#toValues(parameters))) {
        rows.push(row as R);
        if (rows.length < chunkSize) continue;
        yield { rows };
        rows = [];
      }
    } catch (error) {
      throwAsSqliteError(error);
    }
    if (rows.length > 0) yield { rows };
  }
}
