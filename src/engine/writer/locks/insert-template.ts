/**
 * Rewrites an INSERT so that it takes its rowids as parameters. The log then has the reserved
 * rowids in an ordinary statement.
 */

import {
  foldCase,
  isOperator,
  nameAt,
  quoteName,
  type Token,
  tokenize,
  wordOf,
} from "../../../model/tokenizer.ts";
import type { BoundArgs, BoundStatement } from "../../../wire/statement-codec.ts";
import { ROWID_NAMES } from "../../shared/sqlite/table-reader.ts";
import type { StatementShape } from "../../shared/statement/statement-shape.ts";
import type { LockedTable } from "./table-keys.ts";

const PARAMETER = "balsa_rowid_";

/** The place of one row's rowid. */
interface Slot {
  /** The number of the statement's own parameters before it. */
  readonly at: number;
  /** The parameter that the statement already has there, without its prefix, or null if none. */
  readonly own: string | null;
}

export class InsertTemplate {
  readonly #sql: string;
  readonly #slots: readonly Slot[];
  readonly #isPlain: boolean;

  constructor(sql: string, slots: readonly Slot[], isPlain: boolean) {
    this.#sql = sql;
    this.#slots = slots;
    this.#isPlain = isPlain;
  }

  get rows(): number {
    return this.#slots.length;
  }

  /** Whether `fill` can add to these arguments, and they leave every rowid to SQLite. */
  accepts(args: BoundArgs): boolean {
    if (this.#isPlain !== (args.kind === "positional")) return false;
    return this.#slots.every(
      ({ at, own }) =>
        own === null || (args.kind === "named" ? args.values[own] : args.values[at]) === null,
    );
  }

  fill(args: BoundArgs, rowids: readonly bigint[]): BoundStatement {
    if (args.kind === "named") {
      const added = Object.fromEntries(rowids.map((rowid, row) => [PARAMETER + row, rowid]));
      return { sql: this.#sql, args: { kind: "named", values: { ...args.values, ...added } } };
    }
    const values = [...args.values];
    for (const [row, { at, own }] of [...this.#slots.entries()].reverse())
      values.splice(at, own === null ? 0 : 1, rowids[row] as bigint);
    return { sql: this.#sql, args: { kind: "positional", values } };
  }
}

/** A range of tokens, without `end`. */
type Range = readonly [start: number, end: number];

/**
 * Returns null unless the statement has DEFAULT VALUES, or VALUES in which each rowid is omitted,
 * NULL or a parameter. SQLite must have compiled the statement.
 */
export function insertTemplateOf(shape: StatementShape, table: LockedTable): InsertTemplate | null {
  const { text, verb, parameters } = shape;
  if ((verb !== "insert" && verb !== "replace") || table.rowid === undefined) return null;
  const tokens = tokenize(text);
  const word = (at: number) => wordOf(text, tokens[at]);
  const startOf = (at: number) => (tokens[at] as Token).start;
  const endOf = (at: number) => (tokens[at] as Token).end;
  const marker = (row: number) => (parameters.plain ? "?" : `:${PARAMETER}${row}`);
  let at = tokens.findIndex((_, each) => word(each) === "into") + 2;
  if (isOperator(text, tokens[at], ".")) at += 2;
  if (word(at) === "as") at += 2;
  if (word(at) === "default") {
    const sql = `${text.slice(0, startOf(at))} (${table.rowid}) VALUES (${marker(0)})${text.slice(endOf(at + 1))}`;
    return new InsertTemplate(sql, [{ at: 0, own: null }], parameters.plain);
  }
  const listed = listAt(text, tokens, at);
  const names = listed?.map(([start]) => nameAt(text, tokens[start]) ?? "");
  const valuesAt = listed === null ? at : (listed.at(-1) as Range)[1] + 1;
  const rows = word(valuesAt) === "values" ? rowsAt(text, tokens, valuesAt + 1) : null;
  if (rows === null) return null;
  const columns = table.columns.map(foldCase);
  const isRowid = (name: string) =>
    name === table.alias || (ROWID_NAMES.includes(name) && !columns.includes(name));
  const position = (names ?? columns).findLastIndex(isRowid);
  let [sql, copied] = ["", 0];
  const replace = (start: number, end: number, replacement: string) => {
    sql += text.slice(copied, start) + replacement;
    copied = end;
  };
  const insert = (offset: number, addition: string) => replace(offset, offset, addition);
  if (position < 0 && listed !== null) insert(startOf(valuesAt - 1), `, ${table.rowid}`);
  else if (position < 0) insert(startOf(at), ` (${table.columns.map(quoteName)}, ${table.rowid}) `);
  const slots: Slot[] = [];
  let [counted, before] = [0, 0];
  for (const [row, values] of rows.entries()) {
    const [start, end] = values.at(position) as Range;
    for (; counted < (position < 0 ? end : start); counted++)
      if (tokens[counted]?.kind === "parameter") before += 1;
    const isParameter = position >= 0 && tokens[start]?.kind === "parameter";
    if (position < 0) insert(startOf(end), `, ${marker(row)}`);
    else if (end > start + 1 || !(isParameter || word(start) === "null")) return null;
    else replace(startOf(start), endOf(start), marker(row));
    const own = isParameter ? text.slice(startOf(start) + 1, endOf(start)) : null;
    slots.push({ at: before, own });
  }
  return new InsertTemplate(sql + text.slice(copied), slots, parameters.plain);
}

/** Returns the rows of a VALUES clause, or null if they are only a part of a larger query. */
function rowsAt(text: string, tokens: readonly Token[], first: number): Range[][] | null {
  const rows: Range[][] = [];
  for (let row = listAt(text, tokens, first); row !== null; ) {
    rows.push(row);
    const after = (row.at(-1) as Range)[1] + 1;
    const next = tokens[after];
    if (next === undefined || next.kind === "semicolon") return rows;
    if (wordOf(text, next) === "on" || wordOf(text, next) === "returning") return rows;
    row = isOperator(text, next, ",") ? listAt(text, tokens, after + 1) : null;
  }
  return null;
}

/** Returns the items of the list in parentheses at this position, or null if there is none. */
function listAt(text: string, tokens: readonly Token[], open: number): Range[] | null {
  if (!isOperator(text, tokens[open], "(")) return null;
  const items: Range[] = [];
  for (let [at, start, depth] = [open + 1, open + 1, 1]; at < tokens.length; at++) {
    depth += Number(isOperator(text, tokens[at], "(")) - Number(isOperator(text, tokens[at], ")"));
    if (depth > 1 || (depth === 1 && !isOperator(text, tokens[at], ","))) continue;
    items.push([start, at]);
    if (depth === 0) return items;
    start = at + 1;
  }
  return null;
}
