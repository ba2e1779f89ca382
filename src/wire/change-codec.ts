/**
 * The stored form of changes, which readers pass on to clients unchanged.
 *
 * A packed value is a tag byte, and then nothing for NULL, four or eight bytes for a number, or a
 * length of four bytes and the content for a text or blob. Numbers are little-endian. A row is its
 * packed values. A change is two packed values, the old and the new row, each a blob or NULL.
 * packed-values.c writes all of these.
 */

import type { Change, ChangeBatch } from "../model/changes.ts";
import type { IntegerMode, Row, Value } from "../model/value.ts";
import { toInteger } from "./value-codec.ts";

const TAG = { null: 0, int32: 1, int64: 2, real: 3, text: 4, blob: 5 } as const;
/** The tag and length of a text or blob. */
const HEAD_BYTES = 5;

/** The columns of a table, as the feed shows them. */
export interface TableHeading {
  readonly table: string;
  readonly columns: readonly string[];
  readonly key: readonly string[];
  /** Those of the key's columns. It is absent if all are BINARY. */
  readonly collations?: readonly string[];
  /**
   * Set if the key may contain NULL. Each row then has one more value: its rowid if it does, and
   * otherwise NULL.
   */
  readonly isKeyNullable?: true;
}

/**
 * Describes a record of the feed. The data of `addColumns` is a row with the last `added` columns.
 */
export type Heading =
  | (TableHeading & { readonly event?: undefined })
  | (TableHeading & { readonly event: "reset"; readonly hasRows: boolean })
  | (TableHeading & { readonly event: "addColumns"; readonly added: number })
  | { readonly table: string; readonly event: "drop" };

/** An item of a page, which is their packed values. One with a cursor ends a batch. */
export type PageItem = [
  heading: string | null,
  data: Uint8Array | null,
  cursor: string | null,
  timeMs: number,
  isPartial: 0 | 1,
];

/**
 * A row of `READ_FEED`. The pieces of all rows are the page, and the other columns are the same in
 * each.
 */
export type PageRow = [piece: Uint8Array, cursor: string, isLast: number];

/** Returns the end of the packed value that begins at `at`. */
export function endOfValue(data: Buffer, at: number): number {
  const tag = data[at];
  if (tag === TAG.null) return at + 1;
  if (tag === TAG.int32) return at + 5;
  return tag === TAG.int64 || tag === TAG.real
    ? at + 9
    : at + HEAD_BYTES + data.readUInt32LE(at + 1);
}

/** Returns what a packed change does, or null if its two rows are the same. */
export function operationOf(change: Buffer): "insert" | "update" | "delete" | null {
  const [middle, end] = [endOfValue(change, 0), change.length];
  if (2 * middle === end && change.compare(change, 0, middle, middle) === 0) return null;
  if (middle === 1) return "insert";
  return end === middle + 1 ? "delete" : "update";
}

/** Splits the data of a record into its changes, each with its old row, or else its new one. */
export function* splitChanges(data: Buffer): Generator<[change: Buffer, row: Buffer]> {
  for (let at = 0; at < data.length; ) {
    const middle = endOfValue(data, at);
    const end = endOfValue(data, middle);
    const [from, to] = data[at] === TAG.null ? [middle, end] : [at, middle];
    yield [data.subarray(at, end), data.subarray(from + HEAD_BYTES, to)];
    at = end;
  }
}

/** Decodes a page of the feed, one batch at a time. */
export function* decodeBatches(
  rows: readonly PageRow[],
  integers: IntegerMode,
): Generator<ChangeBatch> {
  const page = Buffer.concat(rows.map(([piece]) => piece));
  let at = 0;
  const next = () => {
    const start = at;
    at = endOfValue(page, at);
    return decodeValue(page, start, at, "auto");
  };
  let [heading, headingAt, headingEnd] = [null as Heading | null, 0, 0];
  let changes: Change[] = [];
  while (at < page.length) {
    const dataAt = endOfValue(page, at);
    // Most items have the heading of the previous one.
    if (page.compare(page, headingAt, headingEnd, at, dataAt) !== 0) {
      [headingAt, headingEnd] = [at, dataAt];
      heading = JSON.parse((next() as string | null) ?? "null");
    }
    at = endOfValue(page, dataAt);
    if (heading !== null) decodeChanges(heading, page, dataAt + HEAD_BYTES, at, integers, changes);
    const cursor = next() as string | null;
    const timeMs = next() as number;
    const isPartial = next() === 1;
    if (cursor === null) continue;
    // The rows that are still to come include the changes that were left out.
    if (changes.length > 0 || !isPartial) yield { changes, cursor, isPartial, timeMs };
    changes = [];
  }
}

/** Appends the changes of a record to a list. */
function decodeChanges(
  heading: Heading,
  data: Buffer,
  start: number,
  end: number,
  integers: IntegerMode,
  changes: Change[],
): void {
  const { table } = heading;
  if (heading.event === "drop") return void changes.push({ table, operation: "drop" });
  const { columns, key } = heading;
  if (heading.event === "reset") {
    changes.push({ table, operation: "reset", columns, key, hasRows: heading.hasRows });
  } else if (heading.event === "addColumns") {
    const added = decodeRow(data, start, columns.slice(-heading.added), integers);
    changes.push({ table, operation: "addColumns", columns, key, added });
  } else {
    const rowAt = (at: number) =>
      data[at] === TAG.null ? null : decodeRow(data, at + HEAD_BYTES, columns, integers);
    for (let at = start; at < end; ) {
      const middle = endOfValue(data, at);
      const old = rowAt(at);
      const now = rowAt(middle);
      const operation = old === null ? "insert" : now === null ? "delete" : "update";
      changes.push({ table, operation, key, old, new: now } as Change);
      at = endOfValue(data, middle);
    }
  }
}

function decodeRow(
  data: Buffer,
  start: number,
  columns: readonly string[],
  integers: IntegerMode,
): Row {
  const row: Row = {};
  let at = start;
  for (const column of columns) {
    const end = endOfValue(data, at);
    const value = decodeValue(data, at, end, integers);
    // An assignment would set the prototype.
    if (column === "__proto__") Object.defineProperty(row, column, { value, enumerable: true });
    else row[column] = value;
    at = end;
  }
  return row;
}

function decodeValue(data: Buffer, at: number, end: number, integers: IntegerMode): Value {
  switch (data[at]) {
    case TAG.null:
      return null;
    case TAG.int32:
      return toInteger(data.readInt32LE(at + 1), integers);
    case TAG.int64: {
      const value = data.readInt32LE(at + 5) * 2 ** 32 + data.readUInt32LE(at + 1);
      return toInteger(Number.isSafeInteger(value) ? value : data.readBigInt64LE(at + 1), integers);
    }
    case TAG.real:
      return data.readDoubleLE(at + 1);
    case TAG.text:
      return data.toString("utf8", at + HEAD_BYTES, end);
    default:
      return Buffer.from(data.subarray(at + HEAD_BYTES, end));
  }
}
