/** Finds the tables whose planner statistics are stale, reading only a few pages of each. */

import type { Database } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import { rowsOfTypicalKey } from "./typical-key.ts";

export interface StaleTable {
  readonly name: string;
  /** The estimated number of rows, and at least `ROWS_MIN`. */
  readonly rows: number;
  /** The indexes to analyze, under their names in sqlite_stat1. A small table lists none. */
  readonly indexes: readonly StaleIndex[];
}

interface StaleIndex {
  readonly name: string;
  readonly isPartial: boolean;
  /** The estimated number of entries, and at least `ROWS_MIN`. */
  readonly rows: number;
  /** See `rowsOfTypicalKey`. It is 0 if it is not known. */
  readonly rowsOfTypicalKey: number;
}

/** The rows that sqlite_stat1 states for a table, and for each of its indexes by lowercase name. */
interface Stored {
  rows: number;
  readonly indexes: Map<string, number>;
}

/**
 * Anything smaller is recorded with this size. Its real size would cause scans once it has grown,
 * and without any, SQLite assumes a million rows, and scans the large table of a join instead.
 */
const ROWS_MIN = 2_000;
/** Statistics are stale if the table has grown or shrunk by this factor, as in SQLite. */
const STALE_FACTOR = 10;
/** The other automatic checks skip the tables whose first and last rowid have not changed. */
const FULL_CHECK_INTERVAL = 16;

const TABLES = `
  SELECT name, wr FROM temp.pragma_table_list
  WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'balsa_*'
  ORDER BY name`;
const INDEXES = "SELECT name, origin, partial FROM temp.pragma_index_list(?, 'main') ORDER BY 1";
/** The mean number of children or rows at each level of a b-tree, from its first pages. */
const FANOUTS = `
  SELECT avg(ncell + (pagetype = 'internal'))
  FROM (SELECT path, pagetype, ncell FROM temp.dbstat('main') WHERE name = ? LIMIT 32)
  WHERE pagetype <> 'overflow' GROUP BY length(path)`;

export class StaleTables {
  readonly #database: Database;
  /** The span of the rowids of each table when it was last found not to be stale. */
  readonly #spans = new Map<string, number>();
  #schemaVersion: unknown;
  #checks = 0;

  constructor(database: Database) {
    this.#database = database;
  }

