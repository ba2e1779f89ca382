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
}

/** What a parameter is written to or compared with. */
export type DateTarget = DateColumn | "date function" | undefined;

/** The tokens after which an operand begins that no operator to its left can claim. */
export const BEFORE = words("( , select where on having by and or not when then else");
const CLAUSES = words("select from where set group having order limit returning");
const BEFORE_TABLE = words("from join update into");
const DATE_FUNCTIONS = words("date time datetime julianday unixepoch strftime timediff");
const AFTER_LIST = words("values select in not = == <> != < <= > >=");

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
  /** The table that the statement writes to, and the position after its name. */
  #written: { readonly table: string; readonly end: number } | null = null;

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
      if (BEFORE_TABLE.has(word) || (word === "," && open.at(-1) === "from"))
        this.#addTable(at + 1);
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

  /** @param table the table of a name without a qualifier, where SQL's syntax determines it */
  reference(start: number, table?: string): ColumnReference | null {
    const last = this.#lastPart(start);
    const [token, name] = [this.tokens[last], this.#name(last)];
    if (token === undefined || name === null || BEFORE.has(this.word(last))) return null;
    if (this.word(last + 1) === "(") return null;
    const owner =
      last > start ? this.#tables.get(this.#name(last - 2) ?? "") : (table ?? this.#onlyTable());
    if (owner != null && this.word(last)[0] === "`") this.#dates.expect(owner, name);
    const column = this.#dates.of(owner ?? "").find((one) => one.name === name);
    const isAlias = column && last === start && table === undefined && this.#isAlias(name);
    const sql = this.sql.slice(this.tokens[start]?.start, token.end);
    return { sql, end: last + 1, column: isAlias ? undefined : column };
  }

  /**
   * Returns the target of each parameter, by its value. That is the column at the same place in a
   * preceding list, as in an INSERT, or else the last column before the parameter.
   */
  targets(): Map<unknown, DateTarget> {
    const targets = new Map<unknown, DateTarget>();
    const written = this.#written?.table;
    let list: (DateColumn | undefined)[] = [];
    // An INSERT may omit the list.
    for (const column of this.#dates.of(written ?? "")) list[column.position] = column;
    let isList = true;
    /** For each open parenthesis, its function or null, and the place in its list. */
    const open: { readonly call: string | null; place: number }[] = [{ call: null, place: 0 }];
    for (let at = this.#written?.end ?? 0; at < this.words.length; at += 1) {
      const [word, before] = [this.word(at), this.word(at - 1)];
      if (word === "(") {
        const isColumns = at === this.#written?.end;
        const isCall =
          !isColumns &&
          this.#name(at - 1) !== null &&
          !BEFORE.has(before) &&
          !AFTER_LIST.has(before);
        const found = isCall ? null : this.#list(at, isColumns ? written : undefined);
        if (found === null) open.push({ call: isCall ? before : null, place: 0 });
        else [list, isList, at] = [found.columns, found.columns.length > 1, found.end - 1];
      } else if (word === ")") open.pop();
      else if (word === ",") (open.at(-1) ?? { place: 0 }).place += 1;
      else if (this.values.has(at)) {
        const place = isList ? (open.findLast(({ call }) => call === null)?.place ?? 0) : 0;
        const isParsed = DATE_FUNCTIONS.has(open.at(-1)?.call ?? "");
        targets.set(this.values.get(at), isParsed ? "date function" : list[place]);
      } else {
        const isAssigned = this.clauses[at] === "set" && this.word(at + 1) === "=";
        const found = this.reference(at, isAssigned ? written : undefined);
        if (found === null) continue;
        if (found.column !== undefined || this.word(found.end) === "=")
          [list, isList] = [[found.column], false];
        at = found.end - 1;
      }
    }
    return targets;
  }

  /** Parses `(a, b)` before VALUES, SELECT or a comparison. */
  #list(start: number, table: string | undefined) {
    const columns: (DateColumn | undefined)[] = [];
    let at = start;
    do {
      const found = this.reference(at + 1, table);
      if (found === null) return null;
      columns.push(found.column);
      at = found.end;
    } while (this.word(at) === ",");
    return this.word(at) === ")" && AFTER_LIST.has(this.word(at + 1))
      ? { columns, end: at + 1 }
      : null;
  }

  /** Records `[schema.]table [[AS] alias]`. A keyword in the place of the alias does no harm. */
  #addTable(start: number): void {
    const last = this.#lastPart(start);
    const name = this.#name(last);
    if (name === null || name === "set") return;
    const isCommonTable = last === start && this.words.includes("with") && this.#isDefined(name);
    const table = isCommonTable ? null : name;
    const alias = this.#name(last + (this.word(last + 1) === "as" ? 2 : 1)) ?? name;
    for (const key of [name, alias])
      this.#tables.set(
        key,
        this.#tables.has(key) && this.#tables.get(key) !== table ? null : table,
      );
    if (/^(?:into|update)$/.test(this.word(start - 1)))
      this.#written ??= { table: name, end: last + 1 };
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

  #onlyTable(): string | null {
    const [first = null, ...others] = this.#tables.values();
    return others.every((table) => table === first) ? first : null;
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
