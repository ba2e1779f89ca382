/**
 * Reads stored dates for the statements of one connection or transaction. A large column in one
 * format is scanned once, and afterwards only for new rows, or in the background.
 */

import { routeOf } from "../../../model/statement-route.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { BindValue, Value } from "../../../model/value.ts";
import { performance } from "../../../std/timers.ts";
import { type DateColumn, type DateColumns, keyOf, REFRESH_MS, sampleOf } from "./date-columns.ts";
import { distinctFormats, formatOf, IRREGULAR } from "./date-formats.ts";

/** The rows of a query, and the log index that they reflect, if they are committed. */
interface Rows {
  readonly rows: readonly Value[][];
  readonly index?: number;
}

type Read = (sql: string, args: readonly BindValue[]) => Promise<Rows>;

/** What a scan has found so far. */
interface Scan {
  readonly formats: readonly string[];
  readonly rows: number;
  /** The rowid after which it continues. */
  readonly last: BindValue;
  /** The log index at which it has read every row, if there is one. */
  readonly index?: number | undefined;
}

/** What is known about a column's committed rows. */
interface History {
  /** The last scan that has reached the end. */
  scan: Scan | null;
  hasOffsets: boolean;
  /** When the background reads the new rows, and when it reads all rows. */
  refreshAtMs: number;
  repeatAtMs: number;
}

const START: Scan = { formats: [], rows: 0, last: -Number.MAX_VALUE };
const ROWS_PER_QUERY = 50_000;
/** A table up to this size is scanned whenever a statement needs its formats. */
const SMALL_ROWS = 5_000;
/** The time until a scan is repeated, as a multiple of its duration. */
const PAUSE_FACTOR = 100;

export class DateScans {
  readonly dates: DateColumns;
  /** A read that a write is waiting for. Later statements must wait too, to stay in order. */
  pending: Promise<unknown> | null = null;
  #histories = new Map<string, History>();
  #inTransaction: Read | null = null;
  #hasWritten = false;

  constructor(dates: DateColumns) {
    this.dates = dates;
  }

