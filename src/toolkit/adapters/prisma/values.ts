/**
 * Converts parameters and results exactly like Prisma's better-sqlite3 adapter, so that existing
 * databases keep working.
 */

import { types } from "node:util";
import { exactNumber, toParameter } from "../../../client/adapter/better-sqlite3.ts";
import type { StatementResult } from "../../../model/result.ts";
import type { BindValue, Value } from "../../../model/value.ts";

export const TIMESTAMP_FORMATS = ["iso8601", "unixepoch-ms"] as const;
export type TimestampFormat = (typeof TIMESTAMP_FORMATS)[number];

/** Prisma's numeric column type codes. */
const COLUMN = {
  ...{ int32: 0, int64: 1, float: 2, double: 3, numeric: 4, boolean: 5, text: 7, date: 8 },
  ...{ time: 9, dateTime: 10, json: 11, bytes: 13, unknownNumber: 128 },
} as const;

/**
 * The declared types that Prisma recognizes. Any other type, such as VARCHAR(10), is inferred from
 * the first non-null value.
 */
const DECLARED: readonly (readonly [RegExp, number])[] = [
  [/^(?:(?:tiny|small|medium)?int|integer|serial|int2)$/i, COLUMN.int32],
  [/^(?:bigint|unsigned big int|int8)$/i, COLUMN.int64],
  [/^(?:text|clob|n?varchar|nchar|(?:varying |native )?character)$/i, COLUMN.text],
  [/^(?:datetime|timestamp)$/i, COLUMN.dateTime],
  [/^(?:double|double precision|numeric|real)$/i, COLUMN.double],
  [/^float$/i, COLUMN.float],
  [/^decimal$/i, COLUMN.numeric],
  [/^boolean$/i, COLUMN.boolean],
  [/^date$/i, COLUMN.date],
  [/^time$/i, COLUMN.time],
  [/^jsonb$/i, COLUMN.json],
  [/^blob$/i, COLUMN.bytes],
];

/** The types that Prisma reads as numbers, and what replaces each if an integer is beyond 2^53. */
const EXACT = new Map<number, number>([
  [COLUMN.int32, COLUMN.int64],
  [COLUMN.float, COLUMN.numeric],
  [COLUMN.double, COLUMN.numeric],
]);

/** How the queries of Prisma's models begin the name of a table. */
const MODEL_TABLE = "`main`.`";
const WITHOUT_OFFSET = /^.{11}[\d:.]+$/;

export interface ResultSet {
  columnNames: string[];
  // biome-ignore lint/suspicious/noExplicitAny: Prisma's type is a union of numbers, from a package that Balsa does not import.
  columnTypes: any[];
  rows: unknown[][];
}

/** Converts a parsed argument to a bind value. */
export function toValue(value: unknown, format: TimestampFormat): BindValue {
  if (!types.isDate(value)) return toParameter(value);
  if (format === "unixepoch-ms") return toParameter(value.getTime());
  return value.toISOString().replace("Z", "+00:00");
}

/**
 * Parses a string, or copies a Date, so that each date parameter is a separate object.
 * @param type Prisma's `scalarType`, which determines how a string is parsed
 */
export function parseArgument(text: unknown, type: string | undefined): unknown {
  if (typeof text !== "string") return types.isDate(text) ? new Date(text) : text;
  switch (type) {
    case "int":
      return largeInteger(text) ?? Number.parseInt(text, 10);
    case "decimal":
      return largeInteger(text) ?? Number.parseFloat(text);
    case "float":
      return Number.parseFloat(text);
    case "bigint":
      return BigInt(text);
    case "datetime":
      return new Date(text);
    case "bytes":
      return Buffer.from(text, "base64");
    default:
      return text;
  }
}

/** Returns the value of text that fits SQLite's INTEGER but not a number, or null. */
function largeInteger(text: string): bigint | null {
  const value = exactNumber(text);
  return typeof value === "bigint" && BigInt.asIntN(64, value) === value ? value : null;
}

/** Converts a statement result, in which every INTEGER must be a bigint, to Prisma's format. */
export function toResultSet(
  { columns, types, rows }: StatementResult<Value[]>,
  sql: string,
): ResultSet {
  const columnTypes = columns.map((_, at) => {
    const declared = DECLARED.find(([names]) => names.test(types[at] ?? ""));
    const type = declared?.[1] ?? typeOf(rows.find((row) => row[at] !== null)?.[at]);
    const exact = EXACT.get(type);
    const isLarge = (value?: Value) => typeof value === "bigint" && exactNumber(value) === value;
    return exact !== undefined && rows.some((row) => isLarge(row[at])) ? exact : type;
  });
  const converted = rows.map((row) => row.map((value, at) => fromValue(value, columnTypes[at])));
  for (const [at, type] of columnTypes.entries())
    if (type === COLUMN.dateTime || type === COLUMN.date)
      unifySpellings(converted, at, !sql.includes(MODEL_TABLE));
  return { columnNames: [...columns], columnTypes, rows: converted };
}

/**
 * Gives each instant in a column its first spelling, which Prisma's `distinct` compares.
 * @param isRaw adds the offset, without which Prisma reads a raw result in the local time zone
 */
function unifySpellings(rows: readonly unknown[][], at: number, isRaw: boolean): void {
  const spellings = new Map<number, unknown>();
  for (const row of rows) {
    const ms = instantOf(row[at]);
    if (Number.isNaN(ms)) continue;
    if (isRaw && typeof row[at] === "string" && WITHOUT_OFFSET.test(row[at])) row[at] += "Z";
    if (spellings.has(ms)) row[at] = spellings.get(ms);
    else spellings.set(ms, row[at]);
  }
}

/** Returns the milliseconds of a date, or NaN. A time without an offset is in UTC. */
function instantOf(value: unknown): number {
  if (typeof value === "number") return value;
  if (typeof value !== "string" || !/^\d{4}-\d\d-\d\d/.test(value)) return Number.NaN;
  return Date.parse(WITHOUT_OFFSET.test(value) ? `${value}Z` : value);
}

function typeOf(value: Value | undefined): number {
  if (value === undefined) return COLUMN.int32;
  if (typeof value === "string") return COLUMN.text;
  if (typeof value === "bigint") return COLUMN.int64;
  return typeof value === "number" ? COLUMN.unknownNumber : COLUMN.bytes;
}

function fromValue(value: Value, type: number | undefined): unknown {
  if (typeof value !== "number" && typeof value !== "bigint") return value;
  const number = Number(value);
  if (type === COLUMN.dateTime) return new Date(number).toISOString();
  if (typeof value === "bigint") return Number.isSafeInteger(number) ? number : `${value}`;
  return type === COLUMN.int32 || type === COLUMN.int64 ? Math.trunc(value) : value;
}
