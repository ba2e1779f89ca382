/** Checks and rewrites the text of a read, for a node's readers and for an app that reads its node's file. */

import { anyName, isOperator, nameOf, onlyStatement, tokenize } from "../../sql/tokenizer.ts";
import { pragmaText, readerPragmaText } from "./pragmas.ts";
import { classify, SCHEMA_TABLES, TEMP_SCHEMA_TABLES } from "./statement-policy.ts";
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

/** Views of the main and temp schemas without Balsa's own objects, for every connection that executes clients' statements. */
export const SHOWN_SCHEMA = `
  CREATE TEMP VIEW balsa_schema AS SELECT type, name, tbl_name, rootpage, sql
  FROM main.sqlite_schema WHERE tbl_name NOT IN ('balsa_meta', 'balsa_session');
  CREATE TEMP VIEW balsa_temp_schema AS SELECT * FROM balsa_schema WHERE 0`;

const REPLACED_TABLES = [...SCHEMA_TABLES, ...TEMP_SCHEMA_TABLES];

/**
 * Replaces `sqlite_schema` by a view above, because migration tools drop tables in it that they do not know. A query that uses
 * the rowid, which a view does not have, reads the table.
 */
function schemaText({ text, verb, names }: StatementShape): string {
  if ((verb !== "select" && verb !== "with") || names.has("rowid")) return text;
  if (!REPLACED_TABLES.some((name) => names.has(name))) return text;
  let shown = "";
  let end = 0;
  const tokens = tokenize(text);
  for (const [at, token] of tokens.entries()) {
    const isName = token.kind === "word" || token.kind === "quoted";
    if (!isName || !REPLACED_TABLES.includes(nameOf(text, token))) continue;
    const schema = isOperator(text, tokens[at - 1], ".") ? tokens[at - 2] : undefined;
    const isTemp =
      anyName(text, schema) === "temp" || TEMP_SCHEMA_TABLES.includes(nameOf(text, token));
    shown +=
      text.slice(end, (schema ?? token).start) + (isTemp ? "balsa_temp_schema" : "balsa_schema");
    end = token.end;
  }
  return shown + text.slice(end);
}
