/**
 * Finds the date columns of a database. A sample of each decides how dates are written.
 */

import type { Database, QueryResult } from "../../../client/index.ts";
import { outsideScopes } from "../../../client/tracking/transaction-scope.ts";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import type { BindValue, Value } from "../../../model/value.ts";
import { performance } from "../../../std/timers.ts";
import {
  CURRENT_TIMESTAMP,
  distinctFormats,
  FORMAT_NAMES,
  formatOf,
  isWritable,
} from "./date-formats.ts";
import type { TimestampFormat } from "./values.ts";

export interface DateColumn {
  /** In lower case. */
  readonly table: string;
  readonly name: string;
  readonly position: number;
  readonly hasRowid: boolean;
  /** Whether the column is in an index, and if so, whether one begins with it. */
  readonly index: "none" | "first" | "later";
  /** The columns before this one in each index that has all rows. */
  readonly prefixes: readonly (readonly string[])[];
  /** The columns of each unique key that includes this one. */
  readonly keys: readonly (readonly string[])[];
  /** The table and the name of the column that its foreign key refers to. */
  readonly parent: readonly [string, string] | null;
  /** The formats in the sample, which omits views. See `formatOf`. */
  readonly formats: readonly string[];
}

/** The rows that are sampled at each end of a table. */
const SAMPLE_ROWS = 16;
const SAMPLES_PER_BATCH = 200;
export const REFRESH_MS = 10_000;
const DEADLINE_MS = 2_000;
/** Limits the total length of the statements that are remembered as unaffected. */
const UNAFFECTED_LENGTH_MAX = 1_000_000;

const IS_DATE = "upper(c.type) IN ('DATETIME', 'TIMESTAMP', 'DATE')";
/** Prisma's history has milliseconds in any database, and Balsa's tables are not models. */
const COLUMNS = `
  SELECT t.name, c.name, c.cid, t.wr, (
    SELECT min(k.seqno + i.partial) FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE k.name = c.name), (
    SELECT json_group_array(json((SELECT json_group_array(name) FROM pragma_index_info(i.name))))
    FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE i."unique" AND k.name = c.name), (
    SELECT json_array(f."table", coalesce(f."to",
      (SELECT p.name FROM pragma_table_info(f."table") p WHERE p.pk = f.seq + 1)))
    FROM pragma_foreign_key_list(t.name) f WHERE f."from" = c.name), (
    SELECT json_group_array(json((
      SELECT json_group_array(name) FROM pragma_index_info(i.name) WHERE seqno < k.seqno)))
    FROM pragma_index_list(t.name) i, pragma_index_info(i.name) k
    WHERE NOT i.partial AND k.name = c.name)
  FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table' AND t.name != '_prisma_migrations'
    AND t.name NOT GLOB 'db_*' AND ${IS_DATE}`;

const VIEWS = "SELECT name, sql FROM sqlite_schema WHERE type = 'view'";
/** A view has no rowid, and may use an index of its tables. */
const VIEW_COLUMNS = `SELECT ?1, c.name, c.cid, 1, 1, '[]', NULL, '[]', ${IS_DATE} FROM pragma_table_info(?1) c`;

const ALL_COLUMNS = `SELECT t.name, c.name, c.type LIKE '%text%' OR c.type LIKE '%char%',
    c.dflt_value IS NULL AND NOT c.pk
  FROM pragma_table_list t, pragma_table_info(t.name) c
  WHERE t.schema = 'main' AND t.type = 'table'`;

type Found = [string, string, number, number, number | null, string, string | null, string];

export class DateColumns {
  /** A sample or a scan that all statements must wait for, so that they stay in order, or null. */
  pending: Promise<unknown> | null = null;
  readonly #db: Database;
  /** The application's `timestampFormat`. */
  readonly option: TimestampFormat | undefined;
  /** What a sample has seen or looked for: "table.", and "table.column" for any type. */
  readonly #known = new Set<string>();
  #byTable = new Map<string, DateColumn[]>();
  /** The columns of any type, by "table.column". */
  #declared = new Map<string, { readonly isText: boolean; readonly defaultsToNull: boolean }>();
  #views = new Map<string, string>();
  /** The statements that use no date column under the current sample, and their total length. */
  #unaffected = { texts: new Set<string>(), length: 0 };
  #refreshAtMs = 0;
  /** The sample that `expect` has started, until it ends. */
  #expected: Promise<unknown> | null = null;

  constructor(db: Database, option?: TimestampFormat) {
    this.#db = db;
    this.option = option;
  }

