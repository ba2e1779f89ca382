/** Names and attributes of spans. Without `captureValues` they contain nothing that may be a value of the application. */

import { types } from "node:util";
import type { Attributes } from "@opentelemetry/api";
import type { CallMessage } from "../../client/diagnostics.ts";
import { BALSA_CODES, BalsaError, SqlError } from "../../model/errors.ts";
import { tokenize } from "../../model/tokenizer.ts";
import { Real } from "../../model/value.ts";

const SUMMARY_LENGTH_MAX = 255;
/** Characters of a captured SQL text or parameter. */
const CAPTURED_LENGTH_MAX = 4_000;

const OPERATION = /^(?:select|insert|update|delete|replace)$/i;
/** Keywords that a table follows. */
const BEFORE_TARGET = /^(?:from|join|into|update)$/i;
/** What CREATE, DROP and ALTER change. */
const SCHEMA_OBJECT = /^(?:table|index|view|trigger)$/i;
/** Keywords between those and the name, as in UPDATE OR IGNORE. */
const MODIFIER = /^(?:if|not|exists|or|abort|fail|ignore|replace|rollback)$/i;
/** Keywords that end a list of tables. */
const AFTER_TABLES = /^(?:where|group|order|limit|window|returning|set|union|except|intersect)$/i;

/** Errors whose messages contain only names of the schema. Others may quote a value, as a syntax error does. */
const WITHOUT_VALUES = /^SQLITE_CONSTRAINT_(?:UNIQUE|PRIMARYKEY|NOTNULL|FOREIGNKEY)$/;
/** Not "no such column", which full-text search reports for a word of its query. */
const MISSING_NAME = /^no such (?:table|function): [\w.]+$/;

export function callAttributes(
  call: CallMessage,
  captureValues: boolean,
): { readonly name: string; readonly attributes: Attributes } {
  const attributes: Attributes = { "db.system.name": "sqlite" };
  const statements = call.statements();
  const [first] = statements;
  if (first === undefined) {
    const name = call.method.startsWith("blob.") ? call.method : call.method.toUpperCase();
    return { name, attributes: { ...attributes, "db.operation.name": name } };
  }
  let summary = summaryOf(call.sql);
  if (statements.length > 1) {
    summary = `BATCH ${summary}`.trim();
    attributes["db.operation.name"] = "BATCH";
    attributes["db.operation.batch.size"] = statements.length;
  }
  if (summary !== "") attributes["db.query.summary"] = summary;
  if (call.sql !== "") attributes["db.query.text"] = call.sql;
  if (captureValues) {
    const texts = new Set(statements.map(({ sql }) => sql));
    attributes["db.query.text"] = [...texts].join("; ").slice(0, CAPTURED_LENGTH_MAX);
    // The conventions have no parameters for a batch.
    for (const [key, value] of Object.entries((statements.length === 1 && first.args) || [])) {
      attributes[`db.query.parameter.${key}`] = show(value);
    }
  }
  return { name: summary || "sqlite", attributes };
}

function show(value: unknown): string {
  if (ArrayBuffer.isView(value)) return `<${value.byteLength} bytes>`;
  if (types.isDate(value)) return String(value.toJSON());
  return String(value instanceof Real ? value.value : value).slice(0, CAPTURED_LENGTH_MAX);
}

/** The operations and tables of a text in their order, such as `INSERT city SELECT town`. */
export function summaryOf(sql: string): string {
  const tokens = tokenize(sql).map(({ kind, start, end }) => {
    return { kind, text: sql.slice(start, end) };
  });
  const parts: string[] = [];
  /** For each open parenthesis, and outside of all: whether a comma is followed by a table. */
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
      // Not the function replace(), INSERT OR REPLACE, or ON DELETE.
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
  // "BATCH " may precede it.
  const end = SUMMARY_LENGTH_MAX - 6;
  return summary.length <= end ? summary : summary.slice(0, summary.lastIndexOf(" ", end));
}

/** @param address HOST:PORT */
export function addressAttributes(address: string | undefined): Attributes {
  const [, host, port] = /^\[?(.*?)\]?:(\d+)$/.exec(address ?? "") ?? [];
  return host === undefined ? {} : { "server.address": host, "server.port": Number(port) };
}

/** @param error of a call, or anything that the function of a transaction has thrown */
export function describeError(
  error: unknown,
  captureValues: boolean,
): {
  readonly attributes: Attributes;
  readonly exception: { readonly name: string; readonly message: string; readonly stack?: string };
} {
  if (!(error instanceof Error)) {
    const exception = { name: "_OTHER", message: "a value that is no Error was thrown" };
    return { attributes: { "error.type": "_OTHER" }, exception };
  }
  const isOwn = error instanceof SqlError || error instanceof BalsaError;
  const name = isOwn ? error.code : error.name;
  const attributes: Attributes = { "error.type": name };
  if (isOwn) attributes["db.response.status_code"] = error.code;
  if (error instanceof BalsaError) attributes["balsa.outcome"] = error.outcome;
  const message = captureValues ? error.message : (safeMessage(error) ?? name);
  // A stack begins with the message.
  const [, frames = ""] = error.stack?.split(`: ${error.message}\n`) ?? [];
  const stack = `${error.name}: ${message}\n${/^ +at /.test(frames) ? frames : ""}`;
  return { attributes, exception: { name, message, stack } };
}

function safeMessage(error: Error): string | null {
  if (error instanceof BalsaError) return BALSA_CODES[error.code];
  if (!(error instanceof SqlError)) return null;
  const isSafe = WITHOUT_VALUES.test(error.code) || MISSING_NAME.test(error.message);
  return isSafe ? error.message : null;
}
