/** JSON of the libSQL protocol (Hrana 1 to 3 over HTTP): reads requests, and writes results and errors. */

import { BalsaError, toFailure } from "../model/errors.ts";
import { checkStatementText, limitExceeded } from "../model/limits.ts";
import type { StatementResult } from "../model/result.ts";
import { tokenize, wordOf } from "../model/tokenizer.ts";
import { type Args, type BindValue, Real, type Value } from "../model/value.ts";
import { argsOf } from "./parameters.ts";

export type JsonObject = { readonly [name: string]: unknown };

export interface StatementRequest {
  readonly sql: string;
  readonly args: Args;
  readonly wantsRows: boolean;
}

export type Condition =
  | { readonly type: "ok" | "error"; readonly step: number }
  | { readonly type: "not"; readonly cond: Condition }
  | { readonly type: "and" | "or"; readonly conds: readonly Condition[] }
  | { readonly type: "is_autocommit" };

export interface Step {
  readonly statement: StatementRequest;
  /** Null: it always runs. */
  readonly condition: Condition | null;
}

export type StreamRequest =
  | { readonly type: "execute"; readonly statement: StatementRequest }
  | { readonly type: "batch"; readonly steps: readonly Step[] }
  | { readonly type: "sequence" | "describe"; readonly sql: string }
  | { readonly type: "store_sql"; readonly id: number; readonly sql: string }
  | { readonly type: "close_sql"; readonly id: number }
  | { readonly type: "get_autocommit" | "close" };

/** Rows as lists of values, integers as bigint. */
export type Result = StatementResult<Value[]>;

/** Finds a text that `store_sql` has stored. */
export type StoredText = (id: number) => string | undefined;

const DEPTH_MAX = 100;
/** Above the largest transaction, with the statements that clients add to it. */
const TASKS_MAX = 12_000;
/** Characters. */
export const ANSWER_LENGTH_MAX = 32 * 1024 * 1024;

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `libSQL protocol: ${message}`);
}

function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

export function objectIn(from: JsonObject, name: string): JsonObject {
  const value = from[name];
  if (!isObject(value)) throw invalid(`${name} must be an object`);
  return value;
}

function textIn(from: JsonObject, name: string): string {
  const value = from[name];
  if (typeof value !== "string") throw invalid(`${name} must be a text`);
  return value;
}

/** @throws BalsaError INVALID_ARGUMENT or LIMIT_EXCEEDED: splitting a longer text into tokens would need too much memory */
function sqlIn(from: JsonObject): string {
  const sql = textIn(from, "sql");
  checkStatementText(sql);
  return sql;
}

function numberIn(from: JsonObject, name: string): number {
  const value = from[name];
  if (typeof value !== "number") throw invalid(`${name} must be a number`);
  return value;
}

function objectsIn(from: JsonObject, name: string): readonly JsonObject[] {
  const value = from[name] ?? [];
  if (!Array.isArray(value) || !value.every(isObject))
    throw invalid(`${name} must be a list of objects`);
  return value;
}

const EXAMPLES = {
  requests: '{"requests": [{"type": "execute", "stmt": {"sql": "SELECT 1"}}, {"type": "close"}]}',
  steps: '{"steps": [{"stmt": {"sql": "SELECT 1"}}]}',
};

/** The same for requests and steps: other clients wait while a list of them is examined. */
function tasksIn(from: JsonObject, name: keyof typeof EXAMPLES): readonly JsonObject[] {
  if (from[name] === undefined) throw invalid(`${name} is missing, as in ${EXAMPLES[name]}`);
  const tasks = objectsIn(from, name);
  if (tasks.length <= TASKS_MAX) return tasks;
  throw limitExceeded(name, TASKS_MAX, `the request (${tasks.length} ${name})`, "split it");
}

/** @throws BalsaError INVALID_ARGUMENT */
export function parseObject(text: string): JsonObject {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (cause) {
    throw new BalsaError("INVALID_ARGUMENT", "the body is not JSON", { cause });
  }
  if (!isObject(value)) throw invalid("the body must be an object");
  return value;
}

