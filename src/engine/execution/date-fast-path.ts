/**
 * Fast path for the date functions, covering common timestamps, modifiers and formats.
 *
 * A statement may call these functions for millions of rows, and delegating to SQLite takes ten times as long.
 */

import type { SqliteValue } from "../../wire/value-codec.ts";

const DAY_MS = 86_400_000;
const JULIAN_EPOCH_MS = 210_866_760_000_000;
/** Milliseconds from 1970 to the end of 9999. */
const END_MS = 253_402_300_800_000;

const TIME_STAMP = /^\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):[0-5]\d:[0-5]\d(?:\.\d{3})?Z?)?$/;
const SHIFT = /^([+-]?\d{1,6}) (second|minute|hour|day)s?$/;
const UNIT_MS = { second: 1000, minute: 60_000, hour: 3_600_000, day: DAY_MS } as const;
const TWO_DIGITS = Array.from({ length: 60 }, (_, value) => String(value).padStart(2, "0"));

/** Caches the most recently converted day, because adjacent rows usually fall on the same day. */
let dayMs = 0;
let dayText = "1970-01-01";

/** Returns the result that SQLite would return, or undefined if the fast path does not support the arguments. */
export function fastDate(name: string, args: readonly SqliteValue[]): SqliteValue | undefined {
  let at = name === "strftime" ? 1 : 0;
  const value = args[at++];
  let ms = Number.NaN;
  if (typeof value === "string") ms = parse(value);
  else if (typeof value === "bigint" && args[at++] === "unixepoch") ms = Number(value) * 1000;
  for (; at < args.length && isInRange(ms); at++) ms = modify(ms, args[at]);
  if (!isInRange(ms)) return undefined;
  return name === "strftime" ? format(args[0], ms) : dateResult(name, ms);
}

/** Evaluates a date function for a Unix time, without modifiers. Returns undefined for strftime() and timediff(). */
export function dateResult(name: string, ms: number): SqliteValue | undefined {
  switch (name) {
    case "date":
      return dateOf(ms);
    case "time":
      return timeOf(ms);
    case "datetime":
      return `${dateOf(ms)} ${timeOf(ms)}`;
    case "julianday":
      return (ms + JULIAN_EPOCH_MS) / DAY_MS;
    case "unixepoch":
      return BigInt(Math.floor(ms / 1000));
    default:
      return undefined;
  }
}

function isInRange(ms: number): boolean {
  return ms >= 0 && ms < END_MS;
}

/** Parses a timestamp. Returns NaN for unsupported formats and nonexistent dates. */
function parse(text: string): number {
  if (!TIME_STAMP.test(text)) return Number.NaN;
  if (!text.startsWith(dayText)) {
    const start = Date.UTC(digits(text, 0, 4), digits(text, 5, 7) - 1, digits(text, 8, 10));
    if (!isInRange(start) || !text.startsWith(dateOf(start))) return Number.NaN;
  }
  if (text.length === 10) return dayMs;
  const seconds = digits(text, 11, 13) * 3600 + digits(text, 14, 16) * 60 + digits(text, 17, 19);
  return dayMs + seconds * 1000 + (text.length > 20 ? digits(text, 20, 23) : 0);
}

function digits(text: string, start: number, end: number): number {
  let value = 0;
  for (let at = start; at < end; at++) value = value * 10 + text.charCodeAt(at) - 48;
  return value;
}

function modify(ms: number, modifier: SqliteValue | undefined): number {
  if (modifier === "start of day") return ms - (ms % DAY_MS);
  if (modifier === "start of month") {
    return ms - (ms % DAY_MS) - (digits(dateOf(ms), 8, 10) - 1) * DAY_MS;
  }
  const shift = typeof modifier === "string" ? SHIFT.exec(modifier) : null;
  if (shift === null) return Number.NaN;
  return ms + Number(shift[1]) * UNIT_MS[shift[2] as keyof typeof UNIT_MS];
}

function dateOf(ms: number): string {
  const start = ms - (ms % DAY_MS);
  if (start !== dayMs) {
    const day = new Date(start);
    dayMs = start;
    dayText = `${day.getUTCFullYear()}-${TWO_DIGITS[day.getUTCMonth() + 1]}-${TWO_DIGITS[day.getUTCDate()]}`;
  }
  return dayText;
}

function timeOf(ms: number): string {
  return `${field("H", ms)}:${field("M", ms)}:${field("S", ms)}`;
}

function format(pattern: SqliteValue | undefined, ms: number): string | undefined {
  if (typeof pattern !== "string" || pattern === "" || pattern.includes("\0")) return undefined;
  let text = "";
  let end = 0;
  for (let at = pattern.indexOf("%"); at >= 0; at = pattern.indexOf("%", end)) {
    const found = field(pattern.charAt(at + 1), ms);
    if (found === undefined) return undefined;
    text += pattern.slice(end, at) + found;
    end = at + 2;
  }
  return text + pattern.slice(end);
}

function field(letter: string, ms: number): string | undefined {
  switch (letter) {
    case "Y":
      return dateOf(ms).slice(0, 4);
    case "m":
      return dateOf(ms).slice(5, 7);
    case "d":
      return dateOf(ms).slice(8);
    case "H":
      return TWO_DIGITS[Math.floor(ms / UNIT_MS.hour) % 24];
    case "M":
      return TWO_DIGITS[Math.floor(ms / UNIT_MS.minute) % 60];
    case "S":
      return TWO_DIGITS[Math.floor(ms / UNIT_MS.second) % 60];
    case "s":
      return String(Math.floor(ms / UNIT_MS.second));
    default:
      return undefined;
  }
}
