/** Checks and rewrites the text of a read, for a node's readers and for an app that reads its node's file. */

import { anyName, isOperator, onlyStatement, tokenize, wordOf } from "../../sql/tokenizer.ts";
import { pragmaText, readerPragmaText, SHOWN_TABLE_LIST } from "./pragmas.ts";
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

/** A view of the schema without Balsa's own objects, for every connection that executes clients' statements. */
export const SHOWN_SCHEMA = `
  CREATE TEMP VIEW balsa_schema AS SELECT type, name, tbl_name, rootpage, sql
  FROM main.sqlite_schema WHERE tbl_name NOT IN ('balsa_meta', 'balsa_session')`;

const TABLE_LIST = "pragma_table_list";
const SHOWN = new Map([
  ...SCHEMA_TABLES.map((name) => [name, "SELECT * FROM balsa_schema"] as const),
  ...TEMP_SCHEMA_TABLES.map((name) => [name, "SELECT * FROM balsa_schema WHERE 0"] as const),
  [TABLE_LIST, SHOWN_TABLE_LIST],
]);

/**
 * Hides Balsa's own objects, because migration tools drop tables that they do not know. A common table expression takes the
 * place of each table that lists them, so the names of result columns stay. A query that uses the rowid reads the table itself.
 */
function schemaText({ text, verb, names }: StatementShape): string {
  if ((verb !== "select" && verb !== "with") || names.has("rowid")) return text;
  if (![...SHOWN.keys()].some((name) => names.has(name))) return text;
  const tokens = tokenize(text);
  const shadowed = new Set<string>();
  const head =
    verb === "with" ? tokens[wordOf(text, tokens[1]) === "recursive" ? 1 : 0] : undefined;
  let rest = "";
  let end = head?.end ?? 0;
  for (const [at, token] of tokens.entries()) {
    const name = anyName(text, token);
    if (!SHOWN.has(name) || token.kind === "string") continue;
    const schema = isOperator(text, tokens[at - 1], ".") ? tokens[at - 2] : undefined;
    const hasArgument = isOperator(text, tokens[at + 1], "(") || names.has("arg");
    if (name === TABLE_LIST && (schema !== undefined || hasArgument)) continue;
    const isTemp = anyName(text, schema) === "temp" && SCHEMA_TABLES.includes(name);
    const shown = isTemp ? "sqlite_temp_schema" : name;
    shadowed.add(shown);
    if (schema === undefined) continue;
    rest += text.slice(end, schema.start) + shown;
    end = token.end;
  }
  if (shadowed.size === 0) return text;
  const tables = [...shadowed].map((name) => `${name} AS (${SHOWN.get(name)})`).join();
  const start = head === undefined ? `WITH ${tables} ` : `${text.slice(0, head.end)} ${tables},`;
  return start + rest + text.slice(end);
}
