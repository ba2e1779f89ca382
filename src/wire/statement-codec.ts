/**
 * Codec for balsa.v1.Statement and Batch. Clients encode them and the engine's processes decode
 * them, while nodes only forward the bytes.
 */

import { byNumber } from "../model/args.ts";
import { CONNECTION_KEYS, type ConnectionState } from "../model/connection.ts";
import { BalsaError } from "../model/errors.ts";
import {
  checkStatementCount,
  checkStatementText,
  DEFAULT_LIMITS,
  type Limits,
  PARAMETERS_MAX,
  requestTooLarge,
  tooManyParameters,
} from "../model/limits.ts";
import type { OnError, StatementInput, StatementWithArgs } from "../model/statement.ts";
import type { Args, BindValue } from "../model/value.ts";
import { unknownValue } from "./codec.ts";
import {
  BATCH,
  CONNECTION_STATE,
  ON_ERROR_VALUES,
  STATEMENT,
  STATEMENT_NAMED_ENTRY,
  STATEMENT_WANTED_VALUES,
} from "./generated/tags.ts";
import { MessageReader } from "./message-reader.ts";
import { MessageWriter } from "./message-writer.ts";
import { TextCache } from "./text-cache.ts";
import {
  readSqliteValue,
  type SqliteValue,
  writeBindValue,
  writeSqliteValue,
} from "./value-codec.ts";

/**
 * Parameters in the form that SQLite binds. Named parameters are keyed by name, without the prefix.
 */
export type BoundArgs =
  | { readonly kind: "positional"; readonly values: readonly SqliteValue[] }
  | { readonly kind: "named"; readonly values: { readonly [name: string]: SqliteValue } };

/** How a client consumes the rows of a query. */
export type WantedRows = (typeof STATEMENT_WANTED_VALUES)[number];

export interface BoundStatement {
  readonly sql: string;
  readonly args: BoundArgs;
  readonly connection?: ConnectionState;
  readonly wanted?: WantedRows;
  readonly isOutsideUtc?: boolean;
}

export interface BoundBatch {
  readonly statements: readonly BoundStatement[];
  /** Whether the batch's only element is a multi-statement script without parameters. */
  readonly script: boolean;
  readonly onError: OnError;
  readonly connection?: ConnectionState | undefined;
  readonly isOutsideUtc?: boolean;
}

const NO_LIST_LIMITS: Pick<Limits, "statements" | "parameters"> = {
  statements: Infinity,
  parameters: Infinity,
};

const writer = new MessageWriter();
const texts = new TextCache();

/** @throws BalsaError INVALID_ARGUMENT naming the parameter, or LIMIT_EXCEEDED naming the limit. */
export function encodeStatement(
  statement: StatementWithArgs,
  limits: Limits = DEFAULT_LIMITS,
  wanted: WantedRows = "stream",
): Buffer {
  writer.start();
  writeStatement(statement, limits);
  if (wanted !== "stream")
    writer.uint32(STATEMENT.wanted).uint32(STATEMENT_WANTED_VALUES.indexOf(wanted));
  checkRequest(limits);
  return writer.finish();
}

/** Encodes a batch. It throws the same errors as `encodeStatement`. */
export function encodeBatch(
  statements: readonly StatementInput[],
  limits: Limits = DEFAULT_LIMITS,
  onError: OnError = "stop",
): Buffer {
  checkStatementCount(statements.length, limits.statements);
  writer.start();
  let index = 0;
  try {
    for (; index < statements.length; index++) {
      const begin = writer.beginMessage(BATCH.statements);
      writeStatement(statements[index] as StatementWithArgs, limits);
      writer.endMessage(begin);
      checkRequest(limits);
    }
  } catch (error) {
    throw error instanceof BalsaError && index > 0 ? blamed(error, index) : error;
  }
  if (onError !== "stop") writer.uint32(BATCH.onError).uint32(ON_ERROR_VALUES.indexOf(onError));
  return writer.finish();
}

