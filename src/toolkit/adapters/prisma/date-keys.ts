/** Finds how a unique key already spells the dates that a statement writes to it. */

import { quoteName } from "../../../model/tokenizer.ts";
import type { DateColumn } from "./date-columns.ts";
import { severalFormats } from "./date-conversion.ts";
import { IRREGULAR, writtenFormat } from "./date-formats.ts";
import { entriesOf, fragment, instant, rangeOf, spellingsOf } from "./date-ranges.ts";
import type { DateScans } from "./date-scans.ts";
import type { DateStatement, Fragment } from "./date-statement.ts";
import type { DateTarget } from "./date-targets.ts";

const KEY_HAS_SEVERAL = "a unique key holds this Date in several formats";

/** The dates that are written to a key, each with the values of its row that are known. */
type KeyDates = Map<Date, ReadonlyMap<string, unknown>>;

/** Finds the dates that are written to a unique key, or to a foreign key that refers to one. */
export function keysToLookUp(
  statement: DateStatement | null,
  targets: ReadonlyMap<unknown, DateTarget>,
  scans: DateScans,
): Map<DateColumn, KeyDates> {
  const { dates } = scans;
  const keys = new Map<DateColumn, KeyDates>();
  if (statement === null || targets.size === 0) return keys;
  for (const [at, date] of statement.values) {
    const target = targets.get(date);
    if (target?.kind !== "write" || Number.isNaN(Number(date))) continue;
    const column = dates.rootOf(target.column);
    if (column.keys.length === 0) continue;
    const row = column === target.column ? statement.rowAround(at, column.keys.flat()) : new Map();
    if (column.keys.every((key) => key.some((name) => row.get(name) === null))) continue;
    // The first call starts a scan, which the statement then waits for.
    const isRegular = !scans.hasOffsets(column);
    const format = writtenFormat(date as Date, dates.formatFor(column));
    const isUniform = isRegular && scans.hasOnly(column, format);
    if (isUniform && !canSeek(column, restOfKey(column, [row]))) continue;
    keys.set(column, (keys.get(column) ?? new Map()).set(date, row));
  }
  return keys;
}

/** Returns the other columns that all keys of a date share, and that all rows have values for. */
function restOfKey({ keys }: DateColumn, rows: readonly ReadonlyMap<string, unknown>[]): string[] {
  return (keys[0] ?? []).filter(
    (name) =>
      keys.every((key) => key.includes(name)) &&
      rows.every((row) => /^(?:string|number|bigint)$/.test(typeof row.get(name))),
  );
}

function canSeek({ prefixes }: DateColumn, known: readonly string[]): boolean {
  return prefixes.some((names) => names.every((name) => known.includes(name)));
}

const listOf = (json: readonly unknown[]): Fragment => ({
  sql: "SELECT value FROM json_each(?)",
  args: [`[${json}]`],
});

/** A query for the stored values that may spell some dates, each with its instant and its key. */
function lookUpOf(
  column: DateColumn,
  written: KeyDates,
  others: readonly string[],
  hasOffsets: boolean,
): Fragment {
  const [name, table] = [quoteName(column.name), quoteName(column.table)];
  const selected = `${[name, instant(name), ...others.map(quoteName)]}`;
  const json = (value: unknown) => (typeof value === "bigint" ? value : JSON.stringify(value));
  const groups = new Map<string, number[]>();
  for (const [date, row] of written) {
    const key = others.map((other) => `,${json(row.get(other))}`).join("");
    groups
      .set(key, groups.get(key) ?? [])
      .get(key)
      ?.push(Number(date));
  }
  if (hasOffsets || !canSeek(column, others)) {
    const all = [...groups.values()].flat().sort((one, other) => one - other);
    const [low, high] = [
      { sql: "?", args: all.slice(0, 1) },
      { sql: "?", args: all.slice(-1) },
    ];
    const range = rangeOf({ sql: name, entries: null, hasOffsets: true }, low, high);
    const where = others.reduce((condition, other) => {
      const values = new Set([...written.values()].map((row) => json(row.get(other))));
      return fragment`${condition} AND ${quoteName(other)} IN (${listOf([...values])})`;
    }, range);
    return fragment`SELECT DISTINCT ${selected} FROM ${table} WHERE ${where}
      AND ${instant(name)} IN (${listOf(all)})`;
  }
  const list = {
    sql: "?",
    args: [`[${[...groups].map(([key, instants]) => `[[${instants}]${key}]`)}]`],
  };
  const fields = others.map((_, at) => `, value ->> ${at + 1} AS "balsa ${at}"`).join("");
  const conditions = others.map((other, at) => fragment`${quoteName(other)} = "balsa ${at}"`);
  const instants = fragment`SELECT value AS "balsa ms" FROM json_each("balsa dates")`;
  const spellings = spellingsOf({ entries: entriesOf(column, conditions), hasOffsets }, instants);
  const where = conditions.reduce(
    (all, one) => fragment`${all} AND ${one}`,
    fragment`${name} IN (${spellings})`,
  );
  return fragment`SELECT DISTINCT ${selected}
    FROM (SELECT value -> 0 AS "balsa dates" ${fields} FROM json_each(${list}) LIMIT -1 OFFSET 0)
    CROSS JOIN ${table} WHERE ${where}`;
}

/** Returns the stored value of each date that its key already holds, so that they collide. */
export async function storedKeys(
  keys: ReadonlyMap<DateColumn, KeyDates>,
  scans: DateScans,
): Promise<Map<unknown, unknown>> {
  const stored = new Map<unknown, unknown>();
  const lookUp = async (column: DateColumn, written: KeyDates) => {
    const others = restOfKey(column, [...written.values()]);
    const query = lookUpOf(column, written, others, scans.hasOffsets(column));
    const found = new Map<string, unknown[]>();
    for (const [value, ...key] of (await scans.read(query.sql, query.args)).rows)
      found.set(key.join("\0"), [...(found.get(key.join("\0")) ?? []), value]);
    for (const [date, row] of written) {
      const key = [Number(date), ...others.map((name) => row.get(name))];
      const [value, other] = found.get(key.join("\0")) ?? [];
      stored.set(date, value);
      if (other === undefined) continue;
      const rest = new Set(
        column.keys.flat().filter((name) => name !== column.name && !others.includes(name)),
      );
      const advice =
        rest.size > 0
          ? `give a value for ${[...rest].join(" and ")} in the same write`
          : "delete one of those rows";
      throw severalFormats(
        `${KEY_HAS_SEVERAL}: ${advice}`,
        [column],
        new Map([[column, [IRREGULAR]]]),
      );
    }
  };
  await Promise.all([...keys].map((each) => lookUp(...each)));
  return stored;
}
