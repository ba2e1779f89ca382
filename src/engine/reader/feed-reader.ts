/**
 * Reads one page of a database's change feed, in one snapshot (docs/decisions/changes.md#reading).
 *
 * A consumer that began with the rows gets them in the order of their keys, whenever it has reached
 * the end of the feed. Until a row has been sent, its changes are left out.
 */

import type { Database } from "better-sqlite3";
import { cursorLost, FEED_TABLE, type FeedStatus, notFollowed } from "../../model/changes.ts";
import { quoteName } from "../../model/tokenizer.ts";
import {
  FEED_FLAG,
  type FeedRow,
  type Heading,
  splitChanges,
  type TableHeading,
} from "../../wire/change-codec.ts";
import { type FeedSettings, FeedTables, NEW_FEED } from "../shared/changes/feed-tables.ts";
import {
  collateOf,
  describeFollowed,
  keyValues,
  listFollowed,
  packedKey,
  packedRow,
} from "../shared/changes/followed-table.ts";
import { decodeCursor, encodeCursor, type FeedCursor } from "./feed-cursor.ts";

/** A page ends after this much. Only a transaction that is larger by itself is split. */
const PAGE_BYTES = 512 * 1024;
/** Larger data is sent as several rows, because a row of a result has a limit. */
const PIECE_BYTES = 128 * 1024;

type StoredRecord = [
  position: number,
  mark: number,
  timeMs: number,
  began: number,
  heading: string,
  data: Buffer,
];

const RECORDS = `SELECT position, mark, time_ms, began, heading, data FROM main.${FEED_TABLE}
  WHERE position > ? ORDER BY position`;

export class FeedReader {
  readonly #database: Database;
  readonly #feed: FeedTables;
  #rows: FeedRow[] = [];

  constructor(database: Database) {
    this.#database = database;
    this.#feed = new FeedTables(database);
  }

