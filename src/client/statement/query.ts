/** The statement and parameters that `db.sql` and `tx.sql` return. */

import { refuseOff } from "../../model/args.ts";
import { BalsaError } from "../../model/errors.ts";
import type { ColumnDefinition, RunResult, StatementResult } from "../../model/result.ts";
import {
  ONLY_VALUE,
  refuseArguments,
  SqlFragment,
  type TemplateValue,
} from "../../model/template.ts";
import type { BindValue, Row, Value } from "../../model/value.ts";
import type { RowIterator } from "./statement.ts";
import type { WatchResult } from "./watch.ts";

/** The type of `db.sql` and `tx.sql`. `R` is the row type, which is not checked at runtime. */
export type SqlTag = <R extends object = Row>(
  strings: TemplateStringsArray,
  ...values: readonly TemplateValue[]
) => Query<R>;

/** A `Statement` or a `TransactionStatement`. */
interface Prepared<R> {
  run(args: readonly BindValue[]): Promise<RunResult>;
  get(args: readonly BindValue[]): Promise<R | undefined>;
  all(args: readonly BindValue[]): Promise<R[]>;
  query(args: readonly BindValue[]): Promise<StatementResult<R>>;
  iterate(args: readonly BindValue[]): RowIterator<R>;
  watch?(args: readonly BindValue[]): AsyncIterableIterator<WatchResult<R>>;
  columns(): Promise<ColumnDefinition[]>;
  raw<V>(): Prepared<V>;
  pluck<V>(): Prepared<V>;
  safeIntegers(): Prepared<R>;
}

interface Preparing {
  readonly databaseName: string;
  prepare<R extends object>(sql: string): Prepared<R>;
}

/** Creates the `sql` template tag for a database or transaction. */
export function tagOf(owner: Preparing): SqlTag {
  return (strings, ...values) =>
    new Query(strings, values, owner.databaseName, (sql) => owner.prepare(sql));
}

/**
 * A statement with bound values. It has the methods of `Statement`, without their arguments, and
 * each method call executes it. Awaiting the query executes it once and returns its rows, or an
 * empty array for a write without RETURNING.
 */
export class Query<R = Row> extends SqlFragment implements Promise<R[]> {
  readonly #database: string;
  readonly #prepare: (sql: string) => Prepared<R>;
  #rows: Promise<R[]> | undefined;

  /** Use `db.sql` or `tx.sql` to create a `Query`. @internal */
  constructor(
    strings: TemplateStringsArray,
    values: readonly TemplateValue[],
    database: string,
    prepare: (sql: string) => Prepared<R>,
  ) {
    super(strings, values);
    this.#database = database;
    this.#prepare = prepare;
  }

