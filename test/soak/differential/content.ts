/** Compares the schema, rows and rowids of a node's database with the reference. */

import type { Database, Statement } from "better-sqlite3";
import type { Value } from "../../../src/model/value.ts";
import { showValue } from "./answer.ts";

const SCHEMA = `SELECT type, name, tbl_name, sql FROM sqlite_schema
  WHERE name NOT LIKE 'balsa@_%' ESCAPE '@' AND tbl_name NOT LIKE 'balsa@_%' ESCAPE '@' ORDER BY type, name`;
/**
 * The internal tables of a full-text index depend on transaction boundaries, so query results are
 * compared instead.
 */
const IS_INDEX = "(name GLOB '*_data' OR name GLOB '*_idx' OR name GLOB '*_docsize')";
const TABLES = `SELECT name, type = 'table' AND wr = 0 FROM pragma_table_list
  WHERE schema = 'main' AND (type IN ('table', 'virtual') OR type = 'shadow' AND NOT ${IS_INDEX})
  AND name NOT LIKE 'balsa@_%' ESCAPE '@'
  AND name <> 'sqlite_schema' ORDER BY name`;
const COMPARED = `SELECT name FROM pragma_table_list WHERE NOT ${IS_INDEX} AND name NOT LIKE 'balsa@_%' ESCAPE '@'`;
const ROWS_SHOWN = 4;

type Rows = readonly (readonly Value[])[];

/** Reads every table through one connection, and caches its statements until the schema changes. */
export class ContentReader {
  readonly #database: Database;
  readonly #version: Statement<unknown[], bigint>;
  #seen = -1n;
  #tables = new Map<string, Statement<unknown[], Value[]>>();

  constructor(database: Database) {
    this.#database = database;
    database.defaultSafeIntegers(true);
    this.#version = database.prepare<unknown[], bigint>("PRAGMA schema_version").pluck(true);
  }

  read(): Map<string, Rows> {
    const version = this.#version.get() ?? 0n;
    if (version !== this.#seen) this.#renew();
    this.#seen = version;
    const found = new Map<string, Rows>();
    for (const [name, statement] of this.#tables) found.set(name, rowsOf(statement));
    return found;
  }

  #renew(): void {
    const tables = this.#prepare(TABLES).all() as [string, bigint][];
    this.#tables = new Map([["the schema", this.#prepare(SCHEMA)]]);
    for (const [name, hasRowid] of tables) {
      const where = name.startsWith("sqlite_stat") ? ` WHERE tbl IN (${COMPARED})` : "";
      const rowid = hasRowid === 1n && where === "" ? "rowid, " : "";
      this.#tables.set(name, this.#prepare(`SELECT ${rowid}* FROM "${name}"${where}`));
    }
  }

  #prepare(sql: string): Statement<unknown[], Value[]> {
    return this.#database.prepare<unknown[], Value[]>(sql).raw(true);
  }
}

/** A virtual table may be unreadable on both sides. */
function rowsOf(statement: Statement<unknown[], Value[]>): Rows {
  try {
    return statement.all();
  } catch (error) {
    return [[(error as { code: string }).code]];
  }
}

/**
 * Describes the first table that differs, with the rows that only one side has, or returns null.
 */
export function contentDifference(
  expected: Map<string, Rows>,
  found: Map<string, Rows>,
  who: string,
): string | null {
  for (const name of new Set([...expected.keys(), ...found.keys()])) {
    const [ours, theirs] = [expected.get(name), found.get(name)];
    if (ours === undefined || theirs === undefined) {
      return `table ${name} is only in ${ours === undefined ? who : "SQLite"}`;
    }
    if (isSame(ours, theirs)) continue;
    const [left, right] = [ours.map(show), theirs.map(show)];
    const only = (rows: string[], others: string[]) =>
      rows
        .filter((row) => !others.includes(row))
        .slice(0, ROWS_SHOWN)
        .join(" ") || "nothing";
    if ([...left].sort().join() === [...right].sort().join()) continue;
    return `${name}: only in SQLite: ${only(left, right)}; only in ${who}: ${only(right, left)}`;
  }
  return null;
}

function isSame(left: Rows, right: Rows): boolean {
  if (left.length !== right.length) return false;
  return left.every((row, at) => {
    const other = right[at]!;
    return row.length === other.length && row.every((value, i) => isEqual(value, other[i]!));
  });
}

function isEqual(a: Value, b: Value): boolean {
  if (a === b) return true;
  return a instanceof Uint8Array && b instanceof Uint8Array && Buffer.compare(a, b) === 0;
}

function show(row: readonly Value[]): string {
  return `(${row.map(showValue).join(", ")})`;
}