/**
 * Encodes a multi-statement script without parameters. It throws the same errors as
 * `encodeStatement`.
 */
export function encodeScript(sql: string, limits: Limits = DEFAULT_LIMITS): Buffer {
  writer.start();
  const begin = writer.beginMessage(BATCH.statements);
  writeStatement({ sql }, limits);
  writer.endMessage(begin);
  writer.uint32(BATCH.script).bool(true);
  checkRequest(limits);
  return writer.finish();
}

/** The inverse of `decodeBatch`. */
export function encodeBoundBatch({ statements, script, onError, connection }: BoundBatch): Buffer {
  writer.start();
  for (const { sql, args } of statements) {
    const begin = writer.beginMessage(BATCH.statements);
    writer.uint32(STATEMENT.sql).string(sql);
    if (args.kind === "positional")
      for (const value of args.values) writeSqliteValue(writer, STATEMENT.args, value);
    else
      for (const [name, value] of Object.entries(args.values)) {
        const entry = writer.beginMessage(STATEMENT.named);
        writer.uint32(STATEMENT_NAMED_ENTRY.key).string(name);
        writeSqliteValue(writer, STATEMENT_NAMED_ENTRY.value, value);
        writer.endMessage(entry);
      }
    writer.endMessage(begin);
  }
  if (script) writer.uint32(BATCH.script).bool(true);
  if (onError !== "stop") writer.uint32(BATCH.onError).uint32(ON_ERROR_VALUES.indexOf(onError));
  const encoded = writer.finish();
  return connection === undefined ? encoded : withConnection(encoded, "batch", connection);
}

/** Adds connection state to an encoded statement or batch. */
export function withConnection(
  bytes: Uint8Array,
  kind: "statement" | "batch",
  { rowid, changes, keys, isLegacyAlter }: ConnectionState,
): Buffer {
  writer.start();
  const begin = writer.beginMessage((kind === "batch" ? BATCH : STATEMENT).connection);
  if (rowid !== null) writer.uint32(CONNECTION_STATE.lastInsertRowid).int64(rowid);
  if (changes !== null) writer.uint32(CONNECTION_STATE.changes).int64(changes);
  if (keys !== "default")
    writer.uint32(CONNECTION_STATE.keys).uint32(CONNECTION_KEYS.indexOf(keys));
  if (isLegacyAlter === true) writer.uint32(CONNECTION_STATE.legacyAlterTable).bool(true);
  writer.endMessage(begin);
  return Buffer.concat([bytes, writer.finish()]);
}

/** Marks an encoded query, or a step of a read-only transaction, as sent from outside UTC. */
export function fromOutsideUtc(bytes: Uint8Array, kind: "statement" | "batch"): Uint8Array {
  if (bytes.length === 0) return bytes;
  const { outsideUtc: tag } = kind === "batch" ? BATCH : STATEMENT;
  writer.start().encoded(bytes);
  writer.uint32(tag).bool(true);
  return writer.finish();
}

/** Like `fromOutsideUtc` for a query, unless the query has that field itself. */
export function outsideUtcByDefault(statement: Uint8Array): Uint8Array {
  if (statement.length === 0) return statement;
  return Buffer.concat([Uint8Array.of(STATEMENT.outsideUtc, 1), statement]);
}

/** Replaces the text of each statement in an encoded batch. */
export function withTexts(batch: Uint8Array, sql: readonly string[]): Buffer {
  let index = 0;
  writer.start();
  copyFields(batch, BATCH.statements, (statement) => {
    const begin = writer.beginMessage(BATCH.statements);
    writer.uint32(STATEMENT.sql).string(sql[index++] ?? "");
    copyFields(statement, STATEMENT.sql, () => {});
    writer.endMessage(begin);
  });
  return writer.finish();
}

