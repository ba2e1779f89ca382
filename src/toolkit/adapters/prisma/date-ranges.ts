/**
 * SQL that lets an index serve dates. Text in UTC sorts by its day, then by the character after the
 * day, and then by its time, so an instant is in one of three places: among the numbers, the text
 * with a space, or the text with a "T". Text with an offset is up to `MARGIN_MS` away from those.
 */

import { quoteName } from "../../../model/tokenizer.ts";
import type { DateColumn } from "./date-columns.ts";
import { differsFrom } from "./date-formats.ts";
import type { Fragment } from "./date-statement.ts";

/** A date in a statement, and what is known about its index. */
export interface Indexed {
  readonly sql: string;
  /** A table from `entriesOf` with each value that matters, or null if no seek finds them. */
  readonly entries: Fragment | null;
  /** Whether its column is known to have text with an offset from UTC. */
  readonly hasOffsets: boolean;
}

/** Greater than any date in milliseconds, and less than any text. */
const NUMBER_MAX = 9e18;
/** More than any offset from UTC. */
const MARGIN_MS = 15 * 3_600_000;
/** The most index entries that are read only because one of them could have an offset. */
const MARGIN_ENTRIES = 64;
/** The text of a year beyond these does not sort with the others. */
const [FIRST_MS, LAST_MS] = [Date.parse("0000-01-01"), Date.parse("9999-12-31T23:59:59Z")];

/** These names cannot hide any name of the statement around them. */
const [DATE, MS, LOW, HIGH] = ['"balsa date"', '"balsa ms"', '"balsa low"', '"balsa high"'];

/** Joins pieces of SQL, and their parameters. */
export function fragment(
  texts: TemplateStringsArray,
  ...parts: readonly (Fragment | string | number)[]
): Fragment {
  const pieces = parts.map((part) => (typeof part === "object" ? part : { sql: part, args: [] }));
  return {
    sql: texts.map((text, at) => `${text}${pieces[at]?.sql ?? ""}`).join(""),
    args: pieces.flatMap(({ args }) => args),
  };
}

/** SQL for the milliseconds of a date in any format. */
export function instant(column: string): string {
  return `iif(typeof(${column}) = 'text', coalesce(round(unixepoch(${column}, 'subsec') * 1000), ${column}), ${column})`;
}

/** A table of a column's values. The conditions must fix the columns before it in an index. */
export function entriesOf({ name, table }: DateColumn, conditions: readonly Fragment[]): Fragment {
  const where = conditions.reduce((all, one) => fragment`${all} AND ${one}`, fragment`1`);
  return fragment`(SELECT ${quoteName(name)} AS ${DATE} FROM ${quoteName(table)} WHERE ${where})`;
}

/** The second of an instant, as text with a "T". */
function textOf(ms: Fragment | string): Fragment {
  return fragment`strftime('%Y-%m-%dT%H:%M:%S', max(min(${ms}, ${LAST_MS}), ${FIRST_MS}) / 1000.0, 'unixepoch')`;
}

/** The first and last text of the seconds LOW and HIGH. A day or a minute omits trailing zeros. */
const WITH_T = { low: `rtrim(${LOW}, '0:')`, high: `${HIGH} || '~'` };
const WITH_SPACE = {
  low: `rtrim(replace(${LOW}, 'T', ' '), '0: ')`,
  high: `replace(${HIGH}, 'T', ' ') || '~'`,
};
const [LAST_SPACE, FIRST_T] = [`substr(${LOW}, 1, 10) || '!'`, `substr(${HIGH}, 1, 10) || 'T'`];
/** The text of one day that is later than LOW but sorts before it, and the reverse for HIGH. */
const [LATER, EARLIER] = [`${WITH_SPACE.low} AND ${LAST_SPACE}`, `${FIRST_T} AND ${WITH_T.high}`];

/**
 * Adds LOW and HIGH to a query that selects MS: the seconds between which its text is stored. They
 * allow for an offset if the column is known to have one, or if that adds few entries.
 */
function withBounds({ entries, hasOffsets }: Omit<Indexed, "sql">, instants: Fragment): Fragment {
  const around = fragment`substr(${textOf(`${MS} - ${MARGIN_MS}`)}, 1, 10) AND ${textOf(`${MS} + ${MARGIN_MS}`)} || '~'`;
  const margin =
    hasOffsets || entries === null
      ? Number(hasOffsets) * MARGIN_MS
      : fragment`coalesce((SELECT 0 FROM ${entries} WHERE ${DATE} BETWEEN ${around}
          LIMIT 1 OFFSET ${MARGIN_ENTRIES}), ${MARGIN_MS})`;
  // An OFFSET stops SQLite from copying a subquery's expressions to each of their uses.
  return fragment`(SELECT *, ${textOf(`${MS} - "balsa margin"`)} AS ${LOW}, ${textOf(`${MS} + "balsa margin"`)} AS ${HIGH}
    FROM (SELECT *, ${margin} AS "balsa margin" FROM (${instants}) LIMIT -1 OFFSET 0) LIMIT -1 OFFSET 0)`;
}

