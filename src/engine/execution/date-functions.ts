/**
 * Implements SQLite's date and time functions using a given time instead of the system clock.
 *
 * SQLite still does the parsing and formatting, in a generated column on a separate connection. It never reads the clock in that
 * context, so no spelling of "now" can leak the system time. "localtime" and "utc" both mean UTC on every node.
 */

import type { Statement } from "better-sqlite3";
import Database from "better-sqlite3";
import { BalsaError, SqlError } from "../../model/errors.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { dateResult, fastDate } from "./date-fast-path.ts";

/** Positions of the time values in the arguments of each function. */
const TIME_ARGUMENTS = {
  date: [0],
  time: [0],
  datetime: [0],
  julianday: [0],
  unixepoch: [0],
  strftime: [1],
  timediff: [0, 1],
} as const;

export type DateFunction = keyof typeof TIME_ARGUMENTS;
export const DATE_FUNCTIONS = Object.keys(TIME_ARGUMENTS) as readonly DateFunction[];

const ARGUMENTS_MAX = 100;

/**
 * Replacements for the time zone modifiers. They apply a zero offset, but have the same effect on a later "floor":
 * "floor" still corrects a date such as February 30 after "localtime", but not after "utc".
 */
const NO_SHIFT: ReadonlyMap<string, string> = new Map([
  ["localtime", "+00:00"],
  ["utc", "+0 days"],
]);

type Evaluate = Statement<unknown[], SqliteValue>;

export class DateFunctions {
  #helper: Database.Database | null = null;
  readonly #evaluators = new Map<string, Evaluate>();
  #nowMs = -1;
  #nowText: string | null = null;

  /** Whether the request is from the log, where an earlier release may have accepted any format. */
  isReplaying = false;
  /** Whether the current time has been read since the last `setNow`. */
  hasReadNow = false;
  /** Counts the calls that depended on the current time or the time zone. */
  clockUses = 0;
  /** The functions that have used the current time or the time zone since the caller last cleared this set. */
  readonly clockUsers = new Set<DateFunction>();

  setNow(timeMs: number): void {
    this.hasReadNow = false;
    if (timeMs === this.#nowMs) return;
    this.#nowMs = timeMs;
    this.#nowText = null;
  }

  /** Returns the current time as `YYYY-MM-DD HH:MM:SS.SSS`. */
  #now(name: DateFunction): string {
    this.hasReadNow = true;
    this.#noteUse(name);
    this.#nowText ??= new Date(this.#nowMs).toISOString().replace("T", " ").slice(0, 23);
    return this.#nowText;
  }

  #noteUse(name: DateFunction): void {
    this.clockUses += 1;
    this.clockUsers.add(name);
  }

  call(name: DateFunction, given: readonly SqliteValue[]): SqliteValue {
    // Invalid UTF-8 arrives as U+FFFD, so an index would store another value than SQLite's own function computes.
    if (
      name === "strftime" &&
      !this.isReplaying &&
      String(asText(given[0] ?? null)).includes("\ufffd")
    )
      throw new BalsaError("REFUSED", "strftime(): the format must be UTF-8 without U+FFFD");
    const common = fastDate(name, given);
    if (common !== undefined) return common;
    const args = this.#withoutClock(name, given);
    return fastDate(name, args) ?? this.#evaluate(name, args);
  }

  /** Evaluates CURRENT_DATE, CURRENT_TIME or CURRENT_TIMESTAMP, which SQLite allows in a CHECK. */
  current(name: "date" | "time" | "datetime"): SqliteValue {
    this.hasReadNow = true;
    this.clockUses += 1;
    return dateResult(name, this.#nowMs) ?? null;
  }

  /** Replaces all arguments that would make SQLite use its clock or its time zone. */
  #withoutClock(name: DateFunction, given: readonly SqliteValue[]): SqliteValue[] {
    const at = TIME_ARGUMENTS[name];
    const args: SqliteValue[] = [];
    let subsecond = false;
    const modifiersFrom = (at.at(-1) ?? 0) + 1;
    for (let i = 0; i < given.length; i++) {
      const value = asText(given[i] ?? null);
      const word = typeof value === "string" ? foldCase(value) : "";
      if (i < modifiersFrom) {
        const isTime = (at as readonly number[]).includes(i);
        const isSubsecond = isTime && (word === "subsec" || word === "subsecond");
        if (isSubsecond) subsecond = true;
        args.push(isSubsecond || (isTime && word === "now") ? this.#now(name) : value);
      } else {
        if (NO_SHIFT.has(word) && args[modifiersFrom - 1] !== null) this.#noteUse(name);
        args.push(NO_SHIFT.get(word) ?? value);
      }
    }
    // Without a time value, as in date() and strftime('%s'), SQLite uses the current time.
    if (given.length < modifiersFrom && name !== "timediff" && (at[0] as number) === args.length) {
      args.push(this.#now(name));
    }
    if (subsecond && name !== "timediff") args.push("subsec");
    return args;
  }

  #evaluate(name: DateFunction, args: readonly SqliteValue[]): SqliteValue {
    if (args.length > ARGUMENTS_MAX) {
      throw new SqlError("SQLITE_ERROR", `too many arguments on function ${name}`);
    }
    const key = `${name}_${args.length}`;
    let evaluator = this.#evaluators.get(key);
    if (evaluator === undefined) {
      evaluator = this.#prepare(name, key, args.length);
      this.#evaluators.set(key, evaluator);
    }
    try {
      return evaluator.get(args) ?? null;
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      throw new SqlError("SQLITE_ERROR", `${name}(): ${reason}`);
    }
  }

  #prepare(name: DateFunction, table: string, count: number): Evaluate {
    if (this.#helper === null) {
      this.#helper = new Database(":memory:");
      this.#helper.defaultSafeIntegers(true);
    }
    const columns = Array.from({ length: count }, (_, i) => `a${i}`);
    const list = columns.join(", ");
    const comma = count === 0 ? "" : ", ";
    this.#helper.exec(
      `CREATE TABLE ${table}(id INTEGER PRIMARY KEY${comma}${list}, v AS (${name}(${list})))`,
    );
    const marks = columns.map(() => "?").join(", ");
    return this.#helper
      .prepare<unknown[], SqliteValue>(
        `INSERT OR REPLACE INTO ${table}(id${comma}${list}) VALUES (1${comma}${marks}) RETURNING v`,
      )
      .pluck(true);
  }
}

/** Converts an argument as SQLite does: a blob is treated as text, and text ends at the first NUL. */
function asText(value: SqliteValue): SqliteValue {
  const text = value instanceof Uint8Array ? Buffer.from(value).toString("utf8") : value;
  if (typeof text !== "string") return text;
  const end = text.indexOf("\0");
  return end < 0 ? text : text.slice(0, end);
}

function foldCase(text: string): string {
  return text.length > 12 ? "" : text.toLowerCase();
}
