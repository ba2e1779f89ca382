/** The database that `connect` returns. */

import { BalsaError, type SqlError, toError, withSql } from "../model/errors.ts";
import type { ExecResult, StatementResult } from "../model/result.ts";
import type { OnError, StatementInput } from "../model/statement.ts";
import type { IntegerMode, Row } from "../model/value.ts";
import { encodeBatch, encodeScript } from "../wire/statement-codec.ts";
import type { ClusterStatus } from "./admin/status.ts";
import { refuseParameters } from "./args.ts";
import { BlobStore } from "./blob/blob.ts";
import { Client } from "./client.ts";
import { observe } from "./diagnostics.ts";
import {
  type BatchOptions,
  type CallOptions,
  type ConnectOptions,
  type ResolvedCallOptions,
  resolveBatchOptions,
  resolveCallOptions,
  resolveCloseMs,
  resolveConnectOptions,
  resolveTransactionOptions,
  type TransactionOptions,
} from "./options.ts";
import { type SqlTag, tagOf } from "./query.ts";
import { decodeResults, Statement, toExecResult } from "./statement.ts";
import { runTransaction } from "./transaction/run-transaction.ts";
import type { Transaction } from "./transaction/transaction.ts";
import { type ConnectTarget, toConnectOptions } from "./url.ts";

/** One statement's part of a batch. */
export interface BatchStatementResult<R extends object = Row> extends StatementResult<R> {
  /** Log index at which the batch took effect; the same for all its statements. */
  readonly index: number;
  /** Why this statement failed, in a batch with `onError: "continue"`. */
  readonly error?: BalsaError | SqlError;
}

/**
 * A client of a cluster. Returns at once: connections are opened when they are needed, and a cluster that cannot be
 * reached fails the first call, not this one. Once connected, it keeps the process alive until `close`.
 *
 * @param target options, or a URL: `balsa://[:TOKEN@]HOST[:PORT][,HOST[:PORT]…][?OPTION=VALUE&…]`. The default port is 4001.
 * Parameters have the names of the options, such as `consistency`, `tls.ca` (which turns TLS on) and `limits.resultBytes`.
 * @param options win over the parameters of the URL
 * @throws BalsaError INVALID_ARGUMENT for an undefined or malformed URL, and naming a bad or misspelt option.
 * @example
 * const db = connect("balsa://db-1:4001,db-2:4001?consistency=session");
 * const secure = connect(process.env.DATABASE_URL, { tls: { ca: "ca.pem" } });
 */
export function connect(target: ConnectTarget, options?: ConnectOptions): Database {
  const { client, call } = resolveConnectOptions(toConnectOptions(target, options));
  return new Database(new Client(client), call);
}

/** A client of a cluster; see `connect`. */
export class Database {
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;

  /** Made by `connect` and `with`. */
  constructor(client: Client, options: ResolvedCallOptions) {
    this.#client = client;
    this.#options = options;
  }

