/** The database that `connect` returns. */

import { traceCallers } from "../../model/caller-stack.ts";
import { databaseNameOf } from "../../model/databases.ts";
import { BalsaError, type SqlError, toError, withSql } from "../../model/errors.ts";
import { withRecipe } from "../../model/missing-functions.ts";
import type { ExecResult, StatementResult } from "../../model/result.ts";
import type { OnError, StatementInput } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import type { IntegerMode, Row } from "../../model/value.ts";
import { encodeBatch, encodeScript } from "../../wire/statement-codec.ts";
import type { ClusterStatus } from "../admin/status.ts";
import { BlobStore } from "../blob/blob.ts";
import { Client } from "../core/client.ts";
import {
  type BatchOptions,
  type CallOptions,
  type ConnectOptions,
  inDatabase,
  type ResolvedCallOptions,
  resolveBatchOptions,
  resolveCallOptions,
  resolveCloseMs,
  resolveConnectOptions,
  resolveTransactionOptions,
  type TransactionOptions,
} from "../options/options.ts";
import { type ConnectTarget, toConnectOptions } from "../options/url.ts";
import { refuseParameters } from "../statement/args.ts";
import { type Procedures, proceduresOf } from "../statement/procedures.ts";
import { Query, type SqlTag, tagOf } from "../statement/query.ts";
import { decodeResults, Statement, toExecResult } from "../statement/statement.ts";
import { observe } from "../tracking/diagnostics.ts";
import type { TurnOrder } from "../tracking/turn-order.ts";
import { LargeScript } from "../transaction/large-script.ts";
import { runTransaction } from "../transaction/run-transaction.ts";
import type { Transaction } from "../transaction/transaction.ts";
import { ChangeFeed } from "./change-feed.ts";
import { Databases } from "./databases.ts";

/** The result of one statement in a batch. */
export interface BatchStatementResult<R extends object = Row> extends StatementResult<R> {
  /**
   * The log index at which the batch took effect. It is the same for all statements in the batch.
   */
  readonly index: number;
  /** Why this statement failed, in a batch with `onError: "continue"`. */
  readonly error?: BalsaError | SqlError;
}

/**
 * Creates a client for a cluster. Connections are opened lazily, so this function returns
 * immediately and an unreachable cluster is reported by the first call. Once connected, the client
 * keeps the process alive until you call `close`.
 *
 * @param target an options object, or a URL of the form
 *   `balsa://[:TOKEN@]HOST[:PORT][,HOST[:PORT]…][?OPTION=VALUE&…]`. The default port is 4001. URL
 *   parameters are named after the options, such as `consistency`, `tls.ca` (which enables TLS) and
 *   `limits.resultBytes`.
 * @param options override the URL's parameters
 * @throws BalsaError INVALID_ARGUMENT if the URL is undefined or malformed, or an option is invalid
 *   or unknown
 * @example
 * const db = connect("balsa://db-1:4001,db-2:4001?consistency=session");
 * const secure = connect(process.env.DATABASE_URL, { tls: { ca: "ca.pem" } });
 */
export function connect(target: ConnectTarget, options?: ConnectOptions): Database {
  return connector(toConnectOptions(target, options))();
}

/**
 * Returns a function that connects, for an adapter that opens and closes clients as it needs them.
 * A session read on any of these clients sees what all of them have written and read.
 */
export function connector(options: ConnectOptions): () => Database {
  const seen = { index: 0 };
  return () => {
    const { client, call } = resolveConnectOptions(options);
    return new Database(new Client(client, seen), call);
  };
}

/** A client for a cluster; see `connect`. */
export class Database {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  /** Use `connect` or `with` to create a `Database`. @internal */
  constructor(client: Client, options: ResolvedCallOptions) {
    this.#client = client;
    this.#options = options;
  }

