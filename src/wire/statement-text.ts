/**
 * Extracts the SQL text of an encoded request. Parameters, literals and comments are removed before
 * operators see it.
 */

import { BalsaError } from "../model/errors.ts";
import { statementTexts, tokenize } from "../model/tokenizer.ts";
import type { EncodedSql } from "../ports/activity.ts";
import { decodeCall, isCall } from "./procedure-codec.ts";
import { decodeBatch, peekBatch, peekStatement } from "./statement-codec.ts";

/** Maximum number of characters kept from each statement. */
const LENGTH_MAX = 1_000;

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
 */
export function withoutValues(sql: string, length = LENGTH_MAX): string {
  const start = sql.slice(0, length);
  const isCut = start.length < sql.length;
  let text = "";
  let end = 0;
  for (const token of tokenize(start)) {
    // After an unclosed quote, literals can no longer be distinguished from the rest of the text.
    if (token.kind === "illegal" && !isCut) return "";
    const isValue = ["string", "blob", "number", "illegal"].includes(token.kind);
    if (text !== "" && token.start > end) text += " ";
    text += isValue ? "?" : start.slice(token.start, token.end);
    end = token.end;
  }
  return isCut ? `${text} …` : text;
}
