/**
 * Finds the date columns of a database, and samples the formats that they hold. The sample decides
 * how dates are written and whether an index can sort them; comparisons are right without it.
 */

import type { Database } from "../../../client/index.ts";
import { outsideScopes } from "../../../client/tracking/transaction-scope.ts";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import { performance } from "../../../std/timers.ts";
import type { TimestampFormat } from "./values.ts";

export interface DateColumn {
  /** In lower case. */
  readonly table: string;
  readonly name: string;
  /** Whether the column is in an index, and if so, whether one begins with it. */
  readonly index: "none" | "first" | "later";
  /** Each is "ms", or what follows the date in a text, such as "T". */
  readonly formats: readonly string[];
  /** The query that has returned `formats`. */
  readonly sample: string;
}

/** The rows that are sampled at each end of a table. */
const SAMPLE_ROWS = 16;
const SAMPLES_PER_BATCH = 200;
const REFRESH_MS = 10_000;
const DEADLINE_MS = 2_000;

/** Prisma's history has milliseconds in any database, and Balsa's tables are not models. */
const COLUMNS = `
  SELECT t.name, c.name, t.wr, (
    SELECT min(k.seqno + i.partial) FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE k.name = c.name)
  FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table' AND t.name != '_prisma_migrations'
    AND t.name NOT GLOB 'db_*' AND upper(c.type) IN ('DATETIME', 'TIMESTAMP', 'DATE')`;

const ALL_COLUMNS = `SELECT t.name, c.name FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table'`;

type Found = [table: string, name: string, withoutRowid: number, position: number | null];

export class DateColumns {
  /** How most of the sampled columns store dates. */
  format: TimestampFormat = "iso8601";
  /** The sample that `expect` has started, which statements must wait for, or null. */
  pending: Promise<void> | null = null;
  readonly #db: Database;
  /** Each column of any type that a sample has seen or looked for, as "table.column". */
  readonly #known = new Set<string>();
  #byName = new Map<string, DateColumn[]>();
  #refreshAtMs = 0;

  constructor(db: Database) {
    this.#db = db.with({ integers: "auto", deadlineMs: DEADLINE_MS });
  }

  /**
   * Returns the date columns that a name may refer to.
   * @param table narrows the result, unless it is an alias
   */
  find(name: string, table: string | null): readonly DateColumn[] {
    if (performance.now() >= this.#refreshAtMs) void this.refresh();
    const all = this.#byName.get(name) ?? [];
    const own = all.filter((column) => column.table === table);
    return own.length > 0 ? own : all;
  }

  /** Starts a sample if the column is new, as after a migration. */
  expect(name: string, table: string): void {
    if (this.#known.has(`${table}.${name}`)) return;
    this.#known.add(`${table}.${name}`);
    this.pending ??= this.refresh().finally(() => (this.pending = null));
  }

  /** Takes a new sample. If that fails, the previous one stays. */
  async refresh(): Promise<void> {
    this.#refreshAtMs = performance.now() + REFRESH_MS;
    const columns = await outsideScopes(() => this.#sample()).catch(() => null);
    if (columns === null) return;
    this.#byName = new Map();
    let lead = 0;
    for (const column of columns) {
      const same = this.#byName.get(column.name) ?? [];
      this.#byName.set(column.name, same);
      same.push(column);
      lead += Number(column.formats.includes("ms")) - Number(column.formats.includes("T"));
    }
    this.format = lead > 0 ? "unixepoch-ms" : "iso8601";
  }

  async #sample(): Promise<DateColumn[]> {
    const all = await this.#db.prepare(ALL_COLUMNS).raw().all();
    const found = (await this.#db.prepare(COLUMNS).raw().all()) as Found[];
    const columns: DateColumn[] = [];
    for (let from = 0; from < found.length; from += SAMPLES_PER_BATCH) {
      const some = found.slice(from, from + SAMPLES_PER_BATCH);
      const results = await this.#db.transaction(
        (tx) => tx.batch(some.map((one) => ({ sql: sampleOf(one) }))),
        { readOnly: true },
      );
      for (const [at, one] of some.entries()) {
        const [table, name, , position] = one;
        columns.push({
          table: foldCase(table),
          name: foldCase(name),
          index: position === null ? "none" : position === 0 ? "first" : "later",
          sample: sampleOf(one),
          formats: results[at]?.rows.flatMap(Object.values) ?? [],
        });
      }
    }
    for (const names of all) this.#known.add(foldCase(names.join(".")));
    return columns;
  }
}

/** Reads both ends of the table and of the column's index. Numbers sort before any text. */
function sampleOf([table, name, withoutRowid, position]: Found): string {
  const column = quoteName(name);
  const from = `SELECT ${column} AS value FROM ${quoteName(table)}`;
  const orders = [
    ...(withoutRowid ? [""] : ["ORDER BY _rowid_", "ORDER BY _rowid_ DESC"]),
    ...(position === 0
      ? ["", "DESC"].map((end) => `WHERE ${column} NOT NULL ORDER BY 1 ${end}`)
      : []),
  ];
  const rows = orders.map((order) => `SELECT * FROM (${from} ${order} LIMIT ${SAMPLE_ROWS})`);
  return `SELECT DISTINCT iif(typeof(value) = 'text', substr(value, 11, 1), 'ms') AS format
    FROM (${rows.join(" UNION ALL ")}) WHERE value NOT NULL`;
}
