/**
 * Finds where a raw query still depends on the stored values of dates after `DateComparisons` has
 * rewritten it. It follows each date column through aliases, subqueries and conditions.
 */

import type { DateColumn } from "./date-columns.ts";
import { BEFORE, type DateStatement, words } from "./date-statement.ts";

/** An operation on stored values. */
export interface StoredUse {
  readonly columns: readonly DateColumn[];
  readonly kind: UseKind;
}

/**
 * What an operation relies on, from least to most: that SQLite can parse each value, that each
 * begins with its day in UTC, that they sort like their instants, or that all are spelled alike.
 */
const KINDS = ["parsed", "day", "sorted", "spelled"] as const;
export type UseKind = (typeof KINDS)[number];

/** The tokens from `start` up to `end`. */
interface Span {
  readonly start: number;
  readonly end: number;
}

/** A SELECT, or a compound of several. */
interface Query {
  /** The positions of its tokens outside any further parentheses. */
  readonly level: readonly number[];
  /** The result columns of each SELECT. */
  readonly arms: readonly (readonly Span[])[];
}

const COMPARISONS = words("< <= > >= = == <> != between in is like glob");
const ARITHMETIC = words("+ - * / %");
const ORDERING_CALLS = words("min max nullif");
const PARSING_CALLS = words(
  "date time datetime julianday unixepoch strftime timediff substr substring",
);
const PASSING_CALLS = words("cast coalesce ifnull iif if lag lead first_value last_value");
const AFTER_KEY = words("asc desc nulls limit having order rows range groups , ) ; ");
/** Text up to the length of a day, or a pattern that begins with such text. */
const DAY_OR_LESS = /^.{0,10}[%*]?$/s;

/** @param rewritten the positions of the tokens that the rewrite has replaced */
export function storedUses(statement: DateStatement, rewritten: ReadonlySet<number>): StoredUse[] {
  // Such a query deals with the formats itself.
  if (statement.words.includes("typeof")) return [];
  return new Flow(statement, rewritten).find();
}

class Flow {
  readonly #statement: DateStatement;
  readonly #rewritten: ReadonlySet<number>;
  /** The position of the parenthesis around each token, or -1. */
  readonly #openers: number[] = [];
  /** The positions of the tokens with each name. */
  readonly #places = new Map<string | null, number[]>();
  /** By the position of the operator, function or key. */
  readonly #uses = new Map<number, StoredUse>();
  readonly #visited = new Set<string>();
  /** By the position of the parenthesis around them, or -1. */
  readonly #queries = new Map<number, Query>();

