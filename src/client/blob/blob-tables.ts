/** The blob tables and the statements that read and write them (docs/decisions/writes.md#blobs). */

import { NO_BLOB_TABLES } from "../../model/databases.ts";

/** Time without progress after which an upload is abandoned. */
const UPLOAD_SECONDS = 3_600;
/** How long removed content is retained so that reads in progress can finish. */
export const KEPT_SECONDS = 60;

/**
 * Triggers maintain each content record's state, no matter which statement changes the rows:
 * `writing` until a row of db_blob references it, `stored` while it is referenced, then `removed`.
 * `keep_until` is in log time, and is NULL while the content is stored. The view is written so that
 * older versions of SQLite can read the schema.
 * Its query is stored as one line, because drizzle-kit exits if it finds a view with more.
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
CREATE VIEW IF NOT EXISTS db_blob_value AS
SELECT id, name, type, size, CASE WHEN size <= 6291456 THEN CAST(coalesce((\
SELECT group_concat(data, '') OVER (ORDER BY part ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) \
FROM db_blob_chunk AS k WHERE k.content = b.content LIMIT 1), '') AS BLOB) END AS data \
FROM db_blob AS b;
`;

// --- writing -------------------------------------------------------------------------------------

/**
 * The id is random, because a restore would rewind a counter while uploads and reads still use its
 * ids.
 */
export const BEGIN_CONTENT = `INSERT INTO db_blob_content(id, state, keep_until)
VALUES (1 + (random() & ${2 ** 52 - 1}), 'writing', unixepoch() + ${UPLOAD_SECONDS}) RETURNING id`;

/**
 * Extends the expiry time of the unfinished upload :content. Does nothing if the content was
 * removed.
 */
export const TOUCH_CONTENT = `UPDATE db_blob_content SET keep_until = unixepoch() + ${UPLOAD_SECONDS}
WHERE id = :content AND state = 'writing'`;

/** Inserts :data as chunk :part of :content. The statement is idempotent. */
export const PUT_CHUNK = `INSERT INTO db_blob_chunk(content, part, data)
SELECT id, :part, :data FROM db_blob_content WHERE id = :content AND state = 'writing'
ON CONFLICT DO NOTHING`;

/**
 * Makes a blob visible. Returns nothing if its content was removed, or has lost chunks in a
 * restore.
 */
export const PUBLISH = `INSERT INTO db_blob(name, type, size, sha256, chunk_bytes, written_at, content)
SELECT :name, :type, :size, :sha256, :chunkBytes, unixepoch(), id
FROM db_blob_content WHERE id = :content AND state = 'writing'
  AND (SELECT total(length(data)) FROM db_blob_chunk WHERE content = :content) >= :size
ON CONFLICT(name) DO UPDATE SET type = excluded.type, size = excluded.size, sha256 = excluded.sha256,
  chunk_bytes = excluded.chunk_bytes, written_at = excluded.written_at, content = excluded.content
RETURNING id`;

/** Discards :content unless it has been published. */
export const DISCARD = `UPDATE db_blob_content SET state = 'removed', keep_until = 0
WHERE id = :content AND state = 'writing'`;

// --- removing ------------------------------------------------------------------------------------

/**
 * Selects candidates for removal using the node's clock. The statements below make the final
 * decision using log time.
 */
export const DUE = `SELECT id FROM db_blob_content AS c
WHERE state <> 'stored' AND keep_until <= unixepoch() AND NOT EXISTS (SELECT 1 FROM db_blob WHERE content = c.id)
ORDER BY keep_until, id LIMIT 100`;

export const ABANDON = `UPDATE db_blob_content SET state = 'removed'
WHERE id = :content AND state = 'writing' AND keep_until <= unixepoch()`;

/** Deletes at most :chunks chunks of :content. */
export const REMOVE_CHUNKS = `DELETE FROM db_blob_chunk WHERE rowid IN (
  SELECT k.rowid FROM db_blob_content AS c, db_blob_chunk AS k
  WHERE c.id = :content AND c.state = 'removed' AND c.keep_until <= unixepoch() AND k.content = c.id
  ORDER BY k.part LIMIT :chunks)`;

export const REMOVE_CONTENT = `DELETE FROM db_blob_content
WHERE id = :content AND state = 'removed' AND keep_until <= unixepoch()
  AND NOT EXISTS (SELECT 1 FROM db_blob_chunk WHERE content = :content)`;

// --- reading -------------------------------------------------------------------------------------

export const BLOB_COLUMNS =
  "id, name, type, size, sha256, chunk_bytes AS chunkBytes, written_at AS writtenAt, content";

/** Parameters: content, first part, last part. */
export const CHUNKS = `SELECT part, data FROM db_blob_chunk
WHERE content = ? AND part BETWEEN ? AND ? ORDER BY part`;

/** Whether SQLite failed because a foreign key references the blob tables before they exist. */
export function isKeyWithoutTables(error: unknown): boolean {
  return error instanceof Error && error.message === NO_BLOB_TABLES;
}

/** Whether SQLite failed because the blob tables do not exist. */
export function isWithoutTables(error: unknown): boolean {
  return error instanceof Error && /^no such table: db_blob/.test(error.message);
}
