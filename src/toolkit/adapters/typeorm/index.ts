/**
 * Entry point "balsa/typeorm": a data source for TypeORM.
 *
 * TypeORM's better-sqlite3 classes build the SQL and change the schema. This file only replaces
 * query execution.
 */

import { AsyncLocalStorage, AsyncResource } from "node:async_hooks";
import * as typeorm from "typeorm";
import {
  DataSource,
  type EntityManager,
  type EntityMetadata,
  type Migration,
  MigrationExecutor,
  type ObjectLiteral,
  QueryFailedError,
  QueryResult,
  type QueryRunner,
} from "typeorm";
import type { BaseDataSourceOptions } from "typeorm/data-source/BaseDataSourceOptions.js";
import { BetterSqlite3Driver } from "typeorm/driver/better-sqlite3/BetterSqlite3Driver.js";
import { BetterSqlite3QueryRunner } from "typeorm/driver/better-sqlite3/BetterSqlite3QueryRunner.js";
import type { IsolationLevel } from "typeorm/driver/types/IsolationLevel.js";
import type { ColumnMetadata } from "typeorm/metadata/ColumnMetadata.js";
import { BroadcasterResult } from "typeorm/subscriber/BroadcasterResult.js";
import {
  exactNumber,
  throwAsSqliteError,
  toParameters,
} from "../../../client/adapter/better-sqlite3.ts";
import { exposeAwaits, resumeAsCallback } from "../../../client/adapter/callback-context.ts";
import { Nesting } from "../../../client/adapter/nesting.ts";
import { checkPeer } from "../../../client/adapter/peer-packages.ts";
import { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import { connector } from "../../../client/database/database.ts";
import type { ConnectOptions, Database } from "../../../client/index.ts";
import { CALL_DEFAULTS, resolveConnectOptions } from "../../../client/options/options.ts";
import { type ConnectTarget, toConnectOptions } from "../../../client/options/url.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { callsPending, untilCallsArrive } from "../../../client/transaction/open-calls.ts";
import { opensSavepoint } from "../../../client/transaction/savepoints.ts";
import { controlOf } from "../../../model/control-statement.ts";
import { BalsaError } from "../../../model/errors.ts";
import { checkNames } from "../../../model/option-names.ts";
import { routeOf } from "../../../model/statement-route.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { Args } from "../../../model/value.ts";
import { nextTurn } from "../../../std/timers.ts";
import { ConnectionPool } from "./connection-pool.ts";
import { ConnectionQueue, type Connections, type Ticket } from "./connection-queue.ts";

checkPeer("typeorm");
// With an older version, importing this name would fail before the check.
const { NamedPlaceholdersNotSupportedError } = Object.assign({}, typeorm);

/** NestJS passes all options of its module to `dataSourceFactory`. These have no effect here. */
const NESTJS_NAMES = [
  ...["type", "database", "name", "autoLoadEntities", "manualInitialization"],
  ...["retryAttempts", "retryDelay", "toRetry", "verboseRetryLog"],
];

const OPTION_NAMES = [
  ...(["entities", "subscribers", "migrations", "migrationsTableName", "migrationsRun"] as const),
  ...(["migrationsTransactionMode", "metadataTableName", "namingStrategy", "typename"] as const),
  ...(["logging", "logger", "maxQueryExecutionTime", "synchronize", "dropSchema"] as const),
  ...(["entityPrefix", "entitySkipConstructor", "relationLoadStrategy", "cache"] as const),
  ...(["isolationLevel", "isolateWhereStatements", "invalidWhereValuesBehavior"] as const),
];

/** TypeORM's common data source options, except for `type`, `poolSize` and `extra`. */
export type BalsaDataSourceOptions = Pick<BaseDataSourceOptions, (typeof OPTION_NAMES)[number]>;

/**
 * A TypeORM `DataSource` for a Balsa cluster that behaves like the `better-sqlite3` type.
 * `initialize` connects, and `destroy` disconnects.
 *
 * A failed query throws a `QueryFailedError` with SQLite's or Balsa's error `code`.
 *
 * @example
 * const dataSource = new BalsaDataSource(process.env.DATABASE_URL, {
 *   entities: [City],
 *   synchronize: true,
 * });
 * await dataSource.initialize();
 */
export class BalsaDataSource extends DataSource {
  static {
    // typeorm-transactional recognizes a data source by its class name.
    Object.defineProperty(BalsaDataSource, "name", { value: DataSource.name });
  }

  /**
   * @param cluster a connection URL, or the options of `connect`
   * @throws BalsaError INVALID_ARGUMENT if the URL is invalid or an option is unknown
   */
  constructor(cluster: ConnectTarget, options: BalsaDataSourceOptions = {}) {
    checkNames("BalsaDataSource", options, [...OPTION_NAMES, ...NESTJS_NAMES]);
    // Passing `driver` stops TypeORM from loading better-sqlite3.
    super({ ...options, type: "better-sqlite3", database: "balsa", driver: {} });
    this.driver = new BalsaDriver(this, toConnectOptions(cluster));
    // Use a separate async scope, so that only the callback joins the transaction, and not a caller
    // that does not await it.
    const { manager } = this;
    const transaction = manager.transaction.bind(manager) as (...args: unknown[]) => never;
    manager.transaction = (...args: unknown[]) => AsyncResource.bind(transaction)(...args);
  }

  /** Runs the pending migrations, unless another instance applies them first. @internal */
  override async runMigrations(
    options?: Parameters<DataSource["runMigrations"]>[0],
  ): Promise<Migration[]> {
    const mode = options?.transaction ?? this.options.migrationsTransactionMode ?? "all";
    try {
      return await super.runMigrations(options);
    } catch (error) {
      // TypeORM leaves foreign keys off after a failure.
      const runner = this.createQueryRunner();
      await runner
        .afterMigration()
        .catch(() => Promise.reject(error))
        .finally(() => runner.release());
      // In the other modes, the failed attempt may have had an effect.
      if (mode !== "all") throw error;
      const pending = await new MigrationExecutor(this).getPendingMigrations().catch(() => null);
      if (pending?.length === 0) return [];
      throw error;
    }
  }

  /** Called by TypeORM. @internal */
  override createEntityManager(queryRunner?: QueryRunner): EntityManager {
    const manager = super.createEntityManager(queryRunner);
    const transaction = manager.transaction.bind(manager) as (...args: unknown[]) => never;
    manager.transaction = (...args: unknown[]) => {
      const run = () => transaction(...args.map(trackCallback));
      const joined = (this.driver as BalsaDriver).joined;
      const isNested = joined?.attempt != null && joined === (queryRunner ?? joined);
      return (isNested ? joined.attempt?.nesting.current.nest(run) : run()) as never;
    };
    return Object.assign(manager, { callAggregateFun: exactAggregate });
  }
}

/** Replaces the method behind `sum`, `minimum` and `maximum`, which rounds a bigint. */
async function exactAggregate(this: EntityManager, ...args: unknown[]): Promise<unknown> {
  let exact: unknown;
  const createQueryBuilder = (...given: []) => {
    const builder = this.createQueryBuilder(...given);
    const getRawOne = builder.getRawOne.bind(builder);
    builder.getRawOne = async () => {
      const row = await getRawOne();
      exact = exactNumber(Object.values(row)[0]);
      return row;
    };
    return builder;
  };
  const observed = Object.create(this, { createQueryBuilder: { value: createQueryBuilder } });
  const rounded = await Object.getPrototypeOf(this).callAggregateFun.apply(observed, args);
  return typeof exact === "bigint" ? exact : rounded;
}

/** One outermost transaction of a runner. */
interface Attempt {
  readonly runner: Runner;
  /** Set if the cluster has ended the transaction, such as after a conflict or a timeout. */
  loss: BalsaError | null;
  state: "open" | "committed" | "rolledBack";
  /** When its COMMIT or ROLLBACK was sent. */
  endedMs: number;
  /** Undefined until its BEGIN has returned. */
  guard: OuterReadGuard | undefined;
  readonly nesting: Nesting;
  /** The latest start or end of a nested transaction, which changes TypeORM's count of them. */
  step: Promise<unknown>;
}

/** The transaction whose callback has started the running code. */
const callbacks = new AsyncLocalStorage<Attempt | null>();
/** Errors after which a transaction continues. */
const STATEMENT_ERRORS: readonly string[] = ["REFUSED", "INVALID_ARGUMENT", "LIMIT_EXCEEDED"];

const LATER_WORK =
  ". Start a timer or other later work outside the transaction's callback, and use the data source in it";

/** How TypeORM's insert into its table of migrations continues after the table's name. */
const HISTORY_COLUMNS = '("timestamp", "name")';

function trackCallback(argument: unknown): unknown {
  if (typeof argument !== "function") return argument;
  return (manager: EntityManager) =>
    (manager.queryRunner as Runner).runCallback(() => argument(manager));
}

class BalsaDriver extends BetterSqlite3Driver {
  readonly #cluster: ConnectOptions;
  readonly #connect: () => Database;
  #open: { readonly db: Database; readonly connections: Connections<Runner> } | null = null;

  constructor(dataSource: DataSource, cluster: ConnectOptions) {
    super(dataSource);
    this.#cluster = cluster;
    this.#connect = connector(cluster);
  }

  /**
   * The connections of the data source.
   * @throws BalsaError CLOSED if the data source is not connected
   */
  get connections(): Connections<Runner> {
    if (this.#open !== null) return this.#open.connections;
    throw new BalsaError("CLOSED", "the data source is not connected: call initialize() first");
  }

  /** The runner of the open transaction, if the calling code began it. */
  get joined(): Runner | undefined {
    return this.#open?.connections.joined;
  }

  /** The longest time for which a transaction stays open. */
  get totalMs(): number {
    return this.#cluster.totalMs ?? CALL_DEFAULTS.totalMs;
  }

  override async connect(): Promise<void> {
    const db = this.#connect();
    const { locking } = resolveConnectOptions(this.#cluster).call;
    const connections: Connections<Runner> =
      locking === "rows"
        ? new ConnectionPool(db)
        : new ConnectionQueue(new SqlConnection(db), this.#cluster.idleMs ?? CALL_DEFAULTS.idleMs);
    this.#open = { db, connections };
  }

  override async disconnect(): Promise<void> {
    const open = this.#open;
    this.#open = null;
    await open?.connections.close().finally(() => open.db.close());
  }

  override createQueryRunner(): QueryRunner {
    return this.joined?.borrow() ?? new Runner(this);
  }

  /** TypeORM cannot convert a bigint for a column of the type `Number`. */
  override prepareHydratedValue(value: unknown, column: ColumnMetadata): unknown {
    if (typeof value !== "bigint" || column.type !== Number)
      return super.prepareHydratedValue(value, column);
    const untyped = Object.create(column, { type: { value: "integer" } });
    return super.prepareHydratedValue(exactNumber(value), untyped);
  }

  /** TypeORM counts back from the last rowid, and does so with numbers. */
  override createGeneratedMap(metadata: EntityMetadata, rowid: unknown, at: number, count: number) {
    if (typeof rowid !== "bigint") return super.createGeneratedMap(metadata, rowid, at, count);
    const column = metadata.generatedColumns.find((one) => one.generationStrategy === "increment");
    return column?.createValueMap(exactNumber(rowid - BigInt(count - at - 1))) as ObjectLiteral;
  }
}

class Runner extends BetterSqlite3QueryRunner {
  declare driver: BalsaDriver;
  /** The ticket that `startTransaction` created for its BEGIN statement. */
  #ticket: Ticket<Runner> | null = null;
  /**
   * The error of a COMMIT that ended this runner's last transaction. The connection may be in
   * another transaction by now.
   */
  #lostCommit: QueryFailedError | null = null;
  /** The current or last transaction, or null if there has been none. */
  attempt: Attempt | null = null;
  /**
   * Whether its owner has released the runner without committing that transaction. TypeORM does
   * not reject its use on SQLite.
   */
  #isAbandoned = false;
  /** The number of calls that have joined a transaction and will release the runner too. */
  #borrowers = 0;

  borrow(): this {
    this.#borrowers += 1;
    return this;
  }

  /** Runs a callback, and makes its level the innermost, which TypeORM ends next. */
  async runCallback(run: () => unknown): Promise<unknown> {
    const { attempt, transactionDepth } = this;
    const level = attempt?.nesting.current;
    try {
      return await callbacks.run(attempt, run);
    } finally {
      if (level?.abandonManual()) {
        await level.untilIdle();
        await Promise.allSettled([attempt?.step, nextTurn()]);
        this.transactionDepth = transactionDepth;
      }
    }
  }

  #step(step: Promise<void>): Promise<void> {
    if (this.attempt !== null) this.attempt.step = step;
    return step;
  }

  override async startTransaction(isolationLevel?: IsolationLevel): Promise<void> {
    const { connections } = this.driver;
    if (connections.isInTransaction(this)) {
      const start = () => this.#step(super.startTransaction(isolationLevel));
      const level = this.attempt?.nesting.current;
      if (level === undefined || level.isStarting) return start();
      exposeAwaits();
      return level.open(start);
    }
    this.#refuseStraggler("BEGIN");
    this.#ticket = connections.enter(this);
    this.#lostCommit = null;
    this.#isAbandoned = false;
    const attempt: Attempt = {
      runner: this,
      loss: null,
      state: "open",
      endedMs: Infinity,
      guard: undefined,
      nesting: new Nesting(),
      step: Promise.resolve(),
    };
    this.attempt = attempt;
    try {
      await resumeAsCallback(super.startTransaction(isolationLevel), () => attempt.guard);
    } finally {
      this.#ticket = null;
      this.#forgetEndedTransaction();
    }
  }

  override async commitTransaction(): Promise<void> {
    try {
      await untilCallsArrive();
      // If a nested transaction cannot begin, TypeORM rolls back the one around it.
      if (!this.isTransactionActive && this.attempt?.loss != null) {
        this.#lostCommit = new QueryFailedError("COMMIT", [], this.attempt.loss);
        throw this.#lostCommit;
      }
      const nesting = this.attempt?.nesting;
      const level = nesting?.current.innermost;
      if (level?.isManual) await level.untilIdle();
      if (level?.isIdle === false || nesting?.isCallerAbandoned) throw callsPending();
      if (this.transactionDepth === 1 && nesting?.refusal) throw nesting.refusal;
      level?.beginEnd();
      await this.#step(super.commitTransaction());
      if (level?.isManual) level.end();
    } catch (error) {
      const isLost = this.isTransactionActive && !this.driver.connections.isInTransaction(this);
      if (isLost && error instanceof QueryFailedError) this.#lostCommit = error;
      this.#forgetEndedTransaction();
      throw error;
    }
  }

  override async rollbackTransaction(): Promise<void> {
    const lost = this.#lostCommit;
    this.#lostCommit = null;
    if (lost !== null) {
      if ((lost.driverError as BalsaError).outcome !== "not-applied") throw lost;
      await this.broadcaster.broadcast("BeforeTransactionRollback");
      return this.broadcaster.broadcast("AfterTransactionRollback");
    }
    const level = this.attempt?.nesting.current.innermost;
    if (this.attempt?.nesting.isCallerAbandoned) return;
    if (level?.isIdle === false) await level.untilIdle();
    if (this.attempt?.nesting.isCallerAbandoned) return;
    const depth = this.transactionDepth;
    level?.beginEnd();
    try {
      await this.#step(super.rollbackTransaction());
    } finally {
      if (level?.isManual) level.end();
      // A lost transaction has no savepoints, and only the outermost level can end it.
      if (depth > 1 && this.attempt?.loss != null) this.transactionDepth = depth - 1;
      this.#forgetEndedTransaction();
    }
  }

  override release(): Promise<void> {
    if (this.#borrowers > 0) this.#borrowers -= 1;
    else this.#isAbandoned = this.attempt !== null && this.attempt.state !== "committed";
    return super.release();
  }

  /**
   * Resets TypeORM's state after a failed BEGIN, COMMIT or ROLLBACK. Otherwise `save` would run
   * without a transaction.
   */
  #forgetEndedTransaction(): void {
    if (this.driver.connections.isInTransaction(this)) return;
    this.isTransactionActive = false;
    this.transactionDepth = 0;
  }

  /** Another instance may create TypeORM's own tables after this one has found them missing. */
  override async createTable(...args: Parameters<QueryRunner["createTable"]>): Promise<void> {
    const [{ name }] = args;
    const isOwn = name === this.#historyTable || name === this.dataSource.metadataTableName;
    await super.createTable(...args).catch(async (error: unknown) => {
      if (!isOwn || !(await this.hasTable(name))) throw error;
    });
  }

  get #historyTable(): string {
    return this.dataSource.options.migrationsTableName ?? "migrations";
  }

  override async beforeMigration(): Promise<void> {
    await this.#execute("PRAGMA foreign_keys = OFF");
  }

  override async afterMigration(): Promise<void> {
    await this.#execute("PRAGMA foreign_keys = ON");
  }

  protected override async loadPragmaRecords(tablePath: string, pragma: string): Promise<unknown> {
    const [, table = ""] = this.splitTablePath(tablePath);
    return (await this.#execute(`PRAGMA ${pragma}(${quoteName(table)})`)).records;
  }

  // biome-ignore lint/suspicious/noExplicitAny: TypeORM's signature.
  override async query(sql: string, given: unknown = [], isStructured = false): Promise<any> {
    if (!Array.isArray(given)) throw new NamedPlaceholdersNotSupportedError();
    const parameters = given.map((value) => (typeof value === "boolean" ? Number(value) : value));
    const { connections } = this.driver;
    const isBegin = !connections.isInTransaction(this) && beginsTransaction(sql);
    const ticket = isBegin ? (this.#ticket ?? connections.enter(this)) : null;
    const { logger, options } = this.dataSource;
    logger.logQuery(sql, parameters, this);
    await this.broadcaster.broadcast("BeforeQuery", sql, parameters);
    const after = new BroadcasterResult();
    const notify = this.broadcaster.broadcastAfterQueryEvent.bind(
      this.broadcaster,
      after,
      sql,
      parameters,
    );
    const start = performance.now();
    try {
      if (sql.includes(HISTORY_COLUMNS)) await this.#refuseRepeatedMigration(sql, parameters);
      const result = await this.#execute(sql, parameters, ticket);
      const ms = performance.now() - start;
      if (ms > (options.maxQueryExecutionTime || ms))
        logger.logQuerySlow(ms, sql, parameters, this);
      notify(true, ms, result.raw, undefined);
      return isStructured ? result : result.raw;
    } catch (error) {
      logger.logQueryError(error as Error, sql, parameters, this);
      notify(false, undefined, undefined, error);
      throw new QueryFailedError(sql, parameters, error as Error);
    } finally {
      await after.wait();
    }
  }

  /**
   * Fails the statement that records a migration if another instance has recorded it, which rolls
   * the migration back. TypeORM reads its history only before it begins the transaction.
   */
  async #refuseRepeatedMigration(sql: string, parameters: readonly unknown[]): Promise<void> {
    const table = quoteName(this.#historyTable);
    if (!sql.startsWith(`INSERT INTO ${table}${HISTORY_COLUMNS}`)) return;
    const name = String(parameters.at(-1));
    const { records } = await this.#execute(`SELECT 1 FROM ${table} WHERE name = ?`, [name]);
    if (records.length === 0) return;
    const advice = this.isTransactionActive
      ? "start this instance again"
      : "it ran twice, because it has no transaction, so check its data";
    throw new BalsaError(
      "REFUSED",
      `another instance has applied the migration ${name}: ${advice}`,
    );
  }

  /**
   * Fails a call that was meant for a transaction that has ended. Its code may still have branches
   * running, and their statements would otherwise commit on their own.
   *
   * @param issuedIn the transaction that has ended since the call was issued, if any
   */
  #refuseStraggler(sql: string, issuedIn: Attempt | null = null): void {
    const attempt = issuedIn ?? (this.#isAbandoned ? this.attempt : callbacks.getStore());
    if (attempt == null || attempt.runner.driver !== this.driver) return;
    const { loss, state } = attempt;
    if (loss === null && state === "open") return;
    const isOwn = attempt.runner === this;
    // Work that outlives any transaction, such as a periodic timer, cannot be a part of this one.
    if (!isOwn && performance.now() - attempt.endedMs > this.driver.totalMs) return;
    const mayWrite = routeOf(sql) !== "read" || beginsTransaction(sql);
    // After a commit, the data source serves work that the callback has started for later, and an
    // entity's lazy relations still read through the runner.
    const isRefused =
      state === "committed" ? isOwn && mayWrite : mayWrite || (isOwn && loss !== null);
    if (!isRefused) return;
    const end = state === "committed" ? "committed" : "been rolled back";
    const advice = this.#isAbandoned ? ", or create a new query runner" : LATER_WORK;
    const message = `the statement was not executed, because its transaction has ${end}: await each statement in it${advice}`;
    throw new BalsaError("TRANSACTION_ABORTED", message, { cause: loss });
  }

  async #execute(
    sql: string,
    parameters: readonly unknown[] = [],
    ticket: Ticket<Runner> | null = null,
  ): Promise<QueryResult> {
    const { connections } = this.driver;
    const attempt = connections.isInTransaction(this) ? this.attempt : null;
    const { columns, rows, changes, lastInsertRowid } = await connections
      .run(this, ticket, async (connection) => {
        // A ROLLBACK in progress may yet report that the transaction was lost.
        while (attempt !== null && connection.transition !== null) await connection.transition;
        const hasEnded = attempt !== null && !connection.isOpen && controlOf(sql).kind === "none";
        if (hasEnded) this.#refuseStraggler(sql, attempt);
        else if (!connection.isOpen || callbacks.getStore() !== attempt) this.#refuseStraggler(sql);
        const result = connection.query(sql, toArgs(parameters, connection));
        if (ticket !== null && ticket === this.#ticket) {
          const begun = this.attempt as Attempt;
          await result;
          begun.guard = connection.outerReadGuard;
          begun.guard?.addContext(() => callbacks.getStore() === begun);
        }
        attempt?.nesting.current.note(sql, result);
        return attempt === null ? result : noteEnd(attempt, sql, result);
      })
      .catch(throwAsSqliteError);
    const result = new QueryResult();
    if (columns.length > 0) {
      result.records = [...rows];
      result.raw = result.records;
    } else {
      result.affected = changes;
      // TypeORM derives the IDs of inserted rows from this value.
      result.raw = exactNumber(lastInsertRowid);
    }
    return result;
  }
}

/** Records whether a statement of the transaction has ended it. */
async function noteEnd<T>(attempt: Attempt, sql: string, result: Promise<T>): Promise<T> {
  const { kind } = controlOf(sql);
  if (kind === "commit" || kind === "rollback") attempt.endedMs = performance.now();
  // Statements that follow a COMMIT or ROLLBACK in progress wait for it, and are checked then.
  if (attempt.state === "open" && kind === "rollback") attempt.state = "rolledBack";
  try {
    const value = await result;
    if (attempt.state === "open" && kind === "commit") attempt.state = "committed";
    return value;
  } catch (error) {
    if (
      error instanceof BalsaError &&
      (kind === "commit" || !STATEMENT_ERRORS.includes(error.code))
    )
      attempt.loss ??= error;
    throw error;
  }
}

function beginsTransaction(sql: string): boolean {
  return controlOf(sql).kind === "begin" || opensSavepoint(sql);
}

/**
 * Converts spread parameters as better-sqlite3 does: arrays are flattened, and an object holds
 * named values.
 */
function toArgs(parameters: readonly unknown[], { outerReadGuard }: SqlConnection): Args {
  const [first] = parameters;
  const isNamed = parameters.length === 1 && first?.constructor === Object;
  if (!isNamed) return toParameters(parameters.flat(), outerReadGuard);
  const values = toParameters(Object.values(first), outerReadGuard);
  return Object.fromEntries(Object.keys(first).map((name, at) => [name, values[at] ?? null]));
}
