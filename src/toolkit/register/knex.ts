/**
 * Patches the application's own copy of Knex. Its `sqlite3` dialect needs no redirection, because
 * it loads that package.
 */

import {
  exactNumber,
  throwAsSqliteError,
  toParameter,
  withNumbers,
} from "../../client/adapter/better-sqlite3.ts";
import {
  guardKnexTransactions,
  type KnexTransaction,
} from "../../client/adapter/knex-transaction.ts";
import { SqlConnection } from "../../client/adapter/sql-connection.ts";
import { controlOf } from "../../model/control-statement.ts";
import { BalsaError, SqlError } from "../../model/errors.ts";
import { routeOf } from "../../model/statement-route.ts";
import { splitStatements } from "../../model/tokenizer.ts";
import sqlite3 from "../adapters/sqlite3/index.ts";
import type { FileRoutes, Redirection } from "./files.ts";
import { checked } from "./statements.ts";

interface DriverOptions {
  readonly readonly?: boolean;
  readonly safeIntegers?: boolean;
}

interface CompiledQuery {
  readonly sql: string;
  readonly bindings?: readonly unknown[];
  readonly options?: DriverOptions;
}

interface Dialect {
  readonly dialect: string;
  readonly connectionSettings: { readonly filename?: string; readonly options?: DriverOptions };
  acquireRawConnection(): Promise<unknown>;
  _formatBindings(bindings: CompiledQuery["bindings"]): unknown[];
  _query(connection: unknown, query: CompiledQuery): Promise<unknown>;
}

/**
 * Guards the transactions on redirected files and on libSQL URLs. `balsa/sqlite3` guards its own.
 */
export function guardTransactions(prototype: KnexTransaction, routes: FileRoutes): void {
  guardKnexTransactions(
    prototype,
    (connection, transaction) => {
      if (connection instanceof PooledConnection) return true;
      if (connection instanceof sqlite3.Database || connection instanceof SqlConnection)
        return false;
      const { dialect, connectionSettings }: Partial<Dialect> = Reflect.get(transaction, "client");
      return /sqlite|libsql/.test(`${dialect}`) && !routes.isLocal(connectionSettings?.filename);
    },
    (connection) => (connection instanceof PooledConnection ? connection.guard : undefined),
  );
}

export function redirectBetterSqlite3(prototype: Dialect, routes: FileRoutes): void {
  const { acquireRawConnection, _query } = prototype;
  prototype.acquireRawConnection = async function () {
    const { filename, options = {} } = this.connectionSettings;
    const redirection = routes.redirect(filename);
    return redirection === null
      ? acquireRawConnection.call(this)
      : PooledConnection.open(redirection, options);
  };
  prototype._query = function (connection, query) {
    if (!(connection instanceof PooledConnection)) return _query.call(this, connection, query);
    return connection.query(query, this._formatBindings(query.bindings));
  };
}

/**
 * Stands in for a better-sqlite3 database in Knex's pool, and in the application's `afterCreate`.
 */
class PooledConnection {
  readonly #sql: SqlConnection;
  readonly #options: DriverOptions;
  /** The pragmas that have not been answered. If one fails, so does every query. */
  #pragmas: Promise<unknown> = Promise.resolve();

  private constructor(sql: SqlConnection, options: DriverOptions) {
    this.#sql = sql;
    this.#options = options;
  }

  get guard(): SqlConnection["outerReadGuard"] {
    return this.#sql.outerReadGuard;
  }

  static async open(
    { connect, prepare }: Redirection,
    driver: DriverOptions,
  ): Promise<PooledConnection> {
    const db = connect().with({ integers: "bigint" });
    await prepare(db, driver.readonly !== true).catch(async (error: unknown) => {
      await db.close();
      throwAsSqliteError(error);
    });
    return new PooledConnection(new SqlConnection(db), driver);
  }

  async query(query: CompiledQuery, bindings: readonly unknown[]): Promise<object> {
    await this.#pragmas;
    if (
      this.#options.readonly &&
      routeOf(query.sql) !== "read" &&
      controlOf(query.sql).kind === "none"
    )
      throwAsSqliteError(new SqlError("SQLITE_READONLY", "attempt to write a readonly database"));
    const result = await checked(this.#sql.query(query.sql, bindings.map(toParameter))).catch(
      throwAsSqliteError,
    );
    const isExact = query.options?.safeIntegers ?? this.#options.safeIntegers;
    const { columns, rows, changes, lastInsertRowid } = result;
    const lastID = isExact ? BigInt(lastInsertRowid) : exactNumber(lastInsertRowid);
    const response =
      columns.length === 0
        ? { changes, lastInsertRowid: lastID }
        : isExact
          ? rows
          : rows.map(withNumbers);
    return Object.assign(query, { response, context: { lastID, changes } });
  }

  pragma(text: string): void {
    this.exec(`PRAGMA ${text}`);
  }

  /**
   * Queues pragmas that set a value. Nothing else is possible, because the caller does not wait for
   * the result.
   */
  exec(script: string): this {
    for (const { text } of splitStatements(script)) {
      if (!/^pragma\b[^=]*(=|optimize)/i.test(text)) throw notSynchronous();
      this.#pragmas = this.#pragmas.then(() => this.#sql.query(text));
    }
    this.#pragmas.catch(() => {});
    return this;
  }

  prepare(sql: string) {
    if (!/^\s*pragma\b/i.test(sql)) throw notSynchronous();
    return { run: () => void this.exec(sql) };
  }

  function(): never {
    throw notSynchronous();
  }

  async close(): Promise<void> {
    await this.#sql.release().finally(() => this.#sql.db.close());
  }
}

function notSynchronous(): BalsaError {
  const message =
    "balsa/register: the application calls better-sqlite3 directly, which on a cluster can only set pragmas: " +
    "send the statement through Knex";
  return new BalsaError("REFUSED", message);
}
