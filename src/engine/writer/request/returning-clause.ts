/**
 * Splits `INSERT … RETURNING` into a plain insert and a query that reads the new row.
 *
 * SQLite implements RETURNING as a trigger that fills a temporary table, and opens a statement
 * journal for it. For a single row, that costs more than the insert itself.
 */

import type { Database } from "better-sqlite3";
import { isOperator, quoteName, tokenize, wordOf } from "../../../model/tokenizer.ts";
import { ROWID_NAMES } from "../../shared/sqlite/table-reader.ts";
import type {
  PreparedStatement,
  StatementCache,
} from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";

const GENERATED_COLUMN = "SELECT 1 FROM temp.pragma_table_xinfo(?, 'main') WHERE hidden <> 0";

/**
 * Returns null unless the clause only lists stored columns of a rowid table. The query returns the
 * same values as the clause if the insert writes a single row and fires no trigger, which the
 * caller must check.
 */
export function splitReturning(
  database: Database,
  cache: StatementCache,
  { shape: { text, insertTarget }, statement }: PreparedStatement,
  facts: SchemaFacts,
): { readonly write: PreparedStatement; readonly readBack: PreparedStatement } | null {
  const rowid = facts.rowidTables.get(insertTarget ?? "")?.rowid;
  const tokens = tokenize(text);
  const at = tokens.findIndex((token) => wordOf(text, token) === "returning");
  const keyword = tokens[at];
  if (insertTarget === null || rowid === undefined || keyword === undefined) return null;
  // If columns shadow every name of the rowid, `rowid` is the primary key, which may not be its
  // alias (see `rowidName`).
  if (!ROWID_NAMES.includes(rowid)) return null;
  // An expression has no origin column, unless it is a subquery. Repeated columns could exceed
  // SQLite's maximum row size.
  const origins = statement.columns().map(({ column }) => column);
  if (origins.includes(null) || new Set(origins).size < origins.length) return null;
  if (tokens.slice(at).some((token) => isOperator(text, token, "("))) return null;
  if (database.prepare(GENERATED_COLUMN).get(insertTarget) !== undefined) return null;
  const prepare = (sql: string) => cache.prepare(sql, cache.find(sql));
  const columns = text.slice(keyword.end, tokens.at(-1)?.end);
  const table = `main.${quoteName(insertTarget)}`;
  try {
    return {
      write: prepare(text.slice(0, keyword.start)),
      readBack: prepare(`SELECT ${columns} FROM ${table} WHERE ${table}.${rowid} = ?`),
    };
  } catch {
    // The original statement is valid, so the full path can still execute it.
    return null;
  }
}
