/**
 * Values as balsa.v1.Value, with two representations: for callers (an integer is a number if it is safe) and for
 * SQLite (INTEGER is always a bigint, REAL always a number).
 */

import { Buffer } from "node:buffer";
import { types } from "node:util";
import { BalsaError } from "../model/errors.ts";
import { limitExceeded } from "../model/limits.ts";
import { type BindValue, type IntegerMode, Real, type Value } from "../model/value.ts";
import { VALUE } from "./generated/tags.ts";
import type { MessageReader } from "./message-reader.ts";
import type { MessageWriter } from "./message-writer.ts";

/** A value of better-sqlite3 with safe integers on: bigint is INTEGER, number is REAL. */
export type SqliteValue = null | bigint | number | string | Uint8Array;

// Local constants are faster than properties of an import, and each value needs them.
const { integer: INTEGER, real: REAL, text: TEXT, blob: BLOB } = VALUE;

const INT64_MIN = -(2n ** 63n);
const INT64_MAX = 2n ** 63n - 1n;

/**
 * Writes a parameter. An integral number becomes an INTEGER, any other a REAL (also −0 and ±Infinity); NaN becomes
 * NULL, as in SQLite. `name` identifies the parameter in errors.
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
        throw invalid(name, "is a bigint beyond 64 bits; store it as text");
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
      throw invalid(name, "is undefined; for NULL give null");
    default:
      throw invalid(name, `is a ${typeof value}`);
  }
  if (writer.length - before > valueBytesMax)
    checkSize(writer.length - before, valueBytesMax, name);
  writer.endMessage(begin);
}

/** An integral number beyond 2^53 is an INTEGER if it fits into 64 bits, else a REAL. */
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
    if (Number.isNaN(value.getTime())) throw invalid(name, "is an invalid Date");
    writer.uint32(TEXT).string(value.toISOString());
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

/** Also of values that are checked again where they arrive: the sender may not be ours. */
export function checkSize(bytes: number, bytesMax: number, name: string | number): void {
  if (bytes - 16 <= bytesMax) return;
  const advice = "split it over several rows, or keep it elsewhere and store a reference";
  const facts = { parameter: String(name) };
  throw limitExceeded("valueBytes", bytesMax, `parameter ${name} (${bytes} bytes)`, advice, {
    facts,
  });
}

/** Writes what SQLite gave. */
export function writeSqliteValue(writer: MessageWriter, tag: number, value: SqliteValue): void {
  const begin = writer.beginMessage(tag);
  if (typeof value === "string") writer.uint32(TEXT).string(value);
  else if (typeof value === "bigint") writer.uint32(INTEGER).int64(value);
  else if (typeof value === "number") writer.uint32(REAL).double(value);
  else if (value !== null) writer.uint32(BLOB).bytes(value);
  writer.endMessage(begin);
}

/** Reads a nested Value for binding; a blob is a view. */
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

/** Reads a nested Value for a caller; a blob is copied. */
export function readValue(reader: MessageReader, integers: IntegerMode): Value {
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

/** A Buffer, as better-sqlite3 returns; outside Node's pool, so that its `buffer` has only these bytes. */
function copyBlob(bytes: Uint8Array): Buffer {
  const blob = Buffer.allocUnsafeSlow(bytes.length);
  blob.set(bytes);
  return blob;
}

/** `number` refuses what it cannot hold exactly. */
export function toInteger(value: number | bigint, integers: IntegerMode): number | bigint {
  if (integers === "auto") return value;
  if (integers === "bigint") return BigInt(value);
  if (typeof value === "number") return value;
  const message = `the integer ${value} is too large for a number; use integers: "auto" or "bigint"`;
  throw new BalsaError("INVALID_ARGUMENT", message, { facts: { value: String(value) } });
}