export function readBaton({ baton = null }: JsonObject): string | null {
  if (baton !== null && typeof baton !== "string") throw invalid("baton must be a text or null");
  return baton;
}

export function readRequests(body: JsonObject): readonly JsonObject[] {
  return tasksIn(body, "requests");
}

/** @throws BalsaError INVALID_ARGUMENT */
export function readRequest(request: JsonObject, stored: StoredText): StreamRequest {
  const type = textIn(request, "type");
  switch (type) {
    case "execute":
      return { type, statement: readStatement(objectIn(request, "stmt"), stored) };
    case "batch":
      return { type, steps: readSteps(objectIn(request, "batch"), stored) };
    case "sequence":
    case "describe":
      return { type, sql: readSql(request, stored) };
    case "store_sql":
      return { type, id: numberIn(request, "sql_id"), sql: sqlIn(request) };
    case "close_sql":
      return { type, id: numberIn(request, "sql_id") };
    case "get_autocommit":
    case "close":
      return { type };
    default:
      throw invalid(`a request of type "${type}" is not supported`);
  }
}

/** @throws BalsaError INVALID_ARGUMENT */
export function readSteps(batch: JsonObject, stored: StoredText): readonly Step[] {
  return tasksIn(batch, "steps").map(({ stmt, condition = null }, at) => {
    if (!isObject(stmt)) throw invalid("stmt must be an object");
    return {
      statement: readStatement(stmt, stored),
      condition: condition === null ? null : readCondition(condition, at, 0),
    };
  });
}

/** @param before number of the step that has the condition, which may refer only to earlier ones */
function readCondition(condition: unknown, before: number, depth: number): Condition {
  if (!isObject(condition) || depth > DEPTH_MAX) throw invalid("a condition is malformed");
  const type = textIn(condition, "type");
  switch (type) {
    case "ok":
    case "error": {
      const step = numberIn(condition, "step");
      if (!Number.isInteger(step) || step < 0 || step >= before) {
        throw invalid("a condition must refer to an earlier step");
      }
      return { type, step };
    }
    case "not":
      return { type, cond: readCondition(condition["cond"], before, depth + 1) };
    case "and":
    case "or": {
      const conds = objectsIn(condition, "conds");
      return { type, conds: conds.map((one) => readCondition(one, before, depth + 1)) };
    }
    case "is_autocommit":
      return { type };
    default:
      throw invalid(`a condition of type "${type}" is not supported`);
  }
}

function readSql(from: JsonObject, stored: StoredText): string {
  if (from["sql_id"] == null) return sqlIn(from);
  const text = stored(numberIn(from, "sql_id"));
  if (text === undefined) throw invalid(`no text is stored with sql_id ${from["sql_id"]}`);
  return text;
}

function readStatement(from: JsonObject, stored: StoredText): StatementRequest {
  const sql = readSql(from, stored);
  const positional = objectsIn(from, "args").map(readValue);
  const named = objectsIn(from, "named_args").map((one) => {
    return [textIn(one, "name"), readValue(objectIn(one, "value"))] as const;
  });
  const args = argsOf(sql, positional, new Map(named));
  return { sql, args, wantsRows: from["want_rows"] !== false };
}

function readValue(value: JsonObject): BindValue {
  const type = textIn(value, "type");
  switch (type) {
    case "null":
      return null;
    case "integer": {
      const digits = textIn(value, "value");
      if (!/^-?\d{1,19}$/.test(digits)) throw invalid(`"${digits}" is no integer`);
      return BigInt(digits);
    }
    case "float":
      return new Real(numberIn(value, "value"));
    case "text":
      return textIn(value, "value");
    case "blob":
      return blobOf(textIn(value, "base64"));
    default:
      throw invalid(`a value of type "${type}" is not supported`);
  }
}

/** Node skips characters that do not belong to base64. */
function blobOf(base64: string): Buffer {
  if (!/^[\w+/-]*={0,2}$/.test(base64)) throw invalid("a blob is not valid base64");
  return Buffer.from(base64, "base64");
}