  /**
   * Returns the stale tables, of which up to `limit` are large. A database without a large table
   * needs no statistics.
   * @throws SQLite's error
   */
  find(limit: number): { tables: StaleTable[]; isComplete: boolean } {
    const database = this.#database;
    const version = database.pragma("main.schema_version", { simple: true });
    const isFull = limit === Infinity || this.#checks++ % FULL_CHECK_INTERVAL === 0;
    if (isFull || version !== this.#schemaVersion) this.#spans.clear();
    this.#schemaVersion = version;
    const stored = storedStatistics(database);
    const [large, small]: [StaleTable[], StaleTable[]] = [[], []];
    for (const [name, withoutRowid] of database.prepare<[], [string, bigint]>(TABLES).raw().all()) {
      const known = stored.get(foldCase(name));
      const span = withoutRowid === 1n ? Infinity : this.#spanOf(name);
      if (span < Infinity && this.#spans.get(name) === span) continue;
      const counted = this.#count(name);
      if (counted < ROWS_MIN) {
        const hasShrunk =
          known !== undefined && known.rows > Math.max(ROWS_MIN, STALE_FACTOR * counted);
        if (known === undefined || hasShrunk) small.push({ name, rows: ROWS_MIN, indexes: [] });
        else this.#spans.set(name, span);
      } else if (large.length < limit) {
        const stale = this.#check(name, withoutRowid === 1n, Math.max(span, ROWS_MIN), known);
        if (stale !== null) large.push(stale);
        // An UPDATE can fill a partial index.
        else if (![...(known?.indexes.values() ?? [])].some((rows) => rows <= ROWS_MIN))
          this.#spans.set(name, span);
      }
    }
    const hasLarge = large.length > 0 || [...stored.values()].some(({ rows }) => rows >= ROWS_MIN);
    return { tables: hasLarge ? [...large, ...small] : [], isComplete: large.length < limit };
  }

  /** The first pages of one b-tree can mislead, so a table is resized only if all of them agree. */
  #check(name: string, withoutRowid: boolean, rowsMax: number, known?: Stored): StaleTable | null {
    const estimate = (tree: string) => Math.min(rowsMax, this.#estimate(tree));
    const listed = this.#database
      .prepare<[string], [string, string, bigint]>(INDEXES)
      .raw()
      .all(name);
    // The primary key of a table without rowids is stored under the name of the table.
    const indexes = listed.map(([index, origin, partial]) => ({
      name: withoutRowid && origin === "pk" ? name : index,
      isPartial: partial === 1n,
    }));
    const trees = [name, ...indexes.flatMap((index) => (index.isPartial ? [] : index.name))];
    const isStale = (rows: number) =>
      trees.every((tree) => isResized(rows, estimate(tree))) ||
      indexes.some((index) => {
        const entries = known?.indexes.get(foldCase(index.name));
        if (entries === undefined) return true;
        // Its estimate has no second opinion, so it counts only once the index was small.
        return index.isPartial && entries <= ROWS_MIN && isResized(ROWS_MIN, estimate(index.name));
      });
    if (known !== undefined && !isStale(known.rows)) return null;
    const sorted = trees.map(estimate).sort((one, other) => one - other);
    const rows = sorted[sorted.length >> 1] as number;
    const measured = indexes.map(({ name: index, isPartial }) => ({
      name: index,
      isPartial,
      rows: isPartial ? Math.min(rows, estimate(index)) : rows,
      rowsOfTypicalKey:
        isPartial || withoutRowid ? 0 : rowsOfTypicalKey(this.#database, name, index, ROWS_MIN / 2),
    }));
    return { name, rows, indexes: measured };
  }

  #estimate(tree: string): number {
    const fanouts = this.#database.prepare<[string], number>(FANOUTS).pluck().all(tree);
    return Math.max(ROWS_MIN, Math.round(fanouts.reduce((product, each) => product * each, 1)));
  }

  /** Counts up to `ROWS_MIN` rows. */
  #count(table: string): number {
    const rows = `SELECT 1 FROM main.${quoteName(table)} LIMIT ${ROWS_MIN}`;
    return Number(this.#database.prepare(`SELECT count(*) FROM (${rows})`).pluck().get());
  }

  /** Returns how many rows fit between a table's first and last rowid. */
  #spanOf(table: string): number {
    const end = (which: string) => `(SELECT ${which}(_rowid_) FROM main.${quoteName(table)})`;
    const span = `SELECT coalesce(1.0 + ${end("max")} - ${end("min")}, 0)`;
    return Number(this.#database.prepare(span).pluck().get());
  }
}

function isResized(before: number, now: number): boolean {
  return Math.max(before, now) >= STALE_FACTOR * Math.min(before, now);
}

/** Returns the content of sqlite_stat1, by the lowercase name of each table. */
function storedStatistics(database: Database): Map<string, Stored> {
  const tables = new Map<string, Stored>();
  const find = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_stat1'";
  if (database.prepare(find).get() === undefined) return tables;
  const select = `SELECT concat(lower(tbl)), concat(lower(idx)), CAST(stat AS INTEGER) FROM main.sqlite_stat1`;
  const all = database.prepare<[], [string, string, bigint | null]>(select).raw().all();
  for (const [name, index, rows] of all) {
    const table = tables.get(name) ?? { rows: 0, indexes: new Map() };
    table.rows = Math.max(table.rows, Number(rows));
    table.indexes.set(index, Number(rows));
    tables.set(name, table);
  }
  return tables;
}
