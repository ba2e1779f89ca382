/**
 * Reads one page of a database's change feed, in one snapshot (docs/decisions/changes.md#reading).
 *
 * A consumer that began with the rows gets them in the order of their keys, whenever it has reached
 * the end of the feed. Until a row has been sent, its changes are left out.
 */

import type { Database } from "better-sqlite3";
import { cursorLost, FEED_TABLE, type FeedStatus, notFollowed } from "../../model/changes.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import {
  type Heading,
  type PageItem,
  type PageRow,
  splitChanges,
  type TableHeading,
} from "../../wire/change-codec.ts";
import {
  type FeedPoint,
  type FeedSettings,
  FeedTables,
  NEW_FEED,
} from "../shared/changes/feed-tables.ts";
import {
  collateOf,
  describeFollowed,
  keyValues,
  listFollowed,
  packedKey,
  packedRow,
} from "../shared/changes/followed-table.ts";
import { decodeCursor, encodeCursor, type FeedCursor, suffixOf } from "./feed-cursor.ts";

/** A page ends after this much. Only a transaction that is larger by itself is split. */
const PAGE_BYTES = 512 * 1024;
/** A page is sent in pieces, because a row of a result has a limit. */
const PIECE_BYTES = 128 * 1024;

interface StoredRecord {
  readonly heading: string;
  readonly data: Buffer;
  readonly position: number;
  readonly mark: number;
  readonly time_ms: number;
  /** Whether its transaction has a further record. */
  readonly continues: 0 | 1;
}

const RECORDS = `SELECT heading, data, position, mark, time_ms, began IS (
    SELECT began FROM main.${FEED_TABLE} WHERE position > this.position ORDER BY position LIMIT 1
  ) AS continues
  FROM main.${FEED_TABLE} AS this WHERE position > :start AND position <= :end ORDER BY position`;
/** The items of those records, and whether any is an event. */
const ITEMS = `SELECT balsa_pack_all(heading, data,
    iif(continues AND position < :end, NULL, position || '-' || mark || :suffix),
    time_ms, position = :end AND continues), max(instr(heading, '"event":'))
  FROM (${RECORDS})`;
/** A page ends before the transaction that would overfill it, unless that is its first. */
const PAGE_END = `SELECT iif(began > :start, began, position) FROM main.${FEED_TABLE}
  WHERE position >= :start + ${PAGE_BYTES} ORDER BY position LIMIT 1`;

export class FeedReader {
  readonly #database: Database;
  readonly #feed: FeedTables;
  #items: PageItem[] = [];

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
   * A transaction must be open.
   * @param given null to begin with the current rows
   * @throws BalsaError CURSOR_LOST, REFUSED or INVALID_ARGUMENT
   */
  page(given: string | null): PageRow[] {
    const settings = this.#feed.settings();
    const known = given === null ? null : decodeCursor(given);
    if (settings === null) throw known === null ? notFollowed() : cursorLost("replaced");
    this.#feed.loadFunctions();
    this.#items = [];
    const cursor = known === null ? this.#start(settings) : this.#check(known);
    const tail = this.#feed.tail();
    const start = cursor.position;
    const end = this.#feed.prepared<number>(PAGE_END).pluck().get({ start }) ?? tail.position;
    const page = (known && this.#unfiltered(cursor, end)) ?? this.#filtered(cursor, end, tail);
    const isLast = end === tail.position && (cursor.pending?.length ?? 0) === 0;
    return Array.from({ length: Math.max(1, Math.ceil(page.length / PIECE_BYTES)) }, (_, at) => [
      page.subarray(at * PIECE_BYTES, (at + 1) * PIECE_BYTES),
      encodeCursor(cursor),
      Number(isLast),
    ]);
  }

  /** Lets SQLite build the page. Returns null if the consumer has rows to receive, or may have. */
  #unfiltered(cursor: FeedCursor, end: number): Buffer | null {
    const { position: start, pending } = cursor;
    if (pending !== null && pending.length > 0) return null;
    const select = this.#feed.prepared<[Buffer | null, number | null]>(ITEMS).raw();
    const [page, hasEvent] = select.get({ start, end, suffix: suffixOf(cursor) }) ?? [];
    if (hasEvent && pending !== null) return null;
    Object.assign(cursor, this.#feed.from(end));
    return page ?? Buffer.alloc(0);
  }

  #filtered(cursor: FeedCursor, end: number, tail: FeedPoint): Buffer {
    const records = this.#feed.prepared<StoredRecord>(RECORDS).all({ start: cursor.position, end });
    for (const { heading, data, position, mark, time_ms, continues } of records) {
      this.#add(heading, this.#visiblePart(cursor, heading, data));
      Object.assign(cursor, { position, mark });
      if (!continues || position === end) this.#endBatch(cursor, time_ms, continues);
    }
    if (end === tail.position) {
      this.#addTableRows(cursor);
      this.#endBatch(cursor, tail.timeMs, 0);
    }
    const pack = "SELECT balsa_pack(?, ?, ?, CAST(? AS INTEGER), CAST(? AS INTEGER))";
    const select = this.#feed.prepared<Buffer>(pack).pluck();
    return Buffer.concat(this.#items.splice(0).map((item) => select.get(...item) as Buffer));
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

  /** Leaves out the changes of rows that have not been sent, and notes the tables to send. */
  #visiblePart(cursor: FeedCursor, text: string, data: Buffer): Buffer {
    const { pending, after } = cursor;
    if (pending === null || (pending.length === 0 && !text.includes('"event"'))) return data;
    const heading: Heading = JSON.parse(text);
    const at = pending.findIndex((name) => foldCase(name) === foldCase(heading.table));
    if (heading.event === "reset" || heading.event === "drop") {
      if (at >= 0) pending.splice(at, 1);
      if (at === 0) cursor.after = null;
      if (heading.event === "reset" && heading.hasRows) pending.push(heading.table);
    }
    if (heading.event !== undefined || at < 0) return data;
    if (at > 0 || after === null) return data.subarray(0, 0);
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
    this.#items.push([heading, data, null, 0, 0]);
  }

  #endBatch(cursor: FeedCursor, timeMs: number, continues: 0 | 1): void {
    const [heading = null, data = null] = this.#items.pop() ?? [];
    const isPartial = (cursor.pending?.length ?? 0) > 0 ? 1 : continues;
    this.#items.push([heading, data, encodeCursor(cursor), timeMs, isPartial]);
  }
}
