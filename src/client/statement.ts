/** Prepared statements with better-sqlite3's methods, as promises. Nothing is kept on a node between executions. */

import { BalsaError } from "../model/errors.ts";
import type { ColumnDefinition, ExecResult, RunResult, StatementResult } from "../model/result.ts";
import type { Row, Value } from "../model/value.ts";
import { type DecodedResult, decodeBatchResult } from "../wire/result-codec.ts";
import { encodeBatch, encodeStatement, withConnection } from "../wire/statement-codec.ts";
import { type Given, toArgs } from "./args.ts";
import type { Client, WriteResponse } from "./client.ts";
import type { Served } from "./connection/served.ts";
import { isToObserve, observe, observeIterator } from "./diagnostics.ts";
import { type CallOptions, type ResolvedCallOptions, resolveCallOptions } from "./options.ts";
import { routeOf, type StatementRoute } from "./sql-text.ts";

/** Result of any statement. */
export interface QueryResult<R> extends RunResult {
  /** Names of the columns, in order; empty if the statement returns no rows. */
  readonly columns: readonly string[];
  /** Declared type of each column, such as "DATETIME"; null for an expression and for a column without a type. */
  readonly types: readonly (string | null)[];
  readonly rows: R[];
  /** Id of the node that served a read; null for a write. */
  readonly node: number | null;
  /** As `Served.lagMs` for a read; null for a write. */
  readonly lagMs: number | null;
}

/** Rows one by one. */
export interface RowIterator<R> extends AsyncIterableIterator<R> {
  /** Names of the columns, in order: from the first row on. */
  readonly columns: readonly string[];
  /** Declared types of the columns, as in `QueryResult`: from the first row on. */
  readonly types: readonly (string | null)[];
  /** The node that serves them and how fresh they are: from the first row on. Null for a write and in a transaction. */
  readonly served: Served | null;
}

/**
 * One SQL statement. Parameters are given by position, `run(1, "a")` or `run([1, "a"])`, or by name, `run({ id: 1 })`.
 *
 * Every call may fail with `SqlError` (SQLite refused the statement; nothing took effect) or `BalsaError` (the request
 * could not be served; for a write `outcome` says whether it was applied).
 */
export class Statement<R extends object = Row> {
  /** The text of the statement. */
  readonly source: string;
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;
  #route: StatementRoute | null = null;

  /** Created by `Database.prepare`. */
  constructor(client: Client, source: string, options: ResolvedCallOptions) {
    if (typeof source !== "string") {
      throw new BalsaError("INVALID_ARGUMENT", `a statement is a string, not ${typeof source}`);
    }
    this.source = source;
    this.#client = client;
    this.#options = options;
  }

