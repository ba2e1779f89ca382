/**
 * Codec for balsa.v1.Value, which has two representations in memory. For callers, a safe integer is
 * a number. For SQLite, an INTEGER is always a bigint and a REAL is always a number.
 */

import { Buffer } from "node:buffer";
import { types } from "node:util";
import { DATE_PROBLEM } from "../model/args.ts";
import { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { type BindValue, type IntegerMode, Real, type Value } from "../model/value.ts";
import { VALUE } from "./generated/tags.ts";
import type { MessageReader } from "./message-reader.ts";
import type { MessageWriter } from "./message-writer.ts";

/**
 * A better-sqlite3 value with safe integers enabled: a bigint is an INTEGER, and a number is a
 * REAL.
 */
export type SqliteValue = null | bigint | number | string | Uint8Array;

// These are used for every value, and local constants are faster than properties of an import.
const { integer: INTEGER, real: REAL, text: TEXT, blob: BLOB } = VALUE;

const INT64_MIN = -(2n ** 63n);
const INT64_MAX = 2n ** 63n - 1n;

/**
 * Writes a parameter. An integral number becomes an INTEGER, and any other number (including −0 and
 * ±Infinity) becomes a REAL. NaN becomes NULL, as in SQLite. `name` identifies the parameter in
 * errors.
 */
export function writeBindValue(
  writer: MessageWriter,
  tag: number,
  value: BindValue,
  name: string | number,
  valueBytesMax: number,
): void {
  const begin = writer.beginMessage(tag);
  const before = writer.length;
  switch (typeof value) {
    case "number":
      if (Number.isSafeInteger(value) && !Object.is(value, -0)) writer.uint32(INTEGER).int64(value);
      else if (!Number.isNaN(value)) writeNumber(writer, value);
      break;
    case "string":
      writer.uint32(TEXT).string(value);
      break;
    case "bigint":
      if (value < INT64_MIN || value > INT64_MAX) {
        throw invalid(name, "is a bigint that does not fit in 64 bits; store it as text");
      }
      writer.uint32(INTEGER).int64(value);
      break;
    case "boolean":
      writer.uint32(INTEGER).int64(value ? 1 : 0);
      break;
    case "object":
      if (value !== null) writeObject(writer, value, name);
      break;
    case "undefined":
      throw invalid(name, "is undefined; pass null for SQL NULL");
    default:
      throw invalid(name, `is a ${typeof value}`);
  }
  if (writer.length - before > valueBytesMax)
    checkSize(writer.length - before, valueBytesMax, name);
  writer.endMessage(begin);
}

/**
 * An integral number beyond 2^53 is written as an INTEGER if it fits in 64 bits, and as a REAL
 * otherwise.
 */
function writeNumber(writer: MessageWriter, value: number): void {
  if (Number.isInteger(value) && Math.abs(value) < 2 ** 63 && value !== 0) {
    writer.uint32(INTEGER).int64(BigInt(value));
  } else {
    writer.uint32(REAL).double(value);
  }
}

function writeObject(writer: MessageWriter, value: object, name: string | number): void {
  if (value instanceof Uint8Array) {
    writer.uint32(BLOB).bytes(value);
  } else if (ArrayBuffer.isView(value)) {
    writer.uint32(BLOB).bytes(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  } else if (value instanceof Real) {
    if (!Number.isNaN(value.value)) writer.uint32(REAL).double(value.value);
  } else if (types.isDate(value)) {
    throw invalid(name, DATE_PROBLEM);
  } else {
    const kind = value.constructor?.name ?? "object";
    throw invalid(name, `is of an unsupported type (${kind}); serialize it first`);
  }
}

function invalid(name: string | number, problem: string): BalsaError {
  const parameter = String(name);
  return new BalsaError("INVALID_ARGUMENT", `parameter ${parameter} ${problem}`, {
    facts: { parameter },
  });
}

/**
 * Enforces the value size limit. Receivers check it again, because the sender may be a third-party
 * client.
 */
export function checkSize(bytes: number, bytesMax: number, name: string | number): void {
  if (bytes - 16 <= bytesMax) return;
  const advice = "split it across several rows, or keep it elsewhere and store a reference";
  const facts = { parameter: String(name) };
  throw limitExceeded("valueBytes", bytesMax, `parameter ${name} (${bytes} bytes)`, advice, {
    facts,
    size: bytes,
  });
}

/** Returns the size of a text or blob, and 0 for other values. */
export function sqliteValueBytes(value: SqliteValue): number {
  if (typeof value === "string") return Buffer.byteLength(value);
  return value instanceof Uint8Array ? value.length : 0;
}

/** Writes a value returned by SQLite. */
export function writeSqliteValue(writer: MessageWriter, tag: number, value: SqliteValue): void {
  if (typeof value === "bigint") return writer.int64Message(tag, INTEGER, value);
  const begin = writer.beginMessage(tag);
  if (typeof value === "string") writer.uint32(TEXT).string(value);
  else if (typeof value === "number") writer.uint32(REAL).double(value);
  else if (value !== null) writer.uint32(BLOB).bytes(value);
  writer.endMessage(begin);
}

/** Reads a nested Value for binding. Blobs are views of the input. */
export function readSqliteValue(reader: MessageReader): SqliteValue {
  const outer = reader.enter();
  let value: SqliteValue = null;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === INTEGER) value = reader.bigint64();
    else if (tag === TEXT) value = reader.string();
    else if (tag === REAL) value = reader.double();
    else if (tag === BLOB) value = reader.bytes();
    else reader.skip(tag);
  }
  reader.leave(outer);
  return value;
}

/** Reads a nested Value for a caller. Blobs are copied. */
export function readValue(reader: MessageReader, integers: IntegerMode): Value {
  const small = reader.smallIntegerMessage(INTEGER);
  if (small >= 0) return integers === "bigint" ? BigInt(small) : small;
  return readAnyValue(reader, integers);
}

function readAnyValue(reader: MessageReader, integers: IntegerMode): Value {
  const outer = reader.enter();
  let value: Value = null;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === INTEGER) value = toInteger(reader.int64(), integers);
    else if (tag === TEXT) value = reader.string();
    else if (tag === REAL) value = reader.double();
    else if (tag === BLOB) value = copyBlob(reader.bytes());
    else reader.skip(tag);
  }
  reader.leave(outer);
  return value;
}

/**
 * Copies a blob into a Buffer, as better-sqlite3 does. Node's pool is bypassed so that `.buffer`
 * holds only these bytes.
 */
function copyBlob(bytes: Uint8Array): Buffer {
  const blob = Buffer.allocUnsafeSlow(bytes.length);
  blob.set(bytes);
  return blob;
}

/**
 * Converts an integer to the requested mode. The `number` mode rejects values that it cannot
 * represent exactly.
 */
export function toInteger(value: number | bigint, integers: IntegerMode): number | bigint {
  if (integers === "auto") return value;
  if (integers === "bigint") return BigInt(value);
  if (typeof value === "number") return value;
  const message = `the integer ${value} is too large for a number; use integers: "auto" or "bigint"`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { value: String(value) } });
}
