/** Describes a statement without executing it: its parameters and columns. */

import { routeOf } from "../client/sql-text.ts";
import { controlOf } from "../sql/control-statement.ts";
import { onlyStatement, type SplitStatement, wordOf } from "../sql/tokenizer.ts";
import type { Args } from "../sql/value.ts";

const PARAMETERS_MAX = 32_766;

/** A suffix that SQLite adds to the second of two columns with the same name, if they come from a subquery. */
const REPEATED = /:\d+$/;

type Query = (sql: string, args: Args) => Promise<{ readonly columns: readonly string[] }>;

/** @throws BalsaError or SqlError if the statement is not valid */
export async function describeStatement(query: Query, sql: string): Promise<object> {
  const statement = onlyStatement(sql);
  const params = parametersOf(statement);
  const columns = controlOf(sql).kind === "none" ? await columnsOf(query, statement, params) : [];
  return {
    params: params.map((name) => ({ name })),
    cols: columns.map((name) => ({ name, decltype: null })),
    is_explain: verbOf(statement) === "explain",
    is_readonly: routeOf(sql) === "read",
  };
}

function verbOf({ text, tokens }: SplitStatement): string {
  return wordOf(text, tokens[0]);
}

/** SQLite compiles the statement, but executes nothing of it. The columns of RETURNING are not known. */
async function columnsOf(
  query: Query,
  statement: SplitStatement,
  params: readonly (string | null)[],
): Promise<readonly string[]> {
  const { text } = statement;
  const names = params.filter((name) => name !== null && !name.startsWith("?"));
  const args =
    names.length > 0
      ? Object.fromEntries(names.map((name) => [name?.slice(1), null]))
      : params.map(() => null);
  if (routeOf(text) !== "read") {
    if (verbOf(statement) !== "pragma") await query(`EXPLAIN ${text}`, args);
    return [];
  }
  const isQuery = /^(?:select|values|with)$/.test(verbOf(statement));
  const { columns } = await query(isQuery ? `SELECT * FROM (${text}) LIMIT 0` : text, args);
  return columns.map((name, at) => {
    const plain = name.replace(REPEATED, "");
    return columns.indexOf(plain) < at && columns.includes(plain) ? plain : name;
  });
}

/** Names with their prefix, by number; null for `?`. */
function parametersOf({ text, tokens }: SplitStatement): (string | null)[] {
  const params: (string | null)[] = [];
  const named = new Set<string>();
  for (const { kind, start, end } of tokens) {
    if (kind !== "parameter") continue;
    const name = text.slice(start, end);
    if (name === "?") params.push(null);
    else if (!name.startsWith("?")) {
      if (!named.has(name)) params.push(name);
      named.add(name);
    } else {
      // SQLite refuses a larger number.
      const number = Math.min(Number(name.slice(1)), PARAMETERS_MAX);
      while (params.length < number) params.push(null);
      if (number > 0) params[number - 1] = name;
    }
  }
  return params;
}
