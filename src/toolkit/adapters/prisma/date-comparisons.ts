/**
 * Rewrites a statement so that it compares and sorts dates as instants, whether a row holds
 * milliseconds, ISO text or the text of CURRENT_TIMESTAMP. See docs/decisions/clients.md#dates.
 */

import { types } from "node:util";
import {
  nameAt,
  quoteName,
  quoteText,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import type { DateColumn, DateColumns } from "./date-columns.ts";

/** A piece of SQL with the values of its parameters. */
export interface Fragment {
  readonly sql: string;
  readonly args: readonly unknown[];
}

/** A column's name with its qualifiers. */
interface Reference {
  readonly sql: string;
  /** The position of the token after it. */
  readonly end: number;
  /** The date columns that it may name, as far as they are known. */
  readonly columns: readonly DateColumn[];
  /** Its column, if its qualifier is that column's table. */
  readonly exact: DateColumn | undefined;
}

/** A replacement for the tokens from the current one up to `end`. */
type Edit = Fragment & { readonly end: number };

/** What a statement without date parameters must contain to be affected. */
const CANDIDATE = /\border\s+by\b|\b(?:min|max)\(|[<>=]\s*[`"(a-z]/i;
/** Each comparison, and its form with the operands swapped. */
const SWAPPED = new Map(
  Object.entries({
    "<": ">",
    "<=": ">=",
    ">": "<",
    ">=": "<=",
    "=": "=",
    "==": "=",
    "<>": "<>",
    "!=": "<>",
  }),
);
const CLAUSES = new Set([
  "select",
  "from",
  "where",
  "set",
  "group",
  "having",
  "order",
  "limit",
  "returning",
]);
/** The tokens after which an operand begins that no operator to its left can claim. */
const BEFORE = new Set([
  "(",
  ",",
  "select",
  "where",
  "on",
  "having",
  "by",
  "and",
  "or",
  "not",
  "when",
  "then",
  "else",
]);
const AFTER_KEY = new Set(["asc", "desc", "nulls", "limit", "is", ",", ")", ";", ""]);
/** Greater than any date in milliseconds, and less than any text. */
const NUMBER_MAX = 9e18;
const [FIRST_MS, LAST_MS] = [Date.parse("0000-01-01"), Date.parse("9999-12-31")];

/**
 * @param maySortByIndex lets the index of a column with a single format sort a page of rows. The
 *   statement then repeats the column's sample, and fails with SQLITE_MISMATCH if that has changed.
 */
export function withDateComparisons(
  given: Fragment,
  dates: Pick<DateColumns, "find" | "expect">,
  maySortByIndex: boolean,
): Fragment {
  if (!given.args.some(types.isDate) && !CANDIDATE.test(given.sql)) return given;
  return new Rewriter(given, dates).rewrite(maySortByIndex);
}

class Rewriter {
  readonly #given: Fragment;
  readonly #dates: Pick<DateColumns, "find" | "expect">;
  readonly #tokens: readonly Token[];
  /** The text of each token, with words in lower case. */
  readonly #words: readonly string[];
  /** The values of the parameters, by the positions of their tokens. */
  readonly #values = new Map<number, unknown>();
  /** The positions of the columns that subqueries select for a comparison with an instant. */
  readonly #selected = new Set<number>();
  /** The position of the number of rows in the last LIMIT, or -1 if no index may sort. */
  #limitAt = -1;
  /** The columns that are sorted by their stored values. */
  readonly #sorted = new Set<DateColumn>();

  constructor(given: Fragment, dates: Pick<DateColumns, "find" | "expect">) {
    const { sql, args } = given;
    this.#given = given;
    this.#dates = dates;
    this.#tokens = tokenize(sql);
    this.#words = this.#tokens.map((one) => wordOf(sql, one) ?? sql.slice(one.start, one.end));
    let count = 0;
    for (const [at, { kind }] of this.#tokens.entries()) {
      if (kind !== "parameter") continue;
      const number = Number(this.#word(at).slice(1)) || count + 1;
      count = Math.max(count, number);
      this.#values.set(at, args[number - 1]);
    }
    // SQLite reports a wrong number of parameters.
    if (count !== args.length || [...this.#values.keys()].some((at) => this.#word(at)[0] !== "?"))
      this.#tokens = [];
  }

  rewrite(maySortByIndex: boolean): Fragment {
    const { sql } = this.#given;
    if (/^(?:create|alter)$/.test(this.#word(0))) return this.#given;
    const limitAt = this.#words.lastIndexOf("limit") + 1;
    const hasLimit = limitAt > 0 && Number(this.#values.get(limitAt) ?? this.#word(limitAt)) >= 0;
    if (maySortByIndex && hasLimit && this.#word(limitAt + 1) !== ",") this.#limitAt = limitAt;
    const args: unknown[] = [];
    /** The current clause at each depth of parentheses. */
    const clauses = [""];
    let [text, from, isChanged] = ["", 0, false];
    for (let at = 0; at < this.#tokens.length; at += 1) {
      const word = this.#word(at);
      if (word === "(") clauses.push("");
      else if (word === ")") clauses.pop();
      else if (CLAUSES.has(word)) clauses[clauses.length - 1] = word;
      const found = this.#editAt(at, clauses.at(-1));
      isChanged ||= found !== null;
      const edit =
        found ??
        (this.#values.has(at) ? { sql: "?", args: [this.#values.get(at)], end: at + 1 } : null);
      if (edit === null) continue;
      text += sql.slice(from, this.#tokens[at]?.start) + edit.sql;
      for (const value of edit.args) args.push(value);
      at = edit.end - 1;
      from = (this.#tokens[at] as Token).end;
    }
    return isChanged ? { sql: text + sql.slice(from), args } : this.#given;
  }

  #editAt(at: number, clause: string | undefined): Edit | null {
    if (at === this.#limitAt) return this.#checkedLimit(at);
    if (!BEFORE.has(this.#word(at - 1))) return null;
    // In `SET a = ?, b = ?`, these are assignments.
    if (clause === "set" && this.#word(at - 1) === ",") return null;
    if (this.#values.has(at)) return this.#dateWithColumn(at);
    if (this.#word(at + 1) === "(") return this.#aggregate(at);
    const column = this.#reference(at);
    if (column === null) return null;
    const isKey = clause === "order" && AFTER_KEY.has(this.#word(column.end));
    if (
      this.#selected.has(at) ||
      (isKey && column.columns.length > 0 && !this.#sortsByIndex(column))
    )
      return { sql: instant(column.sql), args: [], end: column.end };
    return this.#columnWithDates(column) ?? this.#columnWithColumn(column);
  }

  /** Decides whether to leave a column as it is, so that its index sorts it. */
  #sortsByIndex({ columns, exact, end }: Reference): boolean {
    const column = exact ?? (columns.length === 1 ? columns[0] : undefined);
    if (column === undefined || end >= this.#limitAt) return false;
    if (column.index === "none" || column.formats.length !== 1) return false;
    this.#sorted.add(column);
    return true;
  }

  /** SQLite evaluates a limit once, and fails if it is not a number. */
  #checkedLimit(at: number): Edit | null {
    if (this.#sorted.size === 0) return null;
    const changes = [...this.#sorted].map(
      ({ sample, formats: [format = ""] }) =>
        `EXISTS (SELECT 1 FROM (${sample}) WHERE format != ${quoteText(format)})`,
    );
    const args = [this.#values.get(at) ?? Number(this.#word(at))];
    return { sql: `iif(${changes.join(" OR ")}, 'mixed', ?)`, args, end: at + 1 };
  }

  /** `? < column` */
  #dateWithColumn(at: number): Edit | null {
    const [date, operator] = [this.#date(at), SWAPPED.get(this.#word(at + 1))];
    const column = date !== null && operator !== undefined ? this.#reference(at + 2) : null;
    if (column === null || !this.#endsOperand(column.end)) return null;
    return { ...comparison(column, `${operator} ?`, [date as number]), end: column.end };
  }

  /** `column < ?`, `column IN (?, ?)` or `column BETWEEN ? AND ?` */
  #columnWithDates(column: Reference): Edit | null {
    const verb = column.end + Number(this.#word(column.end) === "not");
    const word = this.#word(verb);
    const places = [verb + 1];
    if (word === "between") places.push(verb + 3);
    else if (word === "in" && this.#word(verb + 1) === "(") {
      places[0] = verb + 2;
      for (let at = verb + 3; this.#word(at) === ","; at += 2) places.push(at + 1);
    } else if (!SWAPPED.has(word)) return null;
    const dates = places.map((at) => this.#date(at));
    const after = (places.at(-1) as number) + 1;
    if (dates.includes(null) || !this.#endsOperand(after)) return null;
    const end = word === "in" ? after + 1 : after;
    const test = this.#words.slice(column.end, end).map((one) => (one[0] === "?" ? "?" : one));
    return { ...comparison(column, test.join(" "), dates as number[]), end };
  }

  /** `column < other`, or `column < (SELECT other FROM …)` as for a cursor. */
  #columnWithColumn(column: Reference): Edit | null {
    if (column.columns.length === 0 || !SWAPPED.has(this.#word(column.end))) return null;
    const isQuery = this.#word(column.end + 1) === "(" && this.#word(column.end + 2) === "select";
    const other = this.#reference(column.end + (isQuery ? 3 : 1));
    if (other === null || other.columns.length === 0) return null;
    if (isQuery ? this.#word(other.end) !== "from" : !this.#endsOperand(other.end)) return null;
    if (isQuery && column.exact === other.exact && this.#sortsByIndex(column)) return null;
    const left = `${instant(column.sql)} ${this.#word(column.end)}`;
    if (!isQuery) return { sql: `${left} ${instant(other.sql)}`, args: [], end: other.end };
    this.#selected.add(column.end + 3);
    return { sql: instant(column.sql), args: [], end: column.end };
  }

  /** Prisma's `MAX(column) AS _max$column`. Prisma parses the resulting text. */
  #aggregate(at: number): Edit | null {
    const [name, column] = [this.#word(at), this.#reference(at + 2)];
    if ((name !== "min" && name !== "max") || column === null || column.columns.length === 0)
      return null;
    if (this.#word(column.end) !== ")" || !/^`_m(?:in|ax)\$/.test(this.#word(column.end + 2)))
      return null;
    const sql = `strftime('%Y-%m-%dT%H:%M:%f+00:00', ${name}(${instant(column.sql)}) / 1000.0, 'unixepoch')`;
    return { sql, args: [], end: column.end + 1 };
  }

  #reference(start: number): Reference | null {
    const { sql } = this.#given;
    let last = start;
    while (this.#word(last + 1) === ".") last += 2;
    const token = this.#tokens[last];
    if (token?.kind !== "quoted" && token?.kind !== "word") return null;
    if (BEFORE.has(this.#word(last)) || this.#word(last + 1) === "(") return null;
    const table = last > start ? nameAt(sql, this.#tokens[last - 2]) : null;
    const name = nameAt(sql, token) ?? "";
    // With a schema, the qualifier cannot be an alias.
    if (table !== null && last === start + 4) this.#dates.expect(name, table);
    const columns = this.#dates.find(name, table);
    const exact = columns.find((column) => column.table === table);
    return { sql: sql.slice(this.#tokens[start]?.start, token.end), end: last + 1, columns, exact };
  }

  #word(at: number): string {
    return this.#words[at] ?? "";
  }

  /** Returns the milliseconds of a parameter that is a valid date, or null. */
  #date(at: number): number | null {
    const value = this.#values.get(at);
    return types.isDate(value) && !Number.isNaN(value.getTime()) ? value.getTime() : null;
  }

  #endsOperand(at: number): boolean {
    return this.#tokens[at]?.kind !== "operator" || [")", ","].includes(this.#word(at));
  }
}

/** SQL for the milliseconds of a date in any format. */
function instant(column: string): string {
  return `iif(typeof(${column}) = 'text', coalesce(round(unixepoch(${column}, 'subsec') * 1000), ${column}), ${column})`;
}

/** @param test what follows the column, such as `< ?` */
function comparison(column: Reference, test: string, dates: readonly number[]): Fragment {
  const exact = { sql: `${instant(column.sql)} ${test}`, args: dates.map(BigInt) };
  const hasNoIndex = column.exact?.index === "none";
  // The text of a year beyond these does not sort with the others.
  const isExtreme = dates.some((ms) => ms < FIRST_MS || ms > LAST_MS);
  if (hasNoIndex || isExtreme || /^(?:not|<>|!=)/.test(test)) return exact;
  const low = test[0] === "<" ? null : dates.reduce((one, other) => Math.min(one, other));
  const high = test[0] === ">" ? null : dates.reduce((one, other) => Math.max(one, other));
  const range = rangeOf(column, low, high);
  return { sql: `((${range.sql}) AND ${exact.sql})`, args: [...range.args, ...exact.args] };
}

/**
 * A condition that an index can serve, and that includes each spelling of the dates between the
 * bounds. SQLite sorts numbers before text, and within a day, a space before "T".
 */
function rangeOf(
  { sql: name, exact }: Reference,
  low: number | null,
  high: number | null,
): Fragment {
  const second = (ms: number) => new Date(ms).toISOString().slice(0, 19);
  const day = low === null ? "" : second(low).slice(0, 10);
  const last = high === null ? "~" : `${second(high)}~`;
  if (low !== null && low === high) {
    const texts = [second(low), last].flatMap((text) => [text.replace("T", " "), text]);
    const sql = `${name} IN (?, ?) OR ${name} BETWEEN ? AND ? OR ${name} BETWEEN ? AND ?`;
    return { sql, args: [BigInt(low), day, texts[0], texts[2], texts[1], texts[3]] };
  }
  if (exact?.index === "first" && (low === null || high === null)) {
    // A single range lets the index sort too. It includes the other type only if that has a match.
    const own = quoteName(exact.name);
    const find = `SELECT ${own} FROM ${quoteName(exact.table)} WHERE ${own} BETWEEN`;
    return high === null
      ? {
          sql: `${name} >= coalesce((${find} ? AND ${NUMBER_MAX} ORDER BY 1 LIMIT 1), ?)`,
          args: [low, day],
        }
      : {
          sql: `${name} <= coalesce((${find} '' AND ? ORDER BY 1 DESC LIMIT 1), ?)`,
          args: [last, high],
        };
  }
  const numbers = [low ?? -NUMBER_MAX, high ?? NUMBER_MAX];
  return {
    sql: `${name} BETWEEN ? AND ? OR ${name} BETWEEN ? AND ?`,
    args: [...numbers, day, last],
  };
}
