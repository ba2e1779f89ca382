/**
 * Keeps the sums and products that a write stores exact beyond 2^53. Drivers bind a JavaScript
 * number as REAL, which makes SQLite round `n + ?`. Binding an INTEGER instead would change small
 * results too, such as the text that a TEXT column stores. So the statement also computes each one
 * with its whole operands as integers, and takes that result if it is needed.
 */

import { routeOf } from "../../model/statement-route.ts";
import { type Token, tokenize } from "../../model/tokenizer.ts";
import { Real } from "../../model/value.ts";

const WRITES = ["insert", "replace", "update", "with"];
/** Clauses whose values may be stored. */
const VALUE_CLAUSES = ["set", "select", "values"];
/** Clauses that stay as they are, because their expressions may have to match an index. */
const OTHER_CLAUSES = ["from", "where", "on", "group", "having", "order", "limit"];
/** A whole expression can follow these. */
const STARTS = ["=", "(", ",", "select", "then", "else"];
const KEYWORDS = [
  ...[...VALUE_CLAUSES, ...OTHER_CLAUSES, "with", "distinct", "all", "join", "as", "by"],
  ...["not", "and", "or", "in", "exists", "case", "when", "then", "else"],
];
/** Functions that may be evaluated repeatedly, and that keep an integer. */
const FUNCTIONS = ["coalesce", "ifnull", "nullif", "iif", "abs", "max", "min", "sum", "count"];
/** These bind at least as tightly as a sum, so they would take a part of it. */
const TIGHTER = /^(?:[-+*/%.(]|\|\|?|collate$|over$|filter$)/;
const SAFE = `BETWEEN ${Number.MIN_SAFE_INTEGER} AND ${Number.MAX_SAFE_INTEGER}`;
/** Nested sums multiply the length of the text. A statement that would exceed this is kept. */
const LENGTH_MAX = 200_000;

const isWhole = (value: unknown) => value instanceof Real && Number.isInteger(value.value);

/** Returns the text to send for a statement with these arguments. */
export function withExactArithmetic(sql: string, args: object = []): string {
  if (!/[-+*]/.test(sql) || !Object.values(args).some(isWhole) || routeOf(sql) === "read")
    return sql;
  return new Rewrite(sql).result();
}

/** The tokens from `from` up to `to`. */
interface Span {
  readonly from: number;
  readonly to: number;
}

class Rewrite {
  readonly #sql: string;
  readonly #tokens: readonly Token[];
  /** The text of each token in lower case. */
  readonly #words: readonly string[];
  /** For each "(" and CASE, the position after its ")" or END. */
  readonly #ends = new Map<number, number>();
  /** The number of each anonymous parameter, which lets it appear repeatedly. */
  readonly #numbers = new Map<number, number>();
  #isChanged = false;

  constructor(sql: string) {
    this.#sql = sql;
    this.#tokens = tokenize(sql);
    this.#words = this.#tokens.map(({ start, end }) => sql.slice(start, end).toLowerCase());
    const open: number[] = [];
    for (const [at, word] of this.#words.entries()) {
      const closes = this.#words[open.at(-1) ?? -1] === "case" ? "end" : ")";
      if (word === "(" || word === "case") open.push(at);
      else if (word === closes) this.#ends.set(open.pop() ?? -1, at + 1);
      else if (word === "?") this.#numbers.set(at, this.#numbers.size + 1);
    }
  }

  result(): string {
    const words = this.#words;
    const parameters = this.#tokens.filter(({ kind }) => kind === "parameter").length;
    const isMixed = this.#numbers.size > 0 && this.#numbers.size < parameters;
    if (isMixed || !WRITES.includes(words[0] ?? "")) return this.#sql;
    // The text after RETURNING names the columns of the result.
    const to = words.includes("returning") ? words.indexOf("returning") : words.length;
    // An anonymous parameter gets the next number, so those that remain keep theirs.
    for (let at = to; at < words.length; at++) this.#numbers.delete(at);
    const text = this.#rewrite({ from: 0, to }, false, true) + this.#copy(to, words.length);
    return this.#isChanged && text.length <= LENGTH_MAX ? text : this.#sql;
  }

  /** Returns tokens with the spaces and comments before them. */
  #copy(from: number, to: number): string {
    let text = "";
    for (let at = from; at < to; at++) {
      text += this.#sql.slice(this.#tokens[at - 1]?.end ?? 0, this.#tokens[at]?.end);
      text += this.#numbers.has(at) ? `${this.#numbers.get(at)} ` : "";
    }
    return text;
  }

  #rewrite({ from, to }: Span, isInValue: boolean, isOutermost = false): string {
    let [text, isValue] = ["", isInValue];
    for (let at = from; at < to; ) {
      const word = this.#words[at] ?? "";
      const mayStart = isValue && STARTS.includes(this.#words[at - 1] ?? "");
      const sum = mayStart ? this.#exactSum(at, to) : null;
      const end = sum?.to ?? this.#ends.get(at) ?? at + 1;
      if (sum !== null) text += sum.text;
      // An integer would turn a later division into an integer division.
      else if (end === at + 1 || (isOutermost && this.#isDivided(at))) text += this.#copy(at, end);
      else text += this.#copy(at, at + 1) + this.#rewrite({ from: at + 1, to: end }, isValue);
      if (VALUE_CLAUSES.includes(word)) isValue = true;
      else if (OTHER_CLAUSES.includes(word)) isValue = false;
      at = end;
    }
    return text;
  }

  /** Whether the outermost expression that continues at a position contains a division. */
  #isDivided(from: number): boolean {
    if (!this.#words.includes("/")) return false;
    let to = from;
    while (to < this.#words.length && this.#words[to] !== ",") to = this.#ends.get(to) ?? to + 1;
    return this.#words.slice(this.#words.lastIndexOf("=", from) + 1, to).includes("/");
  }

  /** Rewrites the sum or product that starts at a position, or returns null if there is none. */
  #exactSum(from: number, limit: number): { text: string; to: number } | null {
    const operands: Span[] = [];
    const to = this.#parseSum(from, operands);
    if (to === null || to > limit || operands.length < 2) return null;
    if (TIGHTER.test(this.#words[to] ?? "")) return null;
    const isLiteral = ({ from }: Span) => /^\.?\d/.test(this.#words[from] ?? "");
    const isParameter = ({ from }: Span) => this.#tokens[from]?.kind === "parameter";
    const hasParameter = this.#tokens.slice(from, to).some(({ kind }) => kind === "parameter");
    if (!hasParameter && operands.filter((one) => !isLiteral(one)).length < 2) return null;
    if (this.#words.slice(from, to).includes("/") && operands.some(this.#hasSum)) return null;
    let [real, exact, at] = ["", "", from];
    const types: string[] = [];
    for (const operand of operands) {
      const before = this.#copy(at, operand.from);
      const value = this.#hasSum(operand)
        ? this.#rewrite(operand, true)
        : this.#copy(operand.from, operand.to);
      if (value.length > LENGTH_MAX) return null;
      const integer = `CAST(${value} AS INTEGER)`;
      const isKept = isLiteral(operand) || this.#words[operand.from + 1] === "select";
      real += before + value;
      exact += before + (isKept ? value : ` iif(${value} = ${integer}, ${integer}, ${value})`);
      types.push(`typeof(${value} + 0)`);
      at = operand.to;
    }
    real += this.#copy(at, to);
    exact += this.#copy(at, to);
    const isFloat = operands.every(isParameter) ? "" : ` OR 'integer' NOT IN (${types.join()})`;
    const isRight = `${real} = ${exact} AND ${real} ${SAFE}${isFloat}`;
    this.#isChanged = true;
    return { text: ` iif(${isRight}, ${real}, ${exact}) `, to };
  }

  readonly #hasSum = ({ from, to }: Span): boolean =>
    !/^\.?\d/.test(this.#words[from] ?? "") &&
    this.#words.slice(from, to).some((word) => ["+", "-", "*"].includes(word));

  /** Collects the operands of +, - and *, also in parentheses, and returns the position after. */
  #parseSum(from: number, operands: Span[]): number | null {
    for (let at = from; ; at++) {
      while (this.#words[at] === "-" || this.#words[at] === "+") at++;
      const end = this.#operandEnd(at);
      if (end === null) return null;
      const inner: Span[] = [];
      const isGroup = this.#words[at] === "(" && this.#parseSum(at + 1, inner) === end - 1;
      operands.push(...(isGroup ? inner : [{ from: at, to: end }]));
      at = end;
      if (!["+", "-", "*"].includes(this.#words[at] ?? "")) return at;
    }
  }

  /** Returns the position after an operand, or null unless it can be evaluated repeatedly. */
  #operandEnd(from: number): number | null {
    const words = this.#words;
    let to = this.#ends.get(from);
    if (to === undefined) {
      const isName = (this.#tokens[from]?.kind ?? "operator") !== "operator";
      if (!isName || KEYWORDS.includes(words[from] ?? "")) return null;
      for (to = from + 1; words[to] === "."; ) to += 2;
      if (words[to] === "(") to = this.#ends.get(to) ?? to;
    }
    for (let at = from; at < to - 1; at++) {
      const isCall = words[at + 1] === "(" && this.#tokens[at]?.kind !== "operator";
      const name = words[at] ?? "";
      if (isCall && !FUNCTIONS.includes(name) && !KEYWORDS.includes(name)) return null;
    }
    return to;
  }
}