  of(table: string): readonly DateColumn[] {
    if (performance.now() >= this.#refreshAtMs) void this.refresh();
    return this.#byTable.get(table) ?? [];
  }

  /** Returns the statement that has created a view. */
  viewOf(name: string): string | undefined {
    return this.#views.get(name);
  }

  isUnaffected(sql: string): boolean {
    return performance.now() < this.#refreshAtMs && this.#unaffected.texts.has(sql);
  }

  noteUnaffected(sql: string): void {
    this.#unaffected.texts.add(sql);
    this.#unaffected.length += sql.length;
    if (this.#unaffected.length > UNAFFECTED_LENGTH_MAX) this.#forgetUnaffected();
  }

  #forgetUnaffected(): void {
    this.#unaffected = { texts: new Set(), length: 0 };
  }

  has(table: string, name: string): boolean {
    return this.#known.has(`${table}.${name}`);
  }

  declared(table: string, name: string) {
    return this.#declared.get(`${table}.${name}`);
  }

  /** Follows foreign keys to the column whose stored values this one must repeat. */
  rootOf(column: DateColumn): DateColumn {
    const path = new Set([column]);
    for (const { parent } of path) {
      const next = parent && this.#byTable.get(parent[0])?.find(({ name }) => name === parent[1]);
      if (next) path.add(next);
    }
    return [...path].at(-1) ?? column;
  }

  /** Returns the format in which a date is written to a column. */
  formatFor(column: DateColumn): string {
    const root = this.rootOf(column);
    const [only = "", other] = root.formats;
    if (other === undefined && isWritable(only)) return only;
    const option = this.option && FORMAT_NAMES[this.option];
    const others = this.#byTable.get(root.table) ?? [];
    return formatIn([root]) ?? option ?? formatIn(others) ?? FORMAT_NAMES.iso8601;
  }

  /** Starts a sample if the table or its column is new, as after a migration. */
  expect(table: string, name = ""): void {
    if (this.#known.has(`${table}.${name}`)) return;
    this.#known.add(`${table}.${name}`);
    this.#expected ??= this.refresh().then(() => (this.#expected = null));
    this.hold(this.#expected);
  }

  /** Adds to the pending work. It must not fail. */
  hold(work: Promise<unknown>): void {
    const all: Promise<unknown> = Promise.all([this.pending, work]).then(() => {
      if (this.pending === all) this.pending = null;
    });
    this.pending = all;
  }

  /** Runs a query outside any transaction. */
  read(sql: string, args: readonly unknown[] = []): Promise<QueryResult<Value[]>> {
    const statement = this.#db.prepare(sql).raw();
    return outsideScopes(() => statement.query(args as BindValue[]));
  }

  /** Takes a new sample. If that fails, the previous one stays. */
  async refresh(): Promise<void> {
    this.#refreshAtMs = performance.now() + REFRESH_MS;
    const columns = await outsideScopes(() => this.#sample()).catch(() => null);
    if (columns === null) return;
    this.#forgetUnaffected();
    this.#byTable = new Map();
    for (const column of columns)
      this.#byTable.set(column.table, [...(this.#byTable.get(column.table) ?? []), column]);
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
        columns.push({
          ...column,
          formats: distinctFormats(results[at]?.rows.flatMap(Object.values) ?? []),
        });
    }
    // The query fails for a view whose table is gone.
    const ofView = (view: unknown) =>
      db
        .prepare(VIEW_COLUMNS)
        .raw()
        .all([`${view}`])
        .catch(() => []);
    const definitions = (await db.prepare(VIEWS).raw().all()) as [string, string][];
    const views = await Promise.all(definitions.map(([name]) => ofView(name)));
    this.#views = new Map(definitions.map(([name, sql]) => [foldCase(name), sql]));
    for (const row of views.flat() as Found[]) {
      const column = toColumn(row);
      if (row.at(-1) === 1) columns.push(column);
      this.#known.add(keyOf(column)).add(`${column.table}.`);
    }
    this.#declared = new Map();
    for (const [table, name, isText, defaultsToNull] of all) {
      const key = foldCase(`${table}.${name}`);
      this.#known.add(key).add(foldCase(`${table}.`));
      this.#declared.set(key, { isText: isText === 1, defaultsToNull: defaultsToNull === 1 });
    }
    return columns;
  }
}

export const keyOf = ({ table, name }: DateColumn) => `${table}.${name}`;

/** Returns "ms" or ISO text if the samples have that type, or null if they have both or neither. */
function formatIn(columns: readonly DateColumn[]): string | null {
  // A column's default has this format, whatever the application writes.
  const own = columns.flatMap(({ formats }) => formats).filter((one) => one !== CURRENT_TIMESTAMP);
  if (own.length === 0) return null;
  if (!own.includes("ms")) return FORMAT_NAMES.iso8601;
  return own.every((one) => one === "ms") ? "ms" : null;
}

function toColumn(found: Found): DateColumn {
  const [table, name, position, withoutRowid, inIndex, keys, parent, prefixes] = found;
  return {
    table: foldCase(table),
    name: foldCase(name),
    position,
    hasRowid: withoutRowid === 0,
    index: inIndex === null ? "none" : inIndex === 0 ? "first" : "later",
    prefixes: JSON.parse(foldCase(prefixes)),
    keys: JSON.parse(foldCase(keys)),
    parent: parent === null ? null : JSON.parse(foldCase(parent)),
    formats: [],
  };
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
