/** The change feed, as clients and nodes know it (docs/decisions/changes.md). */

import { BalsaError } from "./errors.ts";
import type { Row } from "./value.ts";

/** A row of a followed table that one statement has inserted, updated or deleted. */
export type RowChange<R = Row> = {
  readonly table: string;
  /** The columns that identify the row: the primary key, or else `rowid`. */
  readonly key: readonly string[];
} & (
  | { readonly operation: "insert"; readonly old: null; readonly new: R }
  | { readonly operation: "update"; readonly old: R; readonly new: R }
  | { readonly operation: "delete"; readonly old: R; readonly new: null }
);

/**
 * A change to a followed table as a whole.
 *
 * - `reset`: the table is new, newly followed or rebuilt, so its earlier rows no longer count.
 * - `addColumns`: every row has gained the values in `added`.
 * - `drop`: the table is gone, or no longer followed.
 */
export type TableEvent = { readonly table: string; readonly old?: never; readonly new?: never } & (
  | {
      readonly operation: "reset";
      readonly columns: readonly string[];
      readonly key: readonly string[];
      /** Whether the table had rows. They follow as inserts if the consumer began with the rows. */
      readonly hasRows: boolean;
    }
  | {
      readonly operation: "addColumns";
      readonly columns: readonly string[];
      readonly key: readonly string[];
      readonly added: Row;
    }
  | { readonly operation: "drop" }
);

/** An item of the change feed. */
export type Change<R = Row> = RowChange<R> | TableEvent;

/** One transaction of a change feed, or a part of a large one. */
export interface ChangeBatch<R = Row> {
  readonly changes: readonly Change<R>[];
  /** Pass it to `since` in order to continue after this batch. */
  readonly cursor: string;
  /**
   * Whether more of the same transaction follows, or more of a table's existing rows. Otherwise the
   * batches so far add up to the followed tables as they were after a commit.
   */
  readonly isPartial: boolean;
  /** When the last of these changes was made, in milliseconds since 1970. */
  readonly timeMs: number;
}

/** The settings and size of one database's change feed. */
export interface FeedStatus {
  /** The followed tables that exist. It is empty if the database has no feed. */
  readonly tables: readonly string[];
  /** Whether tables that are created later are followed too. */
  readonly followsAll: boolean;
  /** The size of the changes that have not expired. */
  readonly bytes: number;
  /** The time of the oldest of them, in milliseconds since 1970, or null if there is none. */
  readonly oldestMs: number | null;
  readonly retentionMs: number;
  readonly retentionBytes: number;
  /** The cursor after the last change, or null if the database has no feed. */
  readonly cursor: string | null;
}

/** The table that holds the feed. A live query's wait can name it. */
export const FEED_TABLE = "balsa_change";

/** Readers answer these two texts themselves. The parameter is a cursor, or NULL. */
export const READ_FEED = "SELECT * FROM balsa_changes(?)";
export const READ_FEED_STATUS = "SELECT balsa_changes_status()";

export const FEED_PRAGMAS = {
  follow: "follow_changes",
  unfollow: "unfollow_changes",
  retentionMs: "change_retention_ms",
  retentionBytes: "change_retention_bytes",
  /** Deletes the changes that are too old, or beyond the given number of bytes. */
  expire: "expire_changes",
} as const;

/** The argument of the first two pragmas that stands for every table. */
export const ALL_TABLES = "*";

const PRAGMA_NAMES: ReadonlySet<string> = new Set(Object.values(FEED_PRAGMAS));

export function isFeedPragma(name: string | undefined): boolean {
  return name !== undefined && PRAGMA_NAMES.has(name);
}

const LOST_CURSOR = {
  expired: "the changes after this cursor have expired",
  replaced:
    "this cursor is not part of the database's history, as after a rewind, a restore, " +
    "a replacing import, or a pause in following",
  dropped: "the database of this cursor has been dropped",
};

export function cursorLost(reason: keyof typeof LOST_CURSOR): BalsaError {
  const message = `${LOST_CURSOR[reason]}: discard your copy, and start over without a cursor`;
  return new BalsaError("CURSOR_LOST", message, { facts: { reason } });
}

export function notFollowed(): BalsaError {
  const message =
    "the database follows no table: call db.changes.follow(), or run balsa changes follow";
  return new BalsaError("REFUSED", message, { facts: { reason: "notFollowed" } });
}

/** A capture trigger raises this text, followed by its table's name. */
export const FEED_REFUSAL = "balsa: unforeseen key in ";

/** Returns the error for such a message from SQLite, or null for any other message. */
export function refusalOfCapture(message: string): BalsaError | null {
  if (!message.startsWith(FEED_REFUSAL)) return null;
  const table = message.slice(FEED_REFUSAL.length);
  const text =
    `the change feed cannot tell which rows of "${table}" REPLACE would delete, because a unique ` +
    "value is known only once the row is stored, as with a default in place of NULL, or a value " +
    "that depends on a new or random rowid: give the value explicitly, or use ON CONFLICT DO UPDATE";
  return new BalsaError("REFUSED", text, { facts: { table } });
}