  /**
   * Returns a view of this client with different default options. The two share their connections
   * and session, so closing either closes both.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * const cities = await db.with({ consistency: "stale", deadlineMs: 500 })
   *   .sql<City>`SELECT * FROM city`.all();
   */
  with(options: CallOptions): Database {
    return new Database(this.#client, resolveCallOptions(this.#options, options));
  }

  /**
   * Creates a reusable statement. Nothing is sent to the cluster yet, so syntax errors are reported
   * on execution.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * const insert = db.prepare("INSERT INTO city (name) VALUES (?)");
   * await insert.run("Faro");
   * await insert.run("Porto");
   */
  prepare<R extends object = Row>(sql: string): Statement<R> {
    return new Statement<R>(this.#client, sql, this.#options);
  }

  /**
   * A template tag that builds a statement and binds the interpolated values as parameters. An
   * array after `IN` expands to a list, and a nested template is inlined. Nothing is sent until you
   * await the `Query` or call one of its methods.
   *
   * @throws BalsaError INVALID_ARGUMENT if a value is undefined or appears inside quotes or a
   *   comment, if an array does not follow `IN`, or if the tag is called as a function
   * @example
   * const cities = await db.sql<City>`SELECT * FROM city WHERE country IN (${codes})`.all();
   * await db.sql`UPDATE city SET name = ${name} WHERE id = ${id}`.run();
   */
  get sql(): SqlTag {
    return tagOf(this);
  }

  /**
   * Executes a script of semicolon-separated statements as one atomic write. The statements cannot
   * have parameters. Returns the total number of changed rows, the rowid of the last insert, and
   * the result of each statement. A script that is too large for a request runs as a transaction.
   *
   * @throws the same errors as `Statement.run`; `statementIndex` identifies the failed statement
   * @example
   * await db.exec(`
   *   CREATE TABLE city (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
   *   CREATE INDEX city_name ON city (name);
   * `);
   */
  async exec(sql: string, options: CallOptions = {}): Promise<ExecResult> {
    refuseParameters(sql, options);
    const resolved = resolveCallOptions(this.#options, options);
    return await observe(resolved, "exec", [{ sql }], async (call) => {
      const large = LargeScript.of(sql, this.#client.requestLimits);
      if (large !== null) return large.commit(new Database(this.#client, call));
      const response = await this.#client.write(
        encodeScript(sql, this.#client.requestLimits),
        call,
      );
      return toExecResult(decodeResults(response, call), response.index, call);
    });
  }

  /**
   * Executes parameterized statements as one atomic write in a single round trip, and returns a
   * result for each. Reads in the batch see the writes that precede them. With
   * `onError: "continue"`, a failed statement is rolled back and its result contains the error,
   * while the other statements are committed together.
   *
   * @throws the same errors as `Statement.run`; `statementIndex` identifies the failed statement
   * @example
   * await db.batch([
   *   { sql: "DELETE FROM street WHERE city = ?", args: [id] },
   *   { sql: "DELETE FROM city WHERE id = ?", args: [id] },
   * ]);
   */
  async batch<R extends object = Row>(
    statements: readonly StatementInput[],
    options: BatchOptions = {},
  ): Promise<BatchStatementResult<R>[]> {
    const { call: resolved, onError } = resolveBatchOptions(this.#options, options);
    if (!Array.isArray(statements)) {
      throw new BalsaError("INVALID_ARGUMENT", "batch() expects an array of { sql, args }");
    }
    if (statements.length === 0) return [];
    Query.checkBatch(statements, this.databaseName);
    return await observe(resolved, "batch", statements, (call) =>
      this.#batch<R>(statements, onError, call),
    );
  }

  async #batch<R extends object>(
    statements: readonly StatementInput[],
    onError: OnError,
    resolved: ResolvedCallOptions,
  ): Promise<BatchStatementResult<R>[]> {
    const batch = encodeBatch(statements, this.#client.requestLimits, onError);
    const isRead =
      resolved.tracker !== undefined && statements.every(({ sql }) => routeOf(sql) === "read");
    const response = await this.#client.write(batch, resolved, isRead ? "readBatch" : "write");
    const { index } = response;
    return decodeResults(response, resolved).map(({ failure, ...each }, statementIndex) => {
      // The caller declares the type of the rows; it is not checked.
      const result = { ...each, rows: each.rows as readonly object[] as readonly R[], index };
      if (failure === undefined) return result;
      const error = toError({ ...failure, message: withRecipe(failure.message), statementIndex });
      return { ...result, error: withSql(error, statements[statementIndex]?.sql) };
    });
  }

  /**
   * Runs a function in a transaction on the leader. Statements executed through `tx` see the
   * transaction's own writes and are isolated from other clients. The transaction commits when the
   * function returns. If the function throws, the transaction is rolled back and the error is
   * rethrown. A nested `tx.transaction` can be rolled back on its own.
   *
   * Other writes wait while the transaction is open, so keep it short or set
   * `locking: "rows"`. With `retries`, the function may run more than once.
   *
   * With `readOnly`, the transaction reads from a single snapshot on any node and does not block
   * writes.
   * If the leader or the connection is lost, the statements are replayed and the function
   * continues.
   *
   * @throws BalsaError TRANSACTION_TIMEOUT if the transaction is open or idle for too long;
   *   TRANSACTION_ABORTED after a conflict, or if another write gets in during a failover;
   *   NESTED_CALL for a write through `db` inside the function, or a read that would miss its
   *   writes; INVALID_ARGUMENT if the function has not awaited a call;
   *   DEADLINE_EXCEEDED if the cluster is unavailable. The outcome is `unknown` only if the commit
   *   response is lost and no node can be reached to determine the result.
   * @throws SqlError if the commit violates a deferred constraint
   * @example
   * await db.transaction(async (tx) => {
   *   const { lastInsertRowid } = await tx.sql`INSERT INTO city (name) VALUES (${name})`.run();
   *   await tx.sql`INSERT INTO street (city, name) VALUES (${lastInsertRowid}, 'Main St')`.run();
   * });
   */
  async transaction<T>(
    run: (tx: Transaction) => Promise<T>,
    options: TransactionOptions = {},
  ): Promise<T> {
    const resolved = resolveTransactionOptions(this.#options, options);
    return observe(resolved.call, "transaction", [], (call) => {
      return this.#client.operation(call, () =>
        runTransaction(this.#client, run, { ...resolved, call }),
      );
    });
  }

  /**
   * Returns the procedures that the nodes have loaded with `--procedures`
   * (docs/guides/procedures.md). Each call runs as one transaction on the leader, takes one round
   * trip, and takes effect exactly once. The type argument is not checked at runtime.
   *
   * @throws BalsaError PROCEDURE_FAILED with the error's message if the procedure throws;
   *   NO_SUCH_PROCEDURE; INVALID_ARGUMENT if an argument or the result has an unsupported type; or
   *   the same errors as `Statement.run`
   * @example
   * // Usually: typeof import("./procedures.ts")
   * type Module = { rename(tx: ProcedureTransaction, id: number, name: string): number };
   * const changes = await db.procedures<Module>().rename(id, "Faro");
   */
  procedures<Module>(): Procedures<Module> {
    return proceduresOf<Module>(this.#client, this.#options);
  }

  /**
   * Returns a view of another database of the cluster. It shares this view's connections and
   * options, so closing either closes both. Its calls fail with NO_SUCH_DATABASE unless the
   * database exists.
   *
   * @throws BalsaError INVALID_ARGUMENT if the name is invalid
   * @example
   * const invoices = await db.database("acme").prepare("SELECT * FROM invoice").all();
   */
  database(name: string): Database {
    return new Database(this.#client, { ...inDatabase(this.#options, name), tracker: undefined });
  }

  /** The name of the database that this view uses, which is "main" by default. */
  get databaseName(): string {
    return databaseNameOf(this.#options);
  }

  /** The order of this database's calls, which the adapters share. @internal */
  get turnOrder(): TurnOrder {
    return this.#client.orderOf(this.#options);
  }

  /** Creates, lists and drops the cluster's named databases. */
  get databases(): Databases {
    return new Databases(this.#client, this.#options);
  }

  /**
   * Storage for large values of up to hundreds of megabytes. Blobs are streamed in and out, become
   * visible atomically, and are stored in the ordinary tables `db_blob`, `db_blob_content` and
   * `db_blob_chunk` (docs/SQL.md).
   */
  get blob(): BlobStore {
    return new BlobStore(this.#client, this.#options);
  }

  /**
   * The feed of this database's committed changes.
   *
   * @example
   * await db.changes.follow(["city"]);
   */
  get changes(): ChangeFeed {
    return new ChangeFeed(this.#client, this.#options);
  }

  /**
   * Resolves when the cluster is available, that is, when a leader with a majority has served a
   * linearizable read.
   *
   * @throws BalsaError DEADLINE_EXCEEDED if the cluster is still unavailable after `deadlineMs`
   *   (default 10,000); UNAUTHENTICATED if the credentials are rejected
   * @example
   * await db.ready({ deadlineMs: 60_000 });
   */
  async ready(options: CallOptions = {}): Promise<void> {
    const resolved = resolveCallOptions(this.#options, options);
    await new Statement(this.#client, "SELECT 1", resolved)
      .with({ consistency: "linearizable" })
      .get();
    await this.#client.local?.waitForIndex(
      this.#client.seenIndex,
      resolved.deadlineMs,
      this.databaseName,
    );
  }

  /**
   * Resolves when the continuous backup can restore this database up to a log index, such as the
   * `index` of a write result. Calling it triggers an immediate upload. Use it for the few writes
   * that must survive the loss of all nodes.
   *
   * @throws BalsaError REFUSED if no archive is configured; DEADLINE_EXCEEDED with the reason if
   *   the archive cannot be written, or its newest copy of this database is damaged;
   *   INVALID_ARGUMENT if `index` is not a log index. The `outcome` is always `applied` because the
   *   write itself has taken effect, so do not retry the write.
   * @example
   * const { index } = await db.sql`UPDATE invoice SET paid = 1 WHERE id = ${id}`.run();
   * await db.archived(index);
   */
  async archived(
    index: number,
    options: Pick<CallOptions, "deadlineMs" | "signal"> = {},
  ): Promise<void> {
    try {
      if (!Number.isSafeInteger(index) || index < 0) {
        throw new BalsaError(
          "INVALID_ARGUMENT",
          "archived() expects the index of a write's result",
        );
      }
      const call = resolveCallOptions(this.#options, options);
      await this.#client.operation(call, () => this.#client.archived(index, call));
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      const { code, message, facts, cause } = error;
      throw new BalsaError(code, message, { outcome: "applied", facts, cause });
    }
  }

  /**
   * Returns the status of every known node and any problems with the cluster. Unreachable nodes are
   * listed with their error.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid; CLOSED after `close`
   * @example
   * const { problems } = await db.status();
   * for (const { severity, code, message, fix } of problems)
   *   console.log(severity, code, message, fix);
   */
  async status(options: CallOptions = {}): Promise<ClusterStatus> {
    const call = resolveCallOptions(this.#options, options);
    return this.#client.operation(call, () => this.#client.status(call));
  }

  /**
   * The highest log index that this client has received. Pass it as `atLeast` to another client's
   * session read to make that read see everything this client has seen.
   */
  get seenIndex(): number {
    return this.#client.seenIndex;
  }

  /** The value of the `integers` option for this object. */
  get integers(): IntegerMode {
    return this.#options.integers;
  }

  /**
   * Waits for running calls, transactions, iterators and blob transfers, and then closes all
   * connections. New calls fail immediately with CLOSED, and so does anything still running at the
   * deadline. `await using` calls this method automatically.
   *
   * @param options `deadlineMs` is the maximum time to wait, from 0 to 86,400,000. It defaults to
   *   this object's `deadlineMs`.
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * process.once("SIGTERM", () => db.close({ deadlineMs: 5_000 }));
   */
  async close(options: Pick<CallOptions, "deadlineMs"> = {}): Promise<void> {
    await this.#client.close(resolveCloseMs(this.#options, options));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }
}

traceCallers(Database);