  status(): FeedStatus {
    const settings = this.#feed.settings();
    const { followsAll, retentionMs, retentionBytes } = settings ?? NEW_FEED;
    const known = { followsAll, retentionMs, retentionBytes };
    if (settings === null) return { tables: [], ...known, bytes: 0, oldestMs: null, cursor: null };
    const tables = listFollowed(this.#database, settings).map(({ name }) => name);
    const cursor = encodeCursor({ ...this.#feed.tail(), pending: null, after: null });
    return { tables, ...known, ...this.#feed.size(), cursor };
  }

  /**
   * The last row always has a cursor. A transaction must be open.
   * @param given null to begin with the current rows
   * @throws BalsaError CURSOR_LOST, REFUSED or INVALID_ARGUMENT
   */
  page(given: string | null): FeedRow[] {
    const settings = this.#feed.settings();
    const known = given === null ? null : decodeCursor(given);
    if (settings === null) throw known === null ? notFollowed() : cursorLost("replaced");
    const rows: FeedRow[] = [];
    this.#rows = rows;
    try {
      const cursor = known === null ? this.#start(settings) : this.#check(known);
      if (this.#addChanges(cursor)) {
        this.#addTableRows(cursor);
        const isLast = (cursor.pending?.length ?? 0) === 0;
        this.#endBatch(cursor, this.#feed.tail().timeMs, isLast ? FEED_FLAG.isLast : 0);
      }
      return rows;
    } finally {
      this.#rows = [];
    }
  }

  #start(settings: FeedSettings): FeedCursor {
    const cursor: FeedCursor = { ...this.#feed.tail(), pending: [], after: null };
    for (const { name } of listFollowed(this.#database, settings)) {
      const any = this.#database.prepare(`SELECT 1 FROM main.${quoteName(name)} LIMIT 1`).get();
      const { heading } = describeFollowed(this.#database, name);
      this.#add(JSON.stringify({ ...heading, event: "reset", hasRows: any !== undefined }), null);
      if (any !== undefined) cursor.pending?.push(name);
    }
    return cursor;
  }

  #check(cursor: FeedCursor): FeedCursor {
    const found = this.#feed.from(cursor.position);
    if (found?.position === cursor.position && found.mark === cursor.mark) return cursor;
    throw cursorLost(cursor.position < this.#feed.anchor().position ? "expired" : "replaced");
  }

  /** @returns whether it has reached the end of the feed */
  #addChanges(cursor: FeedCursor): boolean {
    const start = cursor.position;
    const records: StoredRecord[] = [];
    let next: StoredRecord | undefined;
    for (const record of this.#feed.prepared<StoredRecord>(RECORDS).raw().iterate(start)) {
      const [last = start, , , began] = records.at(-1) ?? [];
      // This measures the page at the start of a transaction, and otherwise the transaction.
      const from = record[3] === began ? Math.max(began, start) : start;
      if (last - from >= PAGE_BYTES) {
        next = record;
        break;
      }
      records.push(record);
    }
    for (const [at, [position, mark, timeMs, began, heading, data]] of records.entries()) {
      this.#add(heading, this.#visiblePart(cursor, heading, data));
      cursor.position = position;
      cursor.mark = mark;
      const continues = (records[at + 1] ?? next)?.[3] === began;
      if (!continues) this.#endBatch(cursor, timeMs, 0);
      else if (at === records.length - 1) this.#endBatch(cursor, timeMs, FEED_FLAG.isPartial);
    }
    return next === undefined;
  }

  /** Leaves out the changes of rows that have not been sent, and notes the tables to send. */
  #visiblePart(cursor: FeedCursor, text: string, data: Buffer): Buffer {
    const { pending, after } = cursor;
    if (pending === null || (pending.length === 0 && !text.includes('"event"'))) return data;
    const heading: Heading = JSON.parse(text);
    const at = pending.findIndex((name) => name.toLowerCase() === heading.table.toLowerCase());
    if (heading.event === "reset" || heading.event === "drop") {
      if (at >= 0) pending.splice(at, 1);
      if (at === 0) cursor.after = null;
      if (heading.event === "reset" && heading.hasRows) pending.push(heading.table);
    }
    if (heading.event !== undefined || at < 0) return data;
    if (at > 0 || after === null) return data.subarray(0, 0);
    this.#feed.loadFunctions();
    const positions = heading.key.map((name) => heading.columns.indexOf(name));
    if (heading.isKeyNullable === true) positions.push(heading.columns.length);
    const values = positions.map((position) => `balsa_unpack(:row, ${position})`);
    const conditions = this.#conditionsAfter(heading, values, after);
    const isLater = this.#database.prepare(`SELECT 1 WHERE ${conditions.join(" OR ")}`);
    return Buffer.concat(
      [...splitChanges(data)].flatMap(([change, row]) =>
        isLater.get({ row, after }) ? [] : change,
      ),
    );
  }

  /**
   * Returns conditions that together select the keys after `:after`, in ascending order. Each of
   * them can use the primary key's index, also if the key contains NULL.
   */
  #conditionsAfter(heading: TableHeading, values: readonly string[], after: Buffer): string[] {
    const isNull = this.#feed.prepared<number>("SELECT balsa_unpack(?, ?) IS NULL").pluck();
    const compare = (at: number, operator: string) =>
      `${values[at]} ${collateOf(heading, at)} ${operator} balsa_unpack(:after, ${at})`;
    return values
      .map((value, at) => {
        const equal = values.slice(0, at).map((_, earlier) => compare(earlier, "IS"));
        const isGreater = isNull.get(after, at) ? `${value} IS NOT NULL` : compare(at, ">");
        return [...equal, isGreater].join(" AND ");
      })
      .reverse();
  }

  /** Adds the next rows of the pending tables, as inserts. */
  #addTableRows(cursor: FeedCursor): void {
    const { pending } = cursor;
    if (pending === null || pending.length === 0) return;
    this.#feed.loadFunctions();
    // A client can put any name into a cursor.
    const followed = listFollowed(this.#database, this.#feed.settings() ?? NEW_FEED);
    for (let bytes = 0; pending.length > 0 && bytes < PAGE_BYTES; ) {
      if (!followed.some(({ name }) => name === pending[0])) throw cursorLost("replaced");
      const { heading, changes, last } = this.#rowsAfter(pending[0] as string, cursor.after);
      const data = Buffer.concat(changes);
      this.#add(JSON.stringify(heading), data);
      bytes += data.length;
      cursor.after = last;
      if (last === null) pending.shift();
    }
  }

  /** `last` is the key of the last row, or null if the table has no more. */
  #rowsAfter(name: string, after: Buffer | null) {
    const table = describeFollowed(this.#database, name);
    const { heading, rowid } = table;
    const values = keyValues(table);
    const order = heading.key.map((_, at) => `${values[at]} ${collateOf(heading, at)}`);
    if (heading.isKeyNullable === true) order.push(quoteName(rowid ?? ""));
    const changes: Buffer[] = [];
    let bytes = 0;
    for (const where of after === null ? ["1"] : this.#conditionsAfter(heading, values, after)) {
      const select = this.#database.prepare<unknown[], [Buffer, Buffer]>(
        `SELECT balsa_pack(NULL, ${packedRow(table)}), ${packedKey(table)}
         FROM main.${quoteName(name)} WHERE ${where} ORDER BY ${order}`,
      );
      for (const [change, key] of select.raw().iterate({ after })) {
        changes.push(change);
        bytes += change.length;
        if (bytes >= PAGE_BYTES) return { heading, changes, last: key };
      }
    }
    return { heading, changes, last: null };
  }

  #add(heading: string, data: Buffer | null): void {
    if (data === null || data.length <= PIECE_BYTES)
      return void this.#rows.push([heading, data, null, 0, 0]);
    for (let at = 0; at < data.length; at += PIECE_BYTES)
      this.#rows.push([at === 0 ? heading : null, data.subarray(at, at + PIECE_BYTES), null, 0, 0]);
  }

  #endBatch(cursor: FeedCursor, timeMs: number, flags: number): void {
    if (this.#rows.length === 0) this.#rows.push([null, null, null, 0, 0]);
    const isCopying = (cursor.pending?.length ?? 0) > 0;
    const row = this.#rows.at(-1) as FeedRow;
    row[2] = encodeCursor(cursor);
    row[3] = timeMs;
    row[4] = isCopying ? flags | FEED_FLAG.isPartial : flags;
  }
}
