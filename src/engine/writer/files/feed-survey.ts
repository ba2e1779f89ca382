/**
 * Keeps track of the change feeds of all databases, for the node's status, and finds those with
 * changes to expire (docs/decisions/changes.md#retention).
 */

import { existsSync } from "node:fs";
import { isStagingName } from "../../../model/databases.ts";
import type { FeedUsage } from "../../../ports/engine.ts";
import { type FeedSize, FeedTables } from "../../shared/changes/feed-tables.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { isSqliteError } from "../../shared/sqlite/engine-fault.ts";
import type { Catalog } from "../../shared/tables/catalog.ts";
import type { WriterConnection } from "../database/writer-connection.ts";

/** The number of closed files that one call to `advance` opens. */
const FILES_PER_CALL = 8;
const EXPIRIES_PER_CALL = 16;
/** Changes expire in portions of this part of the retention, so that it takes few writes. */
const SLACK = 1 / 10;
/** Only the disk limits changes that are this new, so that consumers get a large transaction. */
const GRACE_MS = 5 * 60_000;
/** The parts of a database's `maxBytes`, and of the disk space that it could use. */
const QUOTA_PART = 1 / 4;
const DISK_PART = 1 / 8;
const DISK_BYTES_MIN = 1024 * 1024;

interface Known extends FeedSize {
  readonly name: string;
  readonly retentionMs: number;
  readonly bytesMax: number;
  /** Whether `bytesMax` depends on `GRACE_MS`, and so falls over time. */
  readonly isOver: boolean;
}

interface SurveyedDatabases {
  pathOf(id: number): string;
  /** Whether the file is lent or quarantined. */
  isAway(id: number): boolean;
  ofOpen(id: number): WriterConnection | undefined;
}

export class FeedSurvey {
  readonly #catalog: Catalog;
  readonly #databases: SurveyedDatabases;
  readonly #unread: Set<number>;
  readonly #known = new Map<number, Known>();

  constructor(catalog: Catalog, databases: SurveyedDatabases) {
    this.#catalog = catalog;
    this.#databases = databases;
    this.#unread = new Set(catalog.ids());
  }

  /** Call this when a database may have a changed feed. */
  add(id: number): void {
    this.#unread.add(id);
  }

  /** Call it once a second. */
  advance(): void {
    let opened = 0;
    for (const id of this.#unread) {
      const open = this.#databases.ofOpen(id);
      if (open === undefined && opened >= FILES_PER_CALL) continue;
      const name = this.#catalog.byId(id)?.name;
      if (name !== undefined && this.#databases.isAway(id)) continue;
      this.#unread.delete(id);
      this.#known.delete(id);
      if (name === undefined || isStagingName(name)) continue;
      if (open === undefined) opened += 1;
      this.#read(id, name, open);
    }
    // This notices a dropped database, and a changed limit.
    const [first] = this.#known.keys();
    if (first !== undefined) this.#unread.add(first);
  }

  #read(id: number, name: string, open: WriterConnection | undefined): void {
    const read = (feed: FeedTables) => {
      const settings = feed.settings();
      if (settings === null) return;
      const size = feed.size();
      const quota = this.#catalog.limits.inEffect(name).maxBytes ?? Infinity;
      const limit = Math.min(settings.retentionBytes, QUOTA_PART * quota);
      const isOver = size.bytes > limit;
      const bytesMax = Math.min(
        isOver ? Math.max(limit, feed.bytesAfter(Date.now() - GRACE_MS) / (1 - SLACK)) : limit,
        Math.max(DISK_BYTES_MIN, DISK_PART * (open?.space.room().bytes ?? Infinity)),
      );
      this.#known.set(id, { ...size, name, retentionMs: settings.retentionMs, bytesMax, isOver });
    };
    try {
      if (open !== undefined) return read(open.requests.capture.feed);
      const path = this.#databases.pathOf(id);
      // Only a connection that may write removes its empty WAL, but it would checkpoint any other.
      const options = { readonly: existsSync(`${path}-wal`), timeout: 0 };
      withDatabaseFile(path, options, (file) => read(new FeedTables(file)));
    } catch (error) {
      // Other checks report a damaged file, and its next write adds it again.
      if (!isSqliteError(error)) throw error;
    }
  }

  /** Returns undefined if no database has a feed. */
  usage(nowMs: number): FeedUsage | undefined {
    if (this.#known.size === 0) return undefined;
    const due: [string, number][] = [];
    let [total, oldest] = [0, Infinity];
    for (const [id, { name, bytes, oldestMs, retentionMs, bytesMax, isOver }] of this.#known) {
      if (oldestMs === null) continue;
      if (isOver) this.#unread.add(id);
      total += bytes;
      oldest = Math.min(oldest, oldestMs);
      const isDue = bytes > bytesMax || nowMs - oldestMs > (1 + SLACK) * retentionMs;
      if (!isDue || due.length === EXPIRIES_PER_CALL) continue;
      // Reading it again moves it to the end, so a failing expiry does not hold up the others.
      this.#unread.add(id);
      if (this.#catalog.byId(id)?.name === name)
        due.push([name, Math.floor(bytes > bytesMax ? (1 - SLACK) * bytesMax : bytesMax)]);
    }
    return { bytes: total, oldestMs: oldest === Infinity ? null : oldest, due };
  }
}
