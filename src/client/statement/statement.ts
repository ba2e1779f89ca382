/**
 * Prepared statements with async versions of better-sqlite3's methods. Nodes keep no statement
 * state between executions.
 */

import { checkSource, type Given, refuseOff, toArgs } from "../../model/args.ts";
import { BalsaError } from "../../model/errors.ts";
import {
  type ColumnDefinition,
  type ExecResult,
  firstValue,
  plucked,
  type RunResult,
  type StatementResult,
} from "../../model/result.ts";
import { routeOf, type StatementRoute } from "../../model/statement-route.ts";
import type { Row, Value } from "../../model/value.ts";
import { type DecodedResult, decodeBatchResult } from "../../wire/result-codec.ts";
import {
  encodeBatch,
  encodeStatement,
  type WantedRows,
  withConnection,
} from "../../wire/statement-codec.ts";
import type { Served } from "../call/served.ts";
import type { Client, WriteResponse } from "../core/client.ts";
import {
  type CallOptions,
  type ResolvedCallOptions,
  resolveCallOptions,
} from "../options/options.ts";
import { observe, observeIterator, shouldObserve } from "../tracking/diagnostics.ts";
import { withRowid } from "../tracking/rowids.ts";
import { type WatchResult, watchQuery } from "./watch.ts";

/** Result of any statement. */
export interface QueryResult<R> extends RunResult {
  /** Names of the columns, in order; empty if the statement returns no rows. */
  readonly columns: readonly string[];
  /**
   * Declared type of each column, such as "DATETIME"; null for an expression and for a column
   * without a type.
   */
  readonly types: readonly (string | null)[];
  readonly rows: R[];
  /** ID of the node that served a read, or null for a write. */
  readonly node: number | null;
  /** The replication lag of a read (see `Served.lagMs`), or null for a write. */
  readonly lagMs: number | null;
}

/** An async iterator over the rows of a result. */
export interface RowIterator<R> extends AsyncIterableIterator<R> {
  /** The column names, in order. Available once the first row has arrived. */
  readonly columns: readonly string[];
  /** The declared column types, as in `QueryResult`. Available once the first row has arrived. */
  readonly types: readonly (string | null)[];
  /**
   * Which node is serving the rows and how fresh they are. Null before the first row, for a write,
   * and in a transaction.
   */
  readonly served: Served | null;
}

/**
 * A prepared SQL statement. Pass parameters by position, as in `run(1, "a")` or `run([1, "a"])`, or
 * by name, as in `run({ id: 1 })`.
 *
 * Every call can fail with a `SqlError`, which means that SQLite rejected the statement and nothing
 * took effect, or with a `BalsaError`, which means that the request could not be served. For a
 * write, the error's `outcome` indicates whether it was applied.
 */
export class Statement<R = Row> {
  /** The text of the statement. */
  readonly source: string;
  readonly #client: Client;
  readonly #options: ResolvedCallOptions;
  #route: StatementRoute | null = null;

  /** Created by `Database.prepare`. @internal */
  constructor(client: Client, source: string, options: ResolvedCallOptions) {
    checkSource(source);
    this.source = source;
    this.#client = client;
    this.#options = options;
  }

