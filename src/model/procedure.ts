/**
 * Types for procedures, which run as transactions in the leader's writer
 * (docs/guides/procedures.md).
 */

import type { StatementResult } from "./result.ts";
import type { StatementInput } from "./statement.ts";
import type { SyncQuery, SyncStatement } from "./sync-statement.ts";
import type { TemplateValue } from "./template.ts";
import type { Row } from "./value.ts";

/**
 * The first argument of a procedure. It is a synchronous `Transaction`, and is valid only until the
 * procedure returns.
 */
export interface ProcedureTransaction {
  /**
   * Creates a statement. It is compiled and cached on first use, so syntax errors are reported on
   * execution.
   *
   * @throws BalsaError INVALID_ARGUMENT if `sql` is not a string
   * @example
   * function rename(tx: ProcedureTransaction, id: number, name: string) {
   *   return tx.prepare("UPDATE city SET name = ? WHERE id = ?").run(name, id).changes;
   * }
   */
  prepare<R = Row>(sql: string): SyncStatement<R>;
  /**
   * Builds a query from a tagged template, like `db.sql`. Execute it with a method such as `run`,
   * `get` or `all`.
   *
   * @throws the same errors as `db.sql`
   * @example
   * const find = (tx: ProcedureTransaction, id: number) =>
   *   tx.sql<City>`SELECT * FROM city WHERE id = ${id}`.get();
   */
  sql<R = Row>(strings: TemplateStringsArray, ...values: readonly TemplateValue[]): SyncQuery<R>;
  /**
   * Executes the statements atomically, and returns a result for each.
   *
   * @throws the same errors as `SyncStatement.run`
   * @example
   * const clear = (tx: ProcedureTransaction) =>
   *   tx.batch([tx.sql`DELETE FROM street`, tx.sql`DELETE FROM city`]);
   */
  batch(statements: readonly StatementInput[]): StatementResult[];
  /**
   * Executes a script without parameters. If a statement fails, the whole script is undone.
   *
   * @throws the same errors as `SyncStatement.run`
   * @example
   * const clear = (tx: ProcedureTransaction) => tx.exec("DELETE FROM street; DELETE FROM city");
   */
  exec(sql: string): void;
  /**
   * Calls the function in a nested transaction and returns its result.
   *
   * @throws whatever the function throws, after undoing its changes
   * @example
   * const clear = (tx: ProcedureTransaction) =>
   *   tx.transaction(() => tx.prepare("DELETE FROM city").run().changes);
   */
  transaction<T>(run: (tx: ProcedureTransaction) => T): T;
}

/**
 * Whether JavaScript may call a method with this name implicitly, as `await` calls `then`. No
 * procedure can have such a name.
 */
export function isReservedName(name: string): boolean {
  return name === "then" || name === "toJSON" || name in Object.prototype;
}
