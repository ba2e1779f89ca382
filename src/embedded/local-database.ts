/** Synchronous reads of the node's database file in the app's own process, as fast as better-sqlite3 itself. */

import { types } from "node:util";
import { type Given, toArgs } from "../client/args.ts";
import { type CallMethod, hasSubscribers, ObservedCall } from "../client/diagnostics.ts";
import { BalsaError, withSql } from "../model/errors.ts";
import type { ColumnDefinition } from "../model/result.ts";
import { refuseArguments, SqlFragment, type TemplateValue } from "../model/template.ts";
import { type Args, type BindValue, Real, type Row } from "../model/value.ts";
import { type LocalFile, localFailure, type Prepared, type RowFormat } from "./local-file.ts";

const PREPARED_MAX = 500;
const ROWS: RowFormat = { pluck: false, raw: false, safeIntegers: false };

/** A read-only view of the node's own file; see `EmbeddedNode.local`. */
export class LocalDatabase {
  readonly #file: LocalFile;
  readonly #statements = new Map<string, LocalStatement<object>>();

  /** Made by `openNode`. */
  constructor(file: LocalFile) {
    this.#file = file;
  }

  /**
   * Prepares a statement that reads. The same text gives the same object.
   *
   * Refused as on a node: statements that write, Balsa's own tables, and pragmas that change the connection.
   *
   * @throws BalsaError REFUSED, which says why; INVALID_ARGUMENT for another number of statements; UNAVAILABLE while this
   *   node has no database yet, or lacks a write of `node.db`; CLOSED after the node was closed; SqlError if it does not parse.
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
   * A read with its values, as `db.sql`. @throws as `db.sql`; its methods throw as `prepare`.
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  readonly sql = <R extends object = Row>(
    strings: TemplateStringsArray,
    ...values: readonly TemplateValue[]
  ): LocalQuery<R> => new LocalQuery<R>(strings, values, this);

  /**
   * The log index of the data that is read here: now, or of the transaction. It includes each write whose `RunResult.index` is
   * not higher. As `atLeast` of a session read, it makes sure that the read sees no older data.
   *
   * @throws BalsaError UNAVAILABLE or CLOSED, as `prepare`.
   */
  get index(): number {
    return this.#file.appliedIndex();
  }

  /**
   * Runs the function, which must not be async, in one snapshot. It blocks no writer.
   *
   * @throws BalsaError INVALID_ARGUMENT for an async function, or while an iterator is open; what the function throws.
   */
  transaction<T>(read: () => T): T {
    return this.#file.transaction(() => {
      const result = read();
      if (!types.isPromise(result)) return result;
      result.catch(() => undefined);
      throw new BalsaError("INVALID_ARGUMENT", "the function of node.local.transaction is async");
    });
  }
}

/** What `node.local.sql` returns: a statement with its values, and methods of `LocalStatement` without arguments. */
export class LocalQuery<R extends object = Row> extends SqlFragment {
  readonly #local: LocalDatabase;

  /** Made by `LocalDatabase.sql`. */
  constructor(
    strings: TemplateStringsArray,
    values: readonly TemplateValue[],
    local: LocalDatabase,
  ) {
    super(strings, values);
    this.#local = local;
  }

  get(...none: readonly never[]): R | undefined {
    return this.#statement(none).get(this.args);
  }

  all(...none: readonly never[]): R[] {
    return this.#statement(none).all(this.args);
  }

  iterate(...none: readonly never[]): IterableIterator<R> {
    return this.#statement(none).iterate(this.args);
  }

  #statement(given: readonly unknown[]): LocalStatement<R> {
    refuseArguments(given);
    return this.#local.prepare<R>(this.sql);
  }
}

/** A prepared statement on a node's own file, with better-sqlite3's methods. */
export class LocalStatement<R extends object = Row> {
  /** The text of the statement. */
  readonly source: string;
  readonly #form: RowFormat;
  readonly #file: LocalFile;
  /** The connection and schema for which `#prepared` was prepared. */
  #schema: object;
  #prepared: Prepared;