  /**
   * Returns a copy of the statement with different options.
   *
   * @throws BalsaError INVALID_ARGUMENT if an option is invalid
   * @example
   * const cities = await db
   *   .prepare<City>("SELECT * FROM city")
   *   .with({ consistency: "stale" })
   *   .all();
   */
  with(options: CallOptions): Statement<R> {
    const resolved = resolveCallOptions(this.#options, options);
    return this.constructor === PluckedStatement
      ? new PluckedStatement<R>(this.#client, this.source, { ...resolved, raw: true })
      : new Statement<R>(this.#client, this.source, resolved);
  }

  /**
   * Returns a copy of the statement whose rows are arrays of values, which preserves columns with
   * duplicate names.
   *
   * @example
   * const rows = await db.prepare("SELECT id, name FROM city").raw().all();
   * // [[1, "Faro"], [2, "Porto"]]
   */
  raw<V = Value[]>(isOn?: true): Statement<V> {
    refuseOff(isOn);
    return new Statement<V>(this.#client, this.source, { ...this.#options, raw: true });
  }

  /**
   * Returns a copy of the statement whose rows are the values of the first column.
   *
   * @example
   * const names = await db.prepare("SELECT name FROM city").pluck<string>().all();
   * // ["Faro", "Porto"]
   */
  pluck<V = Value>(isOn?: true): Statement<V> {
    refuseOff(isOn);
    return new PluckedStatement<V>(this.#client, this.source, { ...this.#options, raw: true });
  }

  /**
   * Returns a copy of the statement that returns every integer as a bigint. By default, only those
   * beyond 2^53 are bigints.
   *
   * @example
   * const row = await db.prepare("SELECT 1 AS n").safeIntegers().get(); // { n: 1n }
   */
  safeIntegers(isOn?: true): Statement<R> {
    refuseOff(isOn);
    return this.with({ integers: "bigint" });
  }

  /**
   * Executes the statement exactly once, through the leader, and returns the number of changed
   * rows. Result rows are discarded.
   *
   * @throws SqlError if SQLite rejects the statement, for example with SQLITE_CONSTRAINT_UNIQUE
   * @throws BalsaError INVALID_ARGUMENT if the arguments do not match the parameters; REFUSED if
   *   the statement is not allowed; DEADLINE_EXCEEDED if there is no result within `deadlineMs`
   *   (default 10,000); or another code listed in docs/API.md. `outcome` indicates whether a write
   *   was applied.
   * @example
   * const { lastInsertRowid } = await db
   *   .prepare("INSERT INTO city (name, country) VALUES (?, ?)")
   *   .run("Faro", "PT");
   */
  async run<N>(...args: Given<N>): Promise<RunResult> {
    if (shouldObserve(this.#options)) return await this.#observe("run", args);
    const response = await this.#client.write(this.#encodeWrite(args), this.#options);
    const { changes, lastInsertRowid } = decodeOnly(response, this.#options);
    return { changes, lastInsertRowid, index: response.index };
  }

  /**
   * Returns the first row, or undefined if there is none. A write must have a RETURNING clause.
   *
   * @throws the same errors as `run`, and BalsaError REFUSED for a write without RETURNING
   * @example
   * const city = await db.prepare<City>("SELECT * FROM city WHERE id = ?").get(id);
   */
  get<N>(...args: Given<N>): Promise<R | undefined> {
    if (shouldObserve(this.#options)) return this.#observe("get", args);
    // This method is not async because most reads take this path, and an extra promise would make
    // it 10% slower.
    try {
      if (this.#isWrite("get")) return this.#firstWrittenRow(args);
      const row = this.#read(args, "first", (bytes) =>
        this.#client.readFirst(bytes, this.#options),
      );
      // The caller declares the type of the row; it is not checked.
      return row as Promise<object | undefined> as Promise<R | undefined>;
    } catch (error) {
      return Promise.reject(error);
    }
  }

  /**
   * Returns all rows. A write must have a RETURNING clause. Use `iterate` for large results.
   *
   * @throws the same errors as `get`, and BalsaError LIMIT_EXCEEDED if the result exceeds
   *   `limits.resultBytes` (default 64 MiB)
   * @example
   * const cities = await db
   *   .prepare<City>("SELECT * FROM city WHERE country = :country")
   *   .all({ country: "PT" });
   */
  async all<N>(...args: Given<N>): Promise<R[]> {
    if (shouldObserve(this.#options)) return await this.#observe("all", args);
    if (this.#isWrite("all")) return await this.#writtenRows(args);
    const rows = await this.#read(
      args,
      "all",
      (bytes) => this.#client.read(bytes, this.#options).promise,
    );
    return rows as R[];
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes. For a read, the result also
   * identifies the node that served it and how fresh the data is.
   *
   * @throws the same errors as `run`, and BalsaError LIMIT_EXCEEDED as for `all`
   * @example
   * const { columns, rows, node, lagMs } = await db
   *   .prepare("SELECT * FROM city")
   *   .with({ consistency: "stale" })
   *   .query();
   */
  async query<N>(...args: Given<N>): Promise<QueryResult<R>> {
    if (shouldObserve(this.#options)) return await this.#observe("query", args);
    if (routeOf(this.source) !== "read") {
      const response = await this.#client.write(this.#encodeWrite(args), this.#options);
      const { index } = response;
      const result = decodeOnly(response, this.#options);
      return { ...result, rows: result.rows as unknown as R[], index, node: null, lagMs: null };
    }
    return this.#read(args, "all", async (bytes) => {
      const call = this.#client.read(bytes, this.#options);
      const rows = (await call.promise) as R[];
      if (call.served === null)
        throw new BalsaError(
          "PROTOCOL",
          "the response does not identify the node that served the rows",
        );
      const { columns, types } = call;
      return { columns, types, rows, changes: 0, lastInsertRowid: 0, ...call.served };
    });
  }

  /**
   * Streams the rows, with the node reading a few chunks ahead of the consumer. Breaking out of the
   * loop ends the read. All rows come from one snapshot. The iterator can be consumed only once.
   *
   * @throws the same errors as `get`, including during iteration
   * @throws BalsaError SNAPSHOT_TOO_OLD if the snapshot is held for too long; UNAVAILABLE if the
   *   connection breaks after the first row
   * @example
   * for await (const city of db.prepare<City>("SELECT * FROM city").iterate())
   *   console.log(city.name);
   */
  iterate<N>(...args: Given<N>): RowIterator<R> {
    const statements = [{ sql: this.source, args: toArgs(args) }];
    return observeIterator(this.#options, "iterate", statements, (options) => {
      return new Statement<R>(this.#client, this.source, options).#iterate<N>(args);
    });
  }

  #iterate<N>(args: Given<N>): RowIterator<R> {
    if (this.#isWrite("iterate")) return iterateResult(() => this.query(...args));
    const bytes = this.#encode(args, "stream");
    const state = this.#options.tracker?.state;
    const statement = state === undefined ? bytes : withConnection(bytes, "statement", state);
    const rows = this.#client.stream(statement, this.#options);
    return rows as RowIterator<unknown> as RowIterator<R>;
  }

  /**
   * Yields the query's current result, and a new result whenever it changes. Results never go back
   * in time, and a slow consumer skips to the latest one. The watch ends when you leave the loop,
   * call `return()` or close the database.
   *
   * @throws BalsaError REFUSED if the statement writes
   * @throws the same errors as `all` during iteration, which end the watch. After the first result,
   *   timeouts and overload are retried for a minute first. BalsaError CANCELLED if `signal`
   *   aborts; LIMIT_EXCEEDED if the user has too many watches
   * @example
   * for await (const { rows } of db
   *   .prepare<City>("SELECT * FROM city WHERE country = ?")
   *   .watch("PT"))
   *   console.log(rows);
   */
  watch<N>(...args: Given<N>): AsyncIterableIterator<WatchResult<R>> {
    if (routeOf(this.source) !== "read") {
      throw new BalsaError("REFUSED", "this statement writes, and only a query can be watched");
    }
    const statement = { sql: this.source, args: toArgs(args) };
    const results = watchQuery(this.#client, statement, this.#options);
    // The caller declares the type of the rows; it is not checked.
    return results as AsyncIterableIterator<unknown> as AsyncIterableIterator<WatchResult<R>>;
  }

  /**
   * Returns the result columns, as in better-sqlite3, or an empty array if the statement returns no
   * rows. A node compiles the statement but does not execute it.
   *
   * @throws SqlError if the statement does not compile; BalsaError for the same reasons as a read
   * @example
   * const [born] = await db.prepare("SELECT born AS day FROM person").columns();
   * // { name: "day", column: "born", table: "person", database: "main", type: "DATE" }
   */
  columns(): Promise<ColumnDefinition[]> {
    const options = { ...this.#options, raw: false };
    return new Statement<ColumnDefinition>(this.#client, `DESCRIBE ${this.source}`, options).all();
  }

  /** This is a separate method so that a call without subscribers does not allocate a closure. */
  #observe<T>(method: "run" | "get" | "all" | "query", args: readonly unknown[]): Promise<T> {
    return observe(this.#options, method, [{ sql: this.source, args: toArgs(args) }], (options) => {
      const statement = new Statement(this.#client, this.source, options);
      return statement[method](...(args as Value[])) as Promise<T>;
    });
  }

  #read<T>(
    args: readonly unknown[],
    wanted: WantedRows,
    send: (statement: Uint8Array) => Promise<T>,
  ): Promise<T> {
    const bytes = this.#encode(args, wanted);
    const { tracker } = this.#options;
    this.#client.checkOpen(this.#options);
    if (tracker === undefined) return send(bytes);
    return this.#client.operation(this.#options, () => {
      return tracker.track("read", (call) => send(call.encode(bytes, "statement")));
    });
  }

  #encode(args: readonly unknown[], wanted: WantedRows): Uint8Array {
    const statement = { sql: this.source, args: toArgs(args) };
    return encodeStatement(statement, this.#client.requestLimits, wanted);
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

  /**
   * Whether the leader must execute the statement.
   * @throws BalsaError REFUSED for a write that returns no rows
   */
  #isWrite(method: string): boolean {
    this.#route ??= routeOf(this.source);
    if (this.#route === "read") return false;
    if (this.#route === "returning") return true;
    const message = `this statement writes and returns no rows: use run() instead of ${method}(), or add RETURNING`;
    throw new BalsaError("REFUSED", message);
  }
}

/**
 * A statement that reads raw rows and returns their first values. As a subclass, it adds no cost to
 * other statements.
 */
class PluckedStatement<V> extends Statement<V> {
  override async get<N>(...args: Given<N>): Promise<V | undefined> {
    return firstValue<V>(await super.get<N>(...args));
  }

  override async all<N>(...args: Given<N>): Promise<V[]> {
    return (await super.all<N>(...args)).map(firstValue<V>);
  }

  override async query<N>(...args: Given<N>): Promise<QueryResult<V>> {
    return plucked(await super.query<N>(...args));
  }

  override iterate<N>(...args: Given<N>): RowIterator<V> {
    return mapInPlace(super.iterate<N>(...args), firstValue<V>);
  }

  override watch<N>(...args: Given<N>): AsyncIterableIterator<WatchResult<V>> {
    return mapInPlace(super.watch<N>(...args), plucked<WatchResult<V>>);
  }
}

/** Maps an iterator's values, and keeps its other members. */
function mapInPlace<T, I extends AsyncIterator<T>>(iterator: I, map: (value: T) => T): I {
  const next = iterator.next.bind(iterator);
  iterator.next = async () => {
    const result = await next();
    return result.done === true ? result : { done: false, value: map(result.value) };
  };
  return iterator;
}

/**
 * Iterates over a result that arrives in one piece. The request is sent on the first call to
 * `next`.
 */
export function iterateResult<R>(request: () => Promise<StatementResult<R>>): RowIterator<R> {
  async function* generate(): AsyncIterableIterator<R> {
    const { columns, types, rows } = await request();
    Object.assign(iterator, { columns, types });
    yield* rows;
  }
  const iterator = Object.assign(generate(), { served: null, columns: [], types: [] });
  return iterator;
}

/** Decodes the result of a single-statement request. */
function decodeOnly(response: WriteResponse, options: ResolvedCallOptions): StatementResult {
  const [result] = decodeResults(response, options);
  if (result === undefined) throw new BalsaError("PROTOCOL", "the response contains no result");
  return result;
}

/**
 * Builds the result of a script from the total changes of its statements and the rowid of the last
 * insert.
 */
export function toExecResult(
  results: readonly StatementResult[],
  index: number,
  { integers }: ResolvedCallOptions,
): ExecResult {
  const changes = results.reduce((sum, result) => sum + result.changes, 0);
  const last = results.at(-1) ?? { lastInsertRowid: integers === "bigint" ? 0n : 0 };
  const result: ExecResult = { changes, lastInsertRowid: 0, index, results };
  return withRowid(result, "lastInsertRowid", last);
}

/** Decodes a response into one result per statement. */
export function decodeResults(
  response: WriteResponse,
  options: ResolvedCallOptions,
): DecodedResult[] {
  try {
    return decodeBatchResult(response.result, options.integers, options.raw, response.rowidBefore);
  } catch (error) {
    if (!(error instanceof BalsaError)) throw error;
    // The write was applied, but its result cannot be returned in the requested form.
    const { code, message, facts } = error;
    throw new BalsaError(code, message, { outcome: "applied", facts, cause: error });
  }
}
