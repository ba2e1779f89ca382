/**
 * Finds the date columns of a database, and the formats that they hold. A sample decides how dates
 * are written, and a scan of all rows decides how far a query can rely on an index.
 */

import type { Database } from "../../../client/index.ts";
import { outsideScopes } from "../../../client/tracking/transaction-scope.ts";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import type { BindValue, Value } from "../../../model/value.ts";
import { performance } from "../../../std/timers.ts";
import type { TimestampFormat } from "./values.ts";

export interface DateColumn {
  /** In lower case. */
  readonly table: string;
  readonly name: string;
  readonly position: number;
  readonly hasRowid: boolean;
  /** Whether the column is in an index, and if so, whether one begins with it. */
  readonly index: "none" | "first" | "later";
  /** Whether the column is part of a unique key. */
  readonly isKey: boolean;
  /** The formats in the sample. See `formatOf`. */
  readonly formats: readonly string[];
}

/** What is known about all rows of a column. */
export interface ColumnScan {
  readonly formats: readonly string[];
  readonly isLarge: boolean;
}

interface ScanState {
  /** The result of the last scan that has succeeded. */
  result: ColumnScan | null;
  dueAtMs: number;
  /** Resolves when the first scan ends, and is null afterwards. */
  first: Promise<void> | null;
}

/** The names that `formatOf` gives to the formats that the adapter writes. */
export const FORMAT_NAMES = { "unixepoch-ms": "ms", iso8601: "T29" } as const;
/** Text that need not sort like its instant, such as a time with an offset from UTC. */
export const IRREGULAR = "irregular";
const CURRENT_TIMESTAMP = " 19";

/** The rows that are sampled at each end of a table. */
const SAMPLE_ROWS = 16;
const SAMPLES_PER_BATCH = 200;
const REFRESH_MS = 10_000;
const DEADLINE_MS = 2_000;
/** A smaller table is fast enough without relying on a scan, which can be out of date. */
const LARGE_ROWS = 1_000;
const SCAN_ROWS_PER_QUERY = 50_000;
/** The time until a scan is repeated, as a multiple of its duration. */
const SCAN_PAUSE_FACTOR = 500;

/** Prisma's history has milliseconds in any database, and Balsa's tables are not models. */
const COLUMNS = `
  SELECT t.name, c.name, c.cid, t.wr, (
    SELECT min(k.seqno + i.partial) FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE k.name = c.name), (
    SELECT max(i."unique") FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE k.name = c.name)
  FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table' AND t.name != '_prisma_migrations'
    AND t.name NOT GLOB 'db_*' AND upper(c.type) IN ('DATETIME', 'TIMESTAMP', 'DATE')`;

const ALL_COLUMNS = `SELECT t.name, c.name FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table'`;

type Found = [string, string, number, number, number | null, number | null];

export class DateColumns {
  /** Work that all statements must wait for, so that they stay in order, or null. */
  pending: Promise<unknown> | null = null;
  readonly #db: Database;
  /** The application's `timestampFormat`. */
  readonly option: TimestampFormat | undefined;
  /** How most of the sampled columns store dates. */
  #usualFormat: TimestampFormat = "iso8601";
  /** Each column of any type that a sample has seen or looked for, as "table.column". */
  readonly #known = new Set<string>();
  readonly #scans = new Map<string, ScanState>();
  /** The format that the adapter last wrote to each column, which a scan may have missed. */
  readonly #written = new Map<string, string>();
  #byTable = new Map<string, DateColumn[]>();
  #refreshAtMs = 0;

  constructor(db: Database, option?: TimestampFormat) {
    this.#db = db;
    this.option = option;
  }