  /** Made by `LocalDatabase.prepare`. */
  constructor(file: LocalFile, source: string, form: RowFormat) {
    this.source = source;
    this.#form = form;
    this.#file = file;
    file.connect();
    this.#schema = file.schema;
    try {
      this.#prepared = file.prepare(source, form);
    } catch (error) {
      throw withSql(error, source);
    }
  }

  /**
   * The first row, or undefined if there is none.
   *
   * @throws BalsaError INVALID_ARGUMENT if the parameters do not fit; SqlError.
   */
  get<N>(...args: Given<N>): R | undefined {
    const call = this.#start("local.get", args);
    try {
      return this.#file.query(() => this.#current().get(...ready(args))) as R | undefined;
    } catch (error) {
      return fail(error, this.source, call);
    } finally {
      call?.end();
    }
  }

  /** All rows. @throws as `get`. */
  all<N>(...args: Given<N>): R[] {
    const call = this.#start("local.all", args);
    try {
      return this.#file.query(() => this.#current().all(...ready(args))) as R[];
    } catch (error) {
      return fail(error, this.source, call);
    } finally {
      call?.end();
    }
  }

  /**
   * Iterates over the rows. An open iterator keeps its snapshot, so the node's WAL grows: do not leave one open.
   * @throws as `get`, also during the iteration.
   */
  iterate<N>(...args: Given<N>): IterableIterator<R> {
    const call = this.#start("local.iterate", args);
    try {
      this.#file.connect();
      // A separate statement, so that this one can be executed while the iterator is open.
      const rows = this.#file.prepare(this.source, this.#form).iterate(...ready(args));
      return new LocalRows(rows as IterableIterator<R>, this.source, call);
    } catch (error) {
      return fail(error, this.source, call);
    }
  }

  /** The columns of its result, as `Statement.columns`. @throws SqlError if it no longer fits the schema. */
  columns(): ColumnDefinition[] {
    return this.#file.query(() => this.#current().columns());
  }

  /** The same statement, giving only the first column of each row. */
  pluck(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#form, pluck: true });
  }

  /** The same statement, giving each row as an array. */
  raw(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#form, raw: true });
  }

  /** The same statement, giving every INTEGER as a bigint; else those beyond 2^53 lose their last digits. */
  safeIntegers(): LocalStatement<R> {
    return new LocalStatement<R>(this.#file, this.source, { ...this.#form, safeIntegers: true });
  }

  /** Publishes the start of a call, if there are subscribers. */
  #start(method: CallMethod, args: readonly unknown[]): ObservedCall | undefined {
    if (!hasSubscribers()) return undefined;
    const call = new ObservedCall(method, [{ sql: this.source, args: toArgs([...args]) }]);
    call.start();
    return call;
  }

  #current(): Prepared {
    const { schema } = this.#file;
    if (schema !== this.#schema) {
      this.#prepared = this.#file.prepare(this.source, this.#form);
      this.#schema = schema;
    }
    return this.#prepared;
  }
}

/** Converts an error, ends the call with it, and throws it. */
function fail(cause: unknown, sql: string, call: ObservedCall | undefined): never {
  const error = withSql(localFailure(cause), sql);
  call?.fail(error);
  throw error;
}

/** Converts the errors of an iterator, and publishes its end. */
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
function ready(given: readonly unknown[]): readonly unknown[] {
  const args = given as unknown[];
  for (let at = 0; at < args.length; at += 1) args[at] = bound(args[at] as BindValue | Args);
  return args;
}

/** Binds integral numbers as INTEGER, as the client does; better-sqlite3 alone would bind them as REAL. */
function bound(given: BindValue | Args): unknown {
  if (typeof given === "number") return Number.isSafeInteger(given) ? BigInt(given) : given;
  if (typeof given === "boolean") return given ? 1n : 0n;
  if (typeof given !== "object" || given === null || ArrayBuffer.isView(given)) return given;
  if (given instanceof Real) return given.value;
  if (types.isDate(given)) return given.toISOString();
  if (Array.isArray(given)) return given.map(bound);
  return Object.fromEntries(Object.entries(given).map(([name, value]) => [name, bound(value)]));
}
