/**
 * Sends a statement so that it compares dates as instants, and writes each date as its column
 * stores it. See docs/decisions/clients.md#dates.
 */

import { types } from "node:util";
import { BalsaError, SqlError } from "../../../model/errors.ts";
import { routeOf } from "../../../model/statement-route.ts";
import type { BindValue } from "../../../model/value.ts";
import type { DateColumn, DateColumns } from "./date-columns.ts";
import { DateComparisons, type Shortcuts } from "./date-comparisons.ts";
import { severalFormats } from "./date-conversion.ts";
import { distinctFormats, IRREGULAR, spelled, writtenFormat } from "./date-formats.ts";
import { keysToLookUp, storedKeys } from "./date-keys.ts";
import type { DateScans } from "./date-scans.ts";
import { DateStatement, type Fragment } from "./date-statement.ts";
import { type DateTarget, targetsOf } from "./date-targets.ts";
import { type StoredUse, storedUses } from "./stored-dates.ts";
import { toValue } from "./values.ts";

/** What a statement without date parameters must contain to be rewritten. */
const CANDIDATE = /\b(?:order|group)\s+by\b|\b(?:min|max)\(|[<>=]\s*[`"(a-z]|\bbetween\b/i;
const TWO_USES =
  "a Date in this query is passed to a date function, which needs text, and also meets dates " +
  "that are stored as milliseconds: bind the Date separately for each use";
const MEETS_SEVERAL =
  "a Date in this query meets dates that are stored in several formats: " +
  "compare it directly with a column";
const NEEDS_TEXT =
  "this query, or a view that it reads, treats dates that are stored as milliseconds as text: " +
  "compare the column with a Date or a number, use datetime(column / 1000, 'unixepoch')";
const COPIES_SEVERAL =
  "this statement copies dates to a unique key, which would not recognize an instant in another " +
  "format: read the dates and write each as a Date";
const DEPENDS_ON_SEVERAL =
  "this query, or a view that it reads, depends on dates that are stored in several formats: " +
  "compare the column itself with a Date, sort by its own name";

type Formats = ReadonlyMap<DateColumn, readonly string[]>;

/** @param given each Date in its `args` must be a separate object */
export async function executeWithDates<T>(
  given: Fragment,
  scans: DateScans,
  execute: (sql: string, args: readonly BindValue[]) => Promise<T>,
  shortcuts: Shortcuts = { isGuarded: true, keepsJoins: true },
): Promise<T> {
  const { dates } = scans;
  const retry = (change: Partial<Shortcuts>) =>
    executeWithDates(given, scans, execute, { ...shortcuts, ...change });
  while (dates.pending !== null || scans.pending !== null) await (dates.pending ?? scans.pending);
  const isRead = routeOf(given.sql) === "read";
  let planned = plan(given, scans, {
    ...shortcuts,
    isGuarded: shortcuts.isGuarded && isRead,
  });
  const keys = keysToLookUp(planned.statement, planned.targets, scans);
  if (dates.pending !== null) return await retry({});
  const { joins, targets, uses } = planned;
  const met = [...targets.values()].flatMap((one) => (one.kind === "meet" ? one.columns : []));
  const needed = [...joins.flat(), ...met];
  let [formats, stored]: [Formats, ReadonlyMap<unknown, unknown>] = [new Map(), new Map()];
  if (needed.length > 0 || keys.size > 0 || (!isRead && uses.length > 0)) {
    const work = Promise.all([
      formatsOf(needed, isRead ? [] : uses, scans),
      storedKeys(keys, scans),
    ]);
    if (!isRead) scans.hold(work);
    [formats, stored] = await work;
    if (joins.some((columns) => sharedFormat(columns, formats) === IRREGULAR))
      planned = plan(given, scans, { isGuarded: planned.isGuarded, keepsJoins: false });
    if (!isRead) checkUses(uses, formats);
  }
  const values = planned.query.args.map(
    (value) => (stored.get(value) as BindValue) ?? bound(value, targets.get(value), formats, dates),
  );
  let result: T;
  try {
    scans.note(given.sql);
    for (const [date, target] of targets)
      if (target.kind === "write")
        scans.noteFormat(
          target.column,
          writtenFormat(date as Date, dates.formatFor(target.column)),
        );
    result = await execute(planned.query.sql, values);
  } catch (error) {
    const isMismatch = error instanceof SqlError && error.code === "SQLITE_MISMATCH";
    if (!isMismatch || !planned.isGuarded) throw error;
    return await retry({ isGuarded: false });
  }
  if (!isRead || needed.length + uses.length === 0) return result;
  // The read may have seen a format that was committed while it was on its way.
  const after = await formatsOf(needed, uses, scans);
  checkUses(uses, after);
  const isSame = needed.every((column) => `${after.get(column)}` === `${formats.get(column)}`);
  return isSame ? result : await retry({});
}

/** Returns the value that is sent for a parameter. */
function bound(
  value: unknown,
  target: DateTarget | undefined,
  formats: Formats,
  dates: DateColumns,
): BindValue {
  if (target?.kind === "write")
    return toValue(spelled(value as Date, dates.formatFor(target.column)), "iso8601");
  const [column] = target?.columns ?? [];
  if (target === undefined || column === undefined || Number.isNaN(Number(value)))
    return toValue(value, dates.option ?? "iso8601");
  const format = sharedFormat(target.columns, formats) ?? dates.formatFor(column);
  if (format === IRREGULAR) throw severalFormats(MEETS_SEVERAL, target.columns, formats);
  if (format === "ms" && dates.option === "unixepoch-ms") return toValue(value, dates.option);
  if (format === "ms" && target.isParsed) throw new BalsaError("REFUSED", TWO_USES);
  return spelled(value as Date, format);
}

function plan(given: Fragment, scans: DateScans, shortcuts: Shortcuts) {
  const { dates } = scans;
  const noTargets = new Map<unknown, DateTarget>();
  const none = {
    query: given,
    statement: null,
    targets: noTargets,
    joins: [],
    uses: [],
    isGuarded: false,
  };
  const hasDate = given.args.some(types.isDate);
  if (!hasDate && dates.isUnaffected(given.sql)) return none;
  const statement = new DateStatement(given, dates);
  const [verb, kind] = statement.words;
  const isCopy = verb === "create" && kind === "table" && statement.words.includes("select");
  if (/^(?:create|alter|drop|pragma)$/.test(verb ?? "") && !isCopy) return none;
  const isEditable = statement.isUnderstood && !isCopy;
  const mayChange = isEditable && (hasDate || CANDIDATE.test(given.sql));
  const comparisons = new DateComparisons(statement, scans, shortcuts);
  const query = (mayChange && comparisons.rewrite()) || given;
  const sent = new Set<unknown>(query.args.filter(types.isDate));
  const all = isEditable && sent.size > 0 ? targetsOf(statement) : noTargets;
  const targets = new Map([...all].filter(([date]) => sent.has(date)));
  const { joins, isGuarded, handled } = comparisons;
  const uses = storedUses(statement, dates, handled);
  if (!mayChange && uses.length === 0) dates.noteUnaffected(given.sql);
  return { query, statement, targets, joins, uses, isGuarded };
}

/** Reads the current formats of some columns, and of those in `uses`. */
async function formatsOf(
  columns: readonly DateColumn[],
  uses: readonly StoredUse[],
  scans: DateScans,
): Promise<Formats> {
  const exact = new Set([
    ...columns,
    ...columnsOf(uses.filter(({ kind }) => kind === "compare" || kind === "copy")),
  ]);
  const read = async (one: DateColumn) => [one, await scans.formats(one, !exact.has(one))] as const;
  return new Map(await Promise.all([...new Set([...exact, ...columnsOf(uses)])].map(read)));
}

const columnsOf = (uses: readonly StoredUse[]) => uses.flatMap(({ columns }) => [...columns]);

/** @throws BalsaError REFUSED if a use would confuse the stored formats */
function checkUses(uses: readonly StoredUse[], formats: Formats): void {
  const formatsIn = ({ columns }: StoredUse) =>
    [...columns].flatMap((one) => formats.get(one) ?? []);
  const mixed = uses
    .filter((use) => {
      const found = formatsIn(use);
      const kinds = use.kind === "parse" ? found.map((format) => `${format === "ms"}`) : found;
      return distinctFormats(kinds).length > 1;
    })
    .filter(({ kind }) => kind !== "text");
  const problem = mixed.every(({ kind }) => kind === "copy") ? COPIES_SEVERAL : DEPENDS_ON_SEVERAL;
  if (mixed.length > 0) throw severalFormats(problem, columnsOf(mixed), formats);
  const numbers = uses.filter((use) => use.kind === "text" && formatsIn(use).includes("ms"));
  if (numbers.length > 0) throw severalFormats(NEEDS_TEXT, columnsOf(numbers), formats);
}

/** Returns IRREGULAR if the columns have several formats, and undefined if they have no dates. */
function sharedFormat(columns: readonly DateColumn[], formats: Formats): string | undefined {
  const [format, other] = distinctFormats(columns.flatMap((column) => formats.get(column) ?? []));
  return other === undefined ? format : IRREGULAR;
}
