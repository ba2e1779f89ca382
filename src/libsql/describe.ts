/** Describes a statement without executing it: its parameters and columns. */

import { routeOf } from "../client/sql-text.ts";
import { controlOf } from "../model/control-statement.ts";
import { onlyStatement, wordOf } from "../model/tokenizer.ts";
import { parameterNames } from "./parameters.ts";
import type { Result } from "./protocol.ts";

/** @throws BalsaError or SqlError if the statement is not valid */
export async function describeStatement(
  query: (sql: string) => Promise<Pick<Result, "rows">>,
  sql: string,
): Promise<object> {
  const { text, tokens } = onlyStatement(sql);
  // The stream itself executes statements such as BEGIN, which have no columns.
  const columns = controlOf(sql).kind === "none" ? (await query(`DESCRIBE ${text}`)).rows : [];
  return {
    params: parameterNames(text).map((name) => ({ name })),
    cols: columns.map(([name, _column, _table, _database, decltype]) => ({ name, decltype })),
    is_explain: wordOf(text, tokens[0]) === "explain",
    is_readonly: routeOf(sql) === "read",
  };
}