/** Writes the fields of a message, except that those with one tag are passed to `replace`. */
function copyFields(message: Uint8Array, except: number, replace: (value: Buffer) => void): void {
  for (const reader = new MessageReader(message); !reader.done; ) {
    const [from, tag] = [reader.pos, reader.tag()];
    if (tag === except) replace(reader.bytes());
    else {
      reader.skip(tag);
      writer.encoded(message.subarray(from, reader.pos));
    }
  }
}

export function readConnection(reader: MessageReader): ConnectionState {
  let rowid: bigint | null = null;
  let changes: number | null = null;
  let keys: ConnectionState["keys"] = "default";
  let isLegacyAlter = false;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === CONNECTION_STATE.lastInsertRowid) rowid = BigInt(reader.int64());
    else if (tag === CONNECTION_STATE.changes) changes = Number(reader.int64());
    else if (tag === CONNECTION_STATE.keys) {
      keys = CONNECTION_KEYS[reader.uint64()] ?? unknownValue("Keys");
    } else if (tag === CONNECTION_STATE.legacyAlterTable) isLegacyAlter = reader.uint64() !== 0;
    else reader.skip(tag);
  }
  return isLegacyAlter ? { rowid, changes, keys, isLegacyAlter } : { rowid, changes, keys };
}

/** @throws BalsaError PROTOCOL, INVALID_ARGUMENT or LIMIT_EXCEEDED */
export function decodeStatement(bytes: Uint8Array): BoundStatement {
  return readStatement(new MessageReader(bytes), PARAMETERS_MAX, 0);
}

/**
 * Decodes a batch, but no list beyond its limit. A log entry has no limits. It throws like
 * `decodeStatement`.
 */
export function decodeBatch(bytes: Uint8Array, limits = NO_LIST_LIMITS): BoundBatch {
  const reader = new MessageReader(bytes);
  const statements: BoundStatement[] = [];
  let [script, isOutsideUtc] = [false, false];
  let onError: OnError = "stop";
  let connection: ConnectionState | undefined;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH.statements) {
      const { length } = statements;
      if (length === limits.statements) checkStatementCount(peekBatch(bytes).count, length);
      const outer = reader.enter();
      statements.push(readStatement(reader, limits.parameters, length));
      reader.leave(outer);
    } else if (tag === BATCH.script) script = reader.bool();
    else if (tag === BATCH.outsideUtc) isOutsideUtc = reader.bool();
    else if (tag === BATCH.connection) connection = reader.inside(readConnection);
    else if (tag === BATCH.onError) {
      onError = ON_ERROR_VALUES[reader.uint64()] ?? unknownValue("OnError");
    } else reader.skip(tag);
  }
  if (isOutsideUtc) return { statements, script, onError, connection, isOutsideUtc };
  if (connection === undefined) return { statements, script, onError };
  return { statements, script, onError, connection };
}

/** The text of an encoded statement. */
export function peekStatement(bytes: Uint8Array): string {
  return readText(new MessageReader(bytes));
}

/**
 * Returns the text of a batch's first statement and the number of statements, without decoding the
 * parameters.
 */
export function peekBatch(bytes: Uint8Array): { readonly sql: string; readonly count: number } {
  const reader = new MessageReader(bytes);
  let sql = "";
  let count = 0;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === BATCH.statements) count += 1;
    if (tag === BATCH.statements && count === 1) sql = reader.inside(readText);
    else reader.skip(tag);
  }
  return { sql, count };
}

function writeStatement(statement: StatementWithArgs, limits: Limits): void {
  const { sql, args } = (statement ?? {}) as StatementWithArgs;
  if (typeof sql !== "string") {
    throw new BalsaError("INVALID_ARGUMENT", `a statement must be a string, not ${typeof sql}`);
  }
  if (sql.length > limits.statementBytes || sql.length * 3 > limits.statementBytes) {
    checkStatementText(sql, limits.statementBytes);
  }
  writer.uint32(STATEMENT.sql).string(sql);
  if (args !== undefined) writeArgs(byNumber(sql, args), limits.valueBytes);
}

