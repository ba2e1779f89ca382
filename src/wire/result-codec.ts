/**
 * Results as balsa.v1.BatchResult and RowChunk. Written by the machine's processes and read by clients; nodes forward
 * the bytes.
 */

import { Buffer } from "node:buffer";
import type { Failure } from "../model/errors.ts";
import type { StatementResult } from "../model/result.ts";
import type { IntegerMode, Row, Value } from "../model/value.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
// The global of this name is a getter, which costs time at each use.
import { BATCH_RESULT, ROW, ROW_CHUNK, STATEMENT_RESULT } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import { TextCache } from "./text-cache.ts";
import { readValue, type SqliteValue, toInteger, writeSqliteValue } from "./value-codec.ts";

export interface RowChunk {
  /** Empty but in the first chunk of a query. */
  readonly columns: readonly string[];
  readonly rows: readonly (readonly Value[])[];
}

const NO_COLUMNS = new Uint8Array(0);

/** Encodes the names and declared types of columns. A StatementResult and a RowChunk have them in the same fields. */
export function encodeHeader(
  columns: readonly { readonly name: string; readonly type: string | null }[],
): Uint8Array {
  headerWriter.start();
  for (const { name } of columns) headerWriter.uint32(ROW_CHUNK.columns).string(name);
  if (columns.some(({ type }) => type)) {
    for (const { type } of columns) headerWriter.uint32(ROW_CHUNK.types).string(type ?? "");
  }
  // A copy, because a statement keeps it, and a view would keep the writer's whole buffer.
  return new Uint8Array(headerWriter.finish());
}

const headerWriter = new MessageWriter();

/** Collects the results of a request's statements, in order. */
export class BatchResultWriter {
  readonly #writer = new MessageWriter();
  #result = 0;

  /** Bytes so far. */
  get length(): number {
    return this.#writer.length;
  }

  start(): void {
    this.#writer.start();
  }

  /** Removes the results that follow the first `length` bytes. */
  truncate(length: number): void {
    this.#writer.truncate(length);
  }

  /** @param header from `encodeHeader` */
  beginResult(header: Uint8Array = NO_COLUMNS): void {
    this.#result = this.#writer.beginMessage(BATCH_RESULT.results);
    if (header.length > 0) this.#writer.encoded(header);
  }

  row(values: readonly SqliteValue[]): void {
    writeRow(this.#writer, STATEMENT_RESULT.rows, values);
  }

  /** Null: the statement does not set changes(); the request has not set last_insert_rowid(). */
  endResult(changes: number | bigint | null, lastInsertRowid: Rowid | null): void {
    if (changes !== null) this.#writer.uint32(STATEMENT_RESULT.changes).int64(changes);
    if (lastInsertRowid !== null) {
      this.#writer.uint32(STATEMENT_RESULT.lastInsertRowid).int64(lastInsertRowid);
    }
    this.#writer.endMessage(this.#result);
  }

  /** Adds the failure of a statement, in a batch that continues. */
  failed(failure: Failure): void {
    const result = this.#writer.beginMessage(BATCH_RESULT.results);
    this.#writer.uint32(STATEMENT_RESULT.failure).bytes(encodeFailure(failure));
    this.#writer.endMessage(result);
  }

  finish(): Buffer {
    return this.#writer.finish();
  }
}

/** No result without rows has more bytes. */
const PLAIN_BYTES_MAX = 32;
/** Results are handed out where they are written, one after the other. */
const PLAIN_BUFFER_BYTES = 8 * 1024;
let plainBuffer = Buffer.allocUnsafeSlow(PLAIN_BUFFER_BYTES);
let plainBegin = 0;

/** Encodes the result of a single statement without rows, as BatchResultWriter does. */
export function encodePlainResult(changes: number, rowid: Rowid | null): Buffer {
  if (plainBuffer.length - plainBegin < PLAIN_BYTES_MAX) {
    plainBuffer = Buffer.allocUnsafeSlow(PLAIN_BUFFER_BYTES);
    plainBegin = 0;
  }
  const begin = plainBegin;
  let end = putPlain(STATEMENT_RESULT.changes, changes, begin + 2);
  if (rowid !== null) {
    const tag = STATEMENT_RESULT.lastInsertRowid;
    end = typeof rowid === "number" ? putPlain(tag, rowid, end) : putExact(tag, rowid, end);
  }
  plainBuffer[begin] = BATCH_RESULT.results;
  plainBuffer[begin + 1] = end - begin - 2;
  plainBegin = end;
  return plainBuffer.subarray(begin, end);
}

/** A safe integer, not negative. Returns where it ends. */
function putPlain(tag: number, value: number, from: number): number {
  const target = plainBuffer;
  let at = from;
  let rest = value;
  target[at++] = tag;
  for (; rest >= 2 ** 31; rest = Math.floor(rest / 128)) target[at++] = (rest % 128) | 0x80;
  for (; rest >= 0x80; rest >>>= 7) target[at++] = (rest & 0x7f) | 0x80;
  target[at++] = rest;
  return at;
}

function putExact(tag: number, value: bigint, from: number): number {
  const target = plainBuffer;
  let at = from;
  let rest = BigInt.asUintN(64, value);
  target[at++] = tag;
  for (; rest >= 0x80n; rest >>= 7n) target[at++] = Number(rest & 0x7fn) | 0x80;
  target[at++] = Number(rest);
  return at;
}

/** Result of a query for a transaction's outcome: it was not applied, and never will be. */
export const NOT_APPLIED: Uint8Array = Uint8Array.of(BATCH_RESULT.notApplied, 1);

export function isNotApplied(result: Uint8Array): boolean {
  return Buffer.from(NOT_APPLIED).equals(result);
}

/** The result of a setting: of one statement, without rows or changes. */
export const SETTING_DONE: Uint8Array = Uint8Array.of(BATCH_RESULT.results, 0);

/** Collects the rows of one chunk after another. */
export class RowChunkWriter {
  readonly #writer = new MessageWriter();

