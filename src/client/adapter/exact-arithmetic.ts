/**
 * Keeps a simple assignment such as `SET n = n + ?` exact beyond 2^53. Drivers bind a JavaScript
 * number as REAL, which makes SQLite round the sum. Binding an INTEGER instead would change small
 * results too, such as the text that a TEXT column stores. So the statement also computes the value
 * with whole bound numbers as integers, and takes that result if it is needed.
 *
 * This evaluates operands repeatedly, so any expression that `Parser` does not accept is kept.
 */

import { nameOf, type Token, tokensOf } from "../../model/tokenizer.ts";
import { Real } from "../../model/value.ts";

const WRITES = ["insert", "replace", "update", "with"];
/** The tokens that end a SET clause. */
const CLAUSE_ENDS = ["from", "where", "on", "returning", "order", "limit", ";"];
const OPERATORS = ["+", "-", "*"];
const FUNCTIONS = ["coalesce", "ifnull", "min", "max"];
/** The keywords that would look like a column before a sign, as in `NOT -1`. */
const PREFIXES = ["not", "select", "distinct", "all"];
const SAFE = `BETWEEN ${Number.MIN_SAFE_INTEGER} AND ${Number.MAX_SAFE_INTEGER}`;
/** A longer assignment is kept, so that its copies stay within SQLite's limits. */
const TOKENS_MAX = 100;

/** A token with its text, in which an anonymous parameter has its number. */
interface Part extends Token {
  readonly text: string;
}

const isWhole = (value: unknown) => value instanceof Real && Number.isInteger(value.value);

/** Returns the text to send for a statement with these arguments. */
export function withExactArithmetic(sql: string, args: object = []): string {
  if (!/[-+*]/.test(sql) || !/\bset\b/i.test(sql) || !Object.values(args).some(isWhole)) return sql;
  let [result, copied] = ["", 0];
  for (const [, equals, ...value] of assignmentsOf(sql)) {
    if (equals?.text !== "=" || value.length > TOKENS_MAX) continue;
    if (!value.some(({ text }) => OPERATORS.includes(text))) continue;
    const real = value.map(({ text }) => text).join(" ");
    const exact = new Parser(sql, value).parse();
    if (exact === null || exact === real) continue;
    const isNeeded = `typeof(${exact}) = 'integer' AND (${real} <> ${exact} OR ${real} NOT ${SAFE})`;
    result += `${sql.slice(copied, equals.end)} iif(${isNeeded}, ${exact}, ${real})`;
    copied = value.at(-1)?.end ?? equals.end;
  }
  return result + sql.slice(copied);
}

/** Returns the assignments of an UPDATE or upsert, or none if its operands cannot be repeated. */
function assignmentsOf(sql: string): Part[][] {
  const assignments: Part[][] = [];
  let current: Part[] | null = null;
  let [depth, anonymous, hasNamed, previous] = [0, 0, false, ""];
  for (const token of tokensOf(sql)) {
    const text = sql.slice(token.start, token.end);
    const word = depth === 0 ? text.toLowerCase() : text;
    if (previous === "" && !WRITES.includes(word)) return [];
    if (text === "?") anonymous += 1;
    else if (token.kind === "parameter") hasNamed = true;
    if (depth === 0 && (word === "set" || (word === "," && current !== null))) {
      current = [];
      assignments.push(current);
    } else if (depth === 0 && CLAUSE_ENDS.includes(word) && previous !== "distinct") {
      // A column of UPDATE FROM can stand for a subquery or a function call.
      if (word === "from" && current !== null) return [];
      current = null;
    } else current?.push({ ...token, text: text === "?" ? `?${anonymous}` : text });
    if (text === "(") depth += 1;
    else if (text === ")") depth -= 1;
    previous = word;
  }
  return hasNamed && anonymous > 0 ? [] : assignments;
}

/** Accepts columns, parameters and literals, with `OPERATORS`, `FUNCTIONS` and parentheses. */
class Parser {
  readonly #sql: string;
  readonly #parts: readonly Part[];
  readonly #output: string[] = [];
  #at = 0;

  constructor(sql: string, parts: readonly Part[]) {
    this.#sql = sql;
    this.#parts = parts;
  }

  /** Returns the expression with whole bound numbers as integers, or null if it is not accepted. */
  parse(): string | null {
    return this.#sum() && this.#at === this.#parts.length ? this.#output.join(" ") : null;
  }

  #accept(...texts: string[]): boolean {
    const text = this.#parts[this.#at]?.text ?? "";
    if (!texts.includes(text)) return false;
    this.#output.push(text);
    this.#at += 1;
    return true;
  }

  #sum(): boolean {
    do if (!this.#operand()) return false;
    while (this.#accept(...OPERATORS));
    return true;
  }

  #operand(): boolean {
    if (this.#accept("+", "-")) return this.#operand();
    if (this.#accept("(")) return this.#sum() && this.#accept(")");
    const [part, next, column] = this.#parts.slice(this.#at, this.#at + 3);
    if (part === undefined || PREFIXES.includes(part.text.toLowerCase())) return false;
    if (part.kind === "parameter") return this.#bound(part.text, 1);
    if (part.kind === "number" || part.kind === "string") return this.#accept(part.text);
    if (!isName(part)) return false;
    const name = nameOf(this.#sql, part);
    // SQLite may not have applied the column's affinity to the inserted value yet.
    if (name === "excluded" && next?.text === "." && isName(column))
      return this.#bound(`${part.text} . ${column.text}`, 3);
    this.#accept(part.text);
    if (this.#accept(".")) return isName(column) && this.#accept(column.text);
    if (!this.#accept("(")) return true;
    do if (!this.#sum()) return false;
    while (this.#accept(","));
    return FUNCTIONS.includes(name) && this.#accept(")");
  }

  #bound(value: string, tokens: number): true {
    const integer = `CAST(${value} AS INTEGER)`;
    const isWholeReal = `typeof(${value}) = 'real' AND ${value} = ${integer}`;
    this.#output.push(`iif(${isWholeReal}, ${integer}, ${value})`);
    this.#at += tokens;
    return true;
  }
}

function isName(part: Part | undefined): part is Part {
  return part?.kind === "word" || part?.kind === "quoted";
}
