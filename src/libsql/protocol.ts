/**
 * The JSON encoding of the libSQL protocol (Hrana 1 to 3 over HTTP): parses requests and encodes
 * results and errors.
 */

import * as v from "valibot";
import { BalsaError, toFailure } from "../model/errors.ts";
import { checkStatementText, limitExceeded } from "../model/limits.ts";
import type { StatementResult } from "../model/result.ts";
import { tokensOf, wordOf } from "../model/tokenizer.ts";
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
  /** Null if the step runs unconditionally. */
  readonly condition: Condition | null;
}

export type StreamRequest =
  | { readonly type: "execute"; readonly statement: StatementRequest }
  | { readonly type: "batch"; readonly steps: readonly Step[] }
  | { readonly type: "sequence" | "describe"; readonly sql: string }
  | { readonly type: "store_sql"; readonly id: number; readonly sql: string }
  | { readonly type: "close_sql"; readonly id: number }
  | { readonly type: "get_autocommit" | "close" };

/** A statement result with rows as arrays and integers as bigint. */
export type Result = StatementResult<Value[]>;

/** Looks up SQL that was saved by `store_sql`. */
export type StoredText = (id: number) => string | undefined;

const DEPTH_MAX = 100;
/** Leaves room for the largest transaction plus the statements that clients wrap around it. */
const TASKS_MAX = 12_000;
/** Maximum response length, in characters. */
export const ANSWER_LENGTH_MAX = 32 * 1024 * 1024;

function invalid(message: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `libSQL protocol: ${message}`);
}

const OBJECT = v.custom<JsonObject>(
  (value) => typeof value === "object" && value !== null && !Array.isArray(value),
  "must be an object",
);

const VALUE = v.variant("type", [
  v.object({ type: v.literal("text"), value: v.string() }),
  v.object({
    type: v.literal("integer"),
    value: v.pipe(v.string(), v.regex(/^-?\d{1,19}$/, "is not an integer")),
  }),
  v.object({ type: v.literal("float"), value: v.number() }),
  v.object({ type: v.literal("null") }),
  v.object({
    type: v.literal("blob"),
    // Node's decoder would silently skip invalid characters.
    base64: v.pipe(v.string(), v.regex(/^[\w+/-]*={0,2}$/, "is not valid base64")),
  }),
]);

const SQL = { sql: v.nullish(v.string()), sql_id: v.nullish(v.number()) };

const STATEMENT = v.object({
  ...SQL,
  args: v.nullish(v.array(VALUE), []),
  named_args: v.nullish(v.array(v.object({ name: v.string(), value: VALUE })), []),
  want_rows: v.optional(v.unknown()),
});

const REQUEST = v.variant("type", [
  v.object({ type: v.literal("execute"), stmt: STATEMENT }),
  v.object({ type: v.picklist(["close", "get_autocommit"]) }),
  v.object({ type: v.literal("batch"), batch: OBJECT }),
  v.object({ type: v.picklist(["sequence", "describe"]), ...SQL }),
  v.object({ type: v.literal("store_sql"), sql_id: v.number(), sql: v.string() }),
  v.object({ type: v.literal("close_sql"), sql_id: v.number() }),
]);

const STEP = v.object({ stmt: STATEMENT, condition: v.nullish(OBJECT, null) });

/**
 * One level of a condition. `readCondition` does the recursion, because valibot cannot limit the
 * depth.
 */
const CONDITION = v.variant("type", [
  v.object({ type: v.picklist(["ok", "error"]), step: v.number() }),
  v.object({ type: v.literal("not"), cond: OBJECT }),
  v.object({ type: v.picklist(["and", "or"]), conds: v.nullish(v.array(OBJECT), []) }),
  v.object({ type: v.literal("is_autocommit") }),
]);

const BATON = v.nullish(v.string(), null);
const OBJECTS = v.nullish(v.array(OBJECT), []);

