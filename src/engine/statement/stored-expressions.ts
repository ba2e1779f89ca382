/** Finds the date functions in indexes, generated columns and CHECKs, where they must not use the clock (stored-dates.ts). */

import { isOperator, nameOf, type Token, wordOf } from "../../model/tokenizer.ts";
import { DATE_FUNCTIONS } from "../execution/date-functions.ts";

/** The places where an expression can be stored, worded as in SQLite's error messages. */
export const PLACES = {
  index: "an index",
  column: "a generated column",
  check: "a CHECK constraint",
} as const;

export type Place = keyof typeof PLACES;

/** The expressions of an index, a generated column or a CHECK, with their date functions renamed by `storedName`. */
export interface StoredDates {
  /** The condition that SQLite evaluates for each row. */
  readonly condition: string;
  /** Terms in ORDER BY syntax, which SQLite evaluates if the condition is true. */
  readonly terms: string;
}

export interface StoredExpressions {
  readonly dates: readonly StoredDates[];
  /** Where CURRENT_DATE, CURRENT_TIME or CURRENT_TIMESTAMP is used in a way that would stop SQLite from loading the schema. */
  readonly currentTimeIn: string | null;
}

const DATES: ReadonlySet<string> = new Set(DATE_FUNCTIONS);
const CURRENT = new Set<string | null>(["current_date", "current_time", "current_timestamp"]);

/** Returns the name of the date function variant that reports clock use in the given context. */
export function storedName(place: Place, name: string): string {
  return `balsa_${place}_${name}`;
}

/** Analyzes a CREATE INDEX or CREATE TABLE statement as stored in sqlite_schema. */
export function storedExpressions(
  type: "index" | "table",
  sql: string,
  tokens: readonly Token[],
): StoredExpressions {
  const dates: StoredDates[] = [];
  let currentTimeIn: string | null = null;
  const add = (place: Place, condition: readonly Token[], terms: readonly Token[]): void => {
    const all = [...terms, ...condition];
    if (place !== "check" && all.some((_, at) => isCurrentTime(sql, all, at))) {
      currentTimeIn = place === "index" ? "index expressions" : "generated columns";
    }
    if (!all.some((_, at) => isCall(sql, all, at, DATES))) return;
    const text = renamed(sql, condition, place);
    // SQLite evaluates a CHECK only as far as needed to determine whether it is false.
    dates.push({
      condition: place === "check" ? `NOT (${text})` : text,
      terms: renamed(sql, terms, place),
    });
  };
  for (let open = 0; open < tokens.length; open++) {
    if (!isOperator(sql, tokens[open], "(")) continue;
    const before = wordOf(sql, tokens[open - 1]);
    if (type === "table" && before !== "check" && before !== "as") continue;
    const close = closingOf(sql, tokens, open);
    const inside = tokens.slice(open + 1, close);
    if (type === "index") {
      add("index", tokens.slice(close + 2), inside);
      break;
    }
    if (before === "check") add("check", inside, []);
    else add("column", [], inside);
    open = close;
  }
  return { dates, currentTimeIn };
}

function closingOf(sql: string, tokens: readonly Token[], open: number): number {
  let depth = 0;
  for (let at = open; at < tokens.length; at++) {
    if (isOperator(sql, tokens[at], "(")) depth += 1;
    else if (isOperator(sql, tokens[at], ")") && --depth === 0) return at;
  }
  return tokens.length;
}

function isCall(sql: string, tokens: readonly Token[], at: number, names: ReadonlySet<unknown>) {
  return isOperator(sql, tokens[at + 1], "(") && names.has(nameOf(sql, tokens[at] as Token));
}

function isCurrentTime(sql: string, tokens: readonly Token[], at: number): boolean {
  const isKeyword = CURRENT.has(wordOf(sql, tokens[at])) && !isOperator(sql, tokens[at - 1], ".");
  return isKeyword || isCall(sql, tokens, at, CURRENT);
}

/** Returns the text of the tokens with date functions renamed, or "1" if there are no tokens. */
function renamed(sql: string, tokens: readonly Token[], place: Place): string {
  const texts = tokens.map((token, at) => {
    const gap = sql.slice(tokens[at - 1]?.end ?? token.start, token.start);
    if (isCall(sql, tokens, at, DATES)) return `${gap} ${storedName(place, nameOf(sql, token))}`;
    return gap + sql.slice(token.start, token.end);
  });
  return texts.join("") || "1";
}
