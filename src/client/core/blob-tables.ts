/**
 * The schema of the blob tables (docs/decisions/writes.md#blobs). The client creates them for any
 * write whose foreign key references them.
 */

import { BLOB_VIEW } from "../../model/blob-view.ts";
import { NO_BLOB_TABLES } from "../../model/databases.ts";

/** How long removed content is retained so that reads in progress can finish. */
export const KEPT_SECONDS = 60;

/**
 * Triggers maintain each content record's state, no matter which statement changes the rows:
 * `writing` until a row of db_blob references it, `stored` while it is referenced, then `removed`.
 * `keep_until` is in log time, and is NULL while the content is stored.
 *
 * UPDATE OR REPLACE does not fire delete triggers, so db_blob_renamed marks the content that a
 * rename displaces. After UPDATE OR IGNORE, a row still references that content, so DUE excludes
 * it.
 */
export const BLOB_TABLES = `
CREATE TABLE IF NOT EXISTS db_blob_content (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  state TEXT NOT NULL CHECK (state IN ('writing', 'stored', 'removed')),
  keep_until INTEGER
);
CREATE INDEX IF NOT EXISTS db_blob_content_due ON db_blob_content(keep_until) WHERE state <> 'stored';
CREATE TABLE IF NOT EXISTS db_blob_chunk (
  content INTEGER NOT NULL REFERENCES db_blob_content(id),
  part INTEGER NOT NULL,
  data BLOB NOT NULL,
  PRIMARY KEY (content, part)
);
CREATE TABLE IF NOT EXISTS db_blob (
  id INTEGER PRIMARY KEY AUTOINCREMENT,
  name TEXT NOT NULL UNIQUE,
  type TEXT,
  size INTEGER NOT NULL,
  sha256 TEXT NOT NULL,
  chunk_bytes INTEGER NOT NULL,
  written_at INTEGER NOT NULL,
  content INTEGER NOT NULL UNIQUE REFERENCES db_blob_content(id)
);
CREATE TRIGGER IF NOT EXISTS db_blob_inserted AFTER INSERT ON db_blob BEGIN
  UPDATE db_blob_content SET state = 'stored', keep_until = NULL WHERE id = new.content;
END;
CREATE TRIGGER IF NOT EXISTS db_blob_replaced AFTER UPDATE OF content ON db_blob
WHEN new.content <> old.content BEGIN
  UPDATE db_blob_content SET state = 'removed', keep_until = unixepoch() + ${KEPT_SECONDS} WHERE id = old.content;
  UPDATE db_blob_content SET state = 'stored', keep_until = NULL WHERE id = new.content;
END;
CREATE TRIGGER IF NOT EXISTS db_blob_deleted AFTER DELETE ON db_blob BEGIN
  UPDATE db_blob_content SET state = 'removed', keep_until = unixepoch() + ${KEPT_SECONDS} WHERE id = old.content;
END;
CREATE TRIGGER IF NOT EXISTS db_blob_renamed BEFORE UPDATE OF name ON db_blob BEGIN
  UPDATE db_blob_content SET state = 'removed', keep_until = unixepoch() + ${KEPT_SECONDS}
  WHERE id = (SELECT content FROM db_blob WHERE name = new.name AND id <> old.id);
END;
${BLOB_VIEW};
`;

/** Whether SQLite failed because a foreign key references the blob tables before they exist. */
export function isKeyWithoutTables(error: unknown): boolean {
  return error instanceof Error && error.message === NO_BLOB_TABLES;
}

/** Whether SQLite failed because the blob tables do not exist. */
export function isWithoutTables(error: unknown): boolean {
  return error instanceof Error && /^no such table: db_blob/.test(error.message);
}
