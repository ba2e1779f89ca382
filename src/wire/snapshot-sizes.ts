/**
 * Snapshot chunk and page sizes. They are separate from snapshot-codec.ts so that child processes
 * need not load the codecs.
 */

/**
 * The unit in which a snapshot is requested, verified and stored. The last chunk may be shorter.
 */
export const SNAPSHOT_CHUNK_BYTES: number = 1024 * 1024;
/** The unit in which data is compared and sent. It is independent of SQLite's page size. */
export const SNAPSHOT_PAGE_BYTES = 4096;
export const PAGE_HASH_BYTES = 8;
export const PAGES_IN_CHUNK: number = SNAPSHOT_CHUNK_BYTES / SNAPSHOT_PAGE_BYTES;
