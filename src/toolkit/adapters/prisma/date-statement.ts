/** Parses a statement far enough to find the date column that each name or parameter refers to. */

import { nameAt, type Token, tokenize, wordOf } from "../../../model/tokenizer.ts";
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
  /** The date column that it names, if that is certain. */
  readonly column: DateColumn | undefined;
  /** The date columns that it may name. */
  readonly candidates: readonly DateColumn[];
  /** Whether one of the statement's tables has a column of that name. */
  readonly isStored: boolean;
}

/** The tokens after which an operand begins that no operator to its left can claim. */
export const BEFORE = words("( , select where on having by and or not when then else");
const CLAUSES = words("select from where set group having order limit returning");
const BEFORE_TABLE = words("from join update into");

export function words(text: string): ReadonlySet<string> {
  return new Set(text.split(" "));
}

export class DateStatement {
  readonly sql: string;
  readonly tokens: readonly Token[];
  /** The text of each token, with words in lower case. */
  readonly words: readonly string[];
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
    const open = [""];
    let [count, isNamed] = [0, false];
    for (const [at, word] of this.words.entries()) {
      if (word === "(") open.push("");
      else if (word === ")") open.pop();
      else if (CLAUSES.has(word)) open[open.length - 1] = word;
      this.clauses.push(open.at(-1) ?? "");
      // In `UPDATE OR IGNORE name`, the table follows the third word.
      if (word === "update" && this.word(at + 1) === "or") this.#addTable(at + 3, word);
      else if (BEFORE_TABLE.has(word) || (word === "," && open.at(-1) === "from"))
        this.#addTable(at + 1, word);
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
    const [token, name] = [this.tokens[last], this.#name(last)];
    if (token === undefined || name === null || BEFORE.has(this.word(last))) return null;
    if (this.word(last + 1) === "(") return null;
    const owner = last > start ? this.#tables.get(this.#name(last - 2) ?? "") : null;
    if (owner != null && this.word(last)[0] === "`") this.#dates.expect(owner, name);
    const tables = owner == null ? [...this.#stored] : [owner];
    const candidates = tables.flatMap((table) => this.#column(table, name) ?? []);
    const owners = tables.filter((table) => this.#dates.has(table, name));
    const isCertain =
      owner != null ||
      (candidates.length > 0 &&
        owners.length === 1 &&
        !this.#hasColumnList &&
        !this.#isAlias(name));
    return {
      sql: this.sql.slice(this.tokens[start]?.start, token.end),
      end: last + 1,
      column: isCertain ? candidates[0] : undefined,
      candidates,
      isStored: owners.length > 0,
    };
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

  /** Whether the token begins `name = …` in a SET clause. */
  isAssignment(at: number): boolean {
    const isFirst = /^(?:set|,)$/.test(this.word(at - 1));
    return this.clauses[at] === "set" && isFirst && this.word(at + 1) === "=";
  }

  /** Returns the date column of the written table that the token names. */
  assignedColumn(at: number): DateColumn | undefined {
    const [table, name] = [this.#written?.table ?? "", this.#name(at) ?? ""];
    if (this.word(at)[0] === "`") this.#dates.expect(table, name);
    return this.#column(table, name);
  }

  /** Whether the token is the alias of a result column, and a condition uses that name. */
  isAliasInUse(at: number): boolean {
    const name = this.#name(at);
    const isUse = (clause: string, other: number) =>
      /^(?:from|where|having)$/.test(clause) && this.#name(other) === name;
    return name !== null && this.#isAlias(name) && this.clauses.some(isUse);
  }

  #column(table: string, name: string): DateColumn | undefined {
    return this.#dates.of(table).find((one) => one.name === name);
  }

  /** Records `[schema.]table [[AS] alias]`. A keyword in the place of the alias does no harm. */
  #addTable(start: number, verb: string): void {
    const last = this.#lastPart(start);
    const name = this.#name(last);
    if (name === null || name === "set") return;
    const isCommonTable = last === start && this.words.includes("with") && this.#isDefined(name);
    const table = isCommonTable ? null : name;
    if (table !== null) this.#stored.add(table);
    else
      this.#hasColumnList ||= this.words.some(
        (word, at) => word === "(" && this.#name(at - 1) === name,
      );
    const alias = this.#name(last + (this.word(last + 1) === "as" ? 2 : 1)) ?? name;
    for (const key of [name, alias])
      this.#tables.set(
        key,
        this.#tables.has(key) && this.#tables.get(key) !== table ? null : table,
      );
    if (verb === "into" || verb === "update")
      this.#written ??= { table: name, end: last + 1, isInsert: verb === "into" };
  }

  /** Whether WITH may define a table of this name. */
  #isDefined(name: string): boolean {
    return this.words.some(
      (word, at) =>
        /^(?:with|recursive|,)$/.test(word) &&
        this.#name(at + 1) === name &&
        /^(?:as|\()$/.test(this.word(at + 2)),
    );
  }

  /** Whether the statement may give this name to an expression. */
  #isAlias(name: string): boolean {
    return this.tokens.some((_, at) => {
      if (this.clauses[at] !== "select" || this.#name(at) !== name) return false;
      return !/^(?:select|distinct|,|\.)$/.test(this.word(at - 1));
    });
  }

  #lastPart(start: number): number {
    return this.word(start + 1) === "." ? this.#lastPart(start + 2) : start;
  }

  #name(at: number): string | null {
    return this.tokens[at]?.kind === "string" ? null : nameAt(this.sql, this.tokens[at]);
  }
}
