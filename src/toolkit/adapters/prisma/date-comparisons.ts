/**
 * Rewrites a statement so that it compares and sorts dates as instants, whether a row holds
 * milliseconds, ISO text or the text of CURRENT_TIMESTAMP.
 */

import { types } from "node:util";
import { DEFAULT_LIMITS } from "../../../model/limits.ts";
import { quoteName, quoteText, type Token } from "../../../model/tokenizer.ts";
import {
  type DateColumn,
  type DateColumns,
  IRREGULAR,
  isUniform,
  sampleOf,
} from "./date-columns.ts";
import {
  BEFORE,
  type ColumnReference,
  type DateStatement,
  type Fragment,
  words,
} from "./date-statement.ts";
import { toValue } from "./values.ts";

/** A replacement for the tokens from the current one up to `end`. */
type Edit = Fragment & { readonly end: number };
type Operand = Pick<ColumnReference, "sql" | "column">;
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
/** Greater than any date in milliseconds, and less than any text. */
const NUMBER_MAX = 9e18;
/** More than any offset from UTC. */
const MARGIN_MS = 15 * 3_600_000;
/** Tables up to this size are joined fast enough without an index. */
const FEW_ROWS = 100;
const [FIRST_MS, LAST_MS] = [Date.parse("0000-01-02"), Date.parse("9999-12-31")];

export class DateComparisons {
  /** The columns that may be left as they are, depending on their scans. */
  readonly candidates: DateColumn[] = [];
  /** The columns that are left as they are, whose formats must be confirmed first. */
  readonly unconfirmed = new Set<DateColumn>();
  /** The positions of the tokens that are converted, or left alone because of their formats. */
  readonly handled = new Set<number>();
  /** False if the parameters for an index would exceed the limit. */
  #hasRoom = true;
  readonly #statement: DateStatement;
  readonly #dates: DateColumns;
  /** The positions of the columns that subqueries select for a comparison with an instant. */
  readonly #selected = new Set<number>();
  /** The position of the number of rows in the last LIMIT, or -1 if no index may sort. */
  readonly #limitAt: number = -1;
  /** The columns that are sorted by their stored values, and the format of each. */
  readonly #sorted = new Map<DateColumn, string>();

