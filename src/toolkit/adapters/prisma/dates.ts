/**
 * Sends a statement so that it compares dates as instants, and writes each date as its column
 * stores it. See docs/decisions/clients.md#dates.
 */

import { types } from "node:util";
import { SqlError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { BindValue } from "../../../model/value.ts";
import { type DateColumn, type DateColumns, FORMAT_NAMES } from "./date-columns.ts";
import { comparison, DateComparisons, instant } from "./date-comparisons.ts";
import { DateStatement, type DateTarget, type Fragment } from "./date-statement.ts";
import { toValue } from "./values.ts";

/** What a statement without date parameters must contain to be affected. */
const CANDIDATE = /\b(?:order|group)\s+by\b|\b(?:min|max)\(|[<>=]\s*[`"(a-z]/i;

/**
 * @param given each Date in its `args` must be a separate object
 * @param maySortByIndex see `DateComparisons`
 */
export async function executeWithDates<T>(
  given: Fragment,
  dates: DateColumns,
  execute: (sql: string, args: readonly BindValue[]) => Promise<T>,
  maySortByIndex = true,
): Promise<T> {
  while (dates.pending !== null) await dates.pending;
  const { query, targets, sorted } = plan(given, dates, maySortByIndex);
  const scans = sorted.flatMap((column) => dates.firstScan(column) ?? []);
  if (dates.pending !== null || scans.length > 0) {
    await Promise.all(scans);
    return await executeWithDates(given, dates, execute, maySortByIndex);
  }
  const args = [...query.args];
  const lookups = keysToLookUp(args, targets, dates);
  if (lookups.size > 0) {
    const work = Promise.all([...lookups].map((each) => useStoredKeys(...each, args, dates)));
    dates.hold(work);
    await work;
  }
  const values = args.map((value) => {
    const target = targets.get(value);
    // SQLite's date functions do not understand milliseconds.
    if (target === "date function") return toValue(value, dates.option ?? "iso8601");
    if (!types.isDate(value)) return toValue(value, "iso8601");
    if (target !== undefined) dates.noteWrite(target);
    return toValue(value, dates.formatFor(target));
  });
  try {
    return await execute(query.sql, values);
  } catch (error) {
    const isMismatch = error instanceof SqlError && error.code === "SQLITE_MISMATCH";
    if (!isMismatch || !maySortByIndex || sorted.length === 0) throw error;
    return await executeWithDates(given, dates, execute, false);
  }
}

function plan(given: Fragment, dates: DateColumns, maySortByIndex: boolean) {
  const none = { query: given, targets: new Map<unknown, DateTarget>(), sorted: [] };
  if (!given.args.some(types.isDate) && !CANDIDATE.test(given.sql)) return none;
  const statement = new DateStatement(given, dates);
  if (!statement.isUnderstood || /^(?:create|alter)$/.test(statement.word(0))) return none;
  const isRead = routeOf(given.sql) === "read";
  const comparisons = new DateComparisons(statement, dates, maySortByIndex && isRead);
  const query = comparisons.rewrite() ?? given;
  const targets = query.args.some(types.isDate) ? statement.targets() : none.targets;
  return { query, targets, sorted: comparisons.candidates };
}

/** Returns the positions of the dates for each unique key that may hold another format. */
function keysToLookUp(
  args: readonly unknown[],
  targets: ReadonlyMap<unknown, DateTarget>,
  dates: DateColumns,
): Map<DateColumn, number[]> {
  const keys = new Map<DateColumn, number[]>();
  for (const [at, value] of args.entries()) {
    if (!types.isDate(value) || Number.isNaN(value.getTime())) continue;
    const column = targets.get(value);
    if (typeof column !== "object" || !column.isKey) continue;
    if (`${dates.scanned(column)?.formats}` === FORMAT_NAMES[dates.formatFor(column)]) continue;
    if (!keys.has(column)) keys.set(column, []);
    keys.get(column)?.push(at);
  }
  return keys;
}

/** Replaces each date that the column already holds with its stored value, so that they collide. */
async function useStoredKeys(
  column: DateColumn,
  places: readonly number[],
  args: unknown[],
  dates: DateColumns,
): Promise<void> {
  const wanted = places.map((at) => Number(args[at]));
  const sql = quoteName(column.name);
  const test = { sql: `in (${wanted})`, args: [] };
  const where = comparison({ sql, column }, test, wanted, dates);
  const rows = await dates.read(
    `SELECT DISTINCT ${instant(sql)}, ${sql} FROM ${quoteName(column.table)} WHERE ${where.sql}`,
    where.args,
  );
  const stored = new Map(rows.map(([ms, value]) => [Number(ms), value]));
  for (const at of places) args[at] = stored.get(Number(args[at])) ?? args[at];
}
