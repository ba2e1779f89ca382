/**
 * `DESCRIBE statement`, Balsa's addition to SQL: a query for the columns of a statement, which is compiled and not executed.
 *
 * As SQL, it takes the path of any other read: in transactions, for users who may only read, and from other languages.
 */

import type { ColumnDefinition } from "../../model/result.ts";
import { onlyStatement, quoteText, type SplitStatement, wordOf } from "../../model/tokenizer.ts";
import { columnChangeOf } from "./alter-column.ts";
import { type StatementShape, shapeOf } from "./statement-shape.ts";

const CONTROL_VERBS = new Set(["begin", "commit", "end", "rollback", "savepoint", "release"]);
const FIELDS = ["name", "column", "table", "database", "type"] as const;

/** The statement after the word DESCRIBE; null if the text does not begin with that word. */
export function describedStatement({ text, tokens }: SplitStatement): SplitStatement | null {
  const [first, second] = tokens;
  if (second === undefined || wordOf(text, first) !== "describe") return null;
  return onlyStatement(text.slice(second.start));
}

/** Balsa or its client executes the statement without compiling it. It has no columns. */
export function isExecutedByBalsa(shape: StatementShape): boolean {
  return (CONTROL_VERBS.has(shape.verb) && !shape.explain) || columnChangeOf(shape) !== null;
}

/** A query of constants that returns a row for each column. */
export function descriptionQuery(columns: readonly ColumnDefinition[]): StatementShape {
  const names = FIELDS.map((field, at) => `column${at + 1} AS "${field}"`);
  const rows = (columns.length > 0 ? columns : [null]).map((column) => {
    return `(${FIELDS.map((field) => literalOf(column?.[field] ?? null)).join()})`;
  });
  const text = `SELECT ${names.join()} FROM (VALUES ${rows.join()}) LIMIT ${columns.length}`;
  return shapeOf(onlyStatement(text));
}

function literalOf(value: string | null): string {
  return value === null ? "NULL" : quoteText(value);
}
