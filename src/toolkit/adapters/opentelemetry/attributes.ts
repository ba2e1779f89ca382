/**
 * Builds span names and attributes. Unless `captureValues` is set, they never contain application
 * data.
 */

import { types } from "node:util";
import type { Attributes } from "@opentelemetry/api";
import type { CallMessage } from "../../../client/tracking/diagnostics.ts";
import { isMain } from "../../../model/databases.ts";
import { BALSA_CODES, BalsaError, SqlError } from "../../../model/errors.ts";
import { tokenize } from "../../../model/tokenizer.ts";
import { Real } from "../../../model/value.ts";

const SUMMARY_LENGTH_MAX = 255;
/** Maximum length of a captured SQL text or parameter, in characters. */
const CAPTURED_LENGTH_MAX = 4_000;

const OPERATION = /^(?:select|insert|update|delete|replace)$/i;
/** Keywords that precede the name of a table or procedure. */
const BEFORE_TARGET = /^(?:from|join|into|update|call)$/i;
/** The object types in CREATE, DROP and ALTER statements. */
const SCHEMA_OBJECT = /^(?:table|index|view|trigger)$/i;
/** Keywords that can appear just before the name, as in UPDATE OR IGNORE. */
const MODIFIER = /^(?:if|not|exists|or|abort|fail|ignore|replace|rollback)$/i;
/** Keywords that end a list of tables. */
const AFTER_TABLES = /^(?:where|group|order|limit|window|returning|set|union|except|intersect)$/i;

/**
 * Error codes whose messages contain only schema names. Other errors, such as syntax errors, may
 * quote a value.
 */
const WITHOUT_VALUES = /^SQLITE_CONSTRAINT_(?:UNIQUE|PRIMARYKEY|NOTNULL|FOREIGNKEY)$/;
/** SQLite's own message for those codes. A query builder may add the statement with its values. */
const CONSTRAINT = /^[A-Z ]+ constraint failed(?:: [\w., ]+)?$/;
/**
 * Messages that only name a missing object. Excludes "no such column", which full-text search
 * reports for search terms.
 */
const MISSING_NAME = /^no such (?:table|function): [\w.]+$/;

export function callAttributes(
  call: CallMessage,
  captureValues: boolean,
): { readonly name: string; readonly attributes: Attributes } {
  const attributes: Attributes = { "db.system.name": "sqlite" };
  if (!isMain(call.database)) attributes["db.namespace"] = call.database;
  const statements = call.statements();
  const [first] = statements;
  if (first === undefined) {
    const name = call.method.startsWith("blob.") ? call.method : call.method.toUpperCase();
    return { name, attributes: { ...attributes, "db.operation.name": name } };
  }
  let summary = summaryOf(call.sql ?? "");
  if (statements.length > 1) {
    summary = `BATCH ${summary}`.trim();
    attributes["db.operation.name"] = "BATCH";
    attributes["db.operation.batch.size"] = statements.length;
  }
  if (summary !== "") attributes["db.query.summary"] = summary;
  if (captureValues) {
    const texts = new Set(statements.map(({ sql }) => sql));
    attributes["db.query.text"] = [...texts].join("; ").slice(0, CAPTURED_LENGTH_MAX);
    // The semantic conventions specify that parameters are not recorded for batches.
    for (const [key, value] of Object.entries((statements.length === 1 && first.args) || [])) {
      attributes[`db.query.parameter.${key}`] = formatValue(value);
    }
  }
  return { name: summary || "sqlite", attributes };
}

function formatValue(value: unknown): string {
  if (ArrayBuffer.isView(value)) return `<${value.byteLength} bytes>`;
  if (types.isDate(value)) return String(value.toJSON());
  // String() throws for a procedure argument without a prototype.
  if (typeof value === "object" && value !== null && !(value instanceof Real)) return "<object>";
  return String(value instanceof Real ? value.value : value).slice(0, CAPTURED_LENGTH_MAX);
}

/**
 * Summarizes SQL as its operations and tables in order of appearance, such as
 * `INSERT city SELECT town`.
 */
