/**
 * Encodes SQLite values for the console, as JSON and as CSV. Integers must have been read as
 * bigints.
 */

import { limitExceeded } from "../model/limits.ts";
import type { Value } from "../model/value.ts";
import { realText } from "../std/real-text.ts";
import type { ConsoleValue, SqlResult } from "./protocol.ts";

/** Longer text and blobs are shortened. */
const VALUE_BYTES_MAX = 8 * 1024;
/** The values of a wide row share this many bytes. */
const ROW_BYTES_MAX = 32 * VALUE_BYTES_MAX;
/** No row is added once a response has this many characters. */
const RESPONSE_LENGTH_MAX = 4 * 1024 * 1024;
const CSV_ROW_LENGTH_MAX = 16 * 1024 * 1024;

/** Collects the rows of one response, up to a number of rows per result and a total size. */
export class BoundedRows {
  readonly #rowsMax: number;
  #length = 0;

  constructor(rowsMax = 1_000) {
    this.#rowsMax = rowsMax;
  }

  /** Stops reading at the first row that does not fit. */
  async take(
    source: AsyncIterable<readonly Value[]> | Iterable<readonly Value[]>,
  ): Promise<Pick<SqlResult, "rows" | "truncated">> {
    const rows: ConsoleValue[][] = [];
    for await (const row of source) {
      if (rows.length === this.#rowsMax || this.#length >= RESPONSE_LENGTH_MAX)
        return { rows, truncated: true };
      const bytesMax = Math.min(VALUE_BYTES_MAX, Math.floor(ROW_BYTES_MAX / row.length));
      const encoded = row.map((value) => encodeValue(value, bytesMax));
      this.#length += JSON.stringify(encoded).length;
      rows.push(encoded);
    }
    return { rows, truncated: false };
  }
}

function encodeValue(value: Value, bytesMax: number): ConsoleValue {
  if (value === null) return null;
  if (typeof value === "bigint") return { integer: `${value}` };
  if (typeof value === "number") return { real: realText(value, "Inf") };
  const bytes = Buffer.byteLength(value);
  const truncated = bytes > bytesMax;
  if (typeof value !== "string")
    return { blob: hexOf(value.subarray(0, bytesMax)), bytes, truncated };
  if (!truncated) return value;
  // `encodeInto` never splits a character.
  const { read } = new TextEncoder().encodeInto(value, new Uint8Array(bytesMax));
  return { text: value.slice(0, read), bytes, truncated };
}

/**
 * Formats a row as CSV. Empty text is quoted to distinguish it from NULL. So is a single NULL,
 * because readers drop blank lines.
 *
 * @throws BalsaError LIMIT_EXCEEDED
 */
export function csvLine(row: readonly Value[]): string {
  const fields = row.map(csvField);
  if (fields.reduce((sum, field) => sum + (field?.length ?? 0), 0) > CSV_ROW_LENGTH_MAX)
    throw limitExceeded("csvRowLength", CSV_ROW_LENGTH_MAX, "a row", "select fewer columns");
  return `${fields.map(quoted).join() || '""'}\n`;
}

/**
 * Escapes in slices. csv-stringify needs more than the thread's heap for a field with millions of
 * quotes.
 */
function quoted(field: string | null): string {
  if (field === null || !/^$|[",\r\n]/.test(field)) return field ?? "";
  return `"${field.replace(/.{1,32768}/gs, (slice) => slice.split('"').join('""'))}"`;
}

function csvField(value: Value): string | null {
  if (value === null || typeof value === "string") return value;
  if (typeof value === "number") return realText(value, "Inf");
  return typeof value === "bigint" ? `${value}` : hexOf(value);
}

function hexOf(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("hex");
}
