/** SQL that lets an index serve dates, and that is exact whatever formats the column holds. */

import { quoteName } from "../../../model/tokenizer.ts";
import { type DateColumn, formatOf, IRREGULAR } from "./date-columns.ts";
import type { ColumnReference, Fragment } from "./date-statement.ts";

export type Operand = Pick<ColumnReference, "sql" | "column">;

/** Greater than any date in milliseconds, and less than any text. */
const NUMBER_MAX = 9e18;
/** More than any offset from UTC. */
const MARGIN_MS = 15 * 3_600_000;
/** The text of a year beyond these does not sort with the others. */
const [FIRST_MS, LAST_MS] = [Date.parse("0000-01-01"), Date.parse("9999-12-31T23:59:59Z")];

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

/**
 * A text that sorts before or after each spelling of an instant. Within a day, a space sorts before
 * "T", so the lower bound is a whole day.
 */
function textBound(side: "low" | "high", ms: Fragment | string): Fragment {
  const [format, sign] = side === "low" ? ["%Y-%m-%d", "-"] : ["%Y-%m-%dT%H:%M:%S~", "+"];
  return fragment`strftime('${format}', max(min(${ms} ${sign} ${MARGIN_MS}, ${LAST_MS}), ${FIRST_MS}) / 1000.0, 'unixepoch')`;
}

/**
 * A condition that an index can serve, and that includes each spelling of the dates between the
 * bounds, which are milliseconds. SQLite sorts numbers before text.
 */
export function rangeOf(
  { sql: name, column }: Operand,
  low: Fragment | null,
  high: Fragment | null,
): Fragment {
  const first = low === null ? "''" : textBound("low", low);
  const last = high === null ? "'~'" : textBound("high", high);
  if (column?.index === "first") {
    // A single range lets the index sort too. It includes the other type only if that has a match.
    const find = `SELECT "balsa date" FROM ${valuesOf(column)} WHERE "balsa date" BETWEEN`;
    if (low !== null && high === null)
      return fragment`${name} >= coalesce((${find} ${low} AND ${NUMBER_MAX} ORDER BY 1 LIMIT 1), ${first})`;
    if (low === null && high !== null)
      return fragment`${name} <= coalesce((${find} '' AND ${last} ORDER BY 1 DESC LIMIT 1), ${high})`;
  }
  return fragment`(${name} BETWEEN ${low ?? -NUMBER_MAX} AND ${high ?? NUMBER_MAX} OR ${name} BETWEEN ${first} AND ${last})`;
}

/** A table of one column, whose name cannot hide any name of the statement around it. */
function valuesOf({ name, table }: DateColumn): string {
  return `(SELECT ${quoteName(name)} AS "balsa date" FROM ${quoteName(table)})`;
}

/**
 * A condition that is true if sorting by stored values may give another page than sorting by
 * instants. It reads the page, the text within an offset's reach of it, and the index's other end.
 *
 * @param rows the query after its SELECT, and before its ORDER BY
 * @param count the rows up to the end of the page
 */
export function isPageMixed(
  { sql: name, column }: Operand,
  rows: Fragment,
  count: Fragment,
  isDescending: boolean,
): Fragment {
  const date = '"balsa date"';
  const [order, reverse, worst, beyond] = isDescending
    ? ["DESC", "ASC", "min", "<"]
    : ["ASC", "DESC", "max", ">"];
  const edge = textBound(isDescending ? "low" : "high", `${worst}(${instant(date)})`);
  const all = column?.index === "first" ? valuesOf(column) : '"balsa rows"';
  const format = formatOf(date);
  return fragment`(WITH "balsa rows" AS NOT MATERIALIZED (SELECT ${date} FROM (SELECT ${name} AS ${date}, ${rows})),
    "balsa page" AS MATERIALIZED (SELECT min(${format}) AS format, ${edge} AS edge FROM (
      SELECT * FROM "balsa rows" WHERE ${date} NOT NULL ORDER BY 1 ${order} LIMIT ${count}))
    SELECT CASE WHEN format IS NULL THEN 0 WHEN format = '${IRREGULAR}' THEN 1
      WHEN (format = 'ms') = (SELECT typeof(${date}) = 'text' FROM ${all}
        WHERE ${date} NOT NULL ORDER BY ${date} ${reverse} LIMIT 1) THEN 1
      WHEN format != 'ms' THEN (SELECT ${format} != format FROM "balsa rows"
        WHERE ${date} NOT NULL AND (${format} != format OR ${date} ${beyond} edge)
        ORDER BY ${date} ${order} LIMIT 1) END
    FROM "balsa page")`;
}
