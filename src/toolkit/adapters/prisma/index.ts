/** Entry point "balsa/prisma": a driver adapter for Prisma ORM. */

import type { Nesting } from "../../../client/adapter/nesting.ts";
import { SqlConnection } from "../../../client/adapter/sql-connection.ts";
import { connector } from "../../../client/database/database.ts";
import type { Database } from "../../../client/index.ts";
import { type ConnectTarget, toConnectOptions } from "../../../client/options/url.ts";
import { ConnectionTracker } from "../../../client/tracking/connection-tracker.ts";
import type { OuterReadGuard } from "../../../client/tracking/transaction-scope.ts";
import { callsPending } from "../../../client/transaction/open-calls.ts";
import { BalsaError } from "../../../model/errors.ts";
import { DEFAULT_LIMITS } from "../../../model/limits.ts";
import { checkNames } from "../../../model/option-names.ts";
import type { StatementResult } from "../../../model/result.ts";
import type { BindValue, Value } from "../../../model/value.ts";
import { performance } from "../../../std/timers.ts";
import { batchedLevels } from "./batched-reads.ts";
import { CallbackDetector, hasCallback } from "./callback-detector.ts";
import { DateColumns } from "./date-columns.ts";
import { DateScans } from "./date-scans.ts";
import { executeWithDates } from "./dates.ts";
import { toPrismaError } from "./errors.ts";
import { hasLateQuery } from "./late-queries.ts";
import { NestedTransactions } from "./nested-transactions.ts";
import {
  parseArgument,
  type ResultSet,
  TIMESTAMP_FORMATS,
  type TimestampFormat,
  toResultSet,
} from "./values.ts";

interface Query {
  readonly sql: string;
  readonly args: readonly unknown[];
  readonly argTypes: readonly { readonly scalarType: string }[];
}

/** Options for `PrismaBalsa`, the same as for Prisma's own SQLite adapters. */
export interface PrismaBalsaOptions {
  /**
   * How a DateTime is written to a column that has no format yet: as text (`iso8601`), or as
   * milliseconds (`unixepoch-ms`). The default is the format of the table's other dates, or text.
   */
  readonly timestampFormat?: TimestampFormat | undefined;
  /** Ignored, because `prisma migrate` does not run through an adapter. */
  readonly shadowDatabaseUrl?: string | undefined;
}

type Execute = (sql: string, args: readonly BindValue[]) => Promise<StatementResult<Value[]>>;

/**
 * A Prisma driver adapter that connects to a Balsa cluster. Prisma's `$disconnect` closes its
 * connections.
 *
 * @example
 * new PrismaClient({
 *   adapter: new PrismaBalsa(process.env.DATABASE_URL, { timestampFormat: "unixepoch-ms" }),
 * });
 */
export class PrismaBalsa {
  readonly provider = "sqlite";
  readonly adapterName = "balsa";
  readonly #connect: () => Database;
  readonly #format: TimestampFormat | undefined;

  /**
   * @param cluster a connection URL, or the options of `connect`
   * @throws BalsaError INVALID_ARGUMENT if the URL or an option is invalid
   */
  constructor(cluster: ConnectTarget, options: PrismaBalsaOptions = {}) {
    checkNames("PrismaBalsa", options, ["timestampFormat", "shadowDatabaseUrl"]);
    const { timestampFormat } = options;
    if (timestampFormat !== undefined && !TIMESTAMP_FORMATS.includes(timestampFormat)) {
      const message = `timestampFormat must be ${TIMESTAMP_FORMATS.join(" or ")}`;
      throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "timestampFormat" } });
    }
    this.#connect = connector(toConnectOptions(cluster));
    this.#format = timestampFormat;
  }

  /**
   * Opens a connection. Prisma calls this before the first query, and again after `$disconnect`.
   * @internal
   */
  async connect(): Promise<PrismaConnection> {
    const db = this.#connect().with({ integers: "bigint" });
    const dates = new DateColumns(db, this.#format);
    await dates.refresh();
    return new PrismaConnection(db, new DateScans(dates));
  }
}

class Queryable {
  readonly provider = "sqlite";
  readonly adapterName = "balsa";
  readonly #execute: (query: Query) => ReturnType<Execute>;

  constructor(execute: (query: Query) => ReturnType<Execute>) {
    this.#execute = execute;
  }

