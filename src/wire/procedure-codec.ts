/**
 * Codec for procedure calls and their results. They are wrapped in a Batch and a BatchResult, so
 * nodes forward, queue and deduplicate them like any other write. A value is either decoded exactly
 * as it was encoded, or rejected.
 */

import { Buffer } from "node:buffer";
import { types } from "node:util";
import { BalsaError } from "../model/errors.ts";
import { limitExceeded, requestTooLarge } from "../model/limits.ts";
import {
  BATCH,
  BATCH_RESULT,
  PROCEDURE_CALL,
  PROCEDURE_LIST,
  PROCEDURE_OBJECT,
  PROCEDURE_PROPERTY,
  PROCEDURE_VALUE,
} from "./generated/tags.ts";
import { MessageReader, malformed } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";

export interface ProcedureCall {
  readonly name: string;
  /** The encoded balsa.v1.ProcedureCall, for `decodeArguments`. */
  readonly encoded: Uint8Array;
  /** See `Batch.resent`. */
  readonly isResent: boolean;
}

/** Maximum nesting of arrays and objects. */
const DEPTH_MAX = 32;
/** Maximum number of values in a call's arguments, including those in arrays and objects. */
const VALUES_MAX = 1_000_000;
const LONE_SURROGATE = /\p{Surrogate}/u;
const RESENT = Uint8Array.of(BATCH.resent, 1);
const SUPPORTED =
  "use only null, undefined, booleans, numbers, bigints, strings, dates, buffers, arrays and plain objects";

/** The idle writer, or null while it is in use. A getter in a value can start another encoding. */
let idle: MessageWriter | null = null;

function encode(write: (writer: MessageWriter) => void): Buffer {
  const writer = idle ?? new MessageWriter();
  idle = null;
  write(writer.start());
  idle = writer;
  return writer.finish();
}

/** Whether an encoded balsa.v1.Batch is a procedure call. */
export function isCall(batch: Uint8Array): boolean {
  return batch[0] === BATCH.call;
}

/** Whether an encoded balsa.v1.Batch has a call in any position. */
export function containsCall(batch: Uint8Array): boolean {
  const reader = new MessageReader(batch);
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH.call) return true;
    reader.skip(tag);
  }
  return false;
}

/** @returns an encoded balsa.v1.Batch @throws BalsaError INVALID_ARGUMENT or LIMIT_EXCEEDED */
export function encodeCall(name: string, args: readonly unknown[], bytesMax: number): Buffer {
  return encode((writer) => {
    writer.uint32(BATCH.call).fork().uint32(PROCEDURE_CALL.name).string(name);
    for (const [at, value] of args.entries()) {
      const subject = `argument ${at + 1} of ${name}`;
      writeValue({ writer, subject, bytesMax }, PROCEDURE_CALL.args, value, 0);
    }
    writer.ldelim();
  });
}

/** Marks an encoded call as a retry of an attempt whose outcome is unknown. */
export function asResent(batch: Uint8Array): Buffer {
  return Buffer.concat([batch, RESENT]);
}

/**
 * Decodes a batch for which `isCall` is true, except for the arguments.
 * @throws BalsaError PROTOCOL or INVALID_ARGUMENT
 */
export function decodeCall(batch: Uint8Array): ProcedureCall {
  const reader = new MessageReader(batch);
  reader.tag();
  const encoded = reader.bytes();
  let isResent = false;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== BATCH.resent) throw callNotAlone();
    isResent = reader.bool();
  }
  let name = "";
  const call = new MessageReader(encoded);
  for (let tag = call.tag(); tag !== 0; tag = call.tag()) {
    if (tag === PROCEDURE_CALL.name) name = call.string();
    else call.skip(tag);
  }
  return { name, encoded, isResent };
}

export function callNotAlone(): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", "a batch with a call cannot contain anything else");
}

/** @throws BalsaError PROTOCOL or LIMIT_EXCEEDED */
export function decodeArguments({ encoded }: ProcedureCall): unknown[] {
  return readList(new ValueReader(encoded, VALUES_MAX), PROCEDURE_CALL.args, 0);
}

/**
 * @returns an encoded balsa.v1.BatchResult
 * @throws BalsaError INVALID_ARGUMENT or LIMIT_EXCEEDED
 */
export function encodeReturned(name: string, value: unknown, bytesMax: number): Buffer {
  const subject = `the result of ${name}`;
  return encode((writer) => {
    writeValue({ writer, subject, bytesMax }, BATCH_RESULT.returned, value, 0);
  });
}

/** @throws BalsaError PROTOCOL */
export function decodeReturned(result: Uint8Array): unknown {
  const values = readList(new ValueReader(result, Infinity), BATCH_RESULT.returned, 0);
  if (values.length !== 1) throw malformed("the procedure's result is missing");
  return values[0];
}

interface Target {
  readonly writer: MessageWriter;
  /** Names the outermost value in errors. */
  readonly subject: string;
  readonly bytesMax: number;
}

function writeValue(target: Target, tag: number, value: unknown, depth: number): void {
  const { writer, bytesMax } = target;
  const begin = writer.beginMessage(tag);
  switch (typeof value) {
    case "undefined":
      writer.uint32(PROCEDURE_VALUE.undefined).bool(true);
      break;
    case "boolean":
      writer.uint32(PROCEDURE_VALUE.boolean).bool(value);
      break;
    case "number":
      writer.uint32(PROCEDURE_VALUE.number).double(value);
      break;
    case "bigint":
      if (BigInt.asIntN(64, value) !== value) {
        throw unsupported(target, "a bigint that does not fit in 64 bits", "pass it as a string");
      }
      writer.uint32(PROCEDURE_VALUE.bigint).int64(value);
      break;
    case "string":
      writeText(target, PROCEDURE_VALUE.text, value);
      break;
    case "object":
      if (value !== null) writeObject(target, value, depth + 1);
      break;
    default:
      throw unsupported(target, `a ${typeof value}`, SUPPORTED);
  }
  writer.endMessage(begin);
  if (writer.length > bytesMax) throw requestTooLarge(writer.length, bytesMax);
}