/** Stopping at the first issue keeps hostile input cheap to reject. */
const CONFIG: v.Config<v.BaseIssue<unknown>> = {
  abortEarly: true,
  message: ({ input, expected, received }) => {
    return input === undefined ? "is missing" : `must be ${expected}, not ${received}`;
  },
};

/**
 * Validates one part of a request. `name` is the start of the field's path in the error message.
 */
function parse<T>(schema: v.GenericSchema<unknown, T>, value: unknown, name: string): T {
  const result = v.safeParse(schema, value, CONFIG);
  if (result.success) return result.output;
  const [issue] = result.issues;
  const path = v.getDotPath(issue);
  throw invalid(`${path === null ? name : `${name}.${path}`} ${issue.message}`);
}

const EXAMPLES = {
  requests: '{"requests": [{"type": "execute", "stmt": {"sql": "SELECT 1"}}, {"type": "close"}]}',
  steps: '{"steps": [{"stmt": {"sql": "SELECT 1"}}]}',
};

/**
 * Returns a list of requests or steps. Its length is limited because other clients wait while it is
 * validated.
 */
function tasksIn(from: JsonObject, name: keyof typeof EXAMPLES): readonly JsonObject[] {
  const tasks = from[name];
  if (tasks === undefined) throw invalid(`${name} is missing, as in ${EXAMPLES[name]}`);
  if (!Array.isArray(tasks) || tasks.length <= TASKS_MAX) return parse(OBJECTS, tasks, name);
  const size = tasks.length;
  throw limitExceeded(name, TASKS_MAX, `the request (${size} ${name})`, "split it", { size });
}

/** Parses the body of an HTTP request. @throws BalsaError INVALID_ARGUMENT */
export function parseObject(text: string): JsonObject {
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch (cause) {
    throw new BalsaError("INVALID_ARGUMENT", "the body is not JSON", { cause });
  }
  return parse(OBJECT, value, "the body");
}

export function readBaton({ baton }: JsonObject): string | null {
  return parse(BATON, baton, "baton");
}

export function readRequests(body: JsonObject): readonly JsonObject[] {
  return tasksIn(body, "requests");
}

/** Validates one request of a pipeline. @throws BalsaError INVALID_ARGUMENT or LIMIT_EXCEEDED */
export function readRequest(json: JsonObject, stored: StoredText): StreamRequest {
  const request = parse(REQUEST, json, "request");
  const { type } = request;
  switch (type) {
    case "execute":
      return { type, statement: toStatement(request.stmt, stored) };
    case "batch":
      return { type, steps: readSteps(request.batch, stored) };
    case "sequence":
      // The stream checks the size of each statement.
      return { type, sql: textOf(request, stored) };
    case "describe":
      return { type, sql: sqlOf(request, stored) };
    case "store_sql":
      checkStatementText(request.sql);
      return { type, id: request.sql_id, sql: request.sql };
    case "close_sql":
      return { type, id: request.sql_id };
    default:
      return { type };
  }
}

/** Validates the steps of a batch. @throws BalsaError INVALID_ARGUMENT or LIMIT_EXCEEDED */
export function readSteps(batch: unknown, stored: StoredText): readonly Step[] {
  return tasksIn(parse(OBJECT, batch, "batch"), "steps").map((step, at) => {
    const { stmt, condition } = parse(STEP, step, `steps.${at}`);
    return {
      statement: toStatement(stmt, stored),
      condition: condition === null ? null : readCondition(condition, at, 0),
    };
  });
}

/** Validates the condition of step number `at`, which may only refer to earlier steps. */
function readCondition(json: JsonObject, at: number, depth: number): Condition {
  if (depth > DEPTH_MAX) throw invalid(`a condition is nested more than ${DEPTH_MAX} levels deep`);
  const condition = parse(CONDITION, json, `steps.${at}.condition`);
  const nested = (inner: JsonObject) => readCondition(inner, at, depth + 1);
  if ("cond" in condition) return { ...condition, cond: nested(condition.cond) };
  if ("conds" in condition) return { ...condition, conds: condition.conds.map(nested) };
  if (!("step" in condition)) return condition;
  const { step } = condition;
  if (Number.isInteger(step) && step >= 0 && step < at) return condition;
  throw invalid("a condition must refer to an earlier step");
}

