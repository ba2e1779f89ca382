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
import { type StoredUse, storedUses, type UseKind } from "./stored-dates.ts";
import { toValue } from "./values.ts";

/** What a statement without date parameters must contain to be affected. */
const CANDIDATE = /\b(?:order|group)\s+by\b|\b(?:min|max)\(|[<>=]\s*[`"(a-z]|\bbetween\b/i;
/** The same for a raw query, which `storedUses` checks too. */
const RAW_CANDIDATE =
  /[<>=]|\b(?:distinct|union|intersect|except|in|is|like|glob|case)\b|\(\s*select|(?:date|time|epoch|day|diff|substr|substring)\s*\(/i;
/** Prisma qualifies its own tables, and needs only what `DateComparisons` rewrites. */
const GENERATED = "`main`.`";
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
  const checked = uses.length > 0 ? Promise.all(uses.map((use) => checkUse(use, dates))) : null;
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
  const isRaw = !given.sql.includes(GENERATED);
  const mayChange = given.args.some(types.isDate) || CANDIDATE.test(given.sql);
  if (!mayChange && !(isRaw && RAW_CANDIDATE.test(given.sql))) return none;
  const statement = new DateStatement(given, dates);
  if (!statement.isUnderstood || /^(?:create|alter)$/.test(statement.word(0))) return none;
  const isRead = routeOf(given.sql) === "read";
  const comparisons = new DateComparisons(statement, dates, maySortByIndex && isRead);
  const query = (mayChange && comparisons.rewrite()) || given;
  const targets = query.args.some(types.isDate) ? targetsOf(statement) : noTargets;
  const { candidates, unconfirmed, rewritten } = comparisons;
  const uses = isRaw ? storedUses(statement, rewritten) : [];
  return { query, targets, candidates, unconfirmed: [...unconfirmed], uses };
}

/** @throws BalsaError REFUSED if the operation would confuse the stored formats */
async function checkUse({ columns, kind }: StoredUse, dates: DateColumns): Promise<void> {
  const isMixed = (found: readonly (readonly string[])[]) => areConfused(found.flat(), kind);
  if (!isMixed(await Promise.all(columns.map((column) => dates.recentFormats(column))))) return;
  const found = await Promise.all(columns.map((column) => dates.scanFormats(column)));
  // The dates have been converted since the sample.
  if (!isMixed(found)) return dates.refresh();
  throw severalFormats(
    "this query would compare, sort or compute with dates that are stored in several formats: " +
      "compare the column with a Date, sort by its own name, tell the formats apart with typeof()",
    columns,
    (column) => found[columns.indexOf(column)] ?? [],
  );
}

/** Whether an operation would treat the same instant differently in these formats. */
function areConfused(formats: readonly string[], kind: UseKind): boolean {
  const classOf = (format: string): string | null => {
    if (format === "ms" || kind === "spelled") return format;
    if (kind === "parsed") return "text";
    if (kind === "day" || format === IRREGULAR) return format === IRREGULAR ? format : "text";
    // A day sorts like its midnight, and a "Z" after the seconds sorts after any fraction.
    if (format === "10") return formats.includes("ms") ? "text" : null;
    return format.endsWith("20") ? format : format.slice(0, 1);
  };
  return new Set(formats.flatMap((format) => classOf(format) ?? [])).size > 1;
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
