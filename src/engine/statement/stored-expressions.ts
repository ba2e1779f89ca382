/** Finds the date functions in indexes, generated columns and CHECKs, where they must not use the clock (stored-dates.ts). */

import { isOperator, nameOf, type Token, wordOf } from "../../model/tokenizer.ts";
import { DATE_FUNCTIONS } from "../execution/date-functions.ts";

/** Where an expression is stored, in the words of SQLite's errors. */
export const PLACES = {
  index: "an index",
  column: "a generated column",
  check: "a CHECK constraint",
} as const;

export type Place = keyof typeof PLACES;

/** The expressions of an index, a generated column or a CHECK, with their date functions renamed by `storedName`. */
export interface StoredDates {
  /** SQLite evaluates it for each row. */
  readonly condition: string;
  /** Terms as in ORDER BY, which SQLite evaluates if the condition is true. */
  readonly terms: string;
}

export interface StoredExpressions {
  readonly dates: readonly StoredDates[];
  /** An index or generated column uses CURRENT_DATE, CURRENT_TIME or CURRENT_TIMESTAMP: SQLite could not load the schema. */
  readonly currentTimeIn: string | null;
}

const DATES: ReadonlySet<string> = new Set(DATE_FUNCTIONS);
const CURRENT: ReadonlySet<string> = new Set(["current_date", "current_time", "current_timestamp"]);

/** The variant of a date function that reports a use of the clock in this place. */
export function storedName(place: Place, name: string): string {
  return `balsa_${place}_${name}`;
}

/** `sql`: a CREATE INDEX or CREATE TABLE as sqlite_schema has it. */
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
    // A CHECK is evaluated as far as it takes to know whether it is false.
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

function isCall(sql: string, tokens: readonly Token[], at: number, names: ReadonlySet<string>) {
  return isOperator(sql, tokens[at + 1], "(") && names.has(nameOf(sql, tokens[at] as Token));
}

function isCurrentTime(sql: string, tokens: readonly Token[], at: number): boolean {
  const isKeyword = CURRENT.has(wordOf(sql, tokens[at])) && !isOperator(sql, tokens[at - 1], ".");
  return isKeyword || isCall(sql, tokens, at, CURRENT);
}

/** "1" for no tokens. */
function renamed(sql: string, tokens: readonly Token[], place: Place): string {
  const texts = tokens.map((token, at) => {
    const gap = sql.slice(tokens[at - 1]?.end ?? token.start, token.start);
    if (isCall(sql, tokens, at, DATES)) return `${gap} ${storedName(place, nameOf(sql, token))}`;
    return gap + sql.slice(token.start, token.end);
  });
  return texts.join("") || "1";
}
