/**
 * Loads hooks.c into a connection that executes writes, and wraps its functions. See
 * docs/decisions/execution.md#hooks.
 */

import { randomInt } from "node:crypto";
import type { Database, Statement } from "better-sqlite3";
import { hooksBinary } from "./hooks-binary.ts";

/** The events that hooks.c reports. */
export const EVENT = {
  /** SQLite has asked for the current time. */
  readClock: 1,
  /**
   * A row with the rowid 2^63 − 1 was written, or one near it in sqlite_sequence, even if it is
   * gone again.
   */
  wroteLargestRowid: 2,
} as const;

export class Hooks {
  /** Identifies the connection to another thread that interrupts it. */
  readonly handle: bigint;
  readonly #key = randomInt(1, 2 ** 48);
  readonly #fix: Statement<[number, number, number], number>;
  /** These two run for every request. Their parameters are bound once, which halves their cost. */
  readonly #release: Statement<[], number>;
  readonly #take: Statement<[], number>;
  readonly #setRowid: Statement<[number, bigint]>;
  #refuseLocalTime: Statement<[number, number]> | null = null;
  #events = 0;
  #clockReads = 0;

  /**
   * Call this after loading other extensions, which could replace the hooks.
   * @throws if the binary cannot be loaded
   */
  constructor(database: Database, binary = hooksBinary()) {
    database.loadExtension(binary);
    const key = this.#key;
    const take = (more: string) =>
      database
        .prepare<unknown[], number>(`SELECT balsa_take_events(?)${more}`)
        .pluck(true)
        .safeIntegers(false);
    this.#fix = take(", balsa_set_clock(?, ?)");
    this.#release = take(", balsa_set_clock(?, NULL)").bind(key, key);
    this.#take = take("").bind(key);
    this.#setRowid = database.prepare("SELECT balsa_set_rowid(?, ?)");
    this.setClock(null);
    const handle = database.prepare<[number], bigint>("SELECT balsa_handle(?)");
    this.handle = handle.pluck(true).safeIntegers(true).get(this.#key) ?? 0n;
  }

  /** A number that grows whenever `collect` finds that SQLite has asked for the time. */
  get clockReads(): number {
    return this.#clockReads;
  }

  /**
   * Fixes the time, in milliseconds since 1970, and makes UTC the local time zone. This affects all
   * connections of the thread, so pass null before returning to other code. It also collects the
   * events.
   */
  setClock(nowMs: number | null): void {
    this.#add(nowMs === null ? this.#release.get() : this.#fix.get(this.#key, this.#key, nowMs));
  }

  /** Makes `'localtime'` and `'utc'` fail on all connections of the thread, or work again. */
  refuseLocalTime(isRefused: boolean): void {
    this.#refuseLocalTime ??= this.#take.database.prepare("SELECT balsa_refuse_local_time(?, ?)");
    this.#refuseLocalTime.get(this.#key, Number(isRefused));
  }

  /** Fetches the events from the extension. No statement may be running. */
  collect(): void {
    this.#add(this.#take.get());
  }

  #add(events = 0): void {
    this.#events |= events;
    if (events & EVENT.readClock) this.#clockReads += 1;
  }

  /** Returns whether an event has been collected since the last time that it was taken. */
  take(event: (typeof EVENT)[keyof typeof EVENT]): boolean {
    const hasHappened = (this.#events & event) !== 0;
    this.#events &= ~event;
    return hasHappened;
  }

  /**
   * Runs code in which ANALYZE reads only a part of each index. The caller must reload the schema
   * afterward, because SQLite does not load sqlite_stat4 while STAT4 is disabled.
   */
  withAnalysisLimit<T>(rows: number, run: () => T): T {
    const { database } = this.#setRowid;
    const useStat4 = database.prepare("SELECT balsa_use_stat4(?, ?)");
    try {
      useStat4.get(this.#key, 0);
      database.pragma(`analysis_limit = ${rows}`);
      return run();
    } finally {
      useStat4.get(this.#key, 1);
      database.pragma("analysis_limit = 0");
    }
  }

  /** Sets last_insert_rowid(). */
  setRowid(rowid: bigint): void {
    this.#setRowid.get(this.#key, rowid);
  }
}
