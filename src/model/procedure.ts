/** Types for procedures, which run as transactions in the leader's writer (docs/guides/procedures.md). */

import type { RunResult } from "./result.ts";
import type { BindValue, Row, Value } from "./value.ts";

/** The first argument of a procedure. It is synchronous, as in better-sqlite3, and is valid only until the procedure returns. */
export interface ProcedureTransaction {
  /**
   * Creates a statement. It is compiled and cached on first use, so syntax errors are reported on execution.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * function rename(tx: ProcedureTransaction, id: number, name: string) {
   *   return tx.prepare("UPDATE city SET name = ? WHERE id = ?").run(name, id).changes;
   * }
   */
  prepare<R = Row>(sql: string): ProcedureStatement<R>;
  /**
   * Executes a script without parameters. If a statement fails, the whole script is undone.
   *
   * @throws the same errors as `ProcedureStatement.run`
   * @example
   * const clear = (tx: ProcedureTransaction) => tx.exec("DELETE FROM street; DELETE FROM city");
   */
  exec(sql: string): void;
  /**
   * Calls the function in a nested transaction and returns its result.
   *
   * @throws whatever the function throws, after undoing its changes
   * @example
   * const clear = (tx: ProcedureTransaction) => tx.savepoint(() => tx.prepare("DELETE FROM city").run().changes);
   */
  savepoint<T>(run: () => T): T;
}

/** Positional values, a single array of values, or an object of named values. */
type Parameters = readonly (BindValue | object)[];

/** A statement in a procedure. */
export interface ProcedureStatement<R = Row> {
  /**
   * Executes the statement and returns the number of changed rows.
   *
   * @throws SqlError if SQLite rejects the statement. The procedure can catch this error and continue.
   * @throws BalsaError if Balsa rejects the statement, for example with REFUSED for a schema change. The call then fails, even if
   *   the procedure catches the error.
   * @example
   * const add = (tx: ProcedureTransaction) => tx.prepare("INSERT INTO city (name) VALUES (?)").run("Faro").lastInsertRowid;
   */
  run(...args: Parameters): Omit<RunResult, "index">;
  /**
   * Returns the first row, or undefined if there is none.
   *
   * @throws the same errors as `run`, and BalsaError REFUSED for a write without RETURNING
   * @example
   * const find = (tx: ProcedureTransaction, id: number) => tx.prepare<City>("SELECT * FROM city WHERE id = :id").get({ id });
   */
  get(...args: Parameters): R | undefined;
  /**
   * Returns all rows.
   *
   * @throws the same errors as `get`
   * @example
   * const list = (tx: ProcedureTransaction) => tx.prepare<City>("SELECT * FROM city").all();
   */
  all(...args: Parameters): R[];
  /**
   * Iterates over the result of `all`, so the loop may execute other statements.
   *
   * @throws the same errors as `get`
   * @example
   * function print(tx: ProcedureTransaction) {
   *   for (const city of tx.prepare<City>("SELECT * FROM city").iterate()) console.log(city.name);
   * }
   */
  iterate(...args: Parameters): IterableIterator<R>;
  /**
   * Makes this statement return only the first column of each row.
   *
   * @example
   * const count = (tx: ProcedureTransaction) => tx.prepare("SELECT count(*) FROM city").pluck<number>().get();
   */
  pluck<V = Value>(isOn?: boolean): ProcedureStatement<V>;
  /**
   * Makes this statement return each row as an array of values.
   *
   * @example
   * const pairs = (tx: ProcedureTransaction) => tx.prepare("SELECT id, name FROM city").raw().all();
   */
  raw<V = Value[]>(isOn?: boolean): ProcedureStatement<V>;
  /**
   * Makes this statement return every integer as a bigint. By default, only integers beyond 2^53 are bigints.
   *
   * @example
   * const ids = (tx: ProcedureTransaction) => tx.prepare("SELECT id FROM city").pluck<bigint>().safeIntegers().all();
   */
  safeIntegers(isOn?: boolean): this;
}

/** Whether JavaScript may call a method with this name implicitly, as `await` calls `then`. No procedure can have such a name. */
export function isReservedName(name: string): boolean {
  return name === "then" || name === "toJSON" || name in Object.prototype;
}