  of(table: string): readonly DateColumn[] {
    if (performance.now() >= this.#refreshAtMs) void this.refresh();
    return this.#byTable.get(table) ?? [];
  }

  /** Returns the format in which a date is written to a column. */
  formatFor(column: DateColumn | undefined): TimestampFormat {
    // A column's default has this format, whatever the application writes.
    const own = column?.formats.filter((format) => format !== CURRENT_TIMESTAMP) ?? [];
    if (own.length > 0 && !own.includes("ms")) return "iso8601";
    return own.length === 1 ? "unixepoch-ms" : (this.option ?? this.#usualFormat);
  }

  noteWrite(column: DateColumn): void {
    this.#written.set(keyOf(column), FORMAT_NAMES[this.formatFor(column)]);
  }

  /** Starts a sample if the column is new, as after a migration. */
  expect(table: string, name: string): void {
    if (this.#known.has(`${table}.${name}`)) return;
    this.#known.add(`${table}.${name}`);
    if (this.pending === null) this.hold(this.refresh());
  }

  /** Makes `work` pending. Nothing else may be. */
  hold(work: Promise<unknown>): void {
    const release = () => (this.pending = null);
    this.pending = work.then(release, release);
  }

  /** Returns the formats of all rows, or null if they are unknown. Starts a scan if one is due. */
  scanned(column: DateColumn): ColumnScan | null {
    const { result } = this.#scanOf(column);
    if (result === null) return null;
    const formats = result.formats.concat(column.formats, this.#written.get(keyOf(column)) ?? []);
    return { ...result, formats: [...new Set(formats)] };
  }

  /** Returns the column's first scan, or null if it has ended. */
  firstScan(column: DateColumn): Promise<void> | null {
    return this.#scanOf(column).first;
  }

  /** Runs a query outside any transaction. */
  read(sql: string, args: readonly unknown[] = []): Promise<Value[][]> {
    const statement = this.#db.prepare(sql).raw();
    return outsideScopes(() => statement.all(args as BindValue[])) as Promise<Value[][]>;
  }

  /** Takes a new sample. If that fails, the previous one stays. */
  async refresh(): Promise<void> {
    this.#refreshAtMs = performance.now() + REFRESH_MS;
    const columns = await outsideScopes(() => this.#sample()).catch(() => null);
    if (columns === null) return;
    this.#byTable = new Map();
    let lead = 0;
    for (const column of columns) {
      const { table, formats } = column;
      this.#byTable.set(table, [...(this.#byTable.get(table) ?? []), column]);
      lead += Number(formats.includes("ms")) - Number(formats.some((one) => one[0] === "T"));
    }
    this.#usualFormat = lead > 0 ? "unixepoch-ms" : "iso8601";
  }

  async #sample(): Promise<DateColumn[]> {
    const db = this.#db.with({ integers: "auto", deadlineMs: DEADLINE_MS });
    const all = await db.prepare(ALL_COLUMNS).raw().all();
    const found = ((await db.prepare(COLUMNS).raw().all()) as Found[]).map(toColumn);
    const columns: DateColumn[] = [];
    for (let from = 0; from < found.length; from += SAMPLES_PER_BATCH) {
      const some = found.slice(from, from + SAMPLES_PER_BATCH);
      const results = await db.transaction(
        (tx) => tx.batch(some.map((column) => ({ sql: sampleOf(column) }))),
        { readOnly: true },
      );
      for (const [at, column] of some.entries())
        columns.push({ ...column, formats: results[at]?.rows.flatMap(Object.values) ?? [] });
    }
    for (const names of all) this.#known.add(foldCase(names.join(".")));
    return columns;
  }

  #scanOf(column: DateColumn): ScanState {
    const key = keyOf(column);
    const state = this.#scans.get(key) ?? { result: null, dueAtMs: 0, first: null };
    const startMs = performance.now();
    if (startMs < state.dueAtMs) return state;
    state.dueAtMs = Infinity;
    const scan = async () => {
      state.result = await this.#scan(column).catch(() => null);
      const pauseMs = state.result ? (performance.now() - startMs) * SCAN_PAUSE_FACTOR : 0;
      state.dueAtMs = performance.now() + Math.max(REFRESH_MS, pauseMs);
      state.first = null;
    };
    const ended = scan();
    if (!this.#scans.has(key)) state.first = ended;
    this.#scans.set(key, state);
    return state;
  }

  async #scan({ table, name, hasRowid }: DateColumn): Promise<ColumnScan> {
    const page = hasRowid ? `WHERE _rowid_ > ? ORDER BY 1 LIMIT ${SCAN_ROWS_PER_QUERY}` : "";
    const sql = `SELECT count(*), max(id), group_concat(DISTINCT ${formatOf("value")}) FROM (
      SELECT ${hasRowid ? "_rowid_" : 0} AS id, ${quoteName(name)} AS value
      FROM ${quoteName(table)} ${page})`;
    const formats: string[] = [];
    for (let [rows, after]: [number, unknown] = [0, -Number.MAX_VALUE]; ; ) {
      const [[count, last, found] = []] = await this.read(sql, hasRowid ? [after] : []);
      if (typeof found === "string") formats.push(...found.split(","));
      [rows, after] = [rows + Number(count), last];
      if (!hasRowid || Number(count) < SCAN_ROWS_PER_QUERY)
        return { formats: [...new Set(formats)], isLarge: rows > LARGE_ROWS };
    }
  }
}

const keyOf = ({ table, name }: DateColumn) => `${table}.${name}`;

function toColumn([table, name, position, withoutRowid, inIndex, isUnique]: Found): DateColumn {
  return {
    table: foldCase(table),
    name: foldCase(name),
    position,
    hasRowid: withoutRowid === 0,
    index: inIndex === null ? "none" : inIndex === 0 ? "first" : "later",
    isKey: isUnique === 1,
    formats: [],
  };
}

/** SQL for "ms", IRREGULAR, or the character after the day and the length of a text in UTC. */
function formatOf(value: string): string {
  return `CASE WHEN ${value} IS NULL THEN NULL WHEN typeof(${value}) != 'text' THEN 'ms'
    WHEN length(${value}) != 10 AND (${value} NOT GLOB '????-??-??[T ]??:??:??*'
      OR substr(${value}, 20) GLOB '*[+-]*' AND ${value} NOT GLOB '*+00:00') THEN '${IRREGULAR}'
    ELSE substr(${value}, 11, 1) || length(${value}) END`;
}

/** Reads both ends of the table and of the column's index. Numbers sort before any text. */
export function sampleOf({ table, name, hasRowid, index }: DateColumn): string {
  const column = quoteName(name);
  const from = `SELECT ${column} AS value FROM ${quoteName(table)}`;
  const orders = [
    ...(hasRowid ? ["ORDER BY _rowid_", "ORDER BY _rowid_ DESC"] : [""]),
    ...(index === "first"
      ? ["", "DESC"].map((end) => `WHERE ${column} NOT NULL ORDER BY 1 ${end}`)
      : []),
  ];
  const rows = orders.map((order) => `SELECT * FROM (${from} ${order} LIMIT ${SAMPLE_ROWS})`);
  return `SELECT DISTINCT ${formatOf("value")} AS format
    FROM (${rows.join(" UNION ALL ")}) WHERE value NOT NULL`;
}
