/**
 * Extracts the SQL text of an encoded request. Parameters, literals and comments are removed before
 * operators see it.
 */

import { BalsaError } from "../model/errors.ts";
import { foldCase, statementTexts, tokenize } from "../model/tokenizer.ts";
import type { EncodedSql } from "../ports/activity.ts";
import { decodeCall, isCall } from "./procedure-codec.ts";
import { decodeBatch, peekBatch, peekStatement } from "./statement-codec.ts";

/** Maximum number of characters kept from each statement. */
const LENGTH_MAX = 1_000;

const VALUE_KINDS = new Set(["string", "blob", "number", "illegal"]);
/** The tokens after which SQLite reads quoted text as a name. */
const BEFORE_NAME = /^(?:\.|from|join|into|update|table|index|view|trigger|exists|as)$/;
/** Statements in which SQLite accepts quoted text without resolving it as a name. */
const UNRESOLVED = /^(?:create|alter|pragma)$/;
/** Any other word after DEFAULT is a string. */
const AFTER_DEFAULT = /^(?:values|null|current_\w+|on|not|deferrable)$/;

/**
 * Returns a request's redacted SQL, or null if there is no statement or it cannot be redacted
 * safely.
 */
export function textOf({ kind, bytes }: EncodedSql): string | null {
  try {
    if (kind === "statement") return withoutValues(peekStatement(bytes)) || null;
    if (isCall(bytes)) return withoutValues(`CALL ${decodeCall(bytes).name}`) || null;
    const { sql, count } = peekBatch(bytes);
    const text = withoutValues(sql) || null;
    return count > 1 && text !== null ? `${text}; and ${count - 1} more` : text;
  } catch (error) {
    if (error instanceof BalsaError) return null;
    throw error;
  }
}

/** Returns the full text of one statement in an encoded batch or script. */
export function statementAt(batch: Uint8Array, index: number): string | undefined {
  const { statements, script } = decodeBatch(batch);
  if (!script) return statements[index]?.sql;
  return statementTexts(statements[0]?.sql ?? "")[index];
}

/**
 * Returns the beginning of the SQL text, with comments removed and each literal replaced by `?`.
 * @param isCompiled whether SQLite has accepted the text. Until then, quoted text may be meant as a
 *   value, and is kept only where it must be a name
 */
export function withoutValues(sql: string, length = LENGTH_MAX, isCompiled = false): string {
  const start = sql.slice(0, length);
  const isCut = start.length < sql.length;
  let text = "";
  let end = 0;
  let [previous, beforePrevious] = ["", ""];
  let areNamesResolved = isCompiled;
  let isPragma = false;
  for (const token of tokenize(start)) {
    const own = start.slice(token.start, token.end);
    const { kind } = token;
    // After an unclosed or unescaped quote, as in 'O'Brien', literals can no longer be
    // distinguished from the rest of the text.
    const isUnescaped =
      !isCompiled && token.start === end && /['"]$/.test(previous) && /^\w/.test(own);
    if (isUnescaped || (kind === "illegal" && !isCut)) return "";
    const word = foldCase(own);
    if (UNRESOLVED.test(word)) areNamesResolved = false;
    if (previous === "" || previous === ";") isPragma = word === "pragma";
    const isName =
      (BEFORE_NAME.test(previous) && beforePrevious !== "distinct") || start[token.end] === ".";
    const isValue =
      VALUE_KINDS.has(kind) ||
      (kind === "quoted" && !areNamesResolved && !isName) ||
      (kind === "word" && previous === "default" && !AFTER_DEFAULT.test(word)) ||
      (kind === "word" && isPragma && (previous === "=" || previous === "(")) ||
      word === "true" ||
      word === "false";
    if (text !== "" && token.start > end) text += " ";
    text += isValue ? "?" : own;
    end = token.end;
    [previous, beforePrevious] = [word, previous];
  }
  return isCut ? `${text} …` : text;
}
