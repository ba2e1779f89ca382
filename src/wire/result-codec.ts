/**
 * Codec for balsa.v1.BatchResult and RowChunk. The engine's processes encode results and clients
 * decode them, while nodes only forward the bytes.
 */

import { Buffer } from "node:buffer";
import type { Failure } from "../model/errors.ts";
import type { StatementResult } from "../model/result.ts";
import type { IntegerMode, Row, Value } from "../model/value.ts";
import { decodeFailure, encodeFailure } from "./failure-codec.ts";
// The global `Buffer` is a getter, which adds overhead to every access.
import { BATCH_RESULT, ROW, ROW_CHUNK, STATEMENT_RESULT } from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import { TextCache } from "./text-cache.ts";
import { readValue, type SqliteValue, toInteger, writeSqliteValue } from "./value-codec.ts";

export interface RowChunk<R = readonly Value[]> {
  /** The column names, which are sent only in the first chunk of a query. */
  readonly columns: readonly string[];
  readonly rows: readonly R[];
}

// These are used for every row, and local constants are faster than properties of an import.
const { rows: ROWS } = ROW_CHUNK;
const { values: VALUES } = ROW;

const NO_COLUMNS = new Uint8Array(0);

/**
 * Encodes the column names and declared types. StatementResult and RowChunk use the same fields for
 * them.
 */
export function encodeHeader(
  columns: readonly { readonly name: string; readonly type: string | null }[],
): Uint8Array {
  headerWriter.start();
  for (const { name } of columns) headerWriter.uint32(ROW_CHUNK.columns).string(name);
  if (columns.some(({ type }) => type)) {
    for (const { type } of columns) headerWriter.uint32(ROW_CHUNK.types).string(type ?? "");
  }
  // Make a copy, because the statement retains the header and a view would keep the writer's entire
  // buffer alive.
  return new Uint8Array(headerWriter.finish());
}

const headerWriter = new MessageWriter();

/** Collects the results of a request's statements, in order. */
export class BatchResultWriter {
  readonly #writer = new MessageWriter();
  #result = 0;

  /** The number of bytes written so far. */
  get length(): number {
    return this.#writer.length;
  }

  start(): void {
    this.#writer.start();
  }

  /** Discards everything written after the first `length` bytes. */
  truncate(length: number): void {
    this.#writer.truncate(length);
  }

  /** @param header the output of `encodeHeader` */
  beginResult(header: Uint8Array = NO_COLUMNS): void {
    this.#result = this.#writer.beginMessage(BATCH_RESULT.results);
    if (header.length > 0) this.#writer.encoded(header);
  }

  row(values: readonly SqliteValue[]): void {
    writeRow(this.#writer, STATEMENT_RESULT.rows, values);
  }

  /**
   * Ends a result. Pass null if the statement does not set changes(), or if the request has not set
   * last_insert_rowid().
   */
  endResult(changes: number | bigint | null, lastInsertRowid: Rowid | null): void {
    if (changes !== null) this.#writer.uint32(STATEMENT_RESULT.changes).int64(changes);
    if (lastInsertRowid !== null) {
      this.#writer.uint32(STATEMENT_RESULT.lastInsertRowid).int64(lastInsertRowid);
    }
    this.#writer.endMessage(this.#result);
  }

  /** Adds a failed statement's error, for batches that continue on error. */
  failed(failure: Failure): void {
    const result = this.#writer.beginMessage(BATCH_RESULT.results);
    this.#writer.uint32(STATEMENT_RESULT.failure).bytes(encodeFailure(failure));
    this.#writer.endMessage(result);
  }

  finish(): Buffer {
    return this.#writer.finish();
  }
}

/** Maximum encoded size of a result without rows. */
const PLAIN_BYTES_MAX = 32;
/** Results are written consecutively into a shared buffer of this size and returned as views. */
const PLAIN_BUFFER_BYTES = 8 * 1024;
let plainBuffer = Buffer.allocUnsafeSlow(PLAIN_BUFFER_BYTES);
let plainBegin = 0;

/**
 * Encodes the result of a single statement that returns no rows, in the same format as
 * BatchResultWriter.
 */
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

/** Writes a non-negative safe integer field and returns the offset after it. */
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

/** The response to an outcome lookup when the transaction was not applied and never will be. */
export const NOT_APPLIED: Uint8Array = Uint8Array.of(BATCH_RESULT.notApplied, 1);

export function isNotApplied(result: Uint8Array): boolean {
  return Buffer.from(NOT_APPLIED).equals(result);
}

/** The result of changing a setting, encoded as a single statement without rows or changes. */
export const SETTING_DONE: Uint8Array = Uint8Array.of(BATCH_RESULT.results, 0);

/** Encodes rows into successive chunks. */
export class RowChunkWriter {
  readonly #writer = new MessageWriter();

  get length(): number {
    return this.#writer.length;
  }