  /**
   * The same client with other options for its calls. Both share connections and session; closing either closes both.
   * @throws BalsaError INVALID_ARGUMENT for a bad option
   */
  with(options: CallOptions): Database {
    return new Database(this.#client, resolveCallOptions(this.#options, options));
  }

  /** A statement that can be executed many times. Nothing is sent yet: a syntax error is reported on execution. */
  prepare<R extends object = Row>(sql: string): Statement<R> {
    return new Statement<R>(this.#client, sql, this.#options);
  }

  /**
   * The tag for a statement with its values, which are always bound as parameters. An array after `IN` becomes a list, and
   * another template becomes a part of the statement. Nothing is sent until a method of the `Query` is called, or it is awaited.
   *
   * @throws BalsaError INVALID_ARGUMENT for a value that is undefined or inside quotes or a comment, for an array elsewhere,
   * and if it is called as a function
   * @example
   * const cities = await db.sql<City>`SELECT * FROM city WHERE country IN (${codes})`.all();
   * await db.sql`UPDATE city SET name = ${name} WHERE id = ${id}`.run();
   */
  get sql(): SqlTag {
    return tagOf(this);
  }

  /**
   * Executes a script, statements separated by semicolons and without parameters, as one atomic write: all of it takes
   * effect, or nothing. Returns the changes of all statements together, the rowid of the last insert, and each one's result.
   */
  async exec(sql: string, options: CallOptions = {}): Promise<ExecResult> {
    refuseParameters(sql, options);
    const resolved = resolveCallOptions(this.#options, options);
    return await observe(resolved, "exec", [{ sql }], async (call) => {
      const response = await this.#client.write(
        encodeScript(sql, this.#client.requestLimits),
        call,
      );
      return toExecResult(decodeResults(response, call), response.index, call);
    });
  }

  /**
   * Executes statements with parameters as one atomic write in one round trip, and returns a result for each. Reads
   * among them see the writes before them. With `onError: "continue"` a failed statement is undone and the others take
   * effect together; its result then holds the error.
   */
  async batch<R extends object = Row>(
    statements: readonly StatementInput[],
    options: BatchOptions = {},
  ): Promise<BatchStatementResult<R>[]> {
    const { call: resolved, onError } = resolveBatchOptions(this.#options, options);
    if (!Array.isArray(statements)) {
      throw new BalsaError("INVALID_ARGUMENT", "batch() takes a list of { sql, args }");
    }
    if (statements.length === 0) return [];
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
    const response = await this.#client.write(batch, resolved);
    const { index } = response;
    return decodeResults(response, resolved).map(({ failure, ...each }, statementIndex) => {
      // The caller declares the type of the rows; it is not checked.
      const result = { ...each, rows: each.rows as readonly object[] as readonly R[], index };
      if (failure === undefined) return result;
      return {
        ...result,
        error: withSql(toError({ ...failure, statementIndex }), statements[statementIndex]?.sql),
      };
    });
  }

  /**
   * Runs the function in a transaction on the leader. Reads and writes through its `tx` see each other and no other
   * client's changes. When the function has returned, all its writes take effect together. If it throws, nothing does,
   * and its error is thrown again. A nested `tx.transaction` can be rolled back alone. Other writes wait meanwhile, so
   * keep it short, or set `locking: "optimistic"`. With `retries` the function may run more than once.
   *
   * Fails with TRANSACTION_TIMEOUT if it is open or idle for too long; with TRANSACTION_ABORTED if the leader or the
   * connection was lost before the commit (nothing was applied); with outcome `unknown` only if the response to the
   * commit was lost and no node can be reached to query its outcome; with NESTED_CALL if `db` is used for a write
   * inside the function, because that would wait for the transaction itself.
   *
   * With `readOnly` it reads one snapshot on any node, and no write waits for it.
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
   * Values of hundreds of megabytes: streamed in and out, visible completely or not at all, stored in the ordinary
   * tables `db_blob`, `db_blob_content` and `db_blob_chunk` (docs/SQL.md).
   */
  get blob(): BlobStore {
    return new BlobStore(this.#client, this.#options);
  }

  /** Resolves when the cluster is available: a linearizable read succeeded, which needs a leader and a majority. */
  async ready(options: CallOptions = {}): Promise<void> {
    const resolved = resolveCallOptions(this.#options, options);
    await new Statement(this.#client, "SELECT 1", resolved)
      .with({ consistency: "linearizable" })
      .get();
    await this.#client.awaitLocal?.(resolved);
  }

  /**
   * Resolves when the continuous backup contains all writes up to this log index, such as the `index` of a write's result. The
   * nodes upload it at once. For the few writes that must survive the loss of all nodes.
   *
   * Fails with REFUSED if the nodes have no archive; with DEADLINE_EXCEEDED and the reason if it cannot be written. The
   * `outcome` of each error is `applied`, because the write itself has taken effect: do not repeat it.
   */
  async archived(
    index: number,
    options: Pick<CallOptions, "deadlineMs" | "signal"> = {},
  ): Promise<void> {
    try {
      if (!Number.isSafeInteger(index) || index < 0) {
        throw new BalsaError("INVALID_ARGUMENT", "archived() takes the index of a write's result");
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
   * The status of every known node, and the cluster's problems. A node that cannot be reached is listed with the error.
   *
   * @example
   * const { problems } = await db.status();
   * for (const { severity, code, message, fix } of problems) console.log(severity, code, message, fix);
   */
  async status(options: CallOptions = {}): Promise<ClusterStatus> {
    const call = resolveCallOptions(this.#options, options);
    return this.#client.operation(call, () => this.#client.status(call));
  }

  /**
   * The highest log index in any response to this client. Given as `atLeast` to a session read of another client, it
   * makes that read see everything that this client has seen.
   */
  get seenIndex(): number {
    return this.#client.seenIndex;
  }

  /** The option `integers` of this object. */
  get integers(): IntegerMode {
    return this.#options.integers;
  }

  /**
   * Waits for the calls, transactions, iterators and transfers of blobs that have begun, and then closes all connections.
   * New calls fail with CLOSED at once, and so do those that are unfinished at the deadline. `await using` calls it.
   *
   * @param options `deadlineMs`: the longest wait, 0 to 86 400 000. Default: the `deadlineMs` of this object's calls.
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