  async queryRaw(query: Query): Promise<ResultSet> {
    return toResultSet(await this.#run(query), query.sql);
  }

  async executeRaw(query: Query): Promise<number> {
    return (await this.#run(query)).changes;
  }

  #run(query: Query): Promise<StatementResult<Value[]>> {
    return mapErrors(this.#execute(query));
  }
}

class PrismaConnection extends Queryable {
  readonly #db: Database;
  /** Shared by all queries, because Prisma's SQLite adapter uses a single connection. */
  readonly #tracker: ConnectionTracker;
  readonly #callbacks: CallbackDetector;
  readonly #scans: DateScans;

  constructor(db: Database, scans: DateScans) {
    const tracker = new ConnectionTracker();
    const callbacks = new CallbackDetector();
    tracker.order.hasCallback = hasCallback;
    tracker.order.guardRead = (writes) => callbacks.guardRead(writes);
    const execute: Execute = (sql, args) =>
      executeAutocommit(new SqlConnection(db, { tracker }), sql, args);
    super((query) => {
      callbacks.checkWrite(query.sql);
      return callbacks.runOuter(() => translate(query, scans, execute));
    });
    this.#scans = scans;
    this.#callbacks = callbacks;
    this.#db = db;
    this.#tracker = tracker;
  }

  /**
   * Reports Balsa's parameter limit. By default, Prisma splits or rejects statements with more than
   * 999 parameters.
   */
  getConnectionInfo() {
    return { maxBindValues: DEFAULT_LIMITS.parameters, supportsRelationJoins: false };
  }

  async executeScript(script: string): Promise<void> {
    await mapErrors(new SqlConnection(this.#db, { tracker: this.#tracker }).exec(script));
  }

  /**
   * Begins a transaction. Serializable is the only isolation level that Prisma offers for SQLite.
   */
  startTransaction(): Promise<PrismaTransaction> {
    return this.#callbacks.start(async () => {
      const connection = new SqlConnection(this.#db, {
        isForOneTransaction: true,
        tracker: this.#tracker,
      });
      await mapErrors(connection.query("BEGIN"));
      return new PrismaTransaction(connection, this.#scans, this.#callbacks);
    });
  }

  async dispose(): Promise<void> {
    await this.#tracker.order.drain({ transactions: false });
    await this.#db.close();
  }
}

class PrismaTransaction extends Queryable {
  /** Makes Prisma call `commit` and `rollback` instead of sending them as SQL. */
  readonly options = { usePhantomQuery: true };
  idleSince = performance.now();
  readonly #connection: SqlConnection;
  readonly #callbacks: CallbackDetector;
  readonly #nested = new NestedTransactions((sql) => this.#send(sql));

  constructor(connection: SqlConnection, outer: DateScans, callbacks: CallbackDetector) {
    const scans = outer.inTransaction((sql, args) => connection.queryRaw(sql, args));
    super((query) => {
      this.idleSince = Infinity;
      const result = translate(query, scans, (sql, args) =>
        this.#nested.note(sql, connection.queryRaw(sql, args), () => batchedLevels(this)),
      );
      return result.finally(() => (this.idleSince = performance.now()));
    });
    this.#connection = connection;
    this.#callbacks = callbacks;
  }

  preventRetry(): void {
    this.#connection.preventRetry();
  }

  preventCommit(error: BalsaError): void {
    this.#connection.preventCommit(error);
  }

  get outerReadGuard(): OuterReadGuard | undefined {
    return this.#connection.outerReadGuard;
  }

  get level(): Nesting {
    return this.#nested.current;
  }

  async commit(): Promise<void> {
    const isPending = this.idleSince === Infinity;
    if (this.#callbacks.end(this) && (isPending || (await hasLateQuery())))
      this.preventCommit(callsPending());
    const { refusal } = this.#nested;
    if (refusal !== null) this.preventCommit(refusal);
    return this.#send("COMMIT");
  }

  /**
   * Rolls back the transaction, if it is still open. Prisma also calls this after a failed commit.
   */
  async rollback(): Promise<void> {
    this.#callbacks.end(this);
    if (this.#connection.acceptsRollback) await this.#send("ROLLBACK");
  }

  createSavepoint(name: string): Promise<void> {
    return this.#nested.create(name);
  }

  rollbackToSavepoint(name: string): Promise<void> {
    return this.#nested.end("ROLLBACK TO", name);
  }

  releaseSavepoint(name: string): Promise<void> {
    return this.#nested.end("RELEASE", name);
  }

  async #send(sql: string): Promise<void> {
    await mapErrors(this.#connection.query(sql));
  }
}

/** Converts a query for Balsa, and executes it. */
function translate(
  { sql, args, argTypes }: Query,
  scans: DateScans,
  execute: Execute,
): ReturnType<Execute> {
  const parsed = args.map((value, at) => parseArgument(value, argTypes[at]?.scalarType));
  return executeWithDates({ sql, args: parsed }, scans, execute);
}

/**
 * Executes a statement outside a transaction.
 * @throws BalsaError REFUSED if the statement would begin a transaction
 */
async function executeAutocommit(
  connection: SqlConnection,
  sql: string,
  args: readonly BindValue[],
): ReturnType<Execute> {
  try {
    const result = await connection.queryRaw(sql, args);
    if (!connection.isOpen) return result;
    const message = `${sql.trim()} has no effect here, because the next query would not be part of it: use $transaction()`;
    throw new BalsaError("REFUSED", message);
  } finally {
    await connection.release();
  }
}

async function mapErrors<T>(result: Promise<T>): Promise<T> {
  try {
    return await result;
  } catch (error) {
    throw toPrismaError(error);
  }
}
