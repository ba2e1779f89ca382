/** Synchronous, in-process reads of the node's database file, as fast as using better-sqlite3 directly. */

import { types } from "node:util";
import { type CallMethod, hasSubscribers, ObservedCall } from "../client/diagnostics.ts";
import { bindArguments } from "../engine/statement/prepared-statement.ts";
import { type ReadingText, readingText } from "../engine/statement/read-only-statement.ts";
import { BalsaError, withSql } from "../model/errors.ts";
import type { ColumnDefinition, RowShape, StatementResult } from "../model/result.ts";
import { type SyncExecutor, SyncQuery, SyncStatement } from "../model/sync-statement.ts";
import type { TemplateValue } from "../model/template.ts";
import type { Args, Row } from "../model/value.ts";
import { decodeStatement, encodeStatement } from "../wire/statement-codec.ts";
import { type LocalFile, localFailure, type Prepared } from "./local-file.ts";
import { inUtc } from "./time-zone.ts";

const PREPARED_MAX = 500;

/** A read-only view of the node's local database file. See `EmbeddedNode.local`. */
export class LocalDatabase {
  readonly #file: LocalFile;
  readonly #statements = new Map<string, SyncStatement<unknown>>();

  /** Use `EmbeddedNode.local` instead of calling this constructor. @internal */
  constructor(file: LocalFile) {
    this.#file = file;
  }