  /** Returns the instance for a transaction, which uses `read` once it has written. */
  inTransaction(read: Read): DateScans {
    const scans = new DateScans(this.dates);
    scans.#histories = this.#histories;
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

  /** Call this as a date is written, which may add a format to any row. */
  noteFormat(column: DateColumn, format: string): void {
    const history = this.#historyOf(column);
    if (history.scan === null) return;
    const formats = distinctFormats([...history.scan.formats, format]);
    if (`${formats}` !== `${history.scan.formats}`)
      history.scan = { ...history.scan, formats, index: undefined };
  }

  /**
   * Whether the column is known to have text that no seek finds. Starts a scan if one is due, and
   * makes the first query of the first scan pending.
   */
  hasOffsets(column: DateColumn): boolean {
    if (column.index === "first" && `${column.formats}` === "ms") return false;
    const history = this.#historyOf(column);
    if (history.refreshAtMs === 0)
      this.dates.hold(new Promise<void>((resolve) => void this.#refresh(column, resolve)));
    else if (performance.now() >= history.refreshAtMs) void this.#refresh(column);
    return history.hasOffsets || column.formats.includes(IRREGULAR);
  }

  /** Returns the one format that is worth assuming for an indexed column, or null. */
  likelyFormat(column: DateColumn): string | null {
    const found =
      column.formats.length > 0 ? column.formats : this.#historyOf(column).scan?.formats;
    const [format = this.dates.formatFor(column), other] = found ?? [];
    return column.index === "none" || other !== undefined || format === IRREGULAR ? null : format;
  }

  /** Whether the table is large, and no other format than this one is known in the column. */
  hasOnly(column: DateColumn, format: string): boolean {
    const { scan } = this.#historyOf(column);
    const formats = [...(scan?.formats ?? []), ...column.formats, format];
    return (scan?.rows ?? Infinity) > SMALL_ROWS && distinctFormats(formats).length === 1;
  }

  /**
   * Returns the formats of all rows. In a large column of one format, it can miss an update since
   * the last scan.
   * @param isTypeEnough allows one format of text to stand for all
   */
  async formats(column: DateColumn, isTypeEnough: boolean): Promise<readonly string[]> {
    const { rows, index } = await this.read(sampleOf(column));
    const sample = distinctFormats(rows.map(([format]) => `${format}`));
    // Numbers sort before any text, so the ends of an index show which types there are.
    if (column.index === "first" && (isTypeEnough || sample.every((one) => one === "ms")))
      return sample;
    const history = this.#historyOf(column);
    const known = history.scan ?? START;
    if (index !== undefined && known.index === index) return known.formats;
    const isReused =
      known.rows > SMALL_ROWS &&
      known.formats.length === 1 &&
      sample.length === 1 &&
      `${known.formats}` === `${distinctFormats([...known.formats, ...sample])}`;
    const startMs = performance.now();
    const scan = await scanned(column, isReused ? known : START, (...query) => this.read(...query));
    if (!this.#hasWritten) record(history, { ...scan, index }, isReused ? null : startMs);
    if (isReused && startMs >= history.refreshAtMs) void this.#refresh(column);
    return scan.formats;
  }

  /** Reads the new rows, or all rows if that is due. If that fails, the previous scan stays. */
  async #refresh(column: DateColumn, onProgress = () => {}): Promise<void> {
    const history = this.#historyOf(column);
    const startMs = performance.now();
    const from = (startMs < history.repeatAtMs && history.scan) || START;
    history.refreshAtMs = Infinity;
    const read: Read = (sql, args) => this.dates.read(sql, args);
    const scan = await scanned(column, from, read, ({ formats }) => {
      history.hasOffsets ||= formats.includes(IRREGULAR);
      onProgress();
    }).catch(() => null);
    if (scan !== null) record(history, scan, from === START ? startMs : null);
    history.refreshAtMs = scan === null ? dueAfter(startMs) : performance.now() + REFRESH_MS;
    onProgress();
  }

  #historyOf(column: DateColumn): History {
    const blank = { scan: null, hasOffsets: false, refreshAtMs: 0, repeatAtMs: 0 };
    const history = this.#histories.get(keyOf(column)) ?? blank;
    this.#histories.set(keyOf(column), history);
    return history;
  }
}

/** @param startMs when the scan began, or null if it has only continued an earlier one */
function record(history: History, scan: Scan, startMs: number | null): void {
  history.scan = scan;
  history.hasOffsets = scan.formats.includes(IRREGULAR);
  if (startMs !== null) history.repeatAtMs = dueAfter(startMs);
}

function dueAfter(startMs: number): number {
  return performance.now() + Math.max(REFRESH_MS, (performance.now() - startMs) * PAUSE_FACTOR);
}

/** Continues a scan to the end of the table. Without a rowid, there is no way to find new rows. */
async function scanned(
  { table, name, hasRowid }: DateColumn,
  from: Scan,
  read: Read,
  onPage: (scan: Scan) => void = () => {},
): Promise<Scan> {
  if (!hasRowid && from !== START) return from;
  const page = hasRowid ? `WHERE _rowid_ > ? ORDER BY 1 LIMIT ${ROWS_PER_QUERY}` : "";
  const sql = `SELECT count(*), max(id), group_concat(DISTINCT ${formatOf("value")}) FROM (
    SELECT ${hasRowid ? "_rowid_" : 0} AS id, ${quoteName(name)} AS value
    FROM ${quoteName(table)} ${page})`;
  for (let scan = from; ; onPage(scan)) {
    const [count, last, found] = (await read(sql, hasRowid ? [scan.last] : [])).rows[0] ?? [];
    const formats = distinctFormats([
      ...scan.formats,
      ...(typeof found === "string" ? found.split(",") : []),
    ]);
    scan = {
      formats,
      rows: scan.rows + Number(count),
      last: last ?? scan.last,
    };
    if (!hasRowid || Number(count) < ROWS_PER_QUERY) return scan;
  }
}
