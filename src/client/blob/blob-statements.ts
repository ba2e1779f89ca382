/** The statements that read and write the blob tables (docs/decisions/writes.md#blobs). */

/** Time without progress after which an upload is abandoned. */
const UPLOAD_SECONDS = 3_600;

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