  /**
   * @throws BalsaError INVALID_ARGUMENT if a batch for `database` contains a query of another
   *   database @internal
   */
  static checkBatch(statements: readonly unknown[], database: string): void {
    const other = statements.find((one) => one instanceof Query && one.#database !== database);
    if (!(other instanceof Query)) return;
    const message = `a batch for database "${database}" contains a query of "${other.#database}": send a batch to each database`;
    throw new BalsaError("INVALID_ARGUMENT", message);
  }

  /**
   * Executes the query and returns the number of changed rows and the last inserted rowid.
   *
   * @throws the same errors as `Statement.run`
   * @example
   * const { changes } = await db.sql`DELETE FROM city WHERE id = ${id}`.run();
   */
  run(...none: readonly never[]): Promise<RunResult> {
    return this.#statement(none).run(this.args);
  }

  /**
   * Returns the first row, or undefined if there is none. A write must have a RETURNING clause.
   *
   * @throws the same errors as `Statement.get`
   * @example
   * const city = await db.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  get(...none: readonly never[]): Promise<R | undefined> {
    return this.#statement(none).get(this.args);
  }

  /**
   * Returns all rows. A write must have a RETURNING clause.
   *
   * @throws the same errors as `Statement.all`
   * @example
   * const cities = await db.sql<City>`SELECT * FROM city WHERE country IN (${codes})`.all();
   */
  all(...none: readonly never[]): Promise<R[]> {
    return this.#statement(none).all(this.args);
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes.
   *
   * @throws the same errors as `Statement.query`
   * @example
   * const { columns, rows } = await db.sql`SELECT * FROM city WHERE name = ${name}`.query();
   */
  query(...none: readonly never[]): Promise<StatementResult<R>> {
    return this.#statement(none).query(this.args);
  }

  /**
   * Streams the rows; see `Statement.iterate`.
   *
   * @throws the same errors as `Statement.iterate`
   * @example
   * for await (const city of db.sql<City>`SELECT * FROM city`.iterate()) console.log(city.name);
   */
  iterate(...none: readonly never[]): RowIterator<R> {
    return this.#statement(none).iterate(this.args);
  }

  /**
   * Yields the current result, and a new result whenever it changes; see `Statement.watch`.
   *
   * @throws the same errors as `Statement.watch`, and BalsaError REFUSED if the query belongs to a
   *   transaction
   * @example
   * for await (const { rows } of db.sql<City>`SELECT * FROM city`.watch()) console.log(rows);
   */
  watch(...none: readonly never[]): AsyncIterableIterator<WatchResult<R>> {
    const results = this.#statement(none).watch?.(this.args);
    if (results !== undefined) return results;
    throw new BalsaError("REFUSED", "a transaction's query cannot be watched; use db.sql instead");
  }

  /**
   * Returns the result columns without executing the query.
   *
   * @throws the same errors as `Statement.columns`
   * @example
   * for (const { name, type } of await db.sql`SELECT * FROM city`.columns())
   *   console.log(name, type);
   */
  columns(): Promise<ColumnDefinition[]> {
    return this.#prepare(this.sql).columns();
  }

  /**
   * Returns a copy of the query whose rows are arrays of values, which preserves columns with
   * duplicate names.
   *
   * @example
   * const rows = await db.sql`SELECT id, name FROM city`.raw().all();
   * // [[1, "Faro"], [2, "Porto"]]
   */
  raw<V = Value[]>(isOn?: true): Query<V> {
    refuseOff(isOn);
    return this.#with((statement) => statement.raw<V>());
  }

  /**
   * Returns a copy of the query whose rows are the values of the first column.
   *
   * @example
   * const names = await db.sql`SELECT name FROM city`.pluck<string>().all(); // ["Faro", "Porto"]
   */
  pluck<V = Value>(isOn?: true): Query<V> {
    refuseOff(isOn);
    return this.#with((statement) => statement.pluck<V>());
  }

  /**
   * Returns a copy of the query that returns every integer as a bigint. By default, only those
   * beyond 2^53 are bigints.
   *
   * @example
   * const row = await db.sql`SELECT 1 AS n`.safeIntegers().get(); // { n: 1n }
   */
  safeIntegers(isOn?: true): Query<R> {
    refuseOff(isOn);
    return this.#with((statement) => statement.safeIntegers());
  }

  /**
   * Executes the query the first time it is awaited, and resolves with its rows.
   *
   * @throws the same errors as `Statement.query`
   * @example
   * const cities = await db.sql<City>`SELECT * FROM city`;
   */
  // biome-ignore lint/suspicious/noThenProperty: without it, awaiting a write would succeed and execute nothing
  then<A = R[], B = never>(
    onRows?: ((rows: R[]) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#rows ??= this.query().then(({ rows }) => rows as R[]);
    return this.#rows.then(onRows, onError);
  }

  /**
   * Executes the query as `await` does, and handles its error.
   *
   * @example
   * await db.sql`DELETE FROM city WHERE id = ${id}`.catch((error) => console.error(error));
   */
  catch<B>(onError: (error: unknown) => B | PromiseLike<B>): Promise<R[] | B> {
    return this.then(null, onError);
  }

  /**
   * Executes the query as `await` does, and calls `onEnd` when it succeeds or fails.
   *
   * @throws the same errors as `Statement.query`
   * @example
   * const cities = await db.sql<City>`SELECT * FROM city`.finally(() => db.close());
   */
  finally(onEnd: () => void): Promise<R[]> {
    return this.then().finally(onEnd);
  }

  get [Symbol.toStringTag](): string {
    return "Query";
  }

  #with<V>(change: (statement: Prepared<R>) => Prepared<V>): Query<V> {
    return new Query(ONLY_VALUE, [this], this.#database, () => change(this.#prepare(this.sql)));
  }

  #statement(given: readonly unknown[]): Prepared<R> {
    refuseArguments(given);
    return this.#prepare(this.sql);
  }
}
