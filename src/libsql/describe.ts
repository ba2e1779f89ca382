/** Describes a statement's parameters and columns without executing it. */

import { controlOf } from "../model/control-statement.ts";
import { routeOf } from "../model/statement-route.ts";
import { onlyStatement, wordOf } from "../model/tokenizer.ts";
import { parameterNames } from "./parameters.ts";
import type { Result } from "./protocol.ts";

/**
 * Returns the result of a `describe` request.
 * @throws BalsaError or SqlError if the statement is invalid
 */
export async function describeStatement(
  query: (sql: string) => Promise<Pick<Result, "rows">>,
  sql: string,
): Promise<object> {
  const { text, tokens } = onlyStatement(sql);
  // Control statements such as BEGIN are handled by the stream and have no columns.
  const columns = controlOf(sql).kind === "none" ? (await query(`DESCRIBE ${text}`)).rows : [];
  return {
    params: parameterNames(text).map((name) => ({ name })),
    cols: columns.map(([name, _column, _table, _database, decltype]) => ({ name, decltype })),
    is_explain: wordOf(text, tokens[0]) === "explain",
    is_readonly: routeOf(sql) === "read",
  };
}
