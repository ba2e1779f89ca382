/** Finds out how SQLite compares the columns of a query, so that gathered rows compare alike. */

import type { Database } from "../../client/index.ts";
import { SqlError } from "../../model/errors.ts";
import type { StatementInput } from "../../model/statement.ts";
import { onlyStatement } from "../../model/tokenizer.ts";

/** Returns the type and collation of each column, or none if the query cannot be a subquery. */
export async function declarationsOf(
  db: Database,
  { sql, args = [] }: StatementInput,
): Promise<string[]> {
  const empty = `SELECT * FROM (${onlyStatement(sql).text}) LIMIT 0`;
  try {
    const { types } = await db.prepare(empty).query(args);
    // A column of a compound query has the collation of its first part.
    const names = types.map((_, at) => `c${at}`);
    const tests = names.map(
      (name) => `CASE ${name} WHEN 'A' THEN 'NOCASE' WHEN 'a ' THEN 'RTRIM' ELSE 'BINARY' END`,
    );
    const probe = `WITH db_gather_probe(${names.join()}) AS MATERIALIZED
      (SELECT * FROM (${empty}) UNION ALL SELECT ${names.map(() => "'a'").join()})
      SELECT ${tests.join()} FROM db_gather_probe`;
    const collations = (await db.prepare(probe).raw().get(args)) ?? [];
    return types.map((type, at) => `${affinityOf(type ?? "")} COLLATE ${collations[at]}`);
  } catch (error) {
    if (error instanceof SqlError && error.code === "SQLITE_ERROR") return [];
    throw error;
  }
}

/** All numeric types compare alike, and NUMERIC, unlike REAL, converts nothing when it is read. */
function affinityOf(type: string): string {
  if (/INT/i.test(type)) return "NUMERIC";
  if (/CHAR|CLOB|TEXT/i.test(type)) return "TEXT";
  return /BLOB|^ANY$|^$/i.test(type) ? "" : "NUMERIC";
}
