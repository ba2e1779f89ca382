/**
 * The synchronous form of the client's `Statement` and `Query`, for procedures and `node.local`.
 */

import { checkSource, type Given, refuseOff, toArgs } from "./args.ts";
import type { ColumnDefinition, RowShape, RunResult, StatementResult } from "./result.ts";
import { ONLY_VALUE, refuseArguments, SqlFragment, type TemplateValue } from "./template.ts";
import type { Args, Row, Value } from "./value.ts";

/** Executes one statement, and returns its rows in one shape. */
export interface SyncExecutor {
  get(args: Args): unknown;
  all(args: Args): readonly unknown[];
  query(args: Args): StatementResult<unknown>;
  iterate(args: Args): IterableIterator<unknown>;
  columns(): ColumnDefinition[];
}

const OBJECTS: RowShape = { mode: "object", integers: "auto" };

/**
 * A statement of a procedure or of `node.local`. It is compiled on first use. `R` is not checked at
 * runtime.
 */
export class SyncStatement<R = Row> {
  /** The text of the statement. */
  readonly source: string;
  readonly #shape: RowShape;
  readonly #executorFor: (shape: RowShape) => SyncExecutor;
  readonly #executor: SyncExecutor;

  /** Created by `prepare`. @internal */
  constructor(source: string, executorFor: (shape: RowShape) => SyncExecutor, shape = OBJECTS) {
    checkSource(source);
    this.source = source;
    this.#shape = shape;
    this.#executorFor = executorFor;
    this.#executor = executorFor(shape);
  }

  /**
   * Executes the statement and returns the number of changed rows and the last inserted rowid.
   *
   * @throws SqlError if SQLite rejects the statement. A procedure can catch this error and
   *   continue.
   * @throws BalsaError INVALID_ARGUMENT if the arguments do not match the parameters; REFUSED for a
   *   schema change in a procedure, or any write through `node.local`. A procedure fails even if it
   *   catches this error.
   * @example
   * const remove = (tx: ProcedureTransaction) =>
   *   tx.prepare("DELETE FROM city WHERE id = ?").run(id).changes;
   */
  run<N>(...args: Given<N>): Omit<RunResult, "index"> {
    const { changes, lastInsertRowid } = this.#executor.query(toArgs(args));
    return { changes, lastInsertRowid };
  }

  /**
   * Returns the first row, or undefined if there is none. A write must have a RETURNING clause.
   *
   * @throws the same errors as `run`
   * @example
   * const city = node.local.prepare<City>("SELECT * FROM city").get();
   */
  get<N>(...args: Given<N>): R | undefined {
    return this.#executor.get(toArgs(args)) as R | undefined;
  }

  /**
   * Returns all rows. A write must have a RETURNING clause.
   *
   * @throws the same errors as `run`
   * @example
   * const cities = node.local.prepare<City>("SELECT * FROM city").all();
   */
  all<N>(...args: Given<N>): R[] {
    return this.#executor.all(toArgs(args)) as R[];
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes.
   *
   * @throws the same errors as `run`
   * @example
   * const { columns, rows } = node.local.prepare<City>("SELECT * FROM city").query();
   */
  query<N>(...args: Given<N>): StatementResult<R> {
    return this.#executor.query(toArgs(args)) as StatementResult<R>;
  }

  /**
   * Iterates over the rows. With `node.local`, always finish or close the iterator, because it
   * holds a snapshot.
   *
   * @throws the same errors as `run`
   * @example
   * for (const city of node.local.prepare<City>("SELECT * FROM city").iterate())
   *   console.log(city.name);
   */
  iterate<N>(...args: Given<N>): IterableIterator<R> {
    return this.#executor.iterate(toArgs(args)) as IterableIterator<R>;
  }

  /**
   * Returns the result columns without executing the statement.
   *
   * @throws the same errors as `run`
   * @example
   * const names = node.local.prepare<City>("SELECT * FROM city").columns().map(({ name }) => name);
   */
  columns(): ColumnDefinition[] {
    return this.#executor.columns();
  }

  /**
   * Returns a copy of the statement whose rows are arrays of values, which preserves columns with
   * duplicate names.
   *
   * @example
   * const rows = node.local.prepare("SELECT id, name FROM city").raw().all();
   * // [[1, "Faro"], [2, "Porto"]]
   */
  raw<V = Value[]>(isOn?: true): SyncStatement<V> {
    refuseOff(isOn);
    return this.#with({ mode: "raw" });
  }

  /**
   * Returns a copy of the statement whose rows are the values of the first column.
   *
   * @example
   * const names = node.local.prepare("SELECT name FROM city").pluck<string>().all();
   * // ["Faro", "Porto"]
   */
  pluck<V = Value>(isOn?: true): SyncStatement<V> {
    refuseOff(isOn);
    return this.#with({ mode: "pluck" });
  }

  /**
   * Returns a copy of the statement that returns every integer as a bigint. By default, only those
   * beyond 2^53 are bigints.
   *
   * @example
   * const row = node.local.prepare("SELECT 1 AS n").safeIntegers().get(); // { n: 1n }
   */
  safeIntegers(isOn?: true): SyncStatement<R> {
    refuseOff(isOn);
    return this.#with({ integers: "bigint" });
  }

  #with<V>(change: Partial<RowShape>): SyncStatement<V> {
    return new SyncStatement<V>(this.source, this.#executorFor, { ...this.#shape, ...change });
  }
}

/**
 * A `SyncStatement` with bound values, as returned by the `sql` tag. A method such as `run`
 * executes it, and a procedure fails if it builds a write that it never executes.
 */
export class SyncQuery<R = Row> extends SqlFragment {
  readonly #prepare: (sql: string) => SyncStatement<R>;

