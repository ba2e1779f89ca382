/**
 * Reads stored dates for the statements of one connection or transaction. No result is reused
 * unless the log index proves that nothing has been written since.
 */

import { routeOf } from "../../../model/statement-route.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { BindValue, Value } from "../../../model/value.ts";
import { type DateColumn, type DateColumns, formatOf } from "./date-columns.ts";

/** The rows of a query, and the log index that they reflect, if they are committed. */
interface Rows {
  readonly rows: readonly Value[][];
  readonly index?: number;
}

type Read = (sql: string, args: readonly BindValue[]) => Promise<Rows>;

interface Scan {
  readonly formats: readonly string[];
  readonly index: number | undefined;
}

const ROWS_PER_QUERY = 50_000;

export class DateScans {
  readonly dates: DateColumns;
  /** A read that a write is waiting for. Later statements must wait too, to stay in order. */
  pending: Promise<unknown> | null = null;
  /** The last scan of each column's committed rows. */
  #scans = new Map<string, Scan>();
  #inTransaction: Read | null = null;
  #hasWritten = false;

  constructor(dates: DateColumns) {
    this.dates = dates;
  }

  /** Returns the instance for a transaction, which uses `read` once it has written. */
  inTransaction(read: Read): DateScans {
    const scans = new DateScans(this.dates);
    scans.#scans = this.#scans;
    scans.#inTransaction = read;
    return scans;
  }

  /** Call this as each statement is sent. */
  note(sql: string): void {
    if (this.#inTransaction !== null) this.#hasWritten ||= routeOf(sql) !== "read";
  }

  /** Makes `work` pending. Nothing else may be. */
  hold(work: Promise<unknown>): void {
    const release = () => (this.pending = null);
    this.pending = work.then(release, release);
  }

  read(sql: string, args: readonly unknown[] = []): Promise<Rows> {
    const own = this.#hasWritten ? this.#inTransaction : null;
    return own?.(sql, args as BindValue[]) ?? this.dates.read(sql, args);
  }

  /**
   * Returns the formats of all rows.
   * @param isTypeEnough allows one format of text to stand for all
   */
  async formats(column: DateColumn, isTypeEnough: boolean): Promise<readonly string[]> {
    const [name, table] = [quoteName(column.name), quoteName(column.table)];
    // Numbers sort before any text, so the ends of an index show which types there are.
    const ends = ["min", "max"].map(
      (end) => `(SELECT ${formatOf("value")} FROM (SELECT ${end}(${name}) AS value FROM ${table}))`,
    );
    const { rows, index } = await this.read(`SELECT ${column.index === "first" ? ends : "NULL"}`);
    const [first, last] = rows[0] ?? [];
    if (typeof last === "string" && (last === "ms" || isTypeEnough))
      return [...new Set([`${first}`, last])];
    const key = `${table}.${name}`;
    const known = this.#scans.get(key);
    if (index !== undefined && known?.index === index) return known.formats;
    const formats = await this.#scan(column);
    if (index !== undefined) this.#scans.set(key, { formats, index });
    return formats;
  }

  async #scan({ table, name, hasRowid }: DateColumn): Promise<readonly string[]> {
    const page = hasRowid ? `WHERE _rowid_ > ? ORDER BY 1 LIMIT ${ROWS_PER_QUERY}` : "";
    const sql = `SELECT count(*), max(id), group_concat(DISTINCT ${formatOf("value")}) FROM (
      SELECT ${hasRowid ? "_rowid_" : 0} AS id, ${quoteName(name)} AS value
      FROM ${quoteName(table)} ${page})`;
    const formats: string[] = [];
    for (let after: unknown = -Number.MAX_VALUE; ; ) {
      const [count, last, found] = (await this.read(sql, hasRowid ? [after] : [])).rows[0] ?? [];
      if (typeof found === "string") formats.push(...found.split(","));
      after = last;
      if (!hasRowid || Number(count) < ROWS_PER_QUERY) return [...new Set(formats)].sort();
    }
  }
}
