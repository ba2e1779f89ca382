/**
 * Finds where a raw query still depends on the stored values of dates after `DateComparisons` has
 * rewritten it. It follows each date column through aliases, subqueries and conditions.
 */

import type { DateColumn } from "./date-columns.ts";
import { BEFORE, type DateStatement, words } from "./date-statement.ts";

/** An operation on stored values. */
export interface StoredUse {
  readonly columns: readonly DateColumn[];
  /** Whether the dates are compared with each other. If not, any kinds of text may be mixed. */
  readonly isOrdered: boolean;
}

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

const COMPARISONS = words("< <= > >= = == <> != between in");
const ARITHMETIC = words("+ - * / %");
const ORDERING_CALLS = words("min max nullif");
const PARSING_CALLS = words("date time datetime julianday unixepoch strftime timediff");
const PASSING_CALLS = words("coalesce ifnull iif if lag lead first_value last_value");
const AFTER_KEY = words("asc desc nulls limit having order rows range groups , ) ; ");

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
  /** The position of the first operand that was found for each comparison. */
  readonly #operands = new Map<number, number>();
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
    if (ARITHMETIC.has(before) || ARITHMETIC.has(after)) this.#use(start, column, false);
    else if (COMPARISONS.has(after)) this.#compare(verb, start, column);
    else if (COMPARISONS.has(before)) this.#compare(start - 1, start, column);
    else if (/^(?:is|isnull|notnull|null|like|glob|\|\|)$/.test(after) || before === "||") return;
    else if (before === "then" || before === "else") this.#follow(this.#caseAround(start), column);
    else if (!/^(?:select|distinct|all|by|,|\()$/.test(before)) return;
    else if (clause === "select") this.#select(start, column, false);
    else if (before === "by" || before === "distinct" || clause === "order" || clause === "group") {
      if (AFTER_KEY.has(after)) this.#use(start, column, true);
    } else if (clause !== "" || opener < 0) return;
    else if (ORDERING_CALLS.has(call)) this.#use(opener, column, true);
    else if (PARSING_CALLS.has(call)) this.#use(start, column, false);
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
      if (isKey && isWhole && this.#word(key) === `${place + 1}`) this.#use(key, column, true);
    }
    if (items.length === 1 && !isStar) {
      const set = level.find((one) => this.#removesDuplicates(one));
      if (set !== undefined) this.#use(set, column, true);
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

  /** A comparison orders dates if both of its sides have one. */
  #compare(operator: number, operand: number, column: DateColumn): void {
    const first = this.#operands.get(operator) ?? operand;
    this.#operands.set(operator, first);
    this.#use(operator, column, first !== operand);
  }

  #use(at: number, column: DateColumn, isOrdered: boolean): void {
    const { columns = [], isOrdered: was = false } = this.#uses.get(at) ?? {};
    this.#uses.set(at, { columns: [...columns, column], isOrdered: isOrdered || was });
  }

  #word(at: number): string {
    return this.#statement.word(at);
  }
}
