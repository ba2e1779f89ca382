/**
 * Finds where a statement, or a view that it reads, depends on how dates are stored. Every use of a
 * date column does, unless `DateComparisons` has handled it or `#isSafe` allows it.
 */

import { type DateColumn, type DateColumns, keyOf } from "./date-columns.ts";
import { instant } from "./date-ranges.ts";
import { BEFORE, DateStatement, words } from "./date-statement.ts";
import { COMPARISONS, DATE_FUNCTIONS, SEPARATORS } from "./date-targets.ts";

/** Columns whose formats a statement depends on. */
export interface StoredUse {
  readonly columns: Set<DateColumn>;
  /**
   * They need one format between them to be compared, or copied to a unique key. A date function
   * parses any text, but not numbers too. Where they are used as text, they must have no numbers.
   */
  readonly kind: "compare" | "copy" | "parse" | "text";
}

/** The date columns that each name can stand for. */
type Names = Map<string, Set<DateColumn>>;

const COMPOUND = words("union intersect except");
const OPERATORS = words("like glob regexp match escape distinct all case");
const ARITHMETIC = words("+ - * / %");
/** The functions that return a date as text, and those that return one of their arguments. */
const RETURNS_TEXT = words("date time datetime strftime current_timestamp current_date");
const RETURNS_ARGUMENT = words(
  "coalesce ifnull nullif iif if min max substr substring trim replace concat",
);
/** What makes a date function read a number: a modifier, or the Julian day of 1970. */
const READS_NUMBER = /'(?:unixepoch|auto)'|\b2440587\b/i;
const INSTANT = instant("x").match(/[\w']+|\S/g) ?? [];

/** @param handled the positions of the tokens that `DateComparisons` has dealt with */
export function storedUses(
  statement: DateStatement,
  dates: DateColumns,
  handled: ReadonlySet<number>,
): StoredUse[] {
  return new Uses(statement, dates, handled, []).all;
}

class Uses {
  readonly all: StoredUse[] = [];
  readonly #statement: DateStatement;
  readonly #dates: DateColumns;
  readonly #isView: boolean;
  /** The position of the parenthesis or CASE around each token, or -1. */
  readonly #openers: number[] = [];
  /** The positions of the tokens directly inside each of those. */
  readonly #levels = new Map<number, number[]>([[-1, []]]);
  /** The columns of each table and view that the statement mentions. */
  readonly #tables = new Map<string, Names>();
  /** The result columns of all of its queries. */
  readonly #results: Names = new Map();
  readonly #uses = new Map<string, StoredUse>();
  #hasNewResults = true;

  /** @param views the views that have led to this statement, ending with its own */
  constructor(
    statement: DateStatement,
    dates: DateColumns,
    handled: ReadonlySet<number>,
    views: readonly string[],
  ) {
    this.#statement = statement;
    this.#dates = dates;
    this.#isView = views.length > 0;
    const open = [-1];
    for (const [at, word] of statement.words.entries()) {
      const isInCase = this.#word(open.at(-1) ?? -1) === "case";
      if (word === ")" || (word === "end" && isInCase)) open.pop();
      this.#openers.push(open.at(-1) ?? -1);
      this.#levels.get(open.at(-1) ?? -1)?.push(at);
      if (word === "(" || word === "case") {
        open.push(at);
        this.#levels.set(at, []);
      } else if (this.#mayBeTable(at)) this.#addTable(at, dates, views);
    }
    const tables = [...this.#tables.values()].filter(({ size }) => size > 0);
    const everyName = () => [...tables, this.#results].flatMap((names) => [...names.keys()]);
    while (tables.length > 0 && this.#hasNewResults) {
      this.#hasNewResults = false;
      for (let at = 0; at < statement.words.length; at += 1) {
        const name = statement.name(at) ?? "";
        const isDate = this.#results.has(name) || tables.some((names) => names.has(name));
        if (this.#word(at) === "iif") at += this.#instantAt(at);
        else if (this.#word(at) === "*") this.#visitStar(at);
        else if (this.#word(at) === "natural") this.#join(everyName());
        else if (this.#word(at) === "in" && this.#word(at + 1) !== "(") this.#join(everyName());
        else if (isDate && !handled.has(at)) this.#visitName(at, name);
      }
    }
    this.all.push(...this.#uses.values());
  }

  #mayBeTable(at: number): boolean {
    const isColumn = this.#word(at - 1) === "." && this.#statement.name(at - 2) !== "main";
    return !isColumn && this.#statement.clauses[at] !== "select";
  }

  #addTable(at: number, dates: DateColumns, views: readonly string[]): void {
    const table = this.#statement.name(at);
    if (table === null || this.#tables.has(table) || views.includes(table)) return;
    const sql = dates.viewOf(table);
    const names: Names = new Map(dates.of(table).map((one) => [one.name, new Set([one])]));
    this.#tables.set(table, names);
    if (sql === undefined) return;
    const body = new DateStatement({ sql, args: [] }, dates);
    const view = new Uses(body, dates, new Set(), [...views, table]);
    for (const [name, columns] of view.#results) names.set(name, columns);
    this.all.push(...view.all);
  }

  /** Returns the number of further tokens if they spell `instant`, as a conversion does, or 0. */
  #instantAt(at: number): number {
    const isSame = (word: string, place: number) =>
      this.#word(at + place) === (word === "x" ? this.#word(at + 4) : word);
    return INSTANT.every(isSame) ? INSTANT.length - 1 : 0;
  }

  #visitName(at: number, name: string): void {
    let start = at;
    while (this.#word(start - 1) === ".") start -= 2;
    const found = this.#statement.reference(start);
    if (found?.end !== at + 1 || this.#isDeclared(at)) return;
    const opener = this.#opener(at);
    if (this.#word(opener - 1) === "using") this.#join([name]);
    const inTable = (table = "") => [...(this.#tables.get(table)?.get(name) ?? [])];
    const isCompoundKey = this.#clause(at) === "order" && this.#arms(opener).length > 1;
    const columns = [
      ...inTable(found.owner ?? found.column?.table),
      ...(found.owner === null || isCompoundKey ? (this.#results.get(name) ?? []) : []),
    ];
    const isAmbiguous = found.owner === null && !found.isComputed;
    const possible = isAmbiguous ? [...this.#tables.keys()].flatMap(inTable) : [];
    this.#visit(start, at + 1, columns, possible);
  }

  #visitStar(at: number): void {
    if (!/^(?:select|distinct|all|,|\.)$/.test(this.#word(at - 1))) return;
    if (this.#clause(at) !== "select") return;
    const tables = this.#statement.tablesOf(at);
    for (const [place, table] of tables.entries())
      for (const [name, columns] of (table === null ? this.#results : this.#tables.get(table)) ??
        []) {
        if (this.#passes(at)) this.#name(name, columns);
        else this.#use(`${this.#opener(at)} ${place} ${name}`, columns);
        if (this.#opener(at) >= 0) continue;
        const own =
          tables.length === 1 && this.#dates.of(table ?? "").find((one) => one.name === name);
        this.#insert(at, [...columns], own ? own.position : null);
      }
  }

  /** Records the columns that USING, NATURAL or `IN table` may compare. */
  #join(names: readonly string[]): void {
    for (const table of [...this.#tables.values(), this.#results])
      for (const name of names) this.#use(`join ${name}`, table.get(name) ?? []);
  }

  /** Whether the name is an alias, a column to be written, or in a list of a table's columns. */
  #isDeclared(at: number): boolean {
    const statement = this.#statement;
    const [before, opener] = [this.#word(at - 1), this.#opener(at)];
    const followsOperand =
      statement.tokens[at - 1]?.kind === "operator"
        ? before === ")"
        : ![SEPARATORS, BEFORE, COMPARISONS, OPERATORS].some((set) => set.has(before));
    if (followsOperand || statement.isAssignment(at)) return true;
    if (this.#word(opener) !== "(" || statement.clauses[at] !== "") return false;
    let table = opener - (this.#word(opener - 2) === "as" ? 3 : 1);
    if (this.#word(table - 1) === ".") table -= 2;
    if (this.#word(opener - 1) === "conflict" || this.#word(table - 1) === "into") return true;
    const after = statement.closing(opener) + 1;
    return /^as (?:\(|not|materialized|select|with)$/.test(this.#text(after, after + 2));
  }

  /** @param possible the columns that an ambiguous name may also stand for */
  #visit(start: number, end: number, columns: DateColumn[], possible: DateColumn[]): void {
    const opener = this.#opener(start);
    const isArgument = /^[(,]$/.test(this.#word(start - 1)) && /^[),]$/.test(this.#word(end));
    const isWhole = start === opener + 1 && this.#word(end) === ")";
    const isSelected =
      this.#text(opener, start) === "( select" && this.#word(end) === "from" && this.#passes(start);
    if (isWhole ? BEFORE.has(this.#word(opener - 1)) : isSelected && this.#isScalar(opener)) {
      this.#visit(opener, this.#statement.closing(opener) + 1, columns, possible);
      return;
    }
    const isParsed = isArgument && DATE_FUNCTIONS.has(this.#word(opener - 1));
    if (!this.#isSafe(start, end))
      for (const column of [...columns, ...possible])
        this.#use(`${column.table}.${column.name}`, [column], isParsed ? "parse" : "compare");
    if (!this.#ignoresValue(start, end)) this.#follow(start, columns);
  }

  /** Whether the operand is a plain result column, is copied, or has no effect by its value. */
  #isSafe(start: number, end: number): boolean {
    if (this.#ignoresValue(start, end)) return true;
    const after = end + Number(this.#word(end) === "as");
    const next = after + Number(this.#isAlias(after));
    const isLast = /^(?:[,;)]|from|where|returning|union|)$/.test(this.#word(next));
    if (!isLast || this.#word(this.#opener(start)) === "case") return false;
    if (this.#statement.isAssignment(start - 2)) return true;
    if (!/^(?:select|all|returning|,)$/.test(this.#word(start - 1))) return false;
    if (this.#clause(start) === "returning") return true;
    const isResult = this.#clause(start) === "select" && !this.#isScalar(this.#opener(start));
    return isResult && this.#passes(start);
  }

  #isAlias(at: number): boolean {
    const isNamed = this.#statement.name(at) !== null;
    return isNamed && !SEPARATORS.has(this.#word(at));
  }

  #ignoresValue(start: number, end: number): boolean {
    if (/^(?:count|typeof) \($/.test(this.#text(start - 2, start))) return this.#word(end) === ")";
    const isTest = /^(?:is |is not |not |is|not)null\b/.test(this.#text(end, end + 3));
    return isTest && BEFORE.has(this.#word(start - 1));
  }

  /** Follows a value outwards, to its names as a result, or to where other columns can meet it. */
  #follow(at: number, columns: DateColumn[]): void {
    const [opener, clause] = [this.#opener(at), this.#clause(at)];
    const [call, term] = [this.#word(opener - 1), this.#term(at)];
    const compares = (one: number) => COMPARISONS.has(this.#word(one)) || this.#word(one) === "-";
    const isCopy = this.#statement.isAssignment(term[0] ?? 0);
    const value = term.slice(isCopy ? 2 : 0);
    if (this.#comparesText(value)) this.#useAsText(columns);
    if (value.some(compares)) this.#use(`${term[0]}`, columns);
    else if (isCopy) this.#copy(columns, this.#statement.assignedColumn(term[0] ?? 0));
    else if (this.#word(opener) === "case") this.#follow(opener, columns);
    else if (clause === "order" || clause === "group") this.#use(`${term[0]}`, columns);
    else if (clause === "select") this.#select(at, columns);
    else if (opener < 0 || clause !== "") return;
    else if (DATE_FUNCTIONS.has(call)) {
      this.#use(`${term[0]}`, columns, "parse");
      const isModifier = term.some((one) => this.#word(one) === "||");
      if (!isModifier && !this.#readsNumber(opener)) this.#useAsText(columns);
    } else {
      if (/^(?:values|,)$/.test(call) && this.#opener(opener) < 0 && this.#clause(opener) === "") {
        const commas = this.#levels
          .get(opener)
          ?.filter((one) => one < at && this.#word(one) === ",");
        this.#copy(columns, this.#statement.insertedColumns()?.[commas?.length ?? 0]);
      }
      if (/^(?:min|max|nullif)$/.test(call)) this.#use(`(${opener}`, columns);
      this.#follow(opener, columns);
    }
  }

  /** Whether a term compares something with the text of a date. */
  #comparesText(term: readonly number[]): boolean {
    const operands: number[][] = [[]];
    for (const at of term)
      if (COMPARISONS.has(this.#word(at)) || /^(?:like|glob|and)$/.test(this.#word(at)))
        operands.push([]);
      else operands.at(-1)?.push(at);
    return operands.length > 1 && operands.some((operand) => this.#isText(operand, new Set()));
  }

  /**
   * Whether an expression can give the text of a date. SQLite converts text that spells a number.
   * @param names the aliases that have led to it
   */
  #isText(operand: readonly number[], names: Set<string>): boolean {
    const statement = this.#statement;
    if (operand.some((at) => ARITHMETIC.has(this.#word(at)))) return false;
    return operand.some((at) => {
      const [word, call] = [this.#word(at), this.#word(at - 1)];
      const text =
        statement.tokens[at]?.kind === "string" ? word.slice(1) : statement.values.get(at);
      if (typeof text === "string") return /^\d{4}[-%*]/.test(text);
      if (word === "strftime") return !/^'%[sJ](?:000)?'$/.test(this.#word(at + 2));
      if (RETURNS_TEXT.has(word) && (this.#word(at + 1) === "(" || word.includes("_"))) return true;
      if (word === "(" || word === "case") {
        const isCall =
          word === "(" &&
          operand.includes(at - 1) &&
          call !== "not" &&
          statement.name(at - 1) !== null;
        if (call === "cast")
          return this.#word(statement.closing(at) - 1) === "text" && this.#givesText(at, names);
        return (!isCall || RETURNS_ARGUMENT.has(call)) && this.#givesText(at, names);
      }
      const [name, found] = [
        statement.name(at),
        this.#word(at - 1) === "." ? null : statement.reference(at),
      ];
      if (name === null || found === null) return false;
      const last = statement.name(found.end - 1) ?? "";
      if (found.owner !== null) return this.#dates.declared(found.owner, last)?.isText === true;
      if (names.has(last)) return false;
      names.add(last);
      return [...this.#levels.keys()].some((opener) =>
        this.#arms(opener)
          .flat()
          .some((item) => statement.name(item.at(-1) ?? -1) === last && this.#isText(item, names)),
      );
    });
  }

  /** Like `#isText`, for the results of a query, or the values in a list or a CASE. */
  #givesText(opener: number, names: Set<string>): boolean {
    const results = this.#arms(opener).flat();
    const terms: number[][] = [[]];
    for (const at of results.length > 0 ? [] : (this.#levels.get(opener) ?? []))
      if (/^(?:,|when|then|else)$/.test(this.#word(at))) terms.push([]);
      else terms.at(-1)?.push(at);
    const isValue = (term: number[]) => !term.some((at) => COMPARISONS.has(this.#word(at)));
    // In a row such as `(at, name)`, other text is compared with other columns.
    const isRow =
      this.#word(opener) === "(" &&
      !RETURNS_ARGUMENT.has(this.#word(opener - 1)) &&
      this.#word(opener - 1) !== "in";
    const values = [...results, ...terms].filter(isValue);
    return values.slice(0, isRow ? 1 : undefined).some((term) => this.#isText(term, names));
  }

  /** Whether a date function has an argument that makes it read a number. */
  #readsNumber(opener: number): boolean {
    const { words, values } = this.#statement;
    const args = words.slice(opener, this.#statement.closing(opener));
    return args.some((word, at) => READS_NUMBER.test(`${word} '${values.get(opener + at)}'`));
  }

  /** Skips the columns that the statement tests with `typeof`, since it then allows for numbers. */
  #useAsText(columns: readonly DateColumn[]): void {
    const statement = this.#statement;
    const tested = statement.words.flatMap((word, at) =>
      word === "typeof" ? statement.name(statement.closing(at + 1) - 1) : [],
    );
    this.#use(
      "",
      columns.filter(({ name }) => !tested.includes(name)),
      "text",
    );
  }

  /** @param offset the column's place within a `*`, or null if that is unknown */
  #insert(at: number, columns: DateColumn[], offset: number | null): void {
    const targets = this.#statement.insertedColumns() ?? [];
    if (targets.length === 0) return;
    const place = this.#placeOf(at);
    const items = this.#arms(-1).find((arm) => arm[place]?.includes(at)) ?? [];
    const followsStar = items.slice(0, place).some((item) => this.#word(item.at(-1) ?? -1) === "*");
    const possible =
      offset === null || followsStar ? targets.slice(place) : [targets[place + offset]];
    for (const target of possible) this.#copy(columns, target);
  }

  /** Records a copy to a column, if that is in a unique key and could get another format. */
  #copy(columns: readonly DateColumn[], target: DateColumn | undefined): void {
    if (target === undefined || target.keys.length === 0) return;
    if (columns.some((one) => one !== target))
      this.#use(keyOf(target), [...columns, target], "copy");
  }

  #select(at: number, columns: DateColumn[]): void {
    const opener = this.#opener(at);
    if (opener < 0) this.#insert(at, columns, 0);
    const place = this.#placeOf(at);
    if (!this.#passes(at)) this.#use(`${opener} ${place}`, columns);
    if (this.#isScalar(opener)) this.#follow(opener, columns);
    const list = this.#columnList(opener);
    const lasts = this.#arms(opener).map((items) => items[place]?.at(-1) ?? -1);
    for (const last of list === null ? lasts : [list + 1 + 2 * place])
      this.#name(this.#statement.name(last), columns);
  }

  /** Whether a query returns this result column under a known name, and does not compare it. */
  #passes(at: number): boolean {
    const opener = this.#opener(at);
    if (this.#word(opener - 1) === "exists" && this.#arms(opener).length === 1) return true;
    const [level, arms] = [this.#levels.get(opener) ?? [], this.#arms(opener)];
    const hasStar = arms.flat().some((item) => this.#word(item.at(-1) ?? -1) === "*");
    const isFinal = opener < 0 && !this.#isView && !level.some((i) => this.#word(i) === "order");
    const isRenamed = this.#columnList(opener) !== null || (arms.length > 1 && !isFinal);
    if (hasStar && isRenamed) return false;
    if (this.#word(at) === "*" && this.#isScalar(opener)) return false;
    const ordinal = `${this.#placeOf(at) + 1}`;
    return !level.some((one) => {
      const [word, before] = [this.#word(one), this.#word(one - 1)];
      if (COMPOUND.has(word)) return this.#word(one + 1) !== "all";
      if (word === "distinct") return before === "select";
      if (!/^(?:order|group)$/.test(this.#clause(one)) || !/^(?:by|,)$/.test(before)) return false;
      const key = /^[(+ ]*(\d+)/.exec(this.#text(one, one + 4))?.[1];
      return key !== undefined && (hasStar || key === ordinal);
    });
  }

  /** Whether the parenthesis has a query whose result is a value or a list, and not a table. */
  #isScalar(opener: number): boolean {
    const before = this.#word(opener - 1);
    if (before === "from") return this.#word(opener - 2) === "distinct";
    if (before === ",") return this.#clause(opener) !== "from";
    return opener >= 0 && !/^(?:join|as|materialized|exists)$/.test(before);
  }

  /** Returns the position of the list in `name (a, b) AS query`, or null. */
  #columnList(opener: number): number | null {
    let as = opener >= 0 ? opener - 1 : this.#isView ? this.#statement.words.indexOf("as") : -1;
    while (/^(?:not|materialized)$/.test(this.#word(as))) as -= 1;
    return this.#text(as - 1, as + 1) === ") as" ? this.#opener(as - 2) : null;
  }

  /** Returns the tokens of each result column, for each SELECT of a compound query. */
  #arms(opener: number): number[][][] {
    const arms: number[][][] = [];
    for (const at of this.#levels.get(opener) ?? []) {
      const word = this.#word(at);
      if (word === "select") arms.push([[]]);
      else if (this.#clause(at) !== "select" || COMPOUND.has(word) || word === "all") continue;
      else if (word === ",") arms.at(-1)?.push([]);
      else arms.at(-1)?.at(-1)?.push(at);
    }
    return arms;
  }

  #placeOf(at: number): number {
    const places = this.#arms(this.#opener(at)).map((items) =>
      items.findIndex((item) => item.includes(at)),
    );
    return Math.max(...places);
  }

  /** Returns the tokens around this one, up to a comma, a logical operator or a clause. */
  #term(at: number): number[] {
    let [term, awaitsAnd]: [number[], boolean] = [[], false];
    for (const one of this.#levels.get(this.#opener(at)) ?? []) {
      const word = this.#word(one);
      if (word === "between" || (word === "and" && awaitsAnd)) awaitsAnd = word === "between";
      else if (SEPARATORS.has(word) && this.#word(one - 1) !== "distinct") {
        if (one > at) break;
        term = [];
        continue;
      }
      term.push(one);
    }
    return term;
  }

  #name(name: string | null, columns: Iterable<DateColumn>): void {
    if (name === null) return;
    const known = this.#results.get(name) ?? new Set();
    const all = new Set([...known, ...columns]);
    if (all.size === known.size) return;
    this.#results.set(name, all);
    this.#hasNewResults = true;
  }

  #use(place: string, columns: Iterable<DateColumn>, kind: StoredUse["kind"] = "compare"): void {
    const key = `${place} ${kind}`;
    const all = new Set([...(this.#uses.get(key)?.columns ?? []), ...columns]);
    if (all.size > 0) this.#uses.set(key, { columns: all, kind });
  }

  #opener(at: number): number {
    return this.#openers[at] ?? -1;
  }

  /** A parenthesis is in the clause around it. */
  #clause(at: number): string {
    return this.#statement.clauses[this.#word(at) === "(" ? at - 1 : at] ?? "";
  }

  #text(start: number, end: number): string {
    return this.#statement.words.slice(Math.max(start, 0), end).join(" ");
  }

  #word(at: number): string {
    return this.#statement.word(at);
  }
}