/** A condition that an index can serve, and that includes the dates between two milliseconds. */
export function rangeOf(date: Indexed, low: Fragment | null, high: Fragment | null): Fragment {
  const { sql: name, entries } = date;
  const from = (ms: Fragment, value: Fragment | string) =>
    fragment`(SELECT ${value} FROM ${withBounds(date, fragment`SELECT ${ms} AS ${MS}`)})`;
  if (entries === null) {
    const either = (low ?? high) as Fragment;
    const between = (first: string, last: string) =>
      fragment`${name} BETWEEN ${from(low ?? either, first)} AND ${from(high ?? either, last)}`;
    return fragment`(${name} BETWEEN ${low ?? -NUMBER_MAX} AND ${high ?? NUMBER_MAX}
      OR ${between(low ? WITH_SPACE.low : "''", high ? WITH_SPACE.high : LAST_SPACE)}
      OR ${between(low ? WITH_T.low : FIRST_T, high ? WITH_T.high : "'~'")})`;
  }
  // A single range lets the index sort too. It reaches another format only if that has a match.
  const seek = (range: string, order: string) =>
    fragment`(SELECT ${DATE} FROM ${entries} WHERE ${DATE} BETWEEN ${range} ORDER BY 1 ${order} LIMIT 1)`;
  const first = fragment`coalesce(${seek(`${MS} AND ${NUMBER_MAX}`, "ASC")}, ${seek(LATER, "ASC")}, ${WITH_T.low})`;
  const last = fragment`coalesce(${seek(EARLIER, "DESC")}, ${seek(`'' AND ${WITH_SPACE.high}`, "DESC")}, ${MS})`;
  const above = low === null ? 1 : fragment`${name} >= ${from(low, first)}`;
  const below = high === null ? 1 : fragment`${name} <= ${from(high, last)}`;
  return fragment`(${above} AND ${below})`;
}

/**
 * A query for the values that may spell some instants, including the instants themselves.
 * @param instants a query with the column "balsa ms"
 */
export function spellingsOf(date: Omit<Indexed, "sql">, instants: Fragment): Fragment {
  const texts = ({ low, high }: typeof WITH_T) =>
    fragment`SELECT ${DATE} FROM "balsa bounds" CROSS JOIN ${date.entries ?? ""} WHERE ${DATE} BETWEEN ${low} AND ${high}`;
  return fragment`WITH "balsa bounds" AS MATERIALIZED ${withBounds(date, instants)}
    SELECT ${MS} FROM "balsa bounds" UNION ALL ${texts(WITH_T)} UNION ALL ${texts(WITH_SPACE)}`;
}

/**
 * A condition that is true if an entry in another format may sort on the wrong side of an instant.
 * It seeks the other type and the other text of that day, and reads the text of that second.
 *
 * @param instants a query with the column "balsa ms"
 */
export function isMixedAround(
  date: Omit<Indexed, "sql">,
  format: string,
  instants: Fragment,
  entries = date.entries as Fragment,
): Fragment {
  const has = (test: string) => fragment`EXISTS (SELECT 1 FROM ${entries} WHERE ${DATE} ${test})`;
  if (format === "ms") return fragment`EXISTS (SELECT 1 FROM (${instants}) WHERE ${has(">= ''")})`;
  const [{ low, high }, elsewhere] = format[0] === "T" ? [WITH_T, LATER] : [WITH_SPACE, EARLIER];
  const differs = differsFrom(format, DATE);
  return fragment`EXISTS (SELECT 1 FROM ${withBounds(date, instants)} WHERE ${has("< ''")}
    OR ${has(`BETWEEN ${elsewhere} AND ${differs}`)} OR ${has(`BETWEEN ${low} AND ${high} AND ${differs}`)})`;
}

/** Like `isMixedAround`, for the one value of a query, which must be in the format too. */
export function checkedValue(date: Indexed, format: string, query: Fragment): Fragment {
  const value = '"balsa value"';
  const isMixed = isMixedAround(date, format, fragment`SELECT ${instant(value)} AS ${MS}`);
  return fragment`(SELECT iif(${differsFrom(format, value)} OR ${isMixed}, (SELECT 1 LIMIT NULL), ${value})
    FROM (SELECT ${query} AS ${value} LIMIT -1 OFFSET 0))`;
}

/**
 * Like `isMixedAround`, for the last row of a page, whose rows must be in the format too.
 *
 * @param rows the query after its SELECT, and before its ORDER BY
 * @param count the rows up to the end of the page
 */
export function isPageMixed(
  date: Indexed,
  format: string,
  rows: Fragment,
  count: bigint,
  isDescending: boolean,
): Fragment {
  const [order, last] = isDescending ? ["DESC", "min"] : ["ASC", "max"];
  const edge = fragment`SELECT "balsa edge" AS ${MS}`;
  const isMixed = isMixedAround(date, format, edge, date.entries ?? fragment`"balsa rows"`);
  return fragment`(WITH "balsa rows" AS NOT MATERIALIZED (SELECT ${DATE} FROM (SELECT ${date.sql} AS ${DATE}, ${rows}))
    SELECT "balsa edge" NOT NULL AND ("balsa differs" OR ${isMixed}) FROM (
      SELECT max(${differsFrom(format, DATE)}) AS "balsa differs", ${last}(${instant(DATE)}) AS "balsa edge" FROM (
        SELECT * FROM "balsa rows" WHERE ${DATE} NOT NULL ORDER BY 1 ${order} LIMIT ${{ sql: "?", args: [count] }})))`;
}