  get length(): number {
    return this.#writer.length;
  }

  /** @param header from `encodeHeader`, for the first chunk */
  start(header: Uint8Array = NO_COLUMNS): void {
    this.#writer.start();
    if (header.length > 0) this.#writer.encoded(header);
  }

  row(values: readonly SqliteValue[]): void {
    writeRow(this.#writer, ROW_CHUNK.rows, values);
  }

  finish(): Buffer {
    return this.#writer.finish();
  }
}

function writeRow(writer: MessageWriter, tag: number, values: readonly SqliteValue[]): void {
  const begin = writer.beginMessage(tag);
  for (let i = 0; i < values.length; i++) writeSqliteValue(writer, ROW.values, values[i] ?? null);
  writer.endMessage(begin);
}

/** A statement's result, and why it has none if it failed in a batch that goes on. */
export interface DecodedResult extends StatementResult {
  readonly failure?: Failure;
}

/** `rowidBefore`: `lastInsertRowid` until the request has inserted a row. */
export function decodeBatchResult(
  bytes: Uint8Array,
  integers: IntegerMode,
  raw = false,
  rowidBefore: Rowid = 0,
): DecodedResult[] {
  const reader = new MessageReader(bytes);
  const results: DecodedResult[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH_RESULT.results) {
      const outer = reader.enter();
      results.push(readStatementResult(reader, integers, raw, rowidBefore));
      reader.leave(outer);
    } else reader.skip(tag);
  }
  return results;
}

function readStatementResult(
  reader: MessageReader,
  integers: IntegerMode,
  raw: boolean,
  rowidBefore: Rowid,
): DecodedResult {
  const columns: string[] = [];
  const types: (string | null)[] = [];
  const rows: Value[][] = [];
  let changes: number | bigint = 0;
  let failure: Failure | null = null;
  let rowid = rowidBefore;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === STATEMENT_RESULT.columns) columns.push(reader.string());
    else if (tag === STATEMENT_RESULT.types) types.push(reader.knownString(names) || null);
    else if (tag === STATEMENT_RESULT.rows) rows.push(readRow(reader, integers));
    else if (tag === STATEMENT_RESULT.changes) changes = reader.int64();
    else if (tag === STATEMENT_RESULT.lastInsertRowid) rowid = reader.int64();
    else if (tag === STATEMENT_RESULT.failure) failure = decodeFailure(reader.bytes());
    else reader.skip(tag);
  }
  while (types.length < columns.length) types.push(null);
  const result = {
    columns,
    types,
    rows: toRows(columns, rows, raw),
    changes: Number(changes),
    lastInsertRowid: toInteger(rowid, integers),
  };
  return failure === null ? result : { ...result, failure };
}

/** Interned column names: property names that V8 need not hash again. */
const names = new TextCache();

