/** Synchronous, in-process reads of the node's database file, as fast as using better-sqlite3 directly. */

import { types } from "node:util";
import { type Given, toBinding } from "../client/args.ts";
import { type CallMethod, hasSubscribers, ObservedCall } from "../client/diagnostics.ts";
import { byNumber, mayBeNumbered, toArgs } from "../model/args.ts";
import { BalsaError, withSql } from "../model/errors.ts";
import type { ColumnDefinition } from "../model/result.ts";
import { refuseArguments, SqlFragment, type TemplateValue } from "../model/template.ts";
import type { Args, BindValue, Row } from "../model/value.ts";
import { type LocalFile, localFailure, type Prepared, type RowFormat } from "./local-file.ts";

const PREPARED_MAX = 500;
const ROWS: RowFormat = { pluck: false, raw: false, safeIntegers: false };

/** A read-only view of the node's local database file. See `EmbeddedNode.local`. */
export class LocalDatabase {
  readonly #file: LocalFile;
  readonly #statements = new Map<string, LocalStatement<object>>();

  /** Use `EmbeddedNode.local` instead of calling this constructor. @internal */
  constructor(file: LocalFile) {
    this.#file = file;
  }

  /**
   * Prepares a read-only statement. Statements are cached by their SQL text.
   *
   * Writes, access to Balsa's internal tables, and pragmas that modify the connection are rejected, as they are on a node.
   *
   * @throws BalsaError REFUSED if the statement is not allowed; INVALID_ARGUMENT unless `sql` is exactly one statement;
   * UNAVAILABLE if the node has no database yet or has not applied a write from `node.db`; CLOSED after the node is closed
   * @throws SqlError if SQLite cannot prepare the statement
   * @example
   * const byId = node.local.prepare<City>("SELECT * FROM city WHERE id = ?");
   * const city = byId.get(id);
   */
  prepare<R extends object = Row>(sql: string): LocalStatement<R> {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      statement = new LocalStatement<object>(this.#file, sql, ROWS);
      if (this.#statements.size >= PREPARED_MAX) this.#statements.clear();
      this.#statements.set(sql, statement);
    }
    return statement as LocalStatement<R>;
  }

  /**
   * Builds a query from a tagged template, like `db.sql`.
   * @throws the same errors as `db.sql`. The query's methods throw the same errors as `prepare`.
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  readonly sql = <R extends object = Row>(
    strings: TemplateStringsArray,
    ...values: readonly TemplateValue[]
  ): LocalQuery<R> => new LocalQuery<R>(strings, values, this);

  /**
   * The log index of the local data, or of the current transaction's snapshot.
   * The data includes every write whose `RunResult.index` is at most this value. Pass it as `atLeast` to a session read to
   * ensure that the read does not return older data.
   *
   * @throws BalsaError UNAVAILABLE or CLOSED, as for `prepare`
   */
  get index(): number {
    return this.#file.appliedIndex();
  }

  /**
   * Runs a synchronous function against a single snapshot, without blocking writes.
   *
   * @throws BalsaError INVALID_ARGUMENT if the function is async or an iterator is open; any error that the function
   * throws
   * @example
   * const { city, streets } = node.local.transaction(() => ({
   *   city: node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get(),
   *   streets: node.local.sql`SELECT * FROM street WHERE city = ${id}`.all(),
   * }));
   */
  transaction<T>(read: () => T): T {
    return this.#file.transaction(() => {
      const result = read();
      if (!types.isPromise(result)) return result;
      result.catch(() => undefined);
      throw new BalsaError(
        "INVALID_ARGUMENT",
        "the function passed to node.local.transaction must not be async",
      );
    });
  }
}

/** A statement with bound values, as returned by `node.local.sql`. Its methods take no arguments. */
export class LocalQuery<R extends object = Row> extends SqlFragment {
  readonly #local: LocalDatabase;

  /** Use `LocalDatabase.sql` instead of calling this constructor. @internal */
  constructor(
    strings: TemplateStringsArray,
    values: readonly TemplateValue[],
    local: LocalDatabase,
  ) {
    super(strings, values);
    this.#local = local;
  }

  /**
   * Returns the first row, or undefined if there are no rows.
   *
   * @throws the same errors as `LocalDatabase.prepare` and `LocalStatement.get`
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  get(...none: readonly never[]): R | undefined {
    return this.#statement(none).get(this.args);
  }

  /**
   * Returns all rows.
   *
   * @throws the same errors as `get`
   * @example
   * const cities = node.local.sql<City>`SELECT * FROM city WHERE country IN (${codes})`.all();
   */
  all(...none: readonly never[]): R[] {
    return this.#statement(none).all(this.args);
  }

  /**
   * Iterates over the rows. See `LocalStatement.iterate`.
   *
   * @throws the same errors as `get`, including during iteration
   * @example
   * for (const city of node.local.sql<City>`SELECT * FROM city`.iterate()) console.log(city.name);
   */
  iterate(...none: readonly never[]): IterableIterator<R> {
    return this.#statement(none).iterate(this.args);
  }

  #statement(given: readonly unknown[]): LocalStatement<R> {
    refuseArguments(given);
    return this.#local.prepare<R>(this.sql);
  }
}

/** A prepared statement on the node's local database file, with the same methods as in better-sqlite3. */
export class LocalStatement<R extends object = Row> {
  /** The SQL text of the statement. */
  readonly source: string;
  readonly #mayBeNumbered: boolean;
  readonly #format: RowFormat;
  readonly #file: LocalFile;
  /** Identifies the connection and schema version that `#prepared` belongs to. */
  #schema: object;
  #prepared: Prepared;

