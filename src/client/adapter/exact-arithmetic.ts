/**
 * Keeps `SET n = n + ?` exact beyond 2^53. Drivers bind a JavaScript number as REAL, which makes
 * SQLite round the sum. Binding an INTEGER instead would change small results too, such as the text
 * that a TEXT column stores, so the statement computes both and takes the integer if it is needed.
 */

import { isOperator, type Token, tokenize, wordOf } from "../../model/tokenizer.ts";
import { Real } from "../../model/value.ts";

const CLAUSES = ["where", "from", "returning", "order", "limit", "on"];
/** Functions that return one of their arguments. */
const FUNCTIONS = ["coalesce", "ifnull", "max", "min"];

const isWhole = (value: unknown): value is Real =>
  value instanceof Real && Number.isSafeInteger(value.value);

/** Rewrites each assignment that only adds, subtracts or multiplies with a whole REAL parameter. */
export function withExactArithmetic<A>(sql: string, given: A): { sql: string; args: A } {
  const unchanged = { sql, args: given };
  if (!Array.isArray(given) || !given.some(isWhole) || !/^\s*(?:update|insert|with)\b/i.test(sql))
    return unchanged;
  if (!/\bset\b/i.test(sql) || !/[-+*]/.test(sql)) return unchanged;
  const tokens = tokenize(sql);
  const parameters = tokens.filter(({ kind }) => kind === "parameter");
  if (parameters.length !== given.length || parameters.some(({ start, end }) => end > start + 1))
    return unchanged;
  let [text, args] = [sql, given as unknown[]];
  for (const value of assignedValues(sql, tokens).reverse()) {
    const own = value.filter(({ kind }) => kind === "parameter");
    if (own.length === 0 || !isArithmetic(sql, value)) continue;
    const at = parameters.indexOf(own[0] as Token);
    const reals = args.slice(at, at + own.length);
    if (!reals.some(isWhole)) continue;
    const integers = reals.map((one) => (isWhole(one) ? BigInt(one.value) : one));
    const [start, end] = [value[0]?.start, value.at(-1)?.end];
    const sum = sql.slice(start, end);
    const exact = ` iif(${sum} = ${sum} AND abs(${sum}) < ${2 ** 53}, ${sum}, ${sum}) `;
    text = text.slice(0, start) + exact + text.slice(end);
    args = args.toSpliced(at, own.length, ...integers, ...reals, ...reals, ...reals, ...integers);
  }
  return { sql: text, args: args as A };
}

/** Returns the tokens to the right of each `=` in the SET clauses, except for row values. */
function assignedValues(sql: string, tokens: readonly Token[]): Token[][] {
  const values: Token[][] = [];
  let state: "outside" | "column" | "value" = "outside";
  let value: Token[] = [];
  let depth = 0;
  for (const [at, token] of tokens.entries()) {
    const text = depth === 0 ? sql.slice(token.start, token.end).toLowerCase() : "";
    if (token.kind === "operator") depth += { "(": 1, ")": -1 }[sql.charAt(token.start)] ?? 0;
    if (text === "set" || (text === "," && state === "value")) state = "column";
    else if (text === ";" || CLAUSES.includes(text)) state = "outside";
    else if (state === "value") value.push(token);
    else if (state === "column" && text === "=") {
      state = "value";
      value = [];
      if (!isOperator(sql, tokens[at - 1], ")")) values.push(value);
    }
  }
  return values;
}

/** Whether an expression has the same value for an INTEGER as for a REAL, apart from rounding. */
function isArithmetic(sql: string, tokens: readonly Token[]): boolean {
  const symbols = tokens.map((token, at) => {
    if (token.kind === "operator") return sql.slice(token.start, token.end);
    const isCall = sql.charAt(tokens[at + 1]?.start ?? -1) === "(";
    return isCall && FUNCTIONS.includes(wordOf(sql, token) ?? "") ? "" : "x";
  });
  const shape = symbols.join("");
  // Adjacent operands are keywords or other functions.
  return /^[-+*x(),.]+$/.test(shape) && /[-+*]/.test(shape) && !/[x)][x(]/.test(shape);
}
