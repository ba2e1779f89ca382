/**
 * Fast path for large results: SQLite passes each row to a JavaScript function, instead of
 * returning it through an iterator.
 *
 * The query becomes a subquery, and the function is the outer query's WHERE clause. When the
 * function returns true, the outer query returns a row, which suspends the statement. Results
 * therefore still stream, one chunk at a time.
 */

import type { Database, Statement } from "better-sqlite3";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { isSqliteError } from "../shared/sqlite/engine-fault.ts";
import { type Instruction, planOf, programOf } from "../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../shared/statement/prepared-statement.ts";

const FUNCTION = "balsa_row";
const SUBQUERY = "balsa_rows";

/**
 * Whether the outer query converts integers to floats, as it does for each column of the subquery
 * that has REAL affinity. The query on its own can return integers in such a column, depending on
 * its parameters and its plan.
 */
function convertsToReal(program: readonly Instruction[]): boolean {
  const opcodes = program.map(({ opcode }) => opcode);
  return opcodes.includes("RealAffinity", opcodes.lastIndexOf("EndCoroutine") + 1);
}

export class RowCallback {
  readonly #database: Database;
  readonly #statements = new WeakMap<PreparedStatement, Statement | null>();

  /** @param onRow receives each row, and returns true to suspend the statement */
  constructor(database: Database, onRow: (values: readonly SqliteValue[]) => boolean) {
    this.#database = database;
    // Clients cannot call the function, because its name is reserved.
    database.function(FUNCTION, { varargs: true, directOnly: true }, (...values: unknown[]) =>
      onRow(values as SqliteValue[]) ? 1 : null,
    );
  }

  /**
   * Returns a statement that passes the query's rows to the callback, or null if that could change
   * the result.
   */
  statementFor(query: PreparedStatement): Statement | null {
    let statement = this.#statements.get(query);
    if (statement === undefined) {
      statement = this.#prepare(query);
      this.#statements.set(query, statement);
    }
    return statement;
  }

  #prepare(query: PreparedStatement): Statement | null {
    const { verb, explain, names } = query.shape;
    const { source } = query.statement;
    if (explain || (verb !== "select" && verb !== "with")) return null;
    const columns = query.columns?.map((_, at) => `c${at}`).join();
    // SQLite does not flatten a subquery that has a LIMIT, or that has an ORDER BY while the outer
    // query selects a function.
    const limit = names.has("limit") || names.has("order") ? "" : "LIMIT -1";
    const text = `WITH ${SUBQUERY}(${columns}) AS (${source}\n${limit})
      SELECT random() FROM ${SUBQUERY} WHERE ${FUNCTION}(${columns})`;
    try {
      const steps = planOf(this.#database, query, source);
      // The query must run unchanged as a coroutine. Otherwise, the function could see rows before
      // they are filtered or sorted.
      const expected = [`CO-ROUTINE ${SUBQUERY}`, ...steps, `SCAN ${SUBQUERY}`];
      if (planOf(this.#database, query, text).join("\n") !== expected.join("\n")) return null;
      if (convertsToReal(programOf(this.#database, query, text))) return null;
      return this.#database.prepare(text).pluck(true);
    } catch (error) {
      // For example, the query has more columns than a function can have arguments.
      if (isSqliteError(error)) return null;
      throw error;
    }
  }
}
