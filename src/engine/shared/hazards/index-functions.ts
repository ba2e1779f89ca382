/**
 * Refuses indexes that an ordinary write could corrupt.
 *
 * Some functions depend on an argument's subtype, which marks the result of a JSON function. A new
 * value still has its subtype when SQLite computes the index entry, but a stored value does not.
 * The file then fails its checks, and a DELETE can be a fault. A STORED generated column is
 * affected too: every UPDATE computes it again, but may leave its indexes as they are.
 */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { isOperator, nameAt, type Token, tokenize } from "../../../model/tokenizer.ts";
import { findWord, itemsOf } from "../statement/alter-column.ts";

/** The built-in scalar functions with the flag SQLITE_SUBTYPE. */
const READS_SUBTYPE = /^(subtype|jsonb?_(array|array_insert|insert|object|quote|replace|set))\($/;

/** Returns the names of the indexes that may depend on a subtype. */
export function candidateIndexes(database: Database): Set<string> {
  return new Set(database.prepare<[], string>(CANDIDATES).pluck().all());
}

/** Checks all indexes except those in `existing`. @throws BalsaError REFUSED */
export function refuseSubtypeIndexes(database: Database, existing?: ReadonlySet<string>): void {
  const indexes = database.prepare<[], { name: string; parent: string; sql: string | null }>(
    CANDIDATES,
  );
  const select = (sql: string, name: string) =>
    database.prepare<[string], string>(sql).pluck().all(name);
  const tables = new Map<string, Map<string, string[]>>();
  for (const { name, parent, sql } of indexes.all()) {
    if (existing?.has(name)) continue;
    const generated = tables.get(parent) ?? generatedColumns(select(TABLE_SQL, parent).join());
    tables.set(parent, generated);
    const used = new Set(select(INDEXED_COLUMNS, name));
    if (sql !== null) for (const each of usedBy(sql, bodyOf(sql))) used.add(each);
    for (const each of used) {
      for (const next of generated.get(each) ?? []) used.add(next);
      if (!READS_SUBTYPE.test(each)) continue;
      const problem = `index ${name} depends on ${each}), whose result can change once a value is stored`;
      throw new BalsaError(
        "REFUSED",
        `${problem}: write the result to an ordinary column, and index that`,
      );
    }
  }
}

const CANDIDATES = `SELECT name, tbl_name AS parent, sql FROM main.sqlite_schema WHERE type = 'index'
  AND tbl_name IN (SELECT tbl_name FROM main.sqlite_schema WHERE sql LIKE '%json%' OR sql LIKE '%subtype%')`;
const TABLE_SQL = "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND name = ?";
const INDEXED_COLUMNS =
  "SELECT lower(name) FROM temp.pragma_index_info(?, 'main') WHERE name NOT NULL";

/** Maps each generated column of a CREATE TABLE statement to the names that its expression uses. */
function generatedColumns(sql: string): Map<string, string[]> {
  const columns = new Map<string, string[]>();
  for (const item of itemsOf(sql, bodyOf(sql))) {
    const at = findWord(sql, item, "as");
    if (at >= 0)
      columns.set(nameAt(sql, item[0]) ?? "", usedBy(sql, itemsOf(sql, item.slice(at + 2)).flat()));
  }
  return columns;
}

/** Returns the tokens after the first parenthesis. */
function bodyOf(sql: string): Token[] {
  const tokens = tokenize(sql);
  return tokens.slice(tokens.findIndex((token) => isOperator(sql, token, "(")) + 1);
}

/** Returns the names in an expression. The name of a function ends with its opening parenthesis. */
function usedBy(sql: string, tokens: readonly Token[]): string[] {
  const names = tokens.flatMap((token, at) => {
    const name = nameAt(sql, token);
    if (name === null || (token.kind === "string" && !isOperator(sql, tokens[at - 1], ".")))
      return [];
    return isOperator(sql, tokens[at + 1], "(") ? `${name}(` : name;
  });
  return [...new Set(names)];
}