function writeArgs(args: Args, valueBytesMax: number): void {
  if (isPositional(args)) {
    for (let i = 0; i < args.length; i++) {
      writeBindValue(writer, STATEMENT.args, args[i] as BindValue, i + 1, valueBytesMax);
    }
    return;
  }
  for (const name of Object.keys(args)) {
    const begin = writer.beginMessage(STATEMENT.named);
    writer.uint32(STATEMENT_NAMED_ENTRY.key).string(name);
    writeBindValue(
      writer,
      STATEMENT_NAMED_ENTRY.value,
      args[name] as BindValue,
      name,
      valueBytesMax,
    );
    writer.endMessage(begin);
  }
}

/** A custom type guard is needed because Array.isArray does not narrow readonly arrays. */
function isPositional(args: Args): args is readonly BindValue[] {
  return Array.isArray(args);
}

function checkRequest(limits: Limits): void {
  if (writer.length > limits.requestBytes)
    throw requestTooLarge(writer.length, limits.requestBytes);
}

function blamed({ code, message, facts }: BalsaError, statementIndex: number): BalsaError {
  return new BalsaError(code, message, { facts, statementIndex });
}

function readText(reader: MessageReader): string {
  let sql = "";
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === STATEMENT.sql) sql = reader.knownString(texts);
    else reader.skip(tag);
  }
  return sql;
}

function readStatement(
  reader: MessageReader,
  parametersMax: number,
  index: number,
): BoundStatement {
  // Named values need not be used, so a lower limit is checked against the statement's text.
  const countMax = Math.max(parametersMax, PARAMETERS_MAX);
  let count = 0;
  let sql = "";
  const positional: SqliteValue[] = [];
  let named: { [name: string]: SqliteValue } | null = null;
  let connection: ConnectionState | undefined;
  let wanted: WantedRows | undefined;
  let isOutsideUtc = false;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === STATEMENT.args || tag === STATEMENT.named) count += 1;
    if (count > countMax) reader.skip(tag);
    else if (tag === STATEMENT.sql) sql = reader.knownString(texts);
    else if (tag === STATEMENT.args) positional.push(readSqliteValue(reader));
    else if (tag === STATEMENT.connection) connection = reader.inside(readConnection);
    else if (tag === STATEMENT.wanted) wanted = STATEMENT_WANTED_VALUES[reader.uint64()];
    else if (tag === STATEMENT.outsideUtc) isOutsideUtc = reader.bool();
    else if (tag === STATEMENT.named) {
      // Use a null prototype, because a parameter may be named "constructor".
      named ??= Object.create(null) as { [name: string]: SqliteValue };
      readNamed(reader, named);
    } else reader.skip(tag);
  }
  if (count > countMax) throw tooManyParameters(count, parametersMax, index);
  if (named !== null && positional.length > 0) {
    throw new BalsaError("INVALID_ARGUMENT", "cannot mix positional and named parameters");
  }
  const args: BoundArgs =
    named === null ? { kind: "positional", values: positional } : { kind: "named", values: named };
  const statement: BoundStatement = wanted === undefined ? { sql, args } : { sql, args, wanted };
  // Extend the object in place, because a spread is slow.
  if (isOutsideUtc) Object.assign(statement, { isOutsideUtc });
  return connection === undefined ? statement : { ...statement, connection };
}

function readNamed(reader: MessageReader, named: { [name: string]: SqliteValue }): void {
  const outer = reader.enter();
  let name = "";
  let value: SqliteValue = null;
  for (let tag = reader.tag(); tag !== 0; tag = reader.tag()) {
    if (tag === STATEMENT_NAMED_ENTRY.key) name = reader.string();
    else if (tag === STATEMENT_NAMED_ENTRY.value) value = readSqliteValue(reader);
    else reader.skip(tag);
  }
  reader.leave(outer);
  named[name] = value;
}