export function summaryOf(sql: string): string {
  const tokens = tokenize(sql).map(({ kind, start, end }) => {
    return { kind, text: sql.slice(start, end) };
  });
  const parts: string[] = [];
  /** Whether a comma introduces another table, for the top level and for each open parenthesis. */
  const isInTables = [false];
  let expectsTarget = false;
  for (const [at, { kind, text }] of tokens.entries()) {
    const [before, next] = [tokens[at - 1]?.text ?? ";", tokens[at + 1]?.text];
    if (expectsTarget && MODIFIER.test(text)) continue;
    const isName = kind === "word" || kind === "quoted";
    const isTarget = expectsTarget && isName && !/^(?:set|of|on)$/i.test(text);
    expectsTarget = false;
    if (isTarget) {
      parts.push(next === "." ? `${text}.${tokens[at + 2]?.text ?? ""}` : text);
    } else if (text === "(") isInTables.push(false);
    else if (text === ")") isInTables.pop();
    else if (text === ",") expectsTarget = isInTables.at(-1) === true;
    else if (kind === "semicolon" || AFTER_TABLES.test(text)) isInTables.splice(-1, 1, false);
    else if (kind === "word") {
      const isObject = SCHEMA_OBJECT.test(text);
      // Exclude the replace() function, INSERT OR REPLACE, and ON DELETE.
      const isOperation =
        OPERATION.test(text) && !/^(?:or|on)$/i.test(before) && !/^replace\($/i.test(text + next);
      const isFirst = before === ";" && !/^with$/i.test(text);
      if (isFirst || isOperation || isObject) parts.push(text);
      const isKeyword = !/^(?:on|distinct)$/i.test(before);
      expectsTarget = isObject || (isKeyword && BEFORE_TARGET.test(text));
      if (expectsTarget && /^from$/i.test(text)) isInTables.splice(-1, 1, true);
    }
  }
  const summary = parts.join(" ");
  // Leave room for a "BATCH " prefix.
  const end = SUMMARY_LENGTH_MAX - 6;
  return summary.length <= end ? summary : summary.slice(0, summary.lastIndexOf(" ", end));
}

/** Returns the server attributes for a HOST:PORT address. */
export function addressAttributes(address: string | undefined): Attributes {
  const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(address ?? "") ?? [];
  return host === undefined ? {} : { "server.address": host, "server.port": Number(port) };
}

/**
 * Describes an error for a span. The error comes from a call, or is any value thrown by a
 * transaction callback.
 */
export function describeError(
  error: unknown,
  captureValues: boolean,
): {
  readonly attributes: Attributes;
  readonly exception: { readonly name: string; readonly message: string; readonly stack?: string };
} {
  if (!(error instanceof Error)) {
    const exception = { name: "_OTHER", message: "a non-Error value was thrown" };
    return { attributes: { "error.type": "_OTHER" }, exception };
  }
  const isOwn = error instanceof SqlError || error instanceof BalsaError;
  const name = isOwn ? error.code : error.name;
  const attributes: Attributes = { "error.type": name };
  if (isOwn) attributes["db.response.status_code"] = error.code;
  if (error instanceof BalsaError) attributes["balsa.outcome"] = error.outcome;
  const message = captureValues ? error.message : (safeMessage(error) ?? name);
  // The stack trace starts with the original message, and may end with that of a cause.
  const [, frames = ""] = error.stack?.split(`: ${error.message}\n`) ?? [];
  const stack = `${error.name}: ${message}\n${/^(?: +at .*\n?)*/.exec(frames)?.[0]}`;
  return { attributes, exception: { name, message, stack } };
}

function safeMessage(error: Error): string | null {
  if (error instanceof BalsaError) return BALSA_CODES[error.code];
  if (!(error instanceof SqlError)) return null;
  const safe = WITHOUT_VALUES.test(error.code) ? CONSTRAINT : MISSING_NAME;
  return safe.test(error.message) ? error.message : null;
}