  /** Created by `sql`. @internal */
  constructor(
    strings: TemplateStringsArray,
    values: readonly TemplateValue[],
    prepare: (sql: string) => SyncStatement<R>,
  ) {
    super(strings, values);
    this.#prepare = prepare;
  }

  /**
   * Executes the query and returns the number of changed rows and the last inserted rowid.
   *
   * @throws the same errors as `SyncStatement.run`
   * @example
   * const remove = (tx: ProcedureTransaction) =>
   *   tx.sql`DELETE FROM city WHERE id = ${id}`.run().changes;
   */
  run(...none: readonly never[]): Omit<RunResult, "index"> {
    refuseArguments(none);
    return this.#statement.run(this.args);
  }

  /**
   * Returns the first row, or undefined if there is none. A write must have a RETURNING clause.
   *
   * @throws the same errors as `SyncStatement.get`
   * @example
   * const city = node.local.sql<City>`SELECT * FROM city`.get();
   */
  get(...none: readonly never[]): R | undefined {
    refuseArguments(none);
    return this.#statement.get(this.args);
  }

  /**
   * Returns all rows. A write must have a RETURNING clause.
   *
   * @throws the same errors as `SyncStatement.all`
   * @example
   * const cities = node.local.sql<City>`SELECT * FROM city`.all();
   */
  all(...none: readonly never[]): R[] {
    refuseArguments(none);
    return this.#statement.all(this.args);
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes.
   *
   * @throws the same errors as `SyncStatement.query`
   * @example
   * const { columns, rows } = node.local.sql<City>`SELECT * FROM city`.query();
   */
  query(...none: readonly never[]): StatementResult<R> {
    refuseArguments(none);
    return this.#statement.query(this.args);
  }

  /**
   * Iterates over the rows. With `node.local`, always finish or close the iterator, because it
   * holds a snapshot.
   *
   * @throws the same errors as `SyncStatement.iterate`
   * @example
   * for (const city of node.local.sql<City>`SELECT * FROM city`.iterate()) console.log(city.name);
   */
  iterate(...none: readonly never[]): IterableIterator<R> {
    refuseArguments(none);
    return this.#statement.iterate(this.args);
  }

  /**
   * Returns the result columns without executing the query.
   *
   * @throws the same errors as `SyncStatement.columns`
   * @example
   * const names = node.local.sql<City>`SELECT * FROM city`.columns().map(({ name }) => name);
   */
  columns(): ColumnDefinition[] {
    return this.#statement.columns();
  }

  /**
   * Returns a copy of the query whose rows are arrays of values, which preserves columns with
   * duplicate names.
   *
   * @example
   * const rows = node.local.sql`SELECT id, name FROM city`.raw().all();
   * // [[1, "Faro"], [2, "Porto"]]
   */
  raw<V = Value[]>(isOn?: true): SyncQuery<V> {
    refuseOff(isOn);
    return this.#with((statement) => statement.raw<V>());
  }

  /**
   * Returns a copy of the query whose rows are the values of the first column.
   *
   * @example
   * const names = node.local.sql`SELECT name FROM city`.pluck<string>().all(); // ["Faro", "Porto"]
   */
  pluck<V = Value>(isOn?: true): SyncQuery<V> {
    refuseOff(isOn);
    return this.#with((statement) => statement.pluck<V>());
  }

  /**
   * Returns a copy of the query that returns every integer as a bigint. By default, only those
   * beyond 2^53 are bigints.
   *
   * @example
   * const row = node.local.sql`SELECT 1 AS n`.safeIntegers().get(); // { n: 1n }
   */
  safeIntegers(isOn?: true): SyncQuery<R> {
    refuseOff(isOn);
    return this.#with((statement) => statement.safeIntegers());
  }

  #with<V>(change: (statement: SyncStatement<R>) => SyncStatement<V>): SyncQuery<V> {
    return new SyncQuery(ONLY_VALUE, [this], () => change(this.#statement));
  }

  get #statement(): SyncStatement<R> {
    return this.#prepare(this.sql);
  }
}