export function decodeRowChunk(bytes: Uint8Array, integers: IntegerMode): RowChunk {
  const reader = new MessageReader(bytes);
  const columns: string[] = [];
  const rows: Value[][] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === ROW_CHUNK.columns) columns.push(reader.knownString(names));
    else if (tag === ROW_CHUNK.rows) rows.push(readRow(reader, integers));
    else reader.skip(tag);
  }
  return { columns, rows };
}

/** The declared types in the first chunk of a query. Decoded separately, because most reads do not use them. */
export function decodeChunkTypes(bytes: Uint8Array): (string | null)[] {
  const reader = new MessageReader(bytes);
  const types: (string | null)[] = [];
  let count = 0;
  for (let tag = reader.tag(); tag !== 0 && tag !== ROW_CHUNK.rows; tag = reader.tag()) {
    if (tag === ROW_CHUNK.columns) count += 1;
    if (tag === ROW_CHUNK.types) types.push(reader.knownString(names) || null);
    else reader.skip(tag);
  }
  while (types.length < count) types.push(null);
  return types;
}

function readRow(reader: MessageReader, integers: IntegerMode): Value[] {
  const outer = reader.enter();
  const values: Value[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === ROW.values) values.push(readValue(reader, integers));
    else reader.skip(tag);
  }
  reader.leave(outer);
  return values;
}

/**
 * Rows as objects; of columns with the same name the last one is kept. With `raw`, the arrays of values unchanged: the
 * caller has declared that type.
 */
export function toRows(
  columns: readonly string[],
  rows: readonly (readonly Value[])[],
  raw: boolean,
): Row[] {
  if (raw) return rows as readonly object[] as Row[];
  return rows.map((values) => toRow(columns, values));
}

function toRow(columns: readonly string[], values: readonly Value[]): Row {
  const row: Row = {};
  for (let i = 0; i < columns.length; i++) {
    const column = columns[i] as string;
    const value = values[i] ?? null;
    if (column === "__proto__") defineCell(row, column, value);
    else row[column] = value;
  }
  return row;
}

/** A column called __proto__ must not replace the row's prototype. */
function defineCell(row: Row, column: string, value: Value): void {
  Object.defineProperty(row, column, {
    value,
    configurable: true,
    enumerable: true,
    writable: true,
  });
}

/** A bigint only where a number is not exact. */
export type Rowid = number | bigint;

/** last_insert_rowid() and changes() after an encoded BatchResult. Null: its request has not set that one. */
export function lastValuesOf(result: Uint8Array): { rowid: Rowid | null; changes: number | null } {
  const reader = new MessageReader(result);
  let rowid: Rowid | null = null;
  let changes: number | null = null;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== BATCH_RESULT.results) {
      reader.skip(tag);
      continue;
    }
    const outer = reader.enter();
    for (let field = reader.tag(); field !== 0; field = reader.tag()) {
      if (field === STATEMENT_RESULT.lastInsertRowid) rowid = reader.int64();
      else if (field === STATEMENT_RESULT.changes) changes = Number(reader.int64());
      else reader.skip(field);
    }
    reader.leave(outer);
  }
  return { rowid, changes };
}

/** Separates the values of last_insert_rowid() from the rest of an encoded BatchResult. */
export function splitRowids(result: Uint8Array): {
  /** Everything else. */
  readonly content: Uint8Array;
  /** One for each statement. */
  readonly rowids: readonly Rowid[];
} {
  const reader = new MessageReader(result);
  const pieces: Uint8Array[] = [];
  const rowids: Rowid[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== BATCH_RESULT.results) {
      reader.skip(tag);
      continue;
    }
    const outer = reader.enter();
    const begin = reader.pos;
    let end = begin;
    let rowid: Rowid = 0;
    for (let field = reader.tag(); field !== 0; field = reader.tag()) {
      // The last field.
      if (field === STATEMENT_RESULT.lastInsertRowid) rowid = reader.int64();
      else {
        reader.skip(field);
        end = reader.pos;
      }
    }
    reader.leave(outer);
    // No field begins with 0: it marks the end of the statement's part.
    if (pieces.length > 0) pieces.push(SEPARATOR);
    pieces.push(result.subarray(begin, end));
    rowids.push(rowid);
  }
  // The same batch always has the same number of results.
  const [only] = pieces;
  const content = pieces.length === 1 && only !== undefined ? only : Buffer.concat(pieces);
  return { content, rowids };
}

const SEPARATOR = Uint8Array.of(0);