/** JSON text. @throws BalsaError LIMIT_EXCEEDED */
export function encodeResult(result: Result, statement: StatementRequest): string {
  const rows = statement.wantsRows ? encodeRows(result).join() : "";
  return `{"cols":${encodeColumns(result)},"rows":[${rows}],${encodeChanges(result, statement)}}`;
}

/** The same as entries of a cursor, a line each. Null: the step was not executed. */
export function encodeEntries(
  step: number,
  result: Result | null,
  statement: StatementRequest,
): string {
  if (result === null) return "";
  const rows = statement.wantsRows ? encodeRows(result) : [];
  return [
    `{"type":"step_begin","step":${step},"cols":${encodeColumns(result)}}`,
    ...rows.map((row) => `{"type":"row","row":${row}}`),
    `{"type":"step_end",${encodeChanges(result, statement)}}\n`,
  ].join("\n");
}

function encodeRows({ rows }: Result): readonly string[] {
  let length = 0;
  return rows.map((row) => {
    const text = `[${row.map(encodeValue).join()}]`;
    length += text.length;
    if (length > ANSWER_LENGTH_MAX) throw tooLong();
    return text;
  });
}

function encodeColumns({ columns, types }: Result): string {
  return encodeJson(columns.map((name, at) => ({ name, decltype: types[at] ?? null })));
}

function encodeChanges({ changes, lastInsertRowid }: Result, { sql }: StatementRequest): string {
  // 0 means that there is none, unless the statement has inserted it.
  const hasRowid = Number(lastInsertRowid) !== 0 || (changes > 0 && inserts(sql));
  const rowid = hasRowid ? `"${lastInsertRowid}"` : "null";
  return `"affected_row_count":${changes},"last_insert_rowid":${rowid}`;
}

function inserts(sql: string): boolean {
  return /into/i.test(sql) && tokenize(sql).some((token) => wordOf(sql, token) === "into");
}

/** Also escapes the line breaks of Unicode, at which some clients would split the entries of a cursor. */
function encodeJson(value: unknown): string {
  return JSON.stringify(value).replace(/[\u0085\u2028\u2029]/g, (character) => {
    return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

export function tooLong(): BalsaError {
  const advice =
    "read fewer rows at a time with LIMIT; if the statement was a write, it has taken effect";
  return limitExceeded("responseCharacters", ANSWER_LENGTH_MAX, "the response", advice);
}

function encodeValue(value: Value): string {
  switch (typeof value) {
    case "bigint":
      return `{"type":"integer","value":"${value}"}`;
    case "number":
      return `{"type":"float","value":${encodeReal(value)}}`;
    case "string":
      return `{"type":"text","value":${encodeJson(value)}}`;
    default:
      if (value === null) return '{"type":"null"}';
      return `{"type":"blob","base64":"${encodeBlob(value)}"}`;
  }
}

/** Without padding, because libSQL's client for Go reads a padded value as NULL. */
function encodeBlob(value: Uint8Array): string {
  const base64 = Buffer.from(value).toString("base64");
  return base64.slice(0, Math.ceil((value.length * 4) / 3));
}

function encodeReal(value: number): string {
  // JSON has no infinity. Its readers take a number that is too large for one, or fail.
  if (!Number.isFinite(value)) return value > 0 ? "9e999" : "-9e999";
  // Without a fraction, readers in other languages would take it for an integer, which also has no negative zero.
  const text = Object.is(value, -0) ? "-0" : `${value}`;
  return /[.e]/.test(text) ? text : `${text}.0`;
}

/** SQLite quotes values in some messages, which can make them as large as any value. */
const MESSAGE_LENGTH_MAX = 1_000;

/** JSON text, with SQLite's extended code, or Balsa's. */
export function encodeError(error: unknown): string {
  const { code, message } = toFailure(error);
  const isLong = message.length > MESSAGE_LENGTH_MAX;
  return encodeJson({
    message: isLong ? `${message.slice(0, MESSAGE_LENGTH_MAX)}…` : message,
    code,
  });
}