type StatementJson = v.InferOutput<typeof STATEMENT>;

type SqlJson = Pick<StatementJson, "sql" | "sql_id">;

function textOf({ sql, sql_id: id }: SqlJson, stored: StoredText): string {
  const text = id == null ? sql : stored(id);
  if (text == null)
    throw invalid(id == null ? "sql is missing" : `no text is stored with sql_id ${id}`);
  return text;
}

function sqlOf(json: SqlJson, stored: StoredText): string {
  const text = textOf(json, stored);
  // Tokenizing an oversized statement would use too much memory.
  checkStatementText(text);
  return text;
}

function toStatement(json: StatementJson, stored: StoredText): StatementRequest {
  const sql = sqlOf(json, stored);
  const named = new Map(json.named_args.map(({ name, value }) => [name, toValue(value)]));
  const args = argsOf(sql, json.args.map(toValue), named);
  return { sql, args, wantsRows: json.want_rows !== false };
}

function toValue(json: v.InferOutput<typeof VALUE>): BindValue {
  if (json.type === "null") return null;
  if (json.type === "blob") return Buffer.from(json.base64, "base64");
  if (json.type === "float") return new Real(json.value);
  return json.type === "integer" ? BigInt(json.value) : json.value;
}

/** Encodes a statement's result as JSON. @throws BalsaError LIMIT_EXCEEDED */
export function encodeResult(result: Result, statement: StatementRequest): string {
  const rows = statement.wantsRows ? encodeRows(result).join() : "";
  return `{"cols":${encodeColumns(result)},"rows":[${rows}],${encodeChanges(result, statement)}}`;
}

/**
 * Encodes a result as cursor entries, one per line. A null result means that the step was skipped.
 */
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
  // A rowid of 0 means that there is none, unless this statement inserted row 0.
  const hasRowid = Number(lastInsertRowid) !== 0 || (changes > 0 && inserts(sql));
  const rowid = hasRowid ? `"${lastInsertRowid}"` : "null";
  return `"affected_row_count":${changes},"last_insert_rowid":${rowid}`;
}

function inserts(sql: string): boolean {
  if (!/into/i.test(sql)) return false;
  for (const token of tokensOf(sql)) if (wordOf(sql, token) === "into") return true;
  return false;
}

/**
 * Encodes JSON and also escapes Unicode line separators, at which some clients would split cursor
 * entries.
 */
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

/** Encodes base64 without padding, because libSQL's Go client reads a padded value as NULL. */
function encodeBlob(value: Uint8Array): string {
  const base64 = Buffer.from(value).toString("base64");
  return base64.slice(0, Math.ceil((value.length * 4) / 3));
}

function encodeReal(value: number): string {
  // JSON has no infinity. Parsers either read an overflowing number as infinity or fail.
  if (!Number.isFinite(value)) return value > 0 ? "9e999" : "-9e999";
  // Without a fraction, parsers in other languages would read an integer, and also lose negative
  // zero.
  const text = Object.is(value, -0) ? "-0" : `${value}`;
  return /[.e]/.test(text) ? text : `${text}.0`;
}

/** Some SQLite messages quote a value, so they can be arbitrarily long. */
const MESSAGE_LENGTH_MAX = 1_000;

/** Encodes an error as JSON, with SQLite's extended error code or Balsa's own code. */
export function encodeError(error: unknown): string {
  const { code, message } = toFailure(error);
  const isLong = message.length > MESSAGE_LENGTH_MAX;
  return encodeJson({
    message: isLong ? `${message.slice(0, MESSAGE_LENGTH_MAX)}…` : message,
    code,
  });
}