  constructor(statement: DateStatement, rewritten: ReadonlySet<number>) {
    this.#statement = statement;
    this.#rewritten = rewritten;
    const open = [-1];
    for (const [at, word] of statement.words.entries()) {
      if (word === ")") open.pop();
      this.#openers.push(open.at(-1) ?? -1);
      if (word === "(") open.push(at);
      const name = statement.name(at);
      if (name !== null)
        this.#places
          .set(name, this.#places.get(name) ?? [])
          .get(name)
          ?.push(at);
    }
  }

  find(): StoredUse[] {
    const statement = this.#statement;
    const names = new Set(statement.dateColumns().map(({ name }) => name));
    for (let at = 0; names.size > 0 && at < statement.words.length; at += 1) {
      if (this.#word(at) === "*" && /^(?:select|distinct|all|,|\.)$/.test(this.#word(at - 1)))
        for (const column of statement.dateColumns(at)) this.#select(at, column, true);
      if (!names.has(statement.name(at) ?? "")) continue;
      const found = this.#referenceTo(at);
      if (found?.column !== undefined) this.#follow(found, found.column);
    }
    return [...this.#uses.values()];
  }

  /** Returns the reference that ends with this name, unless it is an alias or was rewritten. */
  #referenceTo(at: number) {
    let start = at;
    while (this.#word(start - 1) === ".") start -= 2;
    const isSkipped = this.#rewritten.has(at) || this.#word(at - 1) === "as";
    const found = isSkipped ? null : this.#statement.reference(start);
    return found?.end === at + 1 ? { ...found, start } : null;
  }

  /** Follows an expression whose value can be a stored value of the column. */
  #follow({ start, end }: Span, column: DateColumn): void {
    if (!this.#isNew(`${start} ${end}`, column) || this.#statement.isAssignment(start)) return;
    const verb = end + Number(this.#word(end) === "not");
    const [before, after] = [this.#word(start - 1), this.#word(verb)];
    const [opener, clause] = [this.#openers[start] ?? -1, this.#statement.clauses[start - 1]];
    const call = this.#word(opener - 1);
    if (this.#statement.isAssignment(start - 2) && !ARITHMETIC.has(after)) return;
    const operator = this.#operatorBefore(start);
    if (ARITHMETIC.has(before) || ARITHMETIC.has(after)) this.#use(start, column, "parsed");
    else if (COMPARISONS.has(after)) this.#compareWithRight(verb, column);
    else if (operator !== null) this.#compareWithLeft(operator, column);
    else if (before === "case") this.#use(start, column, "spelled");
    else if (/^(?:isnull|notnull|null|\|\|)$/.test(after) || before === "||") return;
    else if (before === "then" || before === "else") this.#follow(this.#caseAround(start), column);
    else if (!/^(?:select|distinct|all|by|,|\()$/.test(before)) return;
    else if (clause === "select") this.#select(start, column, false);
    else if (before === "by" || before === "distinct" || clause === "order" || clause === "group") {
      if (AFTER_KEY.has(after)) this.#use(start, column, "sorted");
    } else if (clause !== "" || opener < 0) return;
    else if (ORDERING_CALLS.has(call)) this.#use(opener, column, "sorted");
    else if (PARSING_CALLS.has(call)) this.#use(start, column, "parsed");
    else if (PASSING_CALLS.has(call)) this.#follow(this.#group(opener, 1), column);
    else if (this.#statement.name(opener - 1) === null || BEFORE.has(call) || COMPARISONS.has(call))
      this.#follow(this.#group(opener, 0), column);
  }

  /** Follows a result column, which may be one of those of `*`, to the places that refer to it. */
  #select(at: number, column: DateColumn, isStar: boolean): void {
    const statement = this.#statement;
    const opener = this.#openers[at] ?? -1;
    const { level, arms } = this.#query(opener);
    const isOwn = ({ start, end }: Span) => start <= at && at < end;
    const items = arms.find((arm) => arm.some(isOwn)) ?? [];
    const place = items.findIndex(isOwn) + (isStar ? column.position : 0);
    if (!this.#isNew(`${opener} ${place} ${isStar} result`, column)) return;
    for (const key of level) {
      const isKey = /^(?:order|group)$/.test(statement.clauses[key] ?? "");
      const isWhole = /^(?:by|,)$/.test(this.#word(key - 1)) && AFTER_KEY.has(this.#word(key + 1));
      if (isKey && isWhole && this.#word(key) === `${place + 1}`) this.#use(key, column, "sorted");
    }
    if (items.length === 1 && !isStar) {
      const set = level.find((one) => this.#removesDuplicates(one));
      if (set !== undefined) this.#use(set, column, "sorted");
      if (opener >= 0) this.#follow(this.#group(opener, 0), column);
    }
    const lasts = arms.flatMap((arm) => (arm[place] ? arm[place].end - 1 : []));
    // In `WITH name (a, b) AS (…)`, the list names the columns.
    if (this.#word(opener - 1) === "as" && this.#word(opener - 2) === ")")
      lasts.push((this.#openers[opener - 3] ?? -1) + 1 + 2 * place);
    const names = isStar ? [column.name] : lasts.map((last) => statement.name(last));
    for (const use of [...new Set(names)].flatMap((name) => this.#places.get(name) ?? [])) {
      const found = this.#referenceTo(use);
      if (found === null) continue;
      // A sort key of a compound query names the result of all of its parts.
      const isResult = this.#openers[use] === opener && statement.clauses[use] === "order";
      const isStored = found.column !== undefined || (!found.isDerived && !found.candidates[0]);
      if ((isResult && arms.length > 1) || !isStored) this.#follow(found, column);
    }
  }

  #query(opener: number): Query {
    let query = this.#queries.get(opener);
    if (query === undefined) {
      const level = this.#openers.flatMap((own, at) => (own === opener ? at : []));
      const arms = level.filter((at) => this.#word(at) === "select").map((at) => this.#items(at));
      query = { level, arms };
      this.#queries.set(opener, query);
    }
    return query;
  }

  #isNew(place: string, { table, name }: DateColumn): boolean {
    const { size } = this.#visited;
    return this.#visited.add(`${place} ${table}.${name}`).size > size;
  }

  #removesDuplicates(at: number): boolean {
    const word = this.#word(at);
    if (word === "union") return this.#word(at + 1) !== "all";
    return word === "distinct"
      ? this.#word(at - 1) === "select"
      : /^(?:intersect|except)$/.test(word);
  }

  /** Returns the result columns of a SELECT. */
  #items(select: number): Span[] {
    const items: Span[] = [];
    for (let [start, at] = [select + 1, select + 1]; ; at += 1) {
      const opener = this.#openers[at] ?? -2;
      if (opener > select) continue;
      const isInList = opener === this.#openers[select] && this.#statement.clauses[at] === "select";
      const isLast = this.#word(at) !== "(" && !isInList;
      if (isLast || /^(?:,|union|intersect|except)$/.test(this.#word(at))) {
        items.push({ start, end: at });
        if (this.#word(at) !== ",") return items;
        start = at + 1;
      }
    }
  }

  /** Returns a parenthesis, with `extra` tokens before it. */
  #group(opener: number, extra: number): Span {
    return { start: opener - extra, end: this.#statement.closing(opener) + 1 };
  }

  #caseAround(at: number): Span {
    const find = (step: number, inner: string, outer: string) => {
      let [place, depth] = [at, 1];
      while (depth > 0 && this.#word(place) !== "") {
        place += step;
        depth += Number(this.#word(place) === inner) - Number(this.#word(place) === outer);
      }
      return place;
    };
    return { start: find(-1, "end", "case"), end: find(1, "case", "end") + 1 };
  }

  /** Returns the position of the comparison whose right side begins at `start`, or null. */
  #operatorBefore(start: number): number | null {
    let at = start - 1;
    if (this.#word(at) === "from" && this.#word(at - 1) === "distinct") at -= 2;
    if (this.#word(at) === "not") at -= 1;
    if (this.#word(at) !== "and") return COMPARISONS.has(this.#word(at)) ? at : null;
    do at = this.#word(at - 1) === ")" ? (this.#openers[at - 2] ?? 0) : at - 1;
    while (at > 0 && this.#word(at) !== "between" && !this.#beginsOperand(at, start));
    return this.#word(at) === "between" ? at : null;
  }

  /** Whether a new operand begins after the token, among the neighbors of `sibling`. */
  #beginsOperand(at: number, sibling: number): boolean {
    return this.#word(at) === "(" ? at === this.#openers[sibling] : BEFORE.has(this.#word(at));
  }

  #compareWithRight(operator: number, column: DateColumn): void {
    let at = operator + 1;
    while (/^(?:not|distinct|from)$/.test(this.#word(at))) at += 1;
    if (this.#word(at) === "null") return;
    let end = this.#endOfDays(at);
    if (end !== null && this.#word(operator) === "between") end = this.#endOfDays(end + 1);
    this.#use(operator, column, end === null ? "spelled" : "day");
  }

  #compareWithLeft(operator: number, column: DateColumn): void {
    const end = operator - Number(this.#word(operator - 1) === "not");
    const opener = this.#word(end - 1) === ")" ? (this.#openers[end - 2] ?? 0) : end - 1;
    const start = opener - Number(this.#word(opener - 1) === "date");
    const isDay = BEFORE.has(this.#word(start - 1)) && this.#endOfDays(start) === end;
    this.#use(operator, column, isDay ? "day" : "spelled");
  }

  /** Returns the end of an operand, or of a list of them, that has no time of day. Else null. */
  #endOfDays(start: number): number | null {
    const { tokens, values } = this.#statement;
    let end: number | null = start + 1;
    if (this.#word(start) === "(") {
      for (end = start; end !== null && this.#word(end) !== ")"; )
        end = end === start || this.#word(end) === "," ? this.#endOfDays(end + 1) : null;
      if (end !== null) end += 1;
    } else if (this.#word(start) === "date" && this.#word(end) === "(")
      end = this.#statement.closing(end) + 1;
    else if (values.has(start) || tokens[start]?.kind === "string") {
      const value = values.has(start) ? values.get(start) : this.#word(start).slice(1, -1);
      if (typeof value === "string" && !DAY_OR_LESS.test(value)) return null;
    } else if (tokens[start]?.kind !== "number" && this.#word(start) !== "current_date")
      return null;
    return end === null || this.#word(end) === "||" ? null : end;
  }

  #use(at: number, column: DateColumn, kind: UseKind): void {
    const { columns = [], kind: was = kind } = this.#uses.get(at) ?? {};
    const strictest = KINDS.indexOf(was) > KINDS.indexOf(kind) ? was : kind;
    this.#uses.set(at, { columns: [...columns, column], kind: strictest });
  }

  #word(at: number): string {
    return this.#statement.word(at);
  }
}
