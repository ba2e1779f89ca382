/** The SQL text of an encoded request. Operators see it without parameters, literals and comments. */

import { BalsaError } from "../model/errors.ts";
import { splitStatements, tokenize } from "../model/tokenizer.ts";
import type { EncodedSql } from "../ports/activity.ts";
import { decodeReplay } from "./replay-codec.ts";
import { decodeBatch, peekBatch, peekStatement } from "./statement-codec.ts";

/** Characters that are kept of each text. */
const LENGTH_MAX = 1_000;

/** Of an optimistic transaction: its latest statement. Empty if there is none, or if it cannot be separated from its values. */
export function textOf({ kind, bytes }: EncodedSql): string {
  try {
    if (kind === "statement") return withoutValues(peekStatement(bytes));
    const step = decodeReplay(bytes)?.steps.findLast(({ batch }) => batch.length > 0);
    const { sql, count } = peekBatch(step?.batch ?? bytes);
    const text = withoutValues(sql);
    return count > 1 && text !== "" ? `${text}; and ${count - 1} more` : text;
  } catch (error) {
    if (error instanceof BalsaError) return "";
    throw error;
  }
}

/** The whole text of one statement of an encoded batch or script. */
export function statementAt(batch: Uint8Array, index: number): string | undefined {
  const { statements, script } = decodeBatch(batch);
  if (!script) return statements[index]?.sql;
  return splitStatements(statements[0]?.sql ?? "")[index]?.text;
}

/** The start of an SQL text, with `?` in place of each literal, and without comments. */
export function withoutValues(sql: string, length = LENGTH_MAX): string {
  const start = sql.slice(0, length);
  const isCut = start.length < sql.length;
  let text = "";
  let end = 0;
  for (const token of tokenize(start)) {
    // An unclosed quote: other parts of the text may be values.
    if (token.kind === "illegal" && !isCut) return "";
    const isValue = ["string", "blob", "number", "illegal"].includes(token.kind);
    if (text !== "" && token.start > end) text += " ";
    text += isValue ? "?" : start.slice(token.start, token.end);
    end = token.end;
  }
  return isCut ? `${text} …` : text;
}
