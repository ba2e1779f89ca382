/** Finds the tables whose planner statistics are stale, reading only a few pages of each. */

import type { Database } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";

export interface StaleTable {
  readonly name: string;
  /** The estimated number of rows, or null if the table is too small to need statistics. */
  readonly rows: number | null;
  /** The indexes, under the names that they have in sqlite_stat1. */
  readonly indexes: readonly { readonly name: string; readonly isPartial: boolean }[];
}

/** Statistics of a smaller table gain little, and would cause scans once it has grown. */
const ROWS_MIN = 2_000;
/** Statistics are stale if the table has grown or shrunk by this factor, as in SQLite. */
const STALE_FACTOR = 10;

const TABLES = `
  SELECT name FROM temp.pragma_table_list
  WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'balsa_*'
  ORDER BY name`;
/** The primary key of a table without rowids is stored under the name of the table. */
const INDEXES = `
  SELECT iif(origin = 'pk' AND (SELECT wr FROM temp.pragma_table_list(:name) WHERE schema = 'main'), :name, name),
    partial
  FROM temp.pragma_index_list(:name, 'main') ORDER BY 1`;
/** The mean number of children or rows at each level of a b-tree, from its first pages. */
const FANOUTS = `
  SELECT avg(ncell + (pagetype = 'internal'))
  FROM (SELECT path, pagetype, ncell FROM temp.dbstat('main') WHERE name = ? LIMIT 32)
  WHERE pagetype <> 'overflow' GROUP BY length(path)`;

/** Returns up to `limit` tables. @throws SQLite's error */
export function staleTables(database: Database, limit: number): StaleTable[] {
  const stored = storedStatistics(database);
  const indexesOf = database.prepare<{ name: string }, [string, bigint]>(INDEXES).raw();
  const fanouts = database.prepare<[string], number>(FANOUTS).pluck();
  const stale: StaleTable[] = [];
  for (const name of database.prepare<[], string>(TABLES).pluck().all()) {
    if (stale.length === limit) break;
    const known = stored.get(foldCase(name)) ?? { rows: 0, indexes: new Set() };
    const count = `SELECT count(*) FROM (SELECT 1 FROM main.${quoteName(name)} LIMIT ${ROWS_MIN})`;
    const counted = Number(database.prepare(count).pluck().get());
    if (counted < ROWS_MIN) {
      if (known.rows >= Math.max(ROWS_MIN, STALE_FACTOR * counted))
        stale.push({ name, rows: null, indexes: [] });
      continue;
    }
    const indexes = indexesOf
      .all({ name })
      .map(([index, partial]) => ({ name: index, isPartial: partial === 1n }));
    // The entries of an index vary less in size than the rows.
    const tree = indexes.find(({ isPartial }) => !isPartial)?.name ?? name;
    const estimate = fanouts.all(tree).reduce((product, fanout) => product * fanout, 1);
    const rows = Math.max(ROWS_MIN, Math.round(estimate));
    const isResized = Math.max(rows, known.rows) >= STALE_FACTOR * Math.min(rows, known.rows);
    if (isResized || indexes.some((index) => !known.indexes.has(foldCase(index.name))))
      stale.push({ name, rows, indexes });
  }
  return stale;
}

/** Returns the number of rows and the analyzed indexes of each table, by lowercase name. */
function storedStatistics(database: Database) {
  const tables = new Map<string, { rows: number; readonly indexes: Set<string> }>();
  const find = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_stat1'";
  if (database.prepare(find).get() === undefined) return tables;
  const select = `SELECT concat(lower(tbl)), concat(lower(idx)), CAST(stat AS INTEGER) FROM main.sqlite_stat1`;
  for (const [name, index, rows] of database
    .prepare<[], [string, string, bigint | null]>(select)
    .raw()
    .all()) {
    const table = tables.get(name) ?? { rows: 0, indexes: new Set() };
    table.rows = Math.max(table.rows, Number(rows));
    table.indexes.add(index);
    tables.set(name, table);
  }
  return tables;
}