function writeText(target: Target, tag: number, text: string): void {
  if (LONE_SURROGATE.test(text)) {
    throw unsupported(target, "a string with a lone surrogate", "call toWellFormed() on it first");
  }
  target.writer.uint32(tag).string(text);
}

function writeObject(target: Target, value: object, depth: number): void {
  const { writer } = target;
  const prototype: object | null = Object.getPrototypeOf(value);
  // Compare the length of the prototype chain, because Jest has its own Object.prototype.
  const isPlain = prototype === null || Object.getPrototypeOf(prototype) === null;
  if (isPlain || Array.isArray(value)) {
    if (depth > DEPTH_MAX) {
      throw unsupported(target, `a cycle or more than ${DEPTH_MAX} levels`, "flatten it");
    }
    return Array.isArray(value)
      ? writeList(target, value, depth)
      : writeProperties(target, value, depth);
  }
  if (types.isUint8Array(value)) writer.uint32(PROCEDURE_VALUE.blob).bytes(value);
  else if (types.isDate(value)) writer.uint32(PROCEDURE_VALUE.date).double(value.getTime());
  else
    throw unsupported(target, `an instance of ${value.constructor?.name || "a class"}`, SUPPORTED);
}

function writeList(target: Target, values: readonly unknown[], depth: number): void {
  target.writer.uint32(PROCEDURE_VALUE.list).fork();
  for (const value of values) writeValue(target, PROCEDURE_LIST.values, value, depth);
  target.writer.ldelim();
}

function writeProperties(target: Target, object: object, depth: number): void {
  const { writer } = target;
  writer.uint32(PROCEDURE_VALUE.object).fork();
  for (const [name, value] of Object.entries(object)) {
    writer.uint32(PROCEDURE_OBJECT.properties).fork();
    writeText(target, PROCEDURE_PROPERTY.name, name);
    writeValue(target, PROCEDURE_PROPERTY.value, value, depth);
    writer.ldelim();
  }
  writer.ldelim();
}

function unsupported({ subject }: Target, what: string, advice: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `${subject} contains ${what}; ${advice}`);
}

class ValueReader extends MessageReader {
  /** The number of values so far. */
  values = 0;
  readonly #valuesMax: number;

  constructor(bytes: Uint8Array, valuesMax: number) {
    super(bytes);
    this.#valuesMax = valuesMax;
  }

  /** Call this before each value. @throws BalsaError LIMIT_EXCEEDED */
  count(): void {
    if (++this.values <= this.#valuesMax) return;
    const subject = "the number of values in the arguments";
    throw limitExceeded("listLength", this.#valuesMax, subject, "pass them as JSON text");
  }
}

/** Reads the values with the given tag from the current message. */
function readList(reader: ValueReader, wanted: number, depth: number): unknown[] {
  const values: unknown[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === wanted) values.push(readValue(reader, depth));
    else reader.skip(tag);
  }
  return values;
}

function readValue(reader: ValueReader, depth: number): unknown {
  reader.count();
  const outer = reader.enter();
  let value: unknown = null;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) value = readKind(reader, tag, depth);
  reader.leave(outer);
  return value;
}

function readKind(reader: ValueReader, tag: number, depth: number): unknown {
  switch (tag) {
    case PROCEDURE_VALUE.undefined:
      return void reader.bool();
    case PROCEDURE_VALUE.boolean:
      return reader.bool();
    case PROCEDURE_VALUE.number:
      return reader.double();
    case PROCEDURE_VALUE.bigint:
      return reader.bigint64();
    case PROCEDURE_VALUE.text:
      return reader.string();
    case PROCEDURE_VALUE.blob: {
      // Bypass Node's pool, so that `.buffer` holds only these bytes.
      const bytes = reader.bytes();
      const blob = Buffer.allocUnsafeSlow(bytes.length);
      blob.set(bytes);
      return blob;
    }
    case PROCEDURE_VALUE.date:
      return new Date(reader.double());
    case PROCEDURE_VALUE.list:
    case PROCEDURE_VALUE.object:
      if (depth >= DEPTH_MAX) throw malformed(`a value has more than ${DEPTH_MAX} levels`);
      return reader.inside(() =>
        tag === PROCEDURE_VALUE.list
          ? readList(reader, PROCEDURE_LIST.values, depth + 1)
          : readProperties(reader, depth + 1),
      );
    default:
      // Skipping the field would turn a kind of value from a later version into null.
      throw malformed("unknown kind of value");
  }
}

function readProperties(reader: ValueReader, depth: number): object {
  const entries: [name: string, value: unknown][] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== PROCEDURE_OBJECT.properties) {
      reader.skip(tag);
      continue;
    }
    const before = reader.values;
    const entry: [string, unknown] = ["", null];
    const outer = reader.enter();
    for (let field = reader.tag(); field !== 0; field = reader.tag()) {
      if (field === PROCEDURE_PROPERTY.name) entry[0] = reader.string();
      else if (field === PROCEDURE_PROPERTY.value) entry[1] = readValue(reader, depth);
      else reader.skip(field);
    }
    reader.leave(outer);
    // A property without a value is null.
    if (reader.values === before) reader.count();
    entries.push(entry);
  }
  // Unlike an assignment, this treats __proto__ as an ordinary name.
  return Object.fromEntries(entries);
}