  /** @param header the output of `encodeHeader`, passed only for the first chunk */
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
  for (let i = 0; i < values.length; i++) writeSqliteValue(writer, VALUES, values[i] ?? null);
  writer.endMessage(begin);
}

/** A statement's result, or its error if it failed in a batch that continues on error. */
export interface DecodedResult extends StatementResult {
  readonly failure?: Failure;
}

/**
 * Decodes a BatchResult. `rowidBefore` is reported as `lastInsertRowid` until the request inserts a
 * row.
 */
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

/** Column names are interned so that V8 does not have to rehash them as property names. */
const names = new TextCache();

/** Decodes a chunk whose rows are arrays of values. */
export function decodeRowChunk(bytes: Uint8Array, integers: IntegerMode): RowChunk {
  return readChunk(bytes, integers, [], readRow);
}

/**
 * Decodes a chunk whose rows are objects. `known` holds the columns of the query's first chunk, and
 * is empty for that chunk.
 */
export function decodeObjectChunk(
  bytes: Uint8Array,
  integers: IntegerMode,
  known: readonly string[],
): RowChunk<Row> {
  return readChunk(bytes, integers, known, readObject);
}

function readChunk<R>(
  bytes: Uint8Array,
  integers: IntegerMode,
  known: readonly string[],
  read: (reader: MessageReader, integers: IntegerMode, columns: readonly string[]) => R,
): RowChunk<R> {
  const reader = new MessageReader(bytes);
  const own: string[] = [];
  const columns = known.length > 0 ? known : own;
  const rows: R[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === ROWS) rows.push(read(reader, integers, columns));
    else if (tag === ROW_CHUNK.columns) own.push(reader.knownString(names));
    else reader.skip(tag);
  }
  return { columns, rows };
}

/**
 * Decodes the declared types in a query's first chunk. This is a separate step because most reads
 * do not use them.
 */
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

/** Appends the tables that a query reads to the output of `encodeHeader`. */
export function withTables(header: Uint8Array, tables: readonly string[]): Uint8Array {
  const writer = new MessageWriter().start();
  writer.encoded(header);
  for (const table of tables) writer.uint32(ROW_CHUNK.tables).string(table);
  return writer.finish();
}

/** Decodes the tables in the first chunk of a watched query. */
export function decodeChunkTables(bytes: Uint8Array): string[] {
  const reader = new MessageReader(bytes);
  const tables: string[] = [];
  for (let tag = reader.tag(); tag !== 0 && tag !== ROW_CHUNK.rows; tag = reader.tag()) {
    if (tag === ROW_CHUNK.tables) tables.push(reader.string());
    else reader.skip(tag);
  }
  return tables;
}

function readRow(reader: MessageReader, integers: IntegerMode): Value[] {
  const outer = reader.enter();
  const values: Value[] = [];
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === VALUES) values.push(readValue(reader, integers));
    else reader.skip(tag);
  }
  reader.leave(outer);
  return values;
}

function readObject(reader: MessageReader, integers: IntegerMode, columns: readonly string[]): Row {
  const outer = reader.enter();
  const row: Row = {};
  let at = 0;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== VALUES || at === columns.length) reader.skip(tag);
    else setCell(row, columns[at++] as string, readValue(reader, integers));
  }
  while (at < columns.length) setCell(row, columns[at++] as string, null);
  reader.leave(outer);
  return row;
}

/**
 * Converts rows to objects. If several columns share a name, the last one wins.
 * With `raw`, the value arrays are returned unchanged, and the caller is responsible for declaring
 * that type.
 */
export function toRows(
  columns: readonly string[],
  rows: readonly (readonly Value[])[],
  raw: boolean,
): Row[] {
  if (raw) return rows as readonly object[] as Row[];
  return rows.map((values) => toRow(columns, values));
}

export function toRow(columns: readonly string[], values: readonly Value[]): Row {
  const row: Row = {};
  for (let i = 0; i < columns.length; i++) setCell(row, columns[i] as string, values[i] ?? null);
  return row;
}

function setCell(row: Row, column: string, value: Value): void {
  if (column === "__proto__") defineCell(row, column, value);
  else row[column] = value;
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

/** A rowid, which is a bigint only if a number cannot represent it exactly. */
export type Rowid = number | bigint;

/**
 * Returns last_insert_rowid() and changes() from an encoded BatchResult. Each is null if the
 * request did not set it.
 */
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

/** Returns the rows that the statements of an encoded BatchResult changed, if more than one. */
export function bulkChangesOf(result: Uint8Array): number | undefined {
  const reader = new MessageReader(result);
  let changes = 0;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag !== BATCH_RESULT.results) {
      reader.skip(tag);
      continue;
    }
    const outer = reader.enter();
    for (let field = reader.tag(); field !== 0; field = reader.tag()) {
      if (field === STATEMENT_RESULT.changes) changes += Number(reader.int64());
      else reader.skip(field);
    }
    reader.leave(outer);
  }
  return changes > 1 ? changes : undefined;
}

/** Separates the values of last_insert_rowid() from the rest of an encoded BatchResult. */
export function splitRowids(result: Uint8Array): {
  /** The result without the rowids. */
  readonly content: Uint8Array;
  /** One rowid per statement. */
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
      // The rowid is always the last field.
      if (field === STATEMENT_RESULT.lastInsertRowid) rowid = reader.int64();
      else {
        reader.skip(field);
        end = reader.pos;
      }
    }
    reader.leave(outer);
    // No field starts with a zero byte, so it can separate the statements.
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
