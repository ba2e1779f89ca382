/** The package's entry "balsa/prisma": a driver adapter for the ORM Prisma. */

import { ConnectionTracker } from "../../client/connection-tracker.ts";
import { type ConnectOptions, connect, type Database } from "../../client/index.ts";
import { SqlConnection } from "../../client/sql-connection.ts";
import { routeOf } from "../../client/sql-text.ts";
import { runInScope } from "../../client/transaction/transaction-scope.ts";
import { type ConnectTarget, toConnectOptions } from "../../client/url.ts";
import { BalsaError } from "../../model/errors.ts";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import { checkNames } from "../../model/option-names.ts";
import type { StatementResult } from "../../model/result.ts";
import type { BindValue, Value } from "../../model/value.ts";
import { CallbackDetector, isAwaitedByFunction } from "./callback-detector.ts";
import { toPrismaError } from "./errors.ts";
import {
  type ResultSet,
  TIMESTAMP_FORMATS,
  type TimestampFormat,
  toResultSet,
  toValue,
} from "./values.ts";

interface Query {
  readonly sql: string;
  readonly args: readonly unknown[];
  readonly argTypes: readonly { readonly scalarType: string }[];
}

/** The options of Prisma's own adapters for SQLite. */
export interface PrismaBalsaOptions {
  /**
   * How a DateTime is stored and compared: as text (`iso8601`, the default), or as milliseconds (`unixepoch-ms`). It must match
   * the existing data: without an adapter, Prisma 6 and earlier stored milliseconds.
   */
  readonly timestampFormat?: TimestampFormat | undefined;
  /** Not used, because `prisma migrate` does not run through an adapter. */
  readonly shadowDatabaseUrl?: string | undefined;
}

type Execute = (sql: string, args: readonly BindValue[]) => Promise<StatementResult<Value[]>>;

/**
 * The `adapter` for Prisma's options. Prisma's `$disconnect` closes its connections.
 *
 * @example
 * new PrismaClient({ adapter: new PrismaBalsa(process.env.DATABASE_URL, { timestampFormat: "unixepoch-ms" }) });
 */
export class PrismaBalsa {
  readonly provider = "sqlite";
  readonly adapterName = "balsa";
  readonly #cluster: ConnectOptions;
  readonly #format: TimestampFormat;

  /** @param cluster a URL or options, as for `connect`. @throws BalsaError INVALID_ARGUMENT for a bad URL or option */
  constructor(cluster: ConnectTarget, options: PrismaBalsaOptions = {}) {
    checkNames("PrismaBalsa", options, ["timestampFormat", "shadowDatabaseUrl"]);
    const { timestampFormat = "iso8601" } = options;
    if (!TIMESTAMP_FORMATS.includes(timestampFormat)) {
      const message = `timestampFormat must be ${TIMESTAMP_FORMATS.join(" or ")}`;
      throw new BalsaError("INVALID_ARGUMENT", message, { facts: { option: "timestampFormat" } });
    }
    this.#cluster = toConnectOptions(cluster);
    this.#format = timestampFormat;
  }

  /** Called by Prisma at the first query, and at the first one after `$disconnect`. */
  async connect(): Promise<PrismaConnection> {
    return new PrismaConnection(connect(this.#cluster).with({ integers: "bigint" }), this.#format);
  }
}

class Queryable {
  readonly provider = "sqlite";
  readonly adapterName = "balsa";
  readonly #execute: Execute;
  protected readonly format: TimestampFormat;

  constructor(execute: Execute, format: TimestampFormat) {
    this.format = format;
    this.#execute = execute;
  }

  async queryRaw(query: Query): Promise<ResultSet> {
    return toResultSet(await this.#run(query));
  }

  async executeRaw(query: Query): Promise<number> {
    return (await this.#run(query)).changes;
  }

  #run({ sql, args, argTypes }: Query): Promise<StatementResult<Value[]>> {
    const values = args.map((value, at) => toValue(value, argTypes[at]?.scalarType, this.format));
    return mapped(this.#execute(sql, values));
  }
}

class PrismaConnection extends Queryable {
  readonly #db: Database;
  /** On SQLite, Prisma's adapter is one connection. */
  readonly #tracker: ConnectionTracker;
  readonly #callbacks: CallbackDetector;

  constructor(db: Database, format: TimestampFormat) {
    const tracker = new ConnectionTracker();
    const callbacks = new CallbackDetector();
    super((sql, args) => {
      const execute = () => executeAlone(new SqlConnection(db, { tracker }), sql, args);
      if (!callbacks.hasOpen) return execute();
      if (routeOf(sql) !== "read") callbacks.refuseInside();
      // Such a read must not wait for the writes behind the transaction.
      else if (isAwaitedByFunction()) return runInScope(callbacks, execute);
      return execute();
    }, format);
    this.#callbacks = callbacks;
    this.#db = db;
    this.#tracker = tracker;
  }

  /** Otherwise Prisma splits a statement of more than 999 parameters, or refuses it. */
  getConnectionInfo() {
    return { maxBindValues: DEFAULT_LIMITS.parameters, supportsRelationJoins: false };
  }

  async executeScript(script: string): Promise<void> {
    await mapped(new SqlConnection(this.#db, { tracker: this.#tracker }).exec(script));
  }

  /** SQLite's transactions are serializable, and Prisma offers no other level for it. */
  startTransaction(): Promise<PrismaTransaction> {
    return this.#callbacks.start(async () => {
      const connection = new SqlConnection(this.#db, {
        isForOneTransaction: true,
        tracker: this.#tracker,
      });
      await mapped(connection.query("BEGIN"));
      return new PrismaTransaction(connection, this.format, this.#callbacks);
    });
  }

  async dispose(): Promise<void> {
    await this.#tracker.order.drain({ transactions: false });
    await this.#db.close();
  }
}

class PrismaTransaction extends Queryable {
  /** Prisma calls `commit` and `rollback` instead of sending SQL. */
  readonly options = { usePhantomQuery: true };
  readonly #connection: SqlConnection;
  readonly #callbacks: CallbackDetector;

  constructor(connection: SqlConnection, format: TimestampFormat, callbacks: CallbackDetector) {
    super((sql, args) => connection.queryRaw(sql, args), format);
    this.#connection = connection;
    this.#callbacks = callbacks;
  }

  commit(): Promise<void> {
    this.#callbacks.end(this);
    return this.#send("COMMIT");
  }

  /** Also called after a commit that failed, which has rolled back. */
  async rollback(): Promise<void> {
    this.#callbacks.end(this);
    if (this.#connection.isInTransaction) await this.#send("ROLLBACK");
  }

  createSavepoint(name: string): Promise<void> {
    return this.#send(`SAVEPOINT ${name}`);
  }

  rollbackToSavepoint(name: string): Promise<void> {
    return this.#send(`ROLLBACK TO ${name}`);
  }

  releaseSavepoint(name: string): Promise<void> {
    return this.#send(`RELEASE ${name}`);
  }

  async #send(sql: string): Promise<void> {
    await mapped(this.#connection.query(sql));
  }
}

/** @throws BalsaError REFUSED for a statement that begins a transaction */
async function executeAlone(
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

async function mapped<T>(result: Promise<T>): Promise<T> {
  try {
    return await result;
  } catch (error) {
    throw toPrismaError(error);
  }
}