  /**
   * Prepares a read-only statement. Statements are cached by their SQL text.
   *
   * Executing it fails with REFUSED if it writes; with UNAVAILABLE if the node has not caught up since it joined
   * its cluster, or has not applied a write from `node.db`; and with CLOSED after the node is closed.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * const byId = node.local.prepare<City>("SELECT * FROM city WHERE id = ?");
   * const city = byId.get(id);
   */
  prepare<R = Row>(sql: string): SyncStatement<R> {
    let statement = this.#statements.get(sql);
    if (statement === undefined) {
      const executors: { [shape: string]: LocalExecutor } = {};
      statement = new SyncStatement(sql, (shape) => {
        const key = shape.mode + shape.integers;
        executors[key] ??= new LocalExecutor(this.#file, sql, shape);
        return executors[key];
      });
      if (this.#statements.size >= PREPARED_MAX) this.#statements.clear();
      this.#statements.set(sql, statement);
    }
    return statement as SyncStatement<R>;
  }

  /**
   * Builds a query from a tagged template, like `db.sql`.
   * @throws the same errors as `db.sql`
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  readonly sql = <R = Row>(
    strings: TemplateStringsArray,
    ...values: readonly TemplateValue[]
  ): SyncQuery<R> => new SyncQuery(strings, values, (sql) => this.prepare<R>(sql));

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

/** Executes a statement on the local file, with the client's rules for parameters and integers. */
class LocalExecutor implements SyncExecutor {
  readonly #file: LocalFile;
  readonly #sql: string;
  readonly #shape: RowShape;
  readonly #toRow: (row: unknown) => unknown;
  #text: ReadingText | null = null;
  /** The compiled statement, and the connection and schema version that it belongs to. */
  #compiled: { readonly schema: object; readonly prepared: Prepared } | null = null;

  constructor(file: LocalFile, sql: string, shape: RowShape) {
    this.#file = file;
    this.#sql = sql;
    this.#shape = shape;
    this.#toRow = shape.integers === "bigint" ? (row) => row : NARROW[shape.mode];
  }

  get(args: Args): unknown {
    const row = this.#read("local.get", args, () => this.#current().get(...this.#bind(args)));
    return row === undefined ? row : this.#toRow(row);
  }

  all(args: Args): unknown[] {
    return this.#read("local.all", args, () => this.#rows(args));
  }

  query(args: Args): StatementResult<unknown> {
    return this.#read("local.all", args, () => {
      const columns = this.#current().columns();
      return {
        columns: columns.map(({ name }) => name),
        types: columns.map(({ type }) => type),
        rows: this.#rows(args),
        changes: 0,
        lastInsertRowid: 0,
      };
    });
  }

  iterate(args: Args): IterableIterator<unknown> {
    const call = this.#start("local.iterate", args);
    try {
      this.#file.onRead();
      this.#file.connect();
      // Use a separate statement, so that this one can still run while the iterator is open.
      return new LocalRows(
        this.#compile().iterate(...this.#bind(args)),
        this.#toRow,
        this.#sql,
        call,
      );
    } catch (error) {
      return fail(error, this.#sql, call);
    }
  }

  columns(): ColumnDefinition[] {
    return this.#file.query(() => this.#current().columns());
  }

  #rows(args: Args): unknown[] {
    return this.#current()
      .all(...this.#bind(args))
      .map(this.#toRow);
  }

  #read<T>(method: CallMethod, args: Args, read: () => T): T {
    const call = this.#start(method, args);
    try {
      return inUtc(() => this.#file.query(read));
    } catch (error) {
      return fail(error, this.#sql, call);
    } finally {
      call?.end();
    }
  }

  /** Publishes the start of a call, if there are subscribers. */
  #start(method: CallMethod, args: Args): ObservedCall | undefined {
    if (!hasSubscribers()) return undefined;
    const call = new ObservedCall(method, [{ sql: this.#sql, args }]);
    call.start();
    return call;
  }

  /** Validates and converts the values by encoding them, as the client does. */
  #bind(args: Args): readonly unknown[] {
    this.#text ??= readingText(this.#sql);
    // The encoder needs the text only for parameters such as $1.
    const sql = this.#text.shape.parameters.plain ? "?" : this.#sql;
    return bindArguments(this.#text, decodeStatement(encodeStatement({ sql, args })).args);
  }

  #current(): Prepared {
    const { schema } = this.#file;
    if (this.#compiled?.schema !== schema) this.#compiled = { schema, prepared: this.#compile() };
    return this.#compiled.prepared;
  }

  #compile(): Prepared {
    const { mode } = this.#shape;
    return this.#file.prepare(this.#sql, {
      pluck: mode === "pluck",
      raw: mode === "raw",
      safeIntegers: true,
    });
  }
}

/** Converts a bigint to a number if that is exact. */
function narrow(value: unknown): unknown {
  if (typeof value !== "bigint") return value;
  const number = Number(value);
  return Number.isSafeInteger(number) ? number : value;
}

/** Applies `narrow` to a row of each shape. */
const NARROW = {
  pluck: narrow,
  raw: (row: unknown) => (row as unknown[]).map(narrow),
  object(row: unknown) {
    const values = row as Record<string, unknown>;
    for (const name in values)
      if (typeof values[name] === "bigint") values[name] = narrow(values[name]);
    return values;
  },
};

/** Converts an error, publishes it to subscribers, and throws it. */
function fail(cause: unknown, sql: string, call: ObservedCall | undefined): never {
  const error = withSql(localFailure(cause), sql);
  call?.fail(error);
  throw error;
}

/** Wraps a row iterator to convert its rows and errors, and publish the end of the call. */
class LocalRows<R> implements IterableIterator<R> {
  readonly #rows: IterableIterator<R>;
  readonly #toRow: (row: R) => R;
  readonly #sql: string;
  readonly #call: ObservedCall | undefined;

  constructor(
    rows: IterableIterator<R>,
    toRow: (row: R) => R,
    sql: string,
    call: ObservedCall | undefined,
  ) {
    this.#rows = rows;
    this.#toRow = toRow;
    this.#sql = sql;
    this.#call = call;
  }

  [Symbol.iterator](): this {
    return this;
  }

  next(): IteratorResult<R> {
    try {
      const result = inUtc(() => this.#rows.next());
      if (result.done === true) this.#call?.end();
      else result.value = this.#toRow(result.value);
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