  /**
   * @param maySortByIndex lets the index of a column with a single format sort a page of rows. The
   *   statement then repeats the column's sample, and fails with SQLITE_MISMATCH if it differs.
   */
  constructor(statement: DateStatement, dates: DateColumns, maySortByIndex: boolean) {
    this.#statement = statement;
    this.#dates = dates;
    const at = statement.words.lastIndexOf("limit") + 1;
    const hasLimit = at > 0 && Number(statement.values.get(at) ?? this.#word(at)) >= 0;
    if (maySortByIndex && hasLimit && this.#word(at + 1) !== ",") this.#limitAt = at;
  }

  /** Returns the new statement, or null if nothing has to change. */
  rewrite(): Fragment | null {
    const { sql, tokens, values } = this.#statement;
    const args: unknown[] = [];
    let [text, from, isChanged] = ["", 0, false];
    for (let at = 0; at < tokens.length; at += 1) {
      const found = this.#editAt(at);
      isChanged ||= found !== null;
      const edit =
        found ?? (values.has(at) ? { sql: "?", args: [values.get(at)], end: at + 1 } : null);
      if (edit === null) continue;
      text += sql.slice(from, tokens[at]?.start) + edit.sql;
      for (const value of edit.args) args.push(value);
      at = edit.end - 1;
      from = (tokens[at] as Token).end;
    }
    if (this.#hasRoom && args.length > DEFAULT_LIMITS.parameters) {
      this.#hasRoom = false;
      return this.rewrite();
    }
    return isChanged ? { sql: text + sql.slice(from), args } : null;
  }

  #editAt(at: number): Edit | null {
    const statement = this.#statement;
    if (at === this.#limitAt) return this.#checkedLimit(at);
    if (!BEFORE.has(this.#word(at - 1))) return null;
    // In `SET a = ?, b = ?`, these are assignments.
    if (statement.clauses[at - 1] === "set" && this.#word(at - 1) === ",") return null;
    const edit = this.#simpleEditAt(at);
    if (edit !== null) this.#handle(at, edit.end);
    return edit ?? this.#rows(at);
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
    if (this.#selected.has(at) || (this.#isKey(found) && !this.#sortsByIndex(found)))
      return { sql: instant(found.sql), args: [], end: found.end };
    return this.#columnWithDates(found) ?? this.#columnWithQuery(found);
  }

  /** Whether a date is a key of ORDER BY or GROUP BY, where the query allows an expression. */
  #isKey({ column, end }: ColumnReference): boolean {
    const { clauses, words } = this.#statement;
    if (column === undefined || !AFTER_KEY.has(this.#word(end))) return false;
    if (clauses[end - 1] === "group") return true;
    return clauses[end - 1] === "order" && !words.some((word) => COMPOUND.has(word));
  }

  /** Decides whether to leave a column as it is, so that its index sorts it. */
  #sortsByIndex({ column, end }: ColumnReference): boolean {
    if (column === undefined || column.index === "none" || end >= this.#limitAt) return false;
    this.candidates.push(column);
    const [format, ...others] = regularFormats(column, this.#dates) ?? [];
    // Any client's next write adds a date that sorts differently from text with a space.
    if (format === undefined || others.length > 0 || format[0] === " ") return false;
    this.#sorted.set(column, format);
    this.handled.add(end - 1);
    return true;
  }

  /** SQLite evaluates a limit once, and fails if it is not a number. */
  #checkedLimit(at: number): Edit | null {
    if (this.#sorted.size === 0) return null;
    const changes = [...this.#sorted].map(
      ([column, format]) =>
        `EXISTS (SELECT 1 FROM (${sampleOf(column)}) WHERE format != ${quoteText(format)})`,
    );
    const args = [this.#statement.values.get(at) ?? Number(this.#word(at))];
    return { sql: `iif(${changes.join(" OR ")}, 'mixed', ?)`, args, end: at + 1 };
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
  #columnWithDates(found: ColumnReference): Edit | null {
    const test = this.#test(found.end);
    return test && { ...this.#compare(found, test), end: test.end };
  }

  #compare(operand: Operand, test: Fragment): Fragment {
    if (this.#hasRoom) return comparison(operand, test, test.args.map(Number), this.#dates);
    return { sql: `${instant(operand.sql)} ${test.sql}`, args: test.args };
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
  #columnWithQuery(left: ColumnReference): Edit | null {
    const { column, end } = left;
    if (column === undefined || !SWAPPED.has(this.#word(end))) return null;
    if (this.#word(end + 1) !== "(" || this.#word(end + 2) !== "select") return null;
    const other = this.#statement.reference(end + 3);
    if (other?.column === undefined || this.#word(other.end) !== "from") return null;
    this.#handle(end + 3, other.end);
    if (column === other.column && this.#sortsByIndex(left)) return null;
    this.#selected.add(end + 3);
    return { sql: instant(left.sql), args: [], end };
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
    return {
      sql: `${left.sql} ${operator} ${right.map(({ sql }) => sql).join(" AND ")}`,
      args: [left, ...right].flatMap(({ args }) => args),
      end: last.end,
    };
  }

  /** Converts dates, unless they share one format and need an index. Null if they are no dates. */
  #treatmentOf(compared: readonly Expression[], operator: string): "convert" | "keep" | null {
    if (compared.some(({ instant }) => instant === null)) return null;
    const hasDate = compared.some(({ args }) => args.some(types.isDate));
    const columns = compared.flatMap((each) => each.columns);
    if (!columns.every((column) => column !== undefined)) return hasDate ? "convert" : null;
    if (columns.length < 2 && !hasDate) return null;
    // SQLite builds an index of its own for a join.
    const isJoin = !hasDate && SWAPPED.get(operator) === "=";
    if (!isJoin && columns.every(({ index }) => index === "none")) return "convert";
    this.candidates.push(...columns);
    const scans = columns.map((column) => this.#dates.scanned(column));
    const formats = new Set(scans.flatMap((scan) => scan?.formats ?? IRREGULAR));
    if (formats.size > 1 || formats.has(IRREGULAR)) return "convert";
    if (hasDate && !(isUniform(formats) && scans.some((scan) => scan?.isLarge))) return "convert";
    if (scans.every((scan) => (scan?.rows ?? 0) <= FEW_ROWS)) return "convert";
    for (const column of columns) this.unconfirmed.add(column);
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

function listOf(call: string, items: readonly Fragment[]): Fragment {
  const sql = `${call}(${items.map((item) => item.sql).join(", ")})`;
  return { sql, args: items.flatMap(({ args }) => args) };
}

/** SQL for the milliseconds of a date in any format. */
export function instant(column: string): string {
  return `iif(typeof(${column}) = 'text', coalesce(round(unixepoch(${column}, 'subsec') * 1000), ${column}), ${column})`;
}

/** Returns the formats of a large table's column if each sorts like its instants, or null. */
function regularFormats(column: DateColumn, dates: DateColumns): readonly string[] | null {
  const scan = dates.scanned(column);
  return scan?.isLarge && !scan.formats.includes(IRREGULAR) ? scan.formats : null;
}

/**
 * @param test what follows the column, such as `< ?`
 * @param instants the milliseconds that it compares with
 */
export function comparison(
  operand: Operand,
  test: Fragment,
  instants: readonly number[],
  dates: DateColumns,
): Fragment {
  const { column } = operand;
  const exact = exactComparison(operand, test, dates);
  // The text of a year beyond these does not sort with the others.
  const isExtreme = instants.some((ms) => ms < FIRST_MS || ms > LAST_MS);
  if (column?.index === "none" || isExtreme || /^(?:not|<>|!=)/.test(test.sql)) return exact;
  const low = test.sql[0] === "<" ? null : instants.reduce((one, other) => Math.min(one, other));
  const high = test.sql[0] === ">" ? null : instants.reduce((one, other) => Math.max(one, other));
  const isRegular = column !== undefined && regularFormats(column, dates) !== null;
  const range = rangeOf(operand, low, high, isRegular ? 0 : MARGIN_MS);
  return { sql: `((${range.sql}) AND ${exact.sql})`, args: [...range.args, ...exact.args] };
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

/**
 * A condition that an index can serve, and that includes each spelling of the dates between the
 * bounds. SQLite sorts numbers before text, and within a day, a space before "T".
 *
 * @param marginMs how far the text of a date may be from its time in UTC
 */
function rangeOf(
  { sql: name, column }: Operand,
  low: number | null,
  high: number | null,
  marginMs: number,
): Fragment {
  const second = (ms: number) => new Date(ms).toISOString().slice(0, 19);
  const day = low === null ? "" : second(low - marginMs).slice(0, 10);
  const last = high === null ? "~" : `${second(high + marginMs)}~`;
  if (low !== null && low === high && marginMs === 0) {
    const texts = [second(low), last].flatMap((text) => [text.replace("T", " "), text]);
    const sql = `${name} IN (?, ?) OR ${name} BETWEEN ? AND ? OR ${name} BETWEEN ? AND ?`;
    return { sql, args: [BigInt(low), day, texts[0], texts[2], texts[1], texts[3]] };
  }
  if (column?.index === "first" && (low === null || high === null)) {
    // A single range lets the index sort too. It includes the other type only if that has a match.
    const own = quoteName(column.name);
    const find = `SELECT ${own} FROM ${quoteName(column.table)} WHERE ${own} BETWEEN`;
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
