/**
 * Sends a statement so that it compares dates as instants, and writes each date as its column
 * stores it. See docs/decisions/clients.md#dates.
 */

import { types } from "node:util";
import { BalsaError, SqlError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { BindValue } from "../../../model/value.ts";
import {
  type DateColumn,
  type DateColumns,
  FORMAT_NAMES,
  IRREGULAR,
  spelled,
} from "./date-columns.ts";
import { comparison, DateComparisons, instant } from "./date-comparisons.ts";
import { DateStatement, type Fragment } from "./date-statement.ts";
import { type DateTarget, targetsOf } from "./date-targets.ts";
import { type StoredUse, storedUses } from "./stored-dates.ts";
import { toValue } from "./values.ts";

/** What a statement without date parameters must contain to be rewritten. */
const CANDIDATE = /\b(?:order|group)\s+by\b|\b(?:min|max)\(|[<>=]\s*[`"(a-z]|\bbetween\b/i;
const TWO_USES =
  "a Date in this query is passed to a date function, which needs text, and also meets dates " +
  "that are stored as milliseconds: bind the Date separately for each use";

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
  let planned = plan(given, dates, maySortByIndex);
  const scans = planned.candidates.flatMap((column) => dates.firstScan(column) ?? []);
  if (dates.pending !== null || scans.length > 0) {
    await Promise.all(scans);
    return await executeWithDates(given, dates, execute, maySortByIndex);
  }
  if (planned.unconfirmed.length > 0) {
    const work = Promise.all(planned.unconfirmed.map((column) => dates.confirm(column)));
    if (routeOf(given.sql) !== "read") dates.hold(work);
    await work;
    planned = plan(given, dates, maySortByIndex);
  }
  const { query, targets, candidates, uses } = planned;
  const args = [...query.args];
  const lookups = keysToLookUp(args, targets, dates);
  if (lookups.size > 0) {
    const work = Promise.all([...lookups].map((each) => useStoredKeys(...each, args, dates)));
    if (dates.pending === null) dates.hold(work);
    await work;
  }
  const work = formatsToMeet(
    args.flatMap((value) => targets.get(value) ?? []),
    dates,
  );
  if (work !== null && dates.pending === null && routeOf(query.sql) !== "read") dates.hold(work);
  const formats = work && (await work);
  const values = args.map((value) => {
    const target = types.isDate(value) ? targets.get(value) : undefined;
    if (target?.kind === "write") {
      dates.noteWrite(target.column);
      return toValue(value, dates.formatFor(target.column));
    }
    const format = target && !Number.isNaN(Number(value)) && formats?.get(target);
    if (format === "ms" && dates.option === "unixepoch-ms") return toValue(value, dates.option);
    if (format === "ms" && target?.isParsed) throw new BalsaError("REFUSED", TWO_USES);
    return format ? spelled(value as Date, format) : toValue(value, dates.option ?? "iso8601");
  });
  const checked = uses.length > 0 ? checkUses(uses, dates) : null;
  if (checked !== null && routeOf(query.sql) !== "read") {
    if (dates.pending === null) dates.hold(checked);
    await checked;
  }
  try {
    const result = execute(query.sql, values);
    if (checked !== null) await Promise.allSettled([result, checked]).then(() => checked);
    return await result;
  } catch (error) {
    const isMismatch = error instanceof SqlError && error.code === "SQLITE_MISMATCH";
    if (!isMismatch || !maySortByIndex || candidates.length === 0) throw error;
    return await executeWithDates(given, dates, execute, false);
  }
}

function plan(given: Fragment, dates: DateColumns, maySortByIndex: boolean) {
  const noTargets = new Map<unknown, DateTarget>();
  const none = { query: given, targets: noTargets, candidates: [], unconfirmed: [], uses: [] };
  const hasDate = given.args.some(types.isDate);
  if (!hasDate && dates.isUnaffected(given.sql)) return none;
  const statement = new DateStatement(given, dates);
  const [verb, kind] = statement.words;
  const isCopy = verb === "create" && kind === "table" && statement.words.includes("select");
  if (/^(?:create|alter|drop|pragma)$/.test(verb ?? "") && !isCopy) return none;
  const isEditable = statement.isUnderstood && !isCopy;
  const mayChange = isEditable && (hasDate || CANDIDATE.test(given.sql));
  const isRead = routeOf(given.sql) === "read";
  const comparisons = new DateComparisons(statement, dates, maySortByIndex && isRead);
  const query = (mayChange && comparisons.rewrite()) || given;
  const targets = isEditable && query.args.some(types.isDate) ? targetsOf(statement) : noTargets;
  const { candidates, unconfirmed, handled } = comparisons;
  const uses = storedUses(statement, dates, handled);
  if (!mayChange && uses.length === 0) dates.noteUnaffected(given.sql);
  return { query, targets, candidates, unconfirmed: [...unconfirmed], uses };
}

/** @throws BalsaError REFUSED if a use would confuse the stored formats */
async function checkUses(uses: readonly StoredUse[], dates: DateColumns): Promise<void> {
  const formats = new Map<DateColumn, readonly string[]>();
  const formatsOf = (column: DateColumn) => formats.get(column) ?? [];
  const isMixed = ({ columns, isParsed }: StoredUse) => {
    const found = [...columns].flatMap(formatsOf);
    return new Set(isParsed ? found.map((format) => `${format === "ms"}`) : found).size > 1;
  };
  const columnsOf = (some: readonly StoredUse[]) => [
    ...new Set(some.flatMap(({ columns }) => [...columns])),
  ];
  const findMixed = async (some: readonly StoredUse[], read: "recentFormats" | "scanFormats") => {
    await Promise.all(columnsOf(some).map(async (one) => formats.set(one, await dates[read](one))));
    return some.filter(isMixed);
  };
  const suspects = await findMixed(uses, "recentFormats");
  if (suspects.length === 0) return;
  const mixed = await findMixed(suspects, "scanFormats");
  // The dates have been converted since the sample.
  if (mixed.length === 0) return dates.refresh();
  throw severalFormats(
    "this query, or a view that it reads, depends on dates that are stored in several formats: " +
      "compare the column itself with a Date, sort by its own name",
    columnsOf(mixed),
    formatsOf,
  );
}

/** Finds the format for each target that dates meet as they are. Returns null if there is none. */
function formatsToMeet(targets: readonly DateTarget[], dates: DateColumns) {
  const met = [...new Set(targets)].filter((target) => target.kind === "meet");
  if (met.length === 0) return null;
  const columns = [...new Set(met.flatMap((target) => target.columns))];
  return Promise.all(columns.map((column) => dates.currentFormats(column))).then((found) => {
    const formatsOf = (column: DateColumn) => found[columns.indexOf(column)] ?? [];
    return new Map(met.map((target) => [target, sharedFormat(target.columns, formatsOf, dates)]));
  });
}

/** @throws BalsaError REFUSED if the columns have several formats */
function sharedFormat(
  columns: readonly DateColumn[],
  formatsOf: (column: DateColumn) => readonly string[],
  dates: DateColumns,
): string | undefined {
  const [format, ...others] = new Set(columns.flatMap(formatsOf));
  if (others.length === 0 && format !== IRREGULAR)
    return format ?? (columns[0] && FORMAT_NAMES[dates.formatFor(columns[0])]);
  throw severalFormats(
    "a Date in this query meets dates that are stored in several formats: " +
      "compare it directly with a column",
    columns,
    formatsOf,
  );
}

function severalFormats(
  problem: string,
  columns: readonly DateColumn[],
  formatsOf: (column: DateColumn) => readonly string[],
): BalsaError {
  const updates = [...new Set(columns)]
    .filter((column) => formatsOf(column).some((one) => one !== FORMAT_NAMES.iso8601))
    .map(({ table, name }) => {
      const column = quoteName(name);
      const text = `strftime('%Y-%m-%dT%H:%M:%f+00:00', ${instant(column)} / 1000.0, 'unixepoch')`;
      return `UPDATE ${quoteName(table)} SET ${column} = ${text} WHERE typeof(${instant(column)}) != 'text';`;
    });
  const advice = `or convert the stored dates (for a view, in its table) with ${updates.join(" ")}`;
  return new BalsaError("REFUSED", `${problem}, ${advice}`);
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
    const target = targets.get(value);
    const column = target?.kind === "write" ? dates.rootOf(target.column) : null;
    if (!column?.isKey) continue;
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
