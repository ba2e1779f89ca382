/**
 * Rewrites a statement so that it compares and sorts dates as instants, whether a row holds
 * milliseconds, ISO text or the text of CURRENT_TIMESTAMP. A query leaves an indexed column in one
 * format as it is, and `DateGuard` checks that format.
 */

import { types } from "node:util";
import { DEFAULT_LIMITS } from "../../../model/limits.ts";
import type { Token } from "../../../model/tokenizer.ts";
import type { DateColumn, DateColumns } from "./date-columns.ts";
import { isComparable, spelled } from "./date-formats.ts";
import { DateGuard } from "./date-guard.ts";
import {
  checkedValue,
  entriesOf,
  fragment,
  type Indexed,
  instant,
  isPageMixed,
  rangeOf,
  spellingsOf,
} from "./date-ranges.ts";
import type { DateScans } from "./date-scans.ts";
import {
  BEFORE,
  type ColumnReference,
  type DateStatement,
  type Fragment,
  words,
} from "./date-statement.ts";
import { toValue } from "./values.ts";

type Operand = Pick<ColumnReference, "sql" | "column" | "owner" | "end">;
/** A replacement for the tokens from the current one up to `end`. */
type Edit = Fragment & { readonly end: number };
/** A name, a value, or `coalesce` of those. `instant` is null unless it can be a date. */
interface Expression extends Edit {
  readonly start: number;
  readonly instant: Fragment | null;
  /** The date column of each name in it, if that is certain. */
  readonly columns: readonly (DateColumn | undefined)[];
}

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
const AFTER_KEY = words("asc desc nulls limit is having order , ) ; ");
const COMPOUND = words("union intersect except");
/** The words of a query whose rows are not simply those of its FROM and WHERE. */
const REGROUPING = words("distinct all group having window");
/** Newer versions of SQLite refuse a statement that opens 1,000 tables or subqueries. */
const MAX_SELECTS = 300;

/** The shortcuts that a rewritten statement may take. */
export interface Shortcuts {
  /** Indexed columns are used as they are, and `DateGuard` fails the query if that is wrong. */
  readonly isGuarded: boolean;
  /** Columns are compared with each other as they are, so the caller must check `joins`. */
  readonly keepsJoins: boolean;
}

export class DateComparisons {
  /** The columns of each comparison that is left as it is. They must share a regular format. */
  readonly joins: (readonly DateColumn[])[] = [];
  /** The positions of the tokens that are converted, or left alone because of their formats. */
  readonly handled = new Set<number>();
  /** False if the parameters or subqueries for an index would exceed their limit. */
  #hasRoom = true;
  #isChanged = false;
  readonly #statement: DateStatement;
  readonly #scans: DateScans;
  /** The positions of the columns that subqueries select for a comparison with an instant. */
  readonly #selected = new Set<number>();
  readonly #shortcuts: Shortcuts;
  /** The position of the first RETURNING or upsert. */
  readonly #writesFrom: number;
  /** Null if the statement must be right for any format. */
  #guard: DateGuard | null;
  /** Whether the new statement can fail with SQLITE_MISMATCH. */
  isGuarded = false;

  constructor(statement: DateStatement, scans: DateScans, shortcuts: Shortcuts) {
    this.#statement = statement;
    this.#scans = scans;
    this.#shortcuts = shortcuts;
    const guard = new DateGuard(statement);
    this.#guard = shortcuts.isGuarded && guard.isPossible ? guard : null;
    const from = statement.words.findIndex((word) => word === "returning" || word === "do");
    this.#writesFrom = from < 0 ? Infinity : from;
  }

