/**
 * Turns a tagged template into SQL text and parameters. Values are never inserted into the text.
 */

import { BalsaError } from "./errors.ts";
import { tokenize } from "./tokenizer.ts";
import type { BindValue } from "./value.ts";

/**
 * The text and parameters of a template. It can be passed to `batch`, or embedded in another
 * template.
 */
export class SqlFragment {
  /** The text, with a `?` for each value. */
  readonly sql: string;
  readonly args: readonly BindValue[];

  /** Called by the `sql` tag. @throws BalsaError INVALID_ARGUMENT */
  constructor(strings: TemplateStringsArray, values: readonly TemplateValue[]) {
    const [copied] = values;
    if (strings === ONLY_VALUE && copied instanceof SqlFragment) {
      this.sql = copied.sql;
      this.args = copied.args;
      return;
    }
    const places = placesOf(strings, values.length);
    const args: BindValue[] = [];
    let sql = strings[0] ?? "";
    for (const [at, place] of places.entries()) {
      sql += textOf(values[at], place, at + 1, args) + strings[at + 1];
    }
    this.sql = sql;
    this.args = args;
  }
}

/**
 * The strings of a template that consists of one value, with which a query copies itself. The copy
 * shares the original's `args`.
 */
export const ONLY_VALUE: TemplateStringsArray = Object.freeze(Object.assign(["", ""], { raw: [] }));

/**
 * What `${…}` may contain: a value, a list after `IN`, rows after `VALUES`, another template, or a
 * list of templates.
 */
export type TemplateValue =
  | BindValue
  | readonly BindValue[]
  | readonly (readonly BindValue[])[]
  | SqlFragment
  | readonly SqlFragment[];

/**
 * The position of a `${…}`: in `IN ${…}`, `IN (${…})` or `VALUES ${…}`, as a term of ORDER BY or
 * GROUP BY, or elsewhere.
 */
type Place = "in" | "in-parentheses" | "values" | "term" | "expression";

/** Words that end a list of terms. */
const AFTER_TERMS = /^(?:;|LIMIT|HAVING|WINDOW|UNION|INTERSECT|EXCEPT|SELECT)$/;
const AFTER_TERM = /^(?:[,)?]|ASC|DESC|COLLATE|NULLS|ORDER|ROWS|RANGE|GROUPS)$/;

/**
 * Caches each template's analysis. A template literal passes the same frozen array on every call.
 */
const known = new WeakMap<TemplateStringsArray, readonly Place[]>();

/** Appends the value to `args`, and returns the SQL text to insert in its place. */
function textOf(
  value: TemplateValue | undefined,
  place: Place,
  number: number,
  args: BindValue[],
): string {
  if (value instanceof SqlFragment) {
    for (const arg of value.args) args.push(arg);
    // The fragment may end in a comment, and its first token must not merge with the preceding one.
    return value.sql.includes("--") ? ` ${value.sql}\n` : ` ${value.sql} `;
  }
  if (
    Array.isArray(value) &&
    value[0] instanceof SqlFragment &&
    value.every((each) => each instanceof SqlFragment)
  ) {
    const list = value.map((each) => textOf(each, place, number, args)).join(",");
    return place === "in" ? `(${list})` : list;
  }
  if (place === "values") {
    if (!Array.isArray(value) || value.length === 0 || !value.every(Array.isArray))
      throw badValue(
        number,
        'follows VALUES, so it must have at least one row, each an array: [[1, "a"], [2, "b"]]',
      );
    return value.map((row) => textOf(row, "in", number, args)).join(", ");
  }
  if (place === "term") {
    throw badValue(
      number,
      "would be a constant, not a column: insert a template, such as db.sql`name`",
    );
  }
  if (!Array.isArray(value)) {
    args.push(checked(value, number));
    return "?";
  }
  if (place === "expression") {
    throw badValue(
      number,
      "is an array, which can only follow IN or VALUES, or hold one or more templates; to store it, use JSON.stringify",
    );
  }
  for (const each of value) args.push(checked(each, number));
  const list = "?, ".repeat(value.length).slice(0, -2);
  return place === "in" ? `(${list})` : list;
}

