/** Rewrites read-only SQL, so that it does not show Balsa's own tables. */

import { isOperator, nameAt, tokenize, wordOf } from "../../../model/tokenizer.ts";
import { OWN_TABLES_SQL } from "../sqlite/own-tables.ts";
import { ROWID_NAMES } from "../sqlite/table-reader.ts";
import { pragmaText, readerPragmaText, shownTableList } from "./pragmas.ts";
import { SCHEMA_TABLES, TEMP_SCHEMA_TABLES } from "./statement-policy.ts";
import type { StatementShape } from "./statement-shape.ts";

const INTEGRITY_CHECKS = [
  ["integrity_check", "pragma_integrity_check"],
  ["quick_check", "pragma_quick_check"],
] as const;

/**
 * Whether a read-only connection must reconnect its virtual tables before the statement. FTS5
 * checks the index that the connection saw last, and would report corruption after the writer has
 * merged it.
 */
export function checksIntegrity({ pragma, names, strings }: StatementShape): boolean {
  return INTEGRITY_CHECKS.some(
    ([name, table]) => pragma?.name === name || names.has(table) || strings.has(table),
  );
}

/** The text that a reader prepares for an allowed statement. */
export function readerText(shape: StatementShape): string {
  return shape.pragma === null ? schemaText(shape) : readerPragmaText(shape.pragma);
}

/** The text that the writer prepares for an allowed statement. */
export function writerText(shape: StatementShape): string {
  return shape.pragma === null ? schemaText(shape) : pragmaText(shape.pragma);
}

const SCHEMA_COLUMNS = "type, name, tbl_name, rootpage, sql";

/**
 * A view of the schema that hides Balsa's internal objects. It is created on every connection that
 * runs client statements.
 */
export const SHOWN_SCHEMA = `
  CREATE TEMP VIEW balsa_schema AS SELECT ${SCHEMA_COLUMNS}, rowid AS id
  FROM main.sqlite_schema WHERE tbl_name NOT IN ${OWN_TABLES_SQL}`;

export const TABLE_LIST = "pragma_table_list";
const LISTS = [...SCHEMA_TABLES, ...TEMP_SCHEMA_TABLES, TABLE_LIST];

/**
 * Builds the query for the visible rows. A CTE has no rowid, so rowid columns are added unless `*`
 * would return them.
 */
function shownRows(name: string, { allColumns, names }: StatementShape): string {
  const rowids = allColumns ? [] : ROWID_NAMES.filter((rowid) => names.has(rowid));
  if (name === TABLE_LIST) return shownTableList(rowids.map((rowid) => `rowid AS ${rowid}`));
  const columns = [SCHEMA_COLUMNS, ...rowids.map((rowid) => `id AS ${rowid}`)].join();
  return `SELECT ${columns} FROM balsa_schema WHERE ${SCHEMA_TABLES.includes(name) ? 1 : 0}`;
}

/**
 * Hides Balsa's internal objects, because migration tools drop tables that they do not recognize.
 * Each table that lists these objects is shadowed by a common table expression, which preserves the
 * names of the result columns.
 */
function schemaText(shape: StatementShape): string {
  if (!mayListSchema(shape)) return shape.text;
  const { text, lists } = unqualify(shape);
  if (lists.size === 0) return text;
  const tables = [...lists].map((name) => `${name} AS (${shownRows(name, shape)})`).join();
  return withCommonTables(text, tables);
}

/** Adds common table expressions to a statement whose verb is SELECT or WITH. */
export function withCommonTables(text: string, tables: string): string {
  const tokens = tokenize(text);
  // EXPLAIN may precede the verb.
  const at = tokens.findIndex((token) => /^(?:select|with)$/.test(wordOf(text, token) ?? ""));
  const start = tokens[at]?.start;
  if (wordOf(text, tokens[at]) === "select")
    return `${text.slice(0, start)}WITH ${tables} ${text.slice(start)}`;
  const end = tokens[wordOf(text, tokens[at + 1]) === "recursive" ? at + 1 : at]?.end;
  return `${text.slice(0, end)} ${tables},${text.slice(end)}`;
}

export function mayListSchema({ verb, names, strings }: StatementShape): boolean {
  if (verb !== "select" && verb !== "with") return false;
  return LISTS.some((name) => names.has(name) || strings.has(name));
}

/**
 * Finds the tables that list schema objects, and removes what would prevent shadowing them:
 * `main.`, `temp.` and `()`.
 */
export function unqualify({ text, names }: StatementShape): { text: string; lists: Set<string> } {
  const tokens = tokenize(text);
  const lists = new Set<string>();
  let done = "";
  let end = 0;
  for (const [at, token] of tokens.entries()) {
    const name = nameAt(text, token);
    if (name === null || !LISTS.includes(name)) continue;
    const schema = isOperator(text, tokens[at - 1], ".") ? tokens[at - 2] : undefined;
    const isCall = name === TABLE_LIST && isOperator(text, tokens[at + 1], "(");
    const last = isCall ? tokens[at + 2] : token;
    // With an argument, the list contains only the named table.
    if (isCall ? !isOperator(text, last, ")") : name === TABLE_LIST && names.has("arg")) continue;
    const isTemp = nameAt(text, schema) === "temp" && SCHEMA_TABLES.includes(name);
    const shown = isTemp ? "sqlite_temp_schema" : name;
    lists.add(shown);
    if (schema === undefined && !isCall) continue;
    done += `${text.slice(end, (schema ?? token).start)} ${shown} `;
    end = (last ?? token).end;
  }
  return { text: done + text.slice(end), lists };
}