  /** Returns the new statement, or null if nothing has to change. */
  rewrite(): Fragment | null {
    const rendered = this.#render(0, this.#statement.length);
    const query = this.#guard?.around(rendered) ?? rendered;
    this.isGuarded ||= query !== rendered;
    const added = selectsIn(query.sql) - selectsIn(this.#statement.sql);
    if (this.#hasRoom && (query.args.length > DEFAULT_LIMITS.parameters || added > MAX_SELECTS)) {
      [this.#hasRoom, this.#guard, this.isGuarded] = [false, null, false];
      return this.rewrite();
    }
    return this.#isChanged || this.isGuarded ? query : null;
  }

  /** Rewrites the tokens from `start` up to `end`. */
  #render(start: number, end: number): Fragment {
    const { sql, tokens, values } = this.#statement;
    const args: unknown[] = [];
    let [text, from] = ["", tokens[start]?.start];
    for (let at = start; at < end; at += 1) {
      const found = this.#editAt(at);
      this.#isChanged ||= found !== null;
      const edit =
        found ?? (values.has(at) ? { sql: "?", args: [values.get(at)], end: at + 1 } : null);
      if (edit === null) continue;
      text += sql.slice(from, tokens[at]?.start) + edit.sql;
      for (const value of edit.args) args.push(value);
      at = edit.end - 1;
      from = (tokens[at] as Token).end;
    }
    return { sql: text + sql.slice(from, tokens[end - 1]?.end), args };
  }

  #editAt(at: number): Edit | null {
    const statement = this.#statement;
    if (!BEFORE.has(this.#word(at - 1))) return null;
    // In `SET a = ?, b = ?`, these are assignments.
    if (statement.clauses[at - 1] === "set" && this.#word(at - 1) === ",") return null;
    const edit = this.#simpleEditAt(at);
    if (edit !== null) this.#handle(at, edit.end);
    return edit ?? this.#columnWithQuery(at) ?? this.#rows(at);
  }

  #handle(start: number, end: number): void {
    for (let at = start; at < end; at += 1) this.handled.add(at);
  }

  #simpleEditAt(at: number): Edit | null {
    const statement = this.#statement;
    if (statement.values.has(at)) return this.#dateWithColumn(at);
    if (this.#word(at + 1) === "(") return this.#aggregate(at);
    const found = statement.reference(at);
    if (found === null) return null;
    if (this.#selected.has(at) || (this.#isKey(found) && !this.#sortsPage(at, found)))
      return { sql: instant(found.sql), args: [], end: found.end };
    return this.#columnWithDates(at, found);
  }

  /** Whether a date is a key of ORDER BY or GROUP BY, where the query allows an expression. */
  #isKey({ column, end }: ColumnReference): boolean {
    const { clauses, words } = this.#statement;
    if (column === undefined || !AFTER_KEY.has(this.#word(end))) return false;
    if (clauses[end - 1] === "group") return true;
    return clauses[end - 1] === "order" && !words.some((word) => COMPOUND.has(word));
  }

  /** Leaves the first key of a query with a LIMIT as it is, so that its index sorts it. */
  #sortsPage(at: number, key: ColumnReference): boolean {
    const statement = this.#statement;
    const format = key.column ? this.#scans.likelyFormat(key.column) : null;
    if (format === null || this.#word(at - 2) !== "order") return false;
    const level = statement.queryAround(at);
    const isKept =
      level.length === 0 ? this.#sortsSubquery(key) : this.#guardsPage(at, key, format, level);
    if (isKept) this.handled.add(key.end - 1);
    return isKept;
  }

  /** A subquery may run for each row of another query, so it is checked like a join. */
  #sortsSubquery({ column, end }: ColumnReference): boolean {
    const after = this.#statement.closing(end - 1);
    const isLimited = this.#statement.clauses[after - 1] === "limit";
    if (column === undefined || !isLimited || !this.#shortcuts.keepsJoins) return false;
    this.joins.push([column]);
    return true;
  }

  /** @param level the positions of the query's own tokens */
  #guardsPage(at: number, key: ColumnReference, format: string, level: number[]): boolean {
    // The check repeats the query's conditions.
    if (this.#guard === null || this.#statement.words.includes("random")) return false;
    const [select = -1] = level;
    const limit = level.find((one) => this.#word(one) === "limit") ?? -1;
    if (limit < 0 || level.some((one) => REGROUPING.has(this.#word(one)))) return false;
    const hasOffset = this.#word(limit + 2) === "offset";
    const [count, offset] = [this.#count(limit + 1), hasOffset ? this.#count(limit + 3) : 0n];
    if (
      count === null ||
      offset === null ||
      !/^[);]?$/.test(this.#word(limit + (hasOffset ? 4 : 2)))
    )
      return false;
    const rows = this.#render(select + 1, at - 2);
    const isDescending = this.#word(key.end) === "desc";
    const date = { ...this.#indexed(key), ...(key.owner === null && { entries: null }) };
    this.#guard.add(isPageMixed(date, format, rows, count + offset, isDescending));
    return true;
  }

  /** Returns the value of a token that is a number of rows, or null. */
  #count(at: number): bigint | null {
    const text = `${this.#statement.values.get(at) ?? this.#word(at)}`;
    return /^\d{1,18}$/.test(text) ? BigInt(text) : null;
  }

  /** `? < column` */
  #dateWithColumn(at: number): Edit | null {
    const [date, operator] = [this.#date(at), SWAPPED.get(this.#word(at + 1))];
    if (date === null || operator === undefined) return null;
    const found = this.#statement.reference(at + 2);
    if (found === null || !this.#endsOperand(found.end)) return null;
    const test = { sql: `${operator} ?`, args: [BigInt(date)] };
    return { ...this.#compare(found, test), end: found.end };
  }

  /** `column < ?`, `column IN (?, ?)` or `column BETWEEN ? AND ?` */
  #columnWithDates(at: number, found: ColumnReference): Edit | null {
    const test = this.#alternatives(at, found) ?? this.#test(found.end);
    return test && { ...this.#compare(found, test), end: test.end };
  }

  /** Parses `column = ? OR column = ?` as a list, which is how SQLite finds an index for it. */
  #alternatives(at: number, { sql, end: first }: ColumnReference): Edit | null {
    if (!/^(?:\(|where|or)$/.test(this.#word(at - 1))) return null;
    const args: bigint[] = [];
    let end = at;
    for (let operator = first; this.#word(operator) === "="; ) {
      const date = this.#date(operator + 1);
      if (date === null || !/^(?:or|order|limit|\)|)$/.test(this.#word(operator + 2))) break;
      args.push(BigInt(date));
      end = operator + 2;
      const next = this.#word(end) === "or" ? this.#statement.reference(end + 1) : null;
      if (next?.sql !== sql) break;
      operator = next.end;
    }
    return args.length > 1 ? { sql: `in (${args.map(() => "?")})`, args, end } : null;
  }

  #compare(operand: Operand, test: Fragment): Fragment {
    if (!this.#hasRoom) return { sql: `${instant(operand.sql)} ${test.sql}`, args: test.args };
    const exact = exactComparison(operand, test, this.#scans.dates);
    if (operand.column?.index === "none" || /^(?:not|<>|!=)/.test(test.sql)) return exact;
    const date = this.#indexed(operand);
    const format = this.#guardedFormat(operand, date);
    const dates = test.args.map((ms) => new Date(Number(ms)));
    if (format !== null && dates.every((one) => isComparable(one, format))) {
      this.#guard?.addDates(date.entries as Fragment, format, dates);
      return { sql: `${operand.sql} ${test.sql}`, args: dates.map((one) => spelled(one, format)) };
    }
    const instants = (test.args as bigint[]).toSorted((one, other) => Number(one - other));
    const list = { sql: 'SELECT value AS "balsa ms" FROM json_each(?)', args: [`[${instants}]`] };
    const low = test.sql[0] === "<" ? null : { sql: "?", args: instants.slice(0, 1) };
    const high = test.sql[0] === ">" ? null : { sql: "?", args: instants.slice(-1) };
    const isList = /^(?:=|in)/.test(test.sql);
    return allOf([
      isList ? oneOf(operand, date, list, low, high) : rangeOf(date, low, high),
      exact,
    ]);
  }

  /** Returns the column's one format if seeks can check it, or null. */
  #guardedFormat({ column, owner }: Operand, { entries, hasOffsets }: Indexed): string | null {
    if (this.#guard === null || column === undefined || owner === null) return null;
    return entries === null || hasOffsets ? null : this.#scans.likelyFormat(column);
  }

  /** Finds the part of an index that the statement confines a date to. */
  #indexed({ sql, column, owner, end }: Operand): Indexed {
    if (column === undefined) return { sql, entries: null, hasOffsets: true };
    const hasOffsets = this.#scans.hasOffsets(column);
    // SQLite runs a seek once, so it would miss the rows that the statement writes later.
    if (end > this.#writesFrom) return { sql, entries: null, hasOffsets: true };
    if (column.index === "first") return { sql, entries: entriesOf(column, []), hasOffsets };
    const statement = this.#statement;
    const isUsed = ([first]: readonly string[]) =>
      statement.clauses.some((clause, at) => clause !== "select" && statement.name(at) === first);
    // If no index can serve the date, each row is read anyway.
    if (column.prefixes.length > 0 && !column.prefixes.some(isUsed))
      return { sql, entries: null, hasOffsets: true };
    const fixed = statement.fixedAround(end - 1, sql.slice(0, sql.lastIndexOf(".") + 1));
    const prefix = column.prefixes.find((names) => names.every((name) => fixed.has(name)));
    const conditions =
      owner === null ? undefined : prefix?.flatMap((name) => fixed.get(name) ?? []);
    return { sql, entries: conditions ? entriesOf(column, conditions) : null, hasOffsets };
  }

  /** Parses a comparison with dates from its operator on, and converts them to milliseconds. */
  #test(start: number): Edit | null {
    const verb = start + Number(this.#word(start) === "not");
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
    const test = this.#statement.words.slice(start, end).map((one) => (one[0] === "?" ? "?" : one));
    return { sql: test.join(" "), args: (dates as number[]).map(BigInt), end };
  }

  /** `column < (SELECT other FROM …)`, as for a cursor. */
  #columnWithQuery(at: number): Edit | null {
    const left = this.#statement.reference(at);
    if (left === null) return null;
    const { column, end } = left;
    if (column === undefined || !SWAPPED.has(this.#word(end))) return null;
    if (this.#word(end + 1) !== "(" || this.#word(end + 2) !== "select") return null;
    const other = this.#statement.reference(end + 3);
    if (other?.column === undefined || this.#word(other.end) !== "from") return null;
    this.#handle(at, end);
    const after = this.#statement.closing(end + 1) + 1;
    const isWhole = this.#endsOperand(after) && !this.#statement.words.includes("random");
    const isRange = isWhole && column.index !== "none" && /^[<>=]=?$/.test(this.#word(end));
    const date = isRange && other.column === column ? this.#indexed(left) : null;
    const format = date && this.#guardedFormat(left, date);
    if (date !== null && format !== null && isComparable(new Date(0), format)) {
      this.#handle(end + 3, other.end);
      this.isGuarded = true;
      const value = checkedValue(date, format, this.#render(end + 1, after));
      return { ...fragment`${left.sql} ${this.#word(end)} ${value}`, end: after };
    }
    this.#selected.add(end + 3);
    if (!isWhole) return { sql: instant(left.sql), args: [], end };
    const query = this.#render(end + 1, after);
    const exact = fragment`${instant(left.sql)} ${this.#word(end)} ${query}`;
    return { ...allOf([this.#range(left, this.#word(end), query), exact]), end: after };
  }

  /** Returns a condition for the column's index that `column operator ms` implies, or null. */
  #range(operand: Operand, operator: string, ms: Fragment): Fragment | null {
    if (!this.#hasRoom || (operand.column?.index ?? "none") === "none") return null;
    if (!/^(?:[<>=]=?)$/.test(operator)) return null;
    const date = this.#indexed(operand);
    if (operator[0] === "=")
      return oneOf(operand, date, fragment`SELECT ${ms} AS "balsa ms"`, ms, ms);
    return rangeOf(date, operator[0] === "<" ? null : ms, operator[0] === ">" ? null : ms);
  }

  /** `a < b` or `a BETWEEN b AND c`, each an expression or a row of them such as `(at, id)`. */
  #rows(at: number): Edit | null {
    const first = this.#row(at);
    if (first === null) return null;
    const verb = first.end + Number(this.#word(first.end) === "not");
    const isBetween = this.#word(verb) === "between";
    const second = isBetween || SWAPPED.has(this.#word(verb)) ? this.#row(verb + 1) : null;
    const last = isBetween && second !== null ? this.#row(second.end + 1) : second;
    if (second === null || last === null || !this.#endsOperand(last.end)) return null;
    if (isBetween && this.#word(second.end) !== "and") return null;
    const rows = [first, second, ...(isBetween ? [last] : [])].map(({ items }) => items);
    if (rows.some((row) => row.length !== first.items.length)) return null;
    const converts = first.items.map((_, place) => {
      const compared = rows.flatMap((row) => row[place] ?? []);
      const treatment = this.#treatmentOf(compared, this.#word(verb));
      if (treatment !== null) for (const { start, end } of compared) this.#handle(start, end);
      return treatment === "convert";
    });
    if (!converts.includes(true)) return null;
    const [left, ...right] = rows.map((row) =>
      listOf(
        "",
        row.map((item, place) => (converts[place] && item.instant) || item),
      ),
    ) as [Fragment, ...Fragment[]];
    const operator = this.#statement.words.slice(first.end, verb + 1).join(" ");
    const exact = {
      sql: `${left.sql} ${operator} ${right.map(({ sql }) => sql).join(" AND ")}`,
      args: [left, ...right].flatMap(({ args }) => args),
    };
    const ranges = converts.flatMap((isConverted, place) => {
      // Only equal rows are also ordered by their later items.
      if (!isConverted || verb !== first.end || (place > 0 && this.#word(verb) !== "=")) return [];
      const [head, ...others] = rows.map((row) => row[place]) as [Expression, ...Expression[]];
      return others.flatMap((other, side) => {
        const sign = isBetween ? (side === 0 ? ">=" : "<=") : this.#word(verb);
        return [this.#bound(head, sign, other), this.#bound(other, SWAPPED.get(sign) ?? "", head)];
      });
    });
    return { ...allOf([...ranges, exact]), end: last.end };
  }

  /** Like `#range`, if one expression is a column and the other has none. */
  #bound(one: Expression, operator: string, other: Expression): Fragment | null {
    const isColumn = this.#word(one.start + 1) !== "(";
    if (!isColumn || other.columns.length > 0 || other.instant === null) return null;
    const found = this.#statement.reference(one.start);
    return found && this.#range(found, operator, other.instant);
  }

  /** Converts dates, unless columns need an index to meet. Null if they are no dates. */
  #treatmentOf(compared: readonly Expression[], operator: string): "convert" | "keep" | null {
    if (compared.some(({ instant }) => instant === null)) return null;
    const hasDate = compared.some(({ args }) => args.some(types.isDate));
    const columns = compared.flatMap((each) => each.columns);
    if (!columns.every((column) => column !== undefined)) return hasDate ? "convert" : null;
    if (hasDate) return "convert";
    if (columns.length < 2) return null;
    // SQLite builds an index of its own for a join.
    const isJoin = SWAPPED.get(operator) === "=" || columns.some(({ index }) => index !== "none");
    if (!isJoin || !this.#shortcuts.keepsJoins) return "convert";
    this.joins.push(columns);
    return "keep";
  }

  #row(at: number): { readonly items: readonly Expression[]; readonly end: number } | null {
    if (this.#word(at) === "(") return this.#list(at);
    const item = this.#expression(at);
    return item && { items: [item], end: item.end };
  }

  #list(start: number): { readonly items: readonly Expression[]; readonly end: number } | null {
    const items: Expression[] = [];
    let at = start;
    do {
      const item = this.#expression(at + 1);
      if (item === null) return null;
      items.push(item);
      at = item.end;
    } while (this.#word(at) === ",");
    return this.#word(at) === ")" ? { items, end: at + 1 } : null;
  }

  #expression(at: number): Expression | null {
    const { values } = this.#statement;
    if (values.has(at)) {
      const [value, date] = [values.get(at), this.#date(at)];
      const args = [date === null ? null : BigInt(date)];
      const instant = date !== null || value === null ? { sql: "?", args } : null;
      return { sql: "?", args: [value], start: at, end: at + 1, instant, columns: [] };
    }
    const token = this.#statement.tokens[at];
    if (token?.kind === "number" || token?.kind === "string")
      return { sql: this.#word(at), args: [], start: at, end: at + 1, instant: null, columns: [] };
    if (/^(?:coalesce|ifnull)$/.test(this.#word(at)) && this.#word(at + 1) === "(") {
      const { items, end } = this.#list(at + 1) ?? { items: null, end: 0 };
      if (items === null) return null;
      const instants = items.flatMap((item) => item.instant ?? []);
      return {
        ...listOf("coalesce", items),
        start: at,
        end,
        instant: instants.length === items.length ? listOf("coalesce", instants) : null,
        columns: items.flatMap(({ columns }) => columns),
      };
    }
    const found = /^(?:case|exists)$/.test(this.#word(at)) ? null : this.#statement.reference(at);
    if (found === null) return null;
    const { sql, end, column } = found;
    return {
      sql,
      args: [],
      start: at,
      end,
      instant: { sql: instant(sql), args: [] },
      columns: [column],
    };
  }

  /** `min(column)` or `max(column)`, compared with dates, as a key, or as Prisma selects it. */
  #aggregate(at: number): Edit | null {
    const name = this.#word(at);
    const found = name === "min" || name === "max" ? this.#statement.reference(at + 2) : null;
    if (found === null || this.#word(found.end) !== ")") return null;
    const [sql, end] = [`${name}(${instant(found.sql)})`, found.end + 1];
    const test = this.#test(end);
    if (test !== null) return { ...test, sql: `${sql} ${test.sql}` };
    if (this.#isKey({ ...found, end })) return { sql, args: [], end };
    if (found.column === undefined || !/^`_m(?:in|ax)\$/.test(this.#word(end + 1))) return null;
    const text = `strftime('%Y-%m-%dT%H:%M:%f+00:00', ${sql} / 1000.0, 'unixepoch')`;
    return { sql: text, args: [], end };
  }

  #word(at: number): string {
    return this.#statement.word(at);
  }

  /** Returns the milliseconds of a parameter that is a valid date, or null. */
  #date(at: number): number | null {
    const value = this.#statement.values.get(at);
    return types.isDate(value) && !Number.isNaN(value.getTime()) ? value.getTime() : null;
  }

  #endsOperand(at: number): boolean {
    return this.#statement.tokens[at]?.kind !== "operator" || [")", ","].includes(this.#word(at));
  }
}

function selectsIn(sql: string): number {
  return sql.split("SELECT ").length - 1;
}

function listOf(call: string, items: readonly Fragment[]): Fragment {
  const sql = `${call}(${items.map((item) => item.sql).join(", ")})`;
  return { sql, args: items.flatMap(({ args }) => args) };
}

function allOf(conditions: readonly (Fragment | null)[]): Fragment {
  const all = conditions.flatMap((one) => one ?? []);
  return {
    sql: `(${all.map(({ sql }) => sql).join(" AND ")})`,
    args: all.flatMap(({ args }) => args),
  };
}

/** Returns a condition that seeks each of some instants, or else the range from `low` to `high`. */
function oneOf(
  { owner }: Operand,
  date: Indexed,
  instants: Fragment,
  low: Fragment | null,
  high: Fragment | null,
): Fragment {
  // Without an owner, the rows may not all be the table's. With offsets, the seeks would overlap.
  if (owner === null || date.entries === null || date.hasOffsets)
    return rangeOf({ ...date, entries: null }, low, high);
  return fragment`${date.sql} IN (${spellingsOf(date, instants)})`;
}

/** Outside a date column, text that is no date, such as a month, meets the date unconverted. */
function exactComparison({ sql, column }: Operand, test: Fragment, dates: DateColumns): Fragment {
  const asInstants = `${instant(sql)} ${test.sql}`;
  if (column !== undefined || !/^(?:[<>]=? |(?:not )?between)/.test(test.sql))
    return { sql: asInstants, args: test.args };
  const isOther = `typeof(${sql}) = 'text' AND ${sql} NOT GLOB '????-??-??*'`;
  const texts = test.args.map((ms) => toValue(new Date(Number(ms)), dates.option ?? "iso8601"));
  return {
    sql: `iif(${isOther}, ${sql} ${test.sql}, ${asInstants})`,
    args: [...texts, ...test.args],
  };
}
