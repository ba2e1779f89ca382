/**
 * Names the formats of stored dates: "ms", IRREGULAR, or the character after the day and the length
 * of a text in UTC, such as "T24" for `toISOString()`.
 */

/** The formats that `timestampFormat` can choose. */
export const FORMAT_NAMES = { "unixepoch-ms": "ms", iso8601: "T29" } as const;
/** Text that need not sort like its instant, such as a time with an offset from UTC. */
export const IRREGULAR = "irregular";
export const CURRENT_TIMESTAMP = " 19";
/**
 * Text such as "2026-01-05 03:00:00.250" sorts correctly among whole seconds, and also among text
 * that always has three digits. It belongs to whichever of those formats its column has.
 */
const FRACTION = " fraction";
const HAS_FRACTION = [CURRENT_TIMESTAMP, " 23"];

/** What follows the milliseconds, by the length of the text. */
const ENDINGS = new Map([
  [19, ""],
  [20, "Z"],
  [23, ""],
  [24, "Z"],
  [25, "+00:00"],
  [26, "000"],
  [27, "000Z"],
  [29, "+00:00"],
  [32, "000+00:00"],
]);

/** SQL for the format of a value. Pass the results to `distinctFormats`. */
export function formatOf(value: string): string {
  return `CASE WHEN ${value} IS NULL THEN NULL WHEN typeof(${value}) != 'text' THEN 'ms'
    WHEN length(${value}) != 10 AND (${value} NOT GLOB '????-??-??[T ]??:??:??*'
      OR substr(${value}, 20) GLOB '*[+-]*' AND ${value} NOT GLOB '*+00:00') THEN '${IRREGULAR}'
    WHEN length(${value}) = 23 AND ${value} GLOB '* *' AND ${value} NOT GLOB '*.000' THEN '${FRACTION}'
    ELSE substr(${value}, 11, 1) || length(${value}) END`;
}

/** Like `formatOf`, for the result of `spelled`. */
export function writtenFormat(date: Date, format: string): string {
  const value = spelled(date, format);
  if (typeof value === "number") return "ms";
  return /^.{10} .{9}(?!000)...$/.test(value) ? FRACTION : `${value[10] ?? ""}${value.length}`;
}

/** SQL that is true if a value is not in a format. */
export function differsFrom(format: string, value: string): string {
  const own = format === FRACTION ? " 23" : format;
  const names = HAS_FRACTION.includes(own) ? [own, FRACTION] : [own];
  return `${formatOf(value)} NOT IN ('${names.join("', '")}')`;
}

/** Returns the formats that do not compare correctly with each other, in order. */
export function distinctFormats(formats: Iterable<string>): string[] {
  const all = new Set(formats);
  if (HAS_FRACTION.some((one) => all.has(one))) all.delete(FRACTION);
  return [...all].sort();
}

/** Whether `spelled` gives a format, at least for the dates that it can hold. */
export function isWritable(format: string): boolean {
  return ["ms", "10", FRACTION].includes(format) || ENDINGS.has(Number(format.slice(1)));
}

/** Whether the values of a format compare with `spelled(date, format)` exactly as instants do. */
export function isComparable(date: Date, format: string): boolean {
  const year = date.getUTCFullYear();
  const isExact = format === FRACTION || /^[T ](?:19|23|24|25|29)$/.test(format);
  return format === "ms" || (isExact && year >= 0 && year <= 9999);
}

/** Returns a date in a regular format, with more digits if that format would lose part of it. */
export function spelled(date: Date, format: string): number | string {
  if (format === "ms") return date.getTime();
  const text = date.toISOString().replace("T", format[0] === " " ? " " : "T");
  if (format === "10") return text.replace("T00:00:00.000Z", "");
  const length = Number(format.slice(1));
  const digits = [19, 20, 25].includes(length) ? text.replace(".000", "") : text;
  return digits.replace("Z", ENDINGS.get(length) ?? (length > 24 ? "+00:00" : ""));
}
