/** The totals of each statement in each database, for the last hour and in bounded memory. */

import {
  addTotals,
  costOf,
  emptyRow,
  type StatementRow,
  sumByText,
} from "../../wire/statement-totals.ts";

/** The oldest period is dropped when a new one begins, so the totals cover 45 to 60 minutes. */
const PERIOD_MS = 15 * 60_000;
const PERIODS = 4;
/** The approximate memory of one period, and of a row without its text. */
const PERIOD_BYTES_MAX = 4 * 1024 * 1024;
const ROW_BYTES = 300;
/** The database of a row that adds up evicted rows. */
const OTHERS = "";

class Period {
  readonly startMs: number;
  /** By text, and then by database. */
  readonly rows = new Map<string, Map<string, StatementRow>>();
  /** Whether statements have been dropped, and whether the rows of databases have been merged. */
  hasDropped = false;
  hasMerged = false;
  #bytes = 0;

  constructor(startMs: number) {
    this.startMs = startMs;
  }

  rowOf(text: string, database: string): StatementRow {
    const row = this.rows.get(text)?.get(database);
    if (row !== undefined) return row;
    if (this.#bytes > PERIOD_BYTES_MAX) this.#evict();
    return this.#insert(emptyRow(text, database));
  }

  #insert(row: StatementRow): StatementRow {
    const byDatabase = this.rows.get(row.text) ?? new Map<string, StatementRow>();
    this.#bytes += ROW_BYTES + (byDatabase.size === 0 ? row.text.length : 0);
    this.rows.set(row.text, byDatabase.set(row.database, row));
    return row;
  }

  /**
   * Keeps the costliest statements in a quarter of the memory, and their costliest databases in
   * another. The other databases of a statement become one row, so its total stays exact.
   */
  #evict(): void {
    const statements = [...this.rows.values()].map((byDatabase) => {
      const rows = [...byDatabase.values()];
      return { rows, cost: rows.reduce((sum, row) => sum + costOf(row), 0) };
    });
    this.rows.clear();
    this.#bytes = 0;
    const kept: StatementRow[] = [];
    let textBytes = 0;
    for (const { rows } of statements.sort((one, other) => other.cost - one.cost)) {
      textBytes += ROW_BYTES + (rows[0] as StatementRow).text.length;
      if (textBytes <= PERIOD_BYTES_MAX / 4) kept.push(...rows);
      else this.hasDropped = true;
    }
    for (const row of kept.sort((one, other) => costOf(other) - costOf(one))) {
      const hasRoom = this.#bytes < PERIOD_BYTES_MAX / 2;
      this.hasMerged ||= !hasRoom;
      const database = hasRoom ? row.database : OTHERS;
      const known = this.rows.get(row.text)?.get(database);
      addTotals(known ?? this.#insert(emptyRow(row.text, database)), row);
    }
  }
}

export class StatementTable {
  /** The earlier periods, oldest first. */
  #past: Period[] = [];
  #current: Period;

  /** All times are from a monotonic clock. */
  constructor(nowMs: number) {
    this.#current = new Period(nowMs);
  }

  /** Returns the row to add to, which is valid until the next call. */
  rowOf(text: string, database: string, nowMs: number): StatementRow {
    this.#advance(nowMs);
    return this.#current.rowOf(text, database);
  }

  /**
   * Adds up the rows of one database, or of all, and returns them with the start of the time that
   * they cover. Each names the database in which it has cost most.
   */
  list(database: string | undefined, nowMs: number) {
    this.#advance(nowMs);
    const periods = [...this.#past, this.#current];
    const all = periods.flatMap(({ rows }) => [...rows.values()]);
    const rows = all.flatMap((byDatabase) =>
      database === undefined ? [...byDatabase.values()] : (byDatabase.get(database) ?? []),
    );
    const isIncomplete = periods.some(
      ({ hasDropped, hasMerged }) => hasDropped || (hasMerged && database !== undefined),
    );
    return { rows: sumByText(rows), sinceMs: (periods[0] as Period).startMs, isIncomplete };
  }

  has(text: string): boolean {
    return [this.#current, ...this.#past].some(({ rows }) => rows.has(text));
  }

  #advance(nowMs: number): void {
    const { startMs } = this.#current;
    if (nowMs - startMs < PERIOD_MS) return;
    const passed = Math.floor((nowMs - startMs) / PERIOD_MS);
    for (let at = Math.max(1, passed - PERIODS + 1); at <= passed; at += 1) {
      this.#past = [...this.#past, this.#current].slice(1 - PERIODS);
      this.#current = new Period(startMs + at * PERIOD_MS);
    }
  }
}
