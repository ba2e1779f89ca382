/** Parses a statement far enough to find the date column that each name or parameter refers to. */

import { types } from "node:util";
import { nameAt, quoteName, type Token, tokenize, wordOf } from "../../../model/tokenizer.ts";
import type { DateColumn, DateColumns } from "./date-columns.ts";

/** A piece of SQL with the values of its parameters. */
export interface Fragment {
  readonly sql: string;
  readonly args: readonly unknown[];
}

/** A column's name with its qualifiers. */
export interface ColumnReference {
  readonly sql: string;
  /** The position of the token after it. */
  readonly end: number;
  /** The table or view that it belongs to, if a qualifier or its own query determines that. */
  readonly owner: string | null;
  /** The date column that it names, if that is certain. */
  readonly column: DateColumn | undefined;
  /** The date columns that it may name. */
  readonly candidates: readonly DateColumn[];
  /** Whether one of the statement's tables has a column of that name. */
  readonly isStored: boolean;
  /** Whether it may name the result of a subquery, or an alias. */
  readonly isDerived: boolean;
  /** Whether it is a sort key that names a computed result column. */
  readonly isComputed?: boolean;
}

/** An item of a FROM clause, or the table that a statement writes to. */
interface Source {
  /** The position of its SELECT, or -1. */
  readonly scope: number;
  readonly qualifier: string | null;
  /** Null for a subquery, or a table that WITH defines. */
  readonly table: string | null;
}

