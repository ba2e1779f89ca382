/**
 * `DESCRIBE statement` is Balsa's extension to SQL. It compiles a statement without executing it
 * and returns its columns.
 *
 * Because it is SQL, it works like any other read: in transactions, for read-only users, and from
 * other languages.
 */

import type { ColumnDefinition } from "../../../model/result.ts";
import { onlyStatement, quoteText, type SplitStatement, wordOf } from "../../../model/tokenizer.ts";
import { columnChangeOf } from "./alter-column.ts";
import { type StatementShape, shapeOf } from "./statement-shape.ts";

const CONTROL_VERBS = new Set(["begin", "commit", "end", "rollback", "savepoint", "release"]);
const FIELDS = ["name", "column", "table", "database", "type"] as const;

/**
 * Returns the statement that follows DESCRIBE, or null if the text does not begin with that word.
 */
export function describedStatement({ text, tokens }: SplitStatement): SplitStatement | null {
  const [first, second] = tokens;
  if (second === undefined || wordOf(text, first) !== "describe") return null;
  return onlyStatement(text.slice(second.start));
}

/**
 * Whether Balsa or its client handles the statement without compiling it. Such a statement has no
 * columns.
 */
export function isExecutedByBalsa(shape: StatementShape): boolean {
  const isControl = shape.verb !== null && CONTROL_VERBS.has(shape.verb) && !shape.explain;
  return isControl || columnChangeOf(shape) !== null;
}

/** Builds a constant query that returns one row per column. */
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
