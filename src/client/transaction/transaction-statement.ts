/** A statement in an interactive transaction, with the same methods as `Statement`. */

import { checkSource, type Given, refuseOff, toArgs } from "../../model/args.ts";
import { BalsaError } from "../../model/errors.ts";
import {
  type ColumnDefinition,
  plucked,
  type RowShape,
  type RunResult,
  type StatementResult,
} from "../../model/result.ts";
import type { StatementInput } from "../../model/statement.ts";
import { routeOf } from "../../model/statement-route.ts";
import type { Row, Value } from "../../model/value.ts";
import { iterateResult, type RowIterator } from "../statement/statement.ts";
import type { CallMethod } from "../tracking/diagnostics.ts";
import { withRowid } from "../tracking/rowids.ts";
import type { OpenCalls } from "./open-calls.ts";

type Execute = (
  method: CallMethod,
  statement: StatementInput,
  shape: RowShape,
) => Promise<StatementResult>;

/**
 * A statement in a transaction. Results are read in full, because an open cursor would keep the
 * transaction from writing.
 */
export class TransactionStatement<R = Row> {
  /** The text of the statement. */
  readonly source: string;
  readonly #shape: RowShape;
  readonly #execute: Execute;
  readonly #calls: OpenCalls;

  /** Use `tx.prepare` to create a `TransactionStatement`. @internal */
  constructor(source: string, shape: RowShape, execute: Execute, calls: OpenCalls) {
    checkSource(source);
    this.source = source;
    this.#shape = shape;
    this.#execute = execute;
    this.#calls = calls;
  }

  /**
   * Returns a copy of the statement whose rows are arrays of values, which preserves columns with
   * duplicate names.
   *
   * @example
   * const rows = await tx.prepare("SELECT id, name FROM city").raw().all();
   * // [[1, "Faro"], [2, "Porto"]]
   */
  raw<V = Value[]>(isOn?: true): TransactionStatement<V> {
    refuseOff(isOn);
    return this.#with({ mode: "raw" });
  }

  /**
   * Returns a copy of the statement whose rows are the values of the first column.
   *
   * @example
   * const names = await tx.prepare("SELECT name FROM city").pluck<string>().all();
   * // ["Faro", "Porto"]
   */
  pluck<V = Value>(isOn?: true): TransactionStatement<V> {
    refuseOff(isOn);
    return this.#with({ mode: "pluck" });
  }

  /**
   * Returns a copy of the statement that returns every integer as a bigint. By default, only those
   * beyond 2^53 are bigints.
   *
   * @example
   * const row = await tx.prepare("SELECT 1 AS n").safeIntegers().get(); // { n: 1n }
   */
  safeIntegers(isOn?: true): TransactionStatement<R> {
    refuseOff(isOn);
    return this.#with({ integers: "bigint" });
  }

  /**
   * Executes a read or a write, and returns columns, rows and changes.
   *
   * @throws the same errors as `run`
   * @example
   * const { columns, rows, changes } = await tx
   *   .prepare("DELETE FROM city WHERE id = ? RETURNING *")
   *   .query(id);
   */
  query<N>(...args: Given<N>): Promise<StatementResult<R>> {
    const result: Promise<StatementResult<object>> = this.#calls.track(() =>
      this.#result("query", args),
    );
    return result as Promise<StatementResult<R>>;
  }

  /**
   * Executes the statement and returns the number of changed rows. `index` is 0 because nothing is
   * logged before the commit.
   *
   * @throws SqlError if SQLite rejects the statement; catch it to continue the transaction
   * @throws BalsaError INVALID_ARGUMENT if the arguments do not match the parameters or the
   *   transaction has ended; REFUSED if the statement is not allowed; LIMIT_EXCEEDED if it or its
   *   result is too large; TRANSACTION_ABORTED or TRANSACTION_TIMEOUT if the transaction was rolled
   *   back
   * @example
   * const { changes } = await tx.prepare("UPDATE city SET name = ? WHERE id = ?").run(name, id);
   */
  run<N>(...args: Given<N>): Promise<RunResult> {
    return this.#calls.track(async () => {
      const result = await this.#result("run", args);
      const own: RunResult = { changes: result.changes, lastInsertRowid: 0, index: 0 };
      return withRowid(own, "lastInsertRowid", result);
    });
  }

  /**
   * Returns the first row, or undefined if there is none. A write must have a RETURNING clause.
   *
   * @throws the same errors as `run`, and BalsaError REFUSED for a write without RETURNING
   * @example
   * const city = await tx.prepare<City>("SELECT * FROM city WHERE id = ?").get(id);
   */
  get<N>(...args: Given<N>): Promise<R | undefined> {
    return this.#calls.track(async () => (await this.#withRows("get", args)).rows[0]);
  }

  /**
   * Returns all rows, up to the node's `resultBytes` limit. A write must have a RETURNING clause.
   *
   * @throws the same errors as `get`
   * @example
   * const cities = await tx.prepare<City>("SELECT * FROM city WHERE country = ?").all("PT");
   */
  all<N>(...args: Given<N>): Promise<R[]> {
    return this.#calls.track(async () => (await this.#withRows("all", args)).rows as R[]);
  }

  async #withRows(method: CallMethod, args: readonly unknown[]): Promise<StatementResult<R>> {
    if (routeOf(this.source) === "write") {
      const message = "this statement writes and returns no rows: use run(), or add RETURNING";
      throw new BalsaError("REFUSED", message);
    }
    // The caller declares the type of the rows; it is not checked.
    return (await this.#result(method, args)) as StatementResult<object> as StatementResult<R>;
  }

  /**
   * Iterates over the rows. The whole result is read before the first row is returned.
   *
   * @throws the same errors as `get`, during iteration
   * @example
   * for await (const city of tx.prepare<City>("SELECT * FROM city").iterate())
   *   console.log(city.name);
   */
  iterate<N>(...args: Given<N>): RowIterator<R> {
    return iterateResult(() => this.#calls.track(() => this.#withRows("iterate", args)));
  }

  /**
   * Returns the result columns without executing the statement, like `Statement.columns` but using
   * the transaction's schema.
   *
   * @throws the same errors as `run`
   * @example
   * for (const { name, type } of await tx.prepare("SELECT * FROM city").columns())
   *   console.log(name, type);
   */
  columns(): Promise<ColumnDefinition[]> {
    return this.#with<ColumnDefinition>({ mode: "object" }, `DESCRIBE ${this.source}`).all();
  }

  #with<V>(change: Partial<RowShape>, source = this.source): TransactionStatement<V> {
    return new TransactionStatement<V>(
      source,
      { ...this.#shape, ...change },
      this.#execute,
      this.#calls,
    );
  }

  async #result(method: CallMethod, args: readonly unknown[]): Promise<StatementResult> {
    const result = this.#execute(method, { sql: this.source, args: toArgs(args) }, this.#shape);
    return this.#shape.mode === "pluck" ? plucked(await result) : result;
  }
}