  /** Use `LocalDatabase.prepare` instead of calling this constructor. @internal */
  constructor(file: LocalFile, source: string, format: RowFormat) {
    this.source = source;
    this.#mayBeNumbered = mayBeNumbered(source);
    this.#format = format;
    this.#file = file;
    file.connect();
    this.#schema = file.schema;
    try {
      this.#prepared = file.prepare(source, format);
    } catch (error) {
      throw withSql(error, source);
    }
  }

  /**
   * Returns the first row, or undefined if there are no rows.
   *
   * @throws BalsaError INVALID_ARGUMENT if the arguments do not match the parameters; UNAVAILABLE or CLOSED, as for `prepare`
   * @throws SqlError if the query fails
   * @example
   * const city = node.local.prepare<City>("SELECT * FROM city WHERE id = ?").get(id);
   */
  get<N>(...args: Given<N>): R | undefined {
    const call = this.#start("local.get", args);
    try {
      return this.#file.query(() => this.#current().get(...this.#bind(args))) as R | undefined;
    } catch (error) {
      return fail(error, this.source, call);
    } finally {
      call?.end();
    }
  }

  /**
   * Returns all rows.
   *
   * @throws the same errors as `get`
   * @example
   * const cities = node.local.prepare<City>("SELECT * FROM city WHERE country = :country").all({ country: "PT" });
   */
  all<N>(...args: Given<N>): R[] {
    const call = this.#start("local.all", args);
    try {
      return this.#file.query(() => this.#current().all(...this.#bind(args))) as R[];
    } catch (error) {
      return fail(error, this.source, call);
    } finally {
      call?.end();
    }
  }

  /**
   * Iterates over the rows. Always finish or close the iterator: it holds a snapshot, which makes the node's WAL grow.
   *
   * @throws the same errors as `get`, including during iteration
   * @example
   * for (const city of node.local.prepare<City>("SELECT * FROM city").iterate()) console.log(city.name);
   */
  iterate<N>(...args: Given<N>): IterableIterator<R> {
    const call = this.#start("local.iterate", args);
    try {
      this.#file.connect();
      // Use a separate statement, so that this one can still run while the iterator is open.
      const rows = this.#file.prepare(this.source, this.#format).iterate(...this.#bind(args));
      return new LocalRows(rows as IterableIterator<R>, this.source, call);
    } catch (error) {
      return fail(error, this.source, call);
    }
  }

  /**
   * Describes the result columns, like `Statement.columns`.
   *
   * @throws SqlError if a schema change invalidated the statement
   * @example
   * const names = node.local.prepare("SELECT * FROM city").columns().map(({ name }) => name);
   */
  columns(): ColumnDefinition[] {
    return this.#file.query(() => this.#current().columns());
  }

  /**
   * Returns a copy of the statement that yields only the first column of each row.
   *
   * @throws the same errors as `LocalDatabase.prepare`
   * @example
   * const names = node.local.prepare("SELECT name FROM city").pluck().all(); // ["Faro", "Porto"]
   */
  pluck(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#format, pluck: true });
  }

  /**
   * Returns a copy of the statement that yields each row as an array.
   *
   * @throws the same errors as `LocalDatabase.prepare`
   * @example
   * const rows = node.local.prepare("SELECT id, name FROM city").raw().all(); // [[1, "Faro"], [2, "Porto"]]
   */
  raw(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#format, raw: true });
  }

  /**
   * Returns a copy of the statement that yields integers as bigints. Otherwise, integers above 2^53 lose precision.
   *
   * @throws the same errors as `LocalDatabase.prepare`
   * @example
   * const row = node.local.prepare("SELECT 9007199254740993 AS n").safeIntegers().get(); // { n: 9007199254740993n }
   */
  safeIntegers(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#format, safeIntegers: true });
  }

  /** Publishes the start of a call, if there are subscribers. */
  #start(method: CallMethod, args: readonly unknown[]): ObservedCall | undefined {
    if (!hasSubscribers()) return undefined;
    const call = new ObservedCall(method, [{ sql: this.source, args: toArgs([...args]) }]);
    call.start();
    return call;
  }

  #bind(args: readonly unknown[]): readonly unknown[] {
    return convertArgs(this.#mayBeNumbered ? [byNumber(this.source, toArgs(args))] : args);
  }

  #current(): Prepared {
    const { schema } = this.#file;
    if (schema !== this.#schema) {
      this.#prepared = this.#file.prepare(this.source, this.#format);
      this.#schema = schema;
    }
    return this.#prepared;
  }
}

/** Converts an error, publishes it to subscribers, and throws it. */
function fail(cause: unknown, sql: string, call: ObservedCall | undefined): never {
  const error = withSql(localFailure(cause), sql);
  call?.fail(error);
  throw error;
}

/** Wraps a row iterator to convert its errors and publish the end of the call. */
class LocalRows<R> implements IterableIterator<R> {
  readonly #rows: IterableIterator<R>;
  readonly #sql: string;
  readonly #call: ObservedCall | undefined;

  constructor(rows: IterableIterator<R>, sql: string, call: ObservedCall | undefined) {
    this.#rows = rows;
    this.#sql = sql;
    this.#call = call;
  }

  [Symbol.iterator](): this {
    return this;
  }

  next(): IteratorResult<R> {
    try {
      const result = this.#rows.next();
      if (result.done === true) this.#call?.end();
      return result;
    } catch (error) {
      return fail(error, this.#sql, this.#call);
    }
  }

  return(): IteratorResult<R> {
    this.#rows.return?.();
    this.#call?.end();
    return { value: undefined, done: true };
  }
}

/** Converts the arguments in place. */
function convertArgs(given: readonly unknown[]): readonly unknown[] {
  const args = given as unknown[];
  for (let at = 0; at < args.length; at += 1) args[at] = toBinding(args[at] as BindValue | Args);
  return args;
}