/** Rejects undefined. The encoder checks for other unsupported types. */
function checked(value: unknown, number: number): BindValue {
  if (value === undefined) throw badValue(number, "is or contains undefined; pass null for NULL");
  return value as BindValue;
}

function placesOf(strings: TemplateStringsArray, count: number): readonly Place[] {
  if (!Array.isArray(strings) || !Array.isArray(strings.raw) || strings.length !== count + 1) {
    throw invalid(
      "sql is a tag: write db.sql`SELECT …` without parentheses, or use db.prepare(text)",
    );
  }
  const places = known.get(strings) ?? findPlaces(strings);
  if (Object.isFrozen(strings)) known.set(strings, places);
  return places;
}

/** Checks that SQLite parses each `${…}` as a parameter, and that there are no other parameters. */
function findPlaces(strings: readonly (string | undefined)[]): Place[] {
  if (strings.includes(undefined)) {
    throw invalid("the template has an invalid escape sequence: write a backslash as \\\\");
  }
  // The last token is lost if a quote or comment is still open.
  const text = `${strings.join("?")}\n;`;
  const tokens = tokenize(text);
  const words = tokens.map(({ start, end }) => text.slice(start, end).toUpperCase());
  const indexAt = new Map(tokens.map(({ start }, index) => [start, index]));
  let position = -1;
  const places = strings.slice(0, -1).map((part = "", at): Place => {
    position += part.length + 1;
    const index = indexAt.get(position) ?? -1;
    if (words[index] !== "?") {
      const fix = "remove the quotes, and build text in JavaScript or with ||";
      throw badValue(
        at + 1,
        `is inside quotes, a comment or a number, where it cannot be bound: ${fix}`,
      );
    }
    const [before, after] = [words[index - 1], words[index + 1] ?? ""];
    if (before === "IN") return "in";
    if (before === "VALUES") return "values";
    if (before === "(" && words[index - 2] === "IN" && after === ")") return "in-parentheses";
    return isTerm(words, index) ? "term" : "expression";
  });
  if (!indexAt.has(text.length - 1)) throw invalid("the template ends inside quotes or a comment");
  if (tokens.filter(({ kind }) => kind === "parameter").length > places.length) {
    throw invalid(
      "the template contains a parameter such as ? or :name: interpolate its value instead",
    );
  }
  return places;
}

/**
 * Whether this word is an entire term in the list after a BY, ignoring parentheses and its sort
 * direction.
 */
function isTerm(words: readonly string[], index: number): boolean {
  let [start, end] = [index - 1, index + 1];
  while (words[start] === "(" && words[end] === ")") [start, end] = [start - 1, end + 1];
  const after = words[end] ?? "";
  if (!AFTER_TERM.test(after) && !AFTER_TERMS.test(after)) return false;
  if (words[start] !== ",") return words[start] === "BY";
  for (let at = start, depth = 0; at >= 0 && depth >= 0; at -= 1) {
    const word = words[at] ?? "";
    if (word === ")") depth += 1;
    else if (word === "(") depth -= 1;
    else if (depth === 0 && (word === "BY" || AFTER_TERMS.test(word))) return word === "BY";
  }
  return false;
}

function badValue(number: number, problem: string): BalsaError {
  return invalid(`value ${number} of the template ${problem}`);
}

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", message);
}

/**
 * @throws BalsaError INVALID_ARGUMENT if a query method was given arguments, which would have no
 *   effect
 */
export function refuseArguments(given: readonly unknown[]): void {
  if (given.length === 0) return;
  throw invalid(
    "a template query takes no arguments; to pass options, use db.with(options).sql`…`",
  );
}
