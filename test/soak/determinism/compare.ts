/** Compares two database files and describes their differences. */

import Database from "better-sqlite3";
import { readContent } from "../../../src/engine/shared/content/content-digest.ts";

export interface FileFacts {
  readonly digest: string;
  /** The row count and row hash of each table. */
  readonly tables: ReadonlyMap<string, string>;
  readonly integrity: string;
}

const KEEP_TABLES = "name NOT LIKE 'balsa@_meta' ESCAPE '@'";

/** Reads the content of all tables, including shadow tables and stored session results. */
export function factsOf(path: string): FileFacts {
  const database = new Database(path, { readonly: true });
  database.defaultSafeIntegers(true);
  try {
    const { digest, schemaHash, tables } = readContent(database);
    const found = new Map<string, string>([["the schema", schemaHash]]);
    for (const { name, rows, hash } of tables) found.set(name, `${rows} rows, ${hash}`);
    const beneath = database
      .prepare<unknown[], string>(
        `SELECT name FROM pragma_table_list WHERE schema = 'main'
         AND (type = 'shadow' OR name IN ('balsa_session', 'balsa_change')) AND ${KEEP_TABLES} ORDER BY 1`,
      )
      .pluck()
      .all();
    for (const name of beneath) found.set(name, dump(database, name));
    const integrity = String(database.pragma("integrity_check(3)", { simple: true }));
    return { digest, tables: found, integrity };
  } finally {
    database.close();
  }
}

/**
 * FTS5's structure record (row 10 of `_data`) begins with a configuration counter. A rebuild resets
 * it if it is the first statement on a connection, so it may differ between nodes. Nothing else
 * depends on it.
 */
function dump(database: Database.Database, name: string): string {
  const select = name.endsWith("_data")
    ? `SELECT id, CASE id WHEN 10 THEN substr(block, 5) ELSE block END FROM "${name}"`
    : `SELECT * FROM "${name}"`;
  const rows = database.prepare(select).raw().all();
  return JSON.stringify(rows, (_key, value) => (typeof value === "bigint" ? `${value}` : value));
}

/** Describes the differences, or returns an empty list if there are none. */
export function differences(expected: FileFacts, found: FileFacts): string[] {
  const names = new Set([...expected.tables.keys(), ...found.tables.keys()]);
  const differing = [...names].filter(
    (name) => expected.tables.get(name) !== found.tables.get(name),
  );
  if (differing.length === 0 && expected.digest !== found.digest) differing.push("the digest");
  return differing;
}

/** Formats the rows of a table that appear in only one of the two files. */
export function rowsApart(pathA: string, pathB: string, table: string): string {
  const read = (path: string) => {
    const database = new Database(path, { readonly: true });
    database.defaultSafeIntegers(true);
    try {
      const rows = database.prepare(`SELECT * FROM "${table}"`).raw().all();
      return rows.map((row) =>
        JSON.stringify(row, (_k, v) => (typeof v === "bigint" ? `${v}` : v)),
      );
    } catch (error) {
      return [String(error)];
    } finally {
      database.close();
    }
  };
  const [a, b] = [read(pathA), read(pathB)];
  const only = (left: string[], right: string[]) =>
    left.filter((row) => !right.includes(row)).slice(0, 4);
  return `leader only: ${only(a, b).join(" ")} | follower only: ${only(b, a).join(" ")}`.slice(
    0,
    1500,
  );
}
