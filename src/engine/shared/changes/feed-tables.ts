/**
 * The tables in which a database's file stores its change feed (docs/decisions/changes.md). They
 * exist only while it follows something.
 *
 * A record's position is the number of bytes up to its end, and its mark is a checksum of all
 * records so far. The first record is the anchor: it has no content, and the feed begins after it.
 */

import { crc32 } from "node:zlib";
import type { Database, Statement } from "better-sqlite3";
import { FEED_TABLE } from "../../../model/changes.ts";
import { hooksBinary } from "../sqlite/hooks-binary.ts";
import { FEED_TABLES } from "../sqlite/own-tables.ts";

export interface FeedSettings {
  readonly followsAll: boolean;
  /** The lowercase names of the followed tables or, with `followsAll`, of the others. */
  readonly names: readonly string[];
  readonly retentionMs: number;
  readonly retentionBytes: number;
}

export const NEW_FEED: FeedSettings = {
  followsAll: false,
  names: [],
  retentionMs: 7 * 86_400_000,
  retentionBytes: 1024 ** 3,
};

export interface FeedPoint {
  readonly position: number;
  readonly mark: number;
  readonly timeMs: number;
}

export interface FeedSize {
  readonly bytes: number;
  readonly oldestMs: number | null;
}

/** What SQLite adds to a record. It counts toward the retention. */
const RECORD_BYTES = 32;

const SCHEMA = `
  CREATE TABLE balsa_feed(settings TEXT NOT NULL);
  CREATE TABLE ${FEED_TABLE}(
    position INTEGER PRIMARY KEY, mark INTEGER, time_ms INTEGER, began INTEGER, heading TEXT, data BLOB);
  CREATE TABLE balsa_touched(
    balsa_order INTEGER PRIMARY KEY, balsa_table INTEGER, balsa_key BLOB, balsa_old BLOB,
    UNIQUE (balsa_table, balsa_key))`;

const POINT = `SELECT position, mark, time_ms AS timeMs FROM main.${FEED_TABLE}`;
const TAIL = `${POINT} ORDER BY position DESC LIMIT 1`;
const APPEND = `INSERT INTO main.${FEED_TABLE} VALUES (?, ?, ?, ?, ?, ?)`;

export class FeedTables {
  readonly #database: Database;
  readonly #statements = new Map<string, Statement>();
  #hasFunctions = false;

  constructor(database: Database) {
    this.#database = database;
  }

  /** Returns a cached statement that reads integers as numbers. */
  prepared<R = unknown>(sql: string): Statement<unknown[], R> {
    if (!this.#statements.has(sql))
      this.#statements.set(sql, this.#database.prepare(sql).safeIntegers(false));
    return this.#statements.get(sql) as Statement<unknown[], R>;
  }

  /** Loads packed-values.c. @returns false if it was loaded already */
  loadFunctions(): boolean {
    if (this.#hasFunctions) return false;
    const database = this.#database;
    Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_packing_init"]);
    this.#hasFunctions = true;
    return true;
  }

  /** Returns null if the database has no feed. */
  settings(): FeedSettings | null {
    const exists = "SELECT 1 FROM temp.pragma_table_info('balsa_feed', 'main')";
    if (this.prepared(exists).get() === undefined) return null;
    const stored = this.prepared<string>("SELECT settings FROM main.balsa_feed").pluck().get();
    return { ...NEW_FEED, ...JSON.parse(stored ?? "{}") };
  }

  /** @param origin distinguishes the feed from earlier ones, whose cursors it must not accept */
  create(settings: FeedSettings, origin: string): void {
    this.#database.exec(SCHEMA);
    this.prepared("INSERT INTO main.balsa_feed VALUES (?)").run(JSON.stringify(settings));
    const anchor = `INSERT INTO main.${FEED_TABLE} (position, mark, time_ms) VALUES (0, ?, 0)`;
    this.prepared(anchor).run(crc32(origin));
  }

  configure(settings: FeedSettings): void {
    this.prepared("UPDATE main.balsa_feed SET settings = ?").run(JSON.stringify(settings));
  }

  drop(): void {
    for (const name of FEED_TABLES) this.#database.exec(`DROP TABLE main.${name}`);
  }

  anchor(): FeedPoint {
    return this.prepared<FeedPoint>(`${POINT} ORDER BY position LIMIT 1`).get() as FeedPoint;
  }

  tail(): FeedPoint {
    return this.prepared<FeedPoint>(TAIL).get() as FeedPoint;
  }

  /** Returns the first record at or after a position. */
  from(position: number): FeedPoint | undefined {
    const sql = `${POINT} WHERE position >= ? ORDER BY position LIMIT 1`;
    return this.prepared<FeedPoint>(sql).get(position);
  }

  size(): FeedSize {
    const { position } = this.anchor();
    const oldestMs = this.from(position + 1)?.timeMs ?? null;
    return { bytes: this.tail().position - position, oldestMs };
  }

  /**
   * @param began the position before the transaction's first record
   * @returns the new tail
   */
  append(tail: FeedPoint, began: number, nowMs: number, heading: string, data: Buffer): FeedPoint {
    const position = tail.position + RECORD_BYTES + heading.length + data.length;
    const timeMs = Math.max(tail.timeMs, nowMs);
    const head = crc32(`${timeMs} ${began} ${heading}`, tail.mark);
    const mark = data.length === 0 ? head : crc32(data, head);
    this.prepared(APPEND).run(position, mark, timeMs, began, heading, data);
    return { position, mark, timeMs };
  }

  /** Returns the size of the records that are newer than a time. */
  bytesAfter(timeMs: number): number {
    const tail = this.tail().position;
    // Times never decrease, so this is a binary search for the last record up to that time.
    let [older, newer] = [this.anchor().position, tail + 1];
    while (newer - older > 1) {
      const middle = Math.floor((older + newer) / 2);
      const found = this.from(middle) as FeedPoint;
      if (found.timeMs <= timeMs) older = found.position;
      else newer = middle;
    }
    return tail - older;
  }

  /** Deletes the records up to this time, and as many as it takes to keep at most `bytesMax`. */
  expire(untilMs: number, bytesMax: number): void {
    const kept = Math.min(bytesMax, this.bytesAfter(untilMs));
    const anchor = (this.from(this.tail().position - kept) as FeedPoint).position;
    this.prepared(`DELETE FROM main.${FEED_TABLE} WHERE position < ?`).run(anchor);
    const erase = `UPDATE main.${FEED_TABLE} SET heading = NULL, data = NULL WHERE position = ?`;
    this.prepared(erase).run(anchor);
  }
}
