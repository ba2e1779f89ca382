/** Checks and rewrites the text of a read, for a node's readers and for an app that reads its node's file. */

import { isOperator, nameOf, onlyStatement, tokenize } from "../../sql/tokenizer.ts";
import { pragmaText, readerPragmaText } from "./pragmas.ts";
import { classify, SCHEMA_TABLES } from "./statement-policy.ts";
import { type StatementShape, shapeOf } from "./statement-shape.ts";

export interface ReadingText {
  /** The text to prepare. */
  readonly text: string;
  /** An EXPLAIN, or a pragma that reads: it changes nothing, even if SQLite's `readonly` is false. */
  readonly onlyTells: boolean;
}

/** @throws BalsaError REFUSED with an alternative; INVALID_ARGUMENT unless it is one statement */
export function readingText(sql: string): ReadingText {
  const shape = shapeOf(onlyStatement(sql));
  const found = classify(shape, "read");
  const onlyTells = found === "inspection" || found === "readonly";
  return { text: readerText(shape), onlyTells };
}

/** The text that a reader prepares for an allowed statement. */
export function readerText(shape: StatementShape): string {
  return shape.pragma === null ? schemaText(shape) : readerPragmaText(shape.pragma);
}

/** The text that the writer prepares for an allowed statement. */
export function writerText(shape: StatementShape): string {
  return shape.pragma === null ? schemaText(shape) : pragmaText(shape.pragma);
}

/** A view of the schema without Balsa's own tables, for every connection that executes clients' statements. */
export const SHOWN_SCHEMA = `
  CREATE TEMP VIEW balsa_schema AS SELECT type, name, tbl_name, rootpage, sql
  FROM main.sqlite_schema WHERE tbl_name NOT IN ('balsa_meta', 'balsa_session')`;

/**
 * Replaces `sqlite_schema` by the view above, because migration tools drop tables in it that they do not know. A query that uses
 * the rowid, which a view does not have, reads the table.
 */
function schemaText({ text, verb, names }: StatementShape): string {
  if ((verb !== "select" && verb !== "with") || names.has("rowid")) return text;
  if (!SCHEMA_TABLES.some((name) => names.has(name))) return text;
  let shown = "";
  let end = 0;
  const tokens = tokenize(text);
  for (const [at, token] of tokens.entries()) {
    const isName = token.kind === "word" || token.kind === "quoted";
    if (!isName || !SCHEMA_TABLES.includes(nameOf(text, token))) continue;
    const schema = isOperator(text, tokens[at - 1], ".") ? tokens[at - 2] : undefined;
    shown += `${text.slice(end, (schema ?? token).start)}balsa_schema`;
    end = token.end;
  }
  return shown + text.slice(end);
}