  /** The same statement with other options. @throws BalsaError INVALID_ARGUMENT for a bad option */
  with(options: CallOptions): Statement<R> {
    return new Statement<R>(this.#client, this.source, resolveCallOptions(this.#options, options));
  }

  /**
   * The same statement with rows as arrays of values in column order, as in better-sqlite3. Keeps both of two columns
   * with the same name.
   */
  raw(): Statement<Value[]> {
    return new Statement<Value[]>(this.#client, this.source, { ...this.#options, raw: true });
  }

  /** Executes it exactly once on the leader and returns its changes. Rows are dropped. */
  async run<N>(...args: Given<N>): Promise<RunResult> {
    if (isToObserve(this.#options)) return await this.#observe("run", args);
    const response = await this.#client.write(this.#encodeWrite(args), this.#options);
    const { changes, lastInsertRowid } = decodeOnly(response, this.#options);
    return { changes, lastInsertRowid, index: response.index };
  }

  /** The first row, or undefined if there is none. A write must have a RETURNING clause. */
  get<N>(...args: Given<N>): Promise<R | undefined> {
    if (isToObserve(this.#options)) return this.#observe("get", args);
    // Not async: most reads take this path, and another promise would add a tenth to its cost.
    try {
      if (this.#isWrite("get")) return this.#firstWrittenRow(args);
      const row = this.#read(args, (bytes) => this.#client.readFirst(bytes, this.#options));
      // The caller declares the type of the row; it is not checked.
      return row as Promise<object | undefined> as Promise<R | undefined>;
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /**
   * All rows. A write must have a RETURNING clause. Fails with LIMIT_EXCEEDED beyond `limits.resultBytes`; use
   * `iterate` for larger results.
   */
  async all<N>(...args: Given<N>): Promise<R[]> {
    if (isToObserve(this.#options)) return await this.#observe("all", args);
    if (this.#isWrite("all")) return await this.#writtenRows(args);
    const rows = await this.#read(args, (bytes) => this.#client.read(bytes, this.#options).promise);
    return rows as R[];
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes; for a read also the node that served it and how
   * fresh it is. The limits of `all` apply.
   */
  async query<N>(...args: Given<N>): Promise<QueryResult<R>> {
    if (isToObserve(this.#options)) return await this.#observe("query", args);
    if (routeOf(this.source) !== "read") {
      const response = await this.#client.write(this.#encodeWrite(args), this.#options);
      const { index } = response;
      const result = decodeOnly(response, this.#options);
      return { ...result, rows: result.rows as unknown as R[], index, node: null, lagMs: null };
    }
    return this.#read(args, async (bytes) => {
      const call = this.#client.read(bytes, this.#options);
      const rows = (await call.promise) as R[];
      if (call.served === null) throw new BalsaError("PROTOCOL", "rows without their source");
      const { columns, types } = call;
      return { columns, types, rows, changes: 0, lastInsertRowid: 0, ...call.served };
    });
  }

  /**
   * Streams the rows: the node reads a few chunks ahead of the consumer. Leaving the loop ends the read. All rows are
   * of one snapshot; a consumer that holds it for too long fails with SNAPSHOT_TOO_OLD. A connection that breaks after
   * the first row fails with UNAVAILABLE. Can be iterated once.
   */
  iterate<N>(...args: Given<N>): RowIterator<R> {
    const statements = [{ sql: this.source, args: toArgs(args) }];
    return observeIterator(this.#options, "iterate", statements, (options) => {
      return new Statement<R>(this.#client, this.source, options).#iterate<N>(args);
    });
  }

  #iterate<N>(args: Given<N>): RowIterator<R> {
    if (this.#isWrite("iterate")) return iterateResult(() => this.query(...args));
    const bytes = this.#encode(args);
    const state = this.#options.tracker?.state;
    const statement = state === undefined ? bytes : withConnection(bytes, "statement", state);
    const rows = this.#client.stream(statement, this.#options);
    return rows as RowIterator<unknown> as RowIterator<R>;
  }

  /**
   * The columns of its result, as in better-sqlite3; none if it returns no rows. A node compiles the statement, but does not
   * execute it.
   *
   * @throws SqlError if it does not compile; BalsaError as a read does
   * @example
   * const [born] = await db.prepare("SELECT born AS day FROM person").columns();
   * // { name: "day", column: "born", table: "person", database: "main", type: "DATE" }
   */
  columns(): Promise<ColumnDefinition[]> {
    const options = { ...this.#options, raw: false };
    return new Statement<ColumnDefinition>(this.#client, `DESCRIBE ${this.source}`, options).all();
  }

  /** A method of its own, so that a call without subscribers allocates no closure. */
  #observe<T>(method: "run" | "get" | "all" | "query", args: readonly unknown[]): Promise<T> {
    return observe(this.#options, method, [{ sql: this.source, args: toArgs(args) }], (options) => {
      const statement = new Statement(this.#client, this.source, options);
      return statement[method](...(args as Value[])) as Promise<T>;
    });
  }

  #read<T>(args: readonly unknown[], send: (statement: Uint8Array) => Promise<T>): Promise<T> {
    const bytes = this.#encode(args);
    const { tracker } = this.#options;
    this.#client.checkOpen(this.#options);
    if (tracker === undefined) return send(bytes);
    return this.#client.operation(this.#options, () => {
      return tracker.track("read", (call) => send(call.encode(bytes, "statement")));
    });
  }

  #encode(args: readonly unknown[]): Uint8Array {
    const statement = { sql: this.source, args: toArgs(args) };
    return encodeStatement(statement, this.#client.requestLimits);
  }

  #encodeWrite(args: readonly unknown[]): Uint8Array {
    const statement = { sql: this.source, args: toArgs(args) };
    return encodeBatch([statement], this.#client.requestLimits);
  }

  async #firstWrittenRow(args: readonly unknown[]): Promise<R | undefined> {
    const [row] = await this.#writtenRows(args);
    return row;
  }

  async #writtenRows(args: readonly unknown[]): Promise<R[]> {
    const response = await this.#client.write(this.#encodeWrite(args), this.#options);
    // The caller declares the type of the rows; it is not checked.
    return decodeOnly(response, this.#options).rows as unknown as R[];
  }

  /** Whether the leader must execute it. @throws BalsaError REFUSED for a write that returns no rows */
  #isWrite(method: string): boolean {
    this.#route ??= routeOf(this.source);
    if (this.#route === "read") return false;
    if (this.#route === "returning") return true;
    const message = `this statement writes and returns no rows: use run() instead of ${method}(), or add RETURNING`;
    throw new BalsaError("REFUSED", message);
  }
}

/** Iterates over a result that arrives as a whole. Requests it at the first `next`. */
export function iterateResult<R extends object>(
  request: () => Promise<StatementResult<R>>,
): RowIterator<R> {
  async function* generate(): AsyncIterableIterator<R> {
    const { columns, types, rows } = await request();
    Object.assign(iterator, { columns, types });
    yield* rows;
  }
  const iterator = Object.assign(generate(), { served: null, columns: [], types: [] });
  return iterator;
}

/** The result of an executed request of one statement. */
function decodeOnly(response: WriteResponse, options: ResolvedCallOptions): StatementResult {
  const [result] = decodeResults(response, options);
  if (result === undefined) throw new BalsaError("PROTOCOL", "an answer without a result");
  return result;
}

/** The result of a script: its changes are those of all statements, its rowid that of the last insert. */
export function toExecResult(
  results: readonly StatementResult[],
  index: number,
  { integers }: ResolvedCallOptions,
): ExecResult {
  const changes = results.reduce((sum, result) => sum + result.changes, 0);
  const lastInsertRowid = results.at(-1)?.lastInsertRowid ?? (integers === "bigint" ? 0n : 0);
  return { changes, lastInsertRowid, index, results };
}

/** The results of an executed request, a statement each. */
export function decodeResults(
  response: WriteResponse,
  options: ResolvedCallOptions,
): DecodedResult[] {
  try {
    return decodeBatchResult(response.result, options.integers, options.raw, response.rowidBefore);
  } catch (error) {
    if (!(error instanceof BalsaError)) throw error;
    // The write was applied; only its result cannot be returned in the requested form.
    const { code, message, facts } = error;
    throw new BalsaError(code, message, { outcome: "applied", facts, cause: error });
  }
}