/** The tokens after which an operand begins that no operator to its left can claim. */
export const BEFORE = words("( , select where on having by and or not when then else");
const CLAUSES = words("select from where set group having order limit returning");
const BEFORE_TABLE = words("from join update into");
const AFTER_TABLE = words(
  "join left right full inner cross natural on using indexed not where group having window order limit union intersect except",
);
const AFTER_SORT_KEY = words("asc desc nulls limit , ) ; ");
const ENDS_CONDITION = words(
  "select group having window order limit returning on union intersect except ) ; ",
);
const FIXES = /^(?:= (?:\?|\d+|'[^']*')|is null|in \( [?\d, ]+ \))$/;
const ROW_OF_VALUES = /^= \( [?\d, ]+ \)$/;
const UNKNOWN = { owner: null, column: undefined };

export function words(text: string): ReadonlySet<string> {
  return new Set(text.split(" "));
}

export class DateStatement {
  readonly sql: string;
  readonly tokens: readonly Token[];
  /** The text of each token, with words in lower case. */
  readonly words: readonly string[];
  /** The number of tokens before any final semicolons. */
  readonly length: number;
  /** The clause that each token is in, or "" in parentheses that have none. */
  readonly clauses: string[] = [];
  /** The values of the parameters, by the positions of their tokens. */
  readonly values = new Map<number, unknown>();
  /** False if the parameters are named, or if SQLite will reject their number. */
  readonly isUnderstood: boolean;
  readonly #dates: DateColumns;
  /** The table of each qualifier, or null if it is ambiguous or not a table. */
  readonly #tables = new Map<string, string | null>();
  /** The names of all tables, without those that WITH defines. */
  readonly #stored = new Set<string>();
  readonly #sources: Source[] = [];
  /** The position of the SELECT that each token belongs to, or -1. */
  readonly #scopes: number[] = [];
  /** The number of parentheses around each token. */
  readonly #depths: number[] = [];
  /** The results of `closing`, which a long list of conditions needs many times. */
  readonly #closings = new Map<number, number>();
  /** Whether WITH names the columns of a table, which may hide those of a stored one. */
  #hasColumnList = false;
  /** The table that the statement writes to, and the position after its name. */
  #written: { readonly table: string; readonly end: number; readonly isInsert: boolean } | null =
    null;

  constructor({ sql, args }: Fragment, dates: DateColumns) {
    this.sql = sql;
    this.#dates = dates;
    this.tokens = tokenize(sql);
    this.words = this.tokens.map((one) => wordOf(sql, one) ?? sql.slice(one.start, one.end));
    this.length = this.words.findLastIndex((word) => word !== ";") + 1;
    const [open, selects] = [[""], [-1]];
    let [count, isNamed] = [0, false];
    for (const [at, word] of this.words.entries()) {
      if (word === "(") open.push("");
      else if (word === ")") open.pop();
      else if (CLAUSES.has(word)) open[open.length - 1] = word;
      this.clauses.push(open.at(-1) ?? "");
      selects.length = Math.min(selects.length, open.length);
      if (word === "(") selects.push(selects.at(-1) ?? -1);
      else if (word === "select") selects[selects.length - 1] = at;
      else if (word === "returning" || (word === "conflict" && this.word(at - 1) === "on"))
        selects[0] = -1;
      this.#scopes.push(selects.at(-1) ?? -1);
      this.#depths.push(open.length);
      // In `UPDATE OR IGNORE name`, the table follows the third word.
      if (word === "update" && this.word(at + 1) === "or") this.#addTable(at + 3, at);
      else if (BEFORE_TABLE.has(word) || (word === "," && open.at(-1) === "from"))
        this.#addTable(at + 1, at);
      if (this.tokens[at]?.kind !== "parameter") continue;
      isNamed ||= word[0] !== "?";
      const number = Number(word.slice(1)) || count + 1;
      count = Math.max(count, number);
      this.values.set(at, args[number - 1]);
    }
    this.isUnderstood = !isNamed && count === args.length;
  }

  word(at: number): string {
    return this.words[at] ?? "";
  }

  reference(start: number): ColumnReference | null {
    const last = this.#lastPart(start);
    const [token, name] = [this.tokens[last], this.name(last)];
    if (token === undefined || name === null || BEFORE.has(this.word(last))) return null;
    if (this.word(last + 1) === "(") return null;
    const result = this.#isSortKey(start) ? this.#resultNamed(name, start) : null;
    const owner =
      last > start ? this.#tables.get(this.name(last - 2) ?? "") : this.#ownerOf(name, start);
    if (owner != null && this.word(last)[0] === "`") this.#dates.expect(owner, name);
    const tables = owner == null ? [...this.#stored] : [owner];
    const candidates = tables.flatMap((table) => this.#column(table, name) ?? []);
    const owners = tables.filter((table) => this.#dates.has(table, name));
    const isDerived =
      owner == null && (owners.length === 0 || this.#hasColumnList || this.#isAlias(name));
    const isCertain = owner != null || (owners.length === 1 && !isDerived);
    return {
      sql: this.sql.slice(this.tokens[start]?.start, token.end),
      end: last + 1,
      owner: owners.length > 0 ? (owner ?? null) : null,
      column: isCertain ? candidates[0] : undefined,
      candidates,
      isStored: owners.length > 0,
      isDerived,
      ...result,
    };
  }

  /** Returns the only table of the token's own query that has such a column, or null. */
  #ownerOf(name: string, at: number): string | null {
    const [owner, other] = this.#sources.filter(
      ({ scope, table }) => scope === this.#scopes[at] && this.#dates.has(table ?? "", name),
    );
    return other === undefined ? (owner?.table ?? null) : null;
  }

  /** Whether the token is a whole key in the ORDER BY of a SELECT. */
  #isSortKey(at: number): boolean {
    if (this.clauses[at] !== "order" || !/^(?:by|,)$/.test(this.word(at - 1))) return false;
    const isOfSelect = this.#depths[at] === this.#depths[this.#scopes[at] ?? -1];
    return isOfSelect && AFTER_SORT_KEY.has(this.word(at + 1));
  }

  /**
   * Finds the result column that a sort key names, which SQLite prefers to a column of a table.
   * Returns null if the name means the same inside an expression.
   */
  #resultNamed(name: string, key: number): Partial<ColumnReference> | null {
    const scope = this.#scopes[key] as number;
    let start = scope + (/^(?:distinct|all)$/.test(this.word(scope + 1)) ? 2 : 1);
    for (let at = start; at < key; at += 1) {
      const isEnd = this.word(at) === "," || CLAUSES.has(this.word(at));
      if (this.#depths[at] !== this.#depths[scope] || !isEnd) continue;
      if (this.word(at - 1) === "distinct") continue;
      const before = this.word(at - 2);
      if (this.word(at - 1) === "*") {
        const found = this.#inStar(name, scope, before === "." ? this.name(at - 3) : null);
        if (found !== null) return found;
      } else if (at - 1 > start && before !== "." && this.name(at - 1) === name) {
        const found = this.reference(start);
        const isPlain = found?.end === at - (before === "as" ? 2 : 1);
        if (!isPlain) return { ...UNKNOWN, isComputed: true };
        return { sql: found.sql, owner: found.owner, column: found.column };
      }
      if (this.word(at) !== ",") break;
      start = at + 1;
    }
    return null;
  }

  /** Like `#resultNamed`, among the columns of `*` or `qualifier.*`. */
  #inStar(name: string, scope: number, qualifier: string | null): Partial<ColumnReference> | null {
    const isSelected = (word: string, at: number) =>
      this.clauses[at] === "select" &&
      this.#scopes[at] !== scope &&
      (word === "*" || this.name(at) === name);
    const mayHave = ({ table }: Source) =>
      table === null
        ? this.#hasColumnList || this.words.some(isSelected)
        : this.#dates.has(table, name);
    const owners = this.#sources.filter((source) => source.scope === scope && mayHave(source));
    const first = owners.find((source) => qualifier === null || source.qualifier === qualifier);
    if (first === undefined || owners.length === 1) return null;
    // These joins can fill a shared column from either table.
    const isMerged = qualifier === null && this.words.some((one) => /^(?:right|full)$/.test(one));
    if (first.table === null || first.qualifier === null || isMerged) return UNKNOWN;
    const sql = `${quoteName(first.qualifier)}.${quoteName(name)}`;
    return { sql, owner: first.table, column: this.#column(first.table, name) };
  }

  /**
   * Returns the positions of the token's SELECT and what follows it, outside parentheses. Returns
   * none if the query could refer to the rows of another.
   */
  queryAround(at: number): number[] {
    const select = this.#scopes[at] ?? -1;
    const depth = this.#depths[select];
    const isTable = depth === 2 && this.word(select - 2) === "from";
    if (depth !== this.#depths[at] || (depth !== 1 && !isTable)) return [];
    return [...this.words.keys()].filter(
      (one) => this.#scopes[one] === select && this.#depths[one] === depth,
    );
  }

  /**
   * Returns the conditions `name = value` and `name IN (values)` that a row must meet for the token
   * to matter, by their names. They are those of its WHERE whose columns have this qualifier.
   */
  fixedAround(at: number, qualifier: string): Map<string, Fragment> {
    const fixed = new Map<string, Fragment>();
    const add = (column: number, operator: string, start: number, end: number) => {
      const last = this.#lastPart(column);
      if (this.sql.slice(this.tokens[column]?.start, this.tokens[last]?.start) !== qualifier)
        return;
      const [name, test] = [this.name(last) ?? "", `${operator} ${this.#shape(start, end)}`];
      if (!FIXES.test(test)) return;
      const places = this.words.slice(start, end).map((_, one) => start + one);
      const args = places.filter((one) => this.values.has(one)).map((one) => this.values.get(one));
      if (!args.some(types.isDate)) fixed.set(name, { sql: `${quoteName(name)} ${test}`, args });
    };
    const visit = (start: number) => {
      let [branch, isCase]: [number[], boolean] = [[start], false];
      let end = start;
      for (; !ENDS_CONDITION.has(this.word(end)); end += 1) {
        const word = this.word(end);
        if (word === "(") end = this.closing(end);
        else if (word === "and") branch.push(end + 1);
        else if (word === "or" && end > at) break;
        else if (word === "or") branch = [end + 1];
        isCase ||= word === "case";
      }
      const isAlternative = this.word(end) === "or" || branch[0] !== start;
      if (isCase || (isAlternative && (at < start || at > end))) return;
      for (const [place, first] of branch.entries()) {
        const last = (branch[place + 1] ?? end + 1) - 2;
        if (this.word(first) === "(" && this.closing(first) === last) visit(first + 1);
        const text = this.words.slice(first, last + 1);
        const sign = first + text.findIndex((word) => /^(?:=|is|in)$/.test(word));
        if (this.word(first) !== "(") {
          if (sign === this.#lastPart(first) + 1) add(first, this.word(sign), sign + 1, last + 1);
        } else if (
          sign === this.closing(first) + 1 &&
          ROW_OF_VALUES.test(this.#shape(sign, last + 1))
        )
          // `(a, b) = (?, ?)`
          for (let [name, value] = [first + 1, sign + 2]; value < last; value += 2) {
            const next = this.#lastPart(name) + 1;
            if (!/^[,)]$/.test(this.word(next))) break;
            add(name, "=", value, value + 1);
            name = next + 1;
          }
      }
    };
    const isWhere = (word: string, one: number) =>
      word === "where" &&
      one < at &&
      this.#scopes[one] === this.#scopes[at] &&
      this.word(one - 1) !== "(";
    const where = this.words.findIndex(isWhere);
    if (where >= 0) visit(where + 1);
    return fixed;
  }

  /** Returns the text of some tokens, with each parameter as "?". */
  #shape(start: number, end: number): string {
    return this.words
      .slice(start, end)
      .map((word) => (word[0] === "?" ? "?" : word))
      .join(" ");
  }

  /** Returns the tables that a `*` selects, with null for a subquery or a table of WITH. */
  tablesOf(star: number): (string | null)[] {
    const qualifier = this.word(star - 1) === "." && this.name(star - 2);
    const isSelected = (source: Source) =>
      source.scope === this.#scopes[star] && (!qualifier || source.qualifier === qualifier);
    return this.#sources.filter(isSelected).map(({ table }) => table);
  }

  /** Returns the date columns that an INSERT writes, by their places, or null if it is none. */
  insertedColumns(): (DateColumn | undefined)[] | null {
    if (!this.#written?.isInsert) return null;
    const { table, end } = this.#written;
    const columns: (DateColumn | undefined)[] = [];
    const start = end + (this.word(end) === "as" ? 2 : 0);
    if (this.word(start) !== "(")
      for (const column of this.#dates.of(table)) columns[column.position] = column;
    for (let at = start; this.word(at) === (at === start ? "(" : ","); at += 2)
      columns.push(this.assignedColumn(at + 1));
    return columns;
  }

  /**
   * Returns the values of the other plain parameters in a SET clause or a row of VALUES, by their
   * columns. It has null for each of `names` that the row leaves NULL by omitting it.
   */
  rowAround(at: number, names: readonly string[]): Map<string, unknown> {
    const row = new Map<string, unknown>();
    if (this.#written?.isInsert === false && this.isAssignment(at - 2))
      for (const [one, value] of this.values)
        if (
          one !== at &&
          this.isAssignment(one - 2) &&
          /^(?:,|where|returning|)$/.test(this.word(one + 1))
        )
          row.set(this.name(one - 2) ?? "", value);
    if (!this.#written?.isInsert || this.#depths[at] !== 2 || this.#scopes[at] !== -1) return row;
    const list = this.#written.end;
    let start = at;
    while (this.#depths[start - 1] !== 1) start -= 1;
    if (this.word(list) !== "(" || !/^(?:values|,)$/.test(this.word(start - 1))) return row;
    if (this.clauses[start - 1] !== "") return row;
    const listed = this.words
      .slice(list, this.closing(list))
      .map((_, one) => this.name(list + one));
    for (const name of names)
      if (!listed.includes(name) && this.#dates.declared(this.#written.table, name)?.defaultsToNull)
        row.set(name, null);
    for (let [one, place] = [start, 0]; (this.#depths[one] ?? 1) > 1; one += 1) {
      if (this.#depths[one] !== 2) continue;
      if (this.word(one) === ",") place += 1;
      const isPlain = /^[(,]$/.test(this.word(one - 1)) && /^[),]$/.test(this.word(one + 1));
      if (isPlain && one !== at && (this.values.has(one) || this.word(one) === "null"))
        row.set(this.name(list + 1 + 2 * place) ?? "", this.values.get(one) ?? null);
    }
    return row;
  }

  /** Whether the token begins `name = …` in a SET clause. */
  isAssignment(at: number): boolean {
    const isFirst = /^(?:set|,)$/.test(this.word(at - 1));
    return this.clauses[at] === "set" && isFirst && this.word(at + 1) === "=";
  }

  /** Returns the date column of the written table that the token names. */
  assignedColumn(at: number): DateColumn | undefined {
    const [table, name] = [this.#written?.table ?? "", this.name(at) ?? ""];
    if (this.word(at)[0] === "`") this.#dates.expect(table, name);
    return this.#column(table, name);
  }

  /** Whether the token is the alias of a result column, and a condition uses that name. */
  isAliasInUse(at: number): boolean {
    const name = this.name(at);
    const isUse = (clause: string, other: number) =>
      /^(?:from|where|having)$/.test(clause) && this.name(other) === name;
    return name !== null && this.#isAlias(name) && this.clauses.some(isUse);
  }

  #column(table: string, name: string): DateColumn | undefined {
    return this.#dates.of(table).find((one) => one.name === name);
  }

  /** Records `[schema.]table [[AS] alias]`. */
  #addTable(start: number, verbAt: number): void {
    const [verb, scope] = [this.word(verbAt), this.#scopes[verbAt] ?? -1];
    if (this.word(start) === "(")
      this.#sources.push({ scope, qualifier: this.#aliasAfter(this.closing(start)), table: null });
    if (this.word(start) === "(" && !/^(?:select|with|values)$/.test(this.word(start + 1)))
      this.#addTable(start + 1, verbAt);
    const last = this.#lastPart(start);
    const name = this.name(last);
    if (name === null || name === "set") return;
    const isCommonTable = last === start && this.words.includes("with") && this.#isDefined(name);
    const table = isCommonTable ? null : name;
    this.#sources.push({ scope, qualifier: this.#aliasAfter(last) ?? name, table });
    if (table !== null) {
      this.#stored.add(table);
      this.#dates.expect(table);
    } else
      this.#hasColumnList ||= this.words.some(
        (word, at) => word === "(" && this.name(at - 1) === name,
      );
    for (const key of [name, this.#aliasAfter(last) ?? name])
      this.#tables.set(
        key,
        this.#tables.has(key) && this.#tables.get(key) !== table ? null : table,
      );
    if (verb === "into" || verb === "update")
      this.#written ??= { table: name, end: last + 1, isInsert: verb === "into" };
  }

  #aliasAfter(at: number): string | null {
    if (AFTER_TABLE.has(this.word(at + 1))) return null;
    return this.name(at + (this.word(at + 1) === "as" ? 2 : 1));
  }

  /** Returns the position of the parenthesis that closes the one at `start`. */
  closing(start: number): number {
    const known = this.#closings.get(start);
    if (known !== undefined) return known;
    let at = start;
    for (let depth = 1; depth > 0 && at < this.words.length; ) {
      at += 1;
      depth += Number(this.word(at) === "(") - Number(this.word(at) === ")");
    }
    this.#closings.set(start, at);
    return at;
  }

  /** Whether WITH may define a table of this name. */
  #isDefined(name: string): boolean {
    return this.words.some(
      (word, at) =>
        /^(?:with|recursive|,)$/.test(word) &&
        this.name(at + 1) === name &&
        /^(?:as|\()$/.test(this.word(at + 2)),
    );
  }

  /** Whether the statement may give this name to an expression. */
  #isAlias(name: string): boolean {
    return this.tokens.some((_, at) => {
      if (this.clauses[at] !== "select" || this.name(at) !== name) return false;
      return !/^(?:select|distinct|,|\.)$/.test(this.word(at - 1));
    });
  }

  #lastPart(start: number): number {
    return this.word(start + 1) === "." ? this.#lastPart(start + 2) : start;
  }

  name(at: number): string | null {
    return this.tokens[at]?.kind === "string" ? null : nameAt(this.sql, this.tokens[at]);
  }
}
