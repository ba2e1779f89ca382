/**
 * Reads the raw pages of a database while its writer runs, since better-sqlite3 lacks
 * `sqlite_dbpage`. The formats are those of https://sqlite.org/fileformat2.html#the_write_ahead_log
 * and https://sqlite.org/walformat.html.
 */

import { closeSync, fstatSync, openSync, readSync, realpathSync, statSync } from "node:fs";
import type { Database } from "better-sqlite3";
import { openDatabaseFile } from "../shared/sqlite/database-file.ts";
import { hasChecksums, hasLostEnd, verifyPages } from "../shared/sqlite/page-checksums.ts";

const PAGE_COUNT_OFFSET = 28;
const WAL_HEADER_BYTES = 32;
const FRAME_HEADER_BYTES = 24;
/** The WAL index begins with two copies of this header, and the number of checkpointed frames. */
const INDEX_HEADER_BYTES = 48;
const INDEX_READS_MAX = 10_000;

/** The pages of a database as of one commit. Page numbers start at 0. */
export interface PageSnapshot {
  readonly pageCount: number;
  /** Includes every page that has changed since the file was pinned, in no order. */
  readonly recent: Iterable<number>;
  /** Fills `target` with consecutive pages. @throws SqliteError if one fails its checksum */
  read(first: number, target: Buffer): void;
}

/**
 * A database file with an open read transaction. SQLite neither checkpoints nor overwrites any
 * later commit until it is closed, so the WAL lists all pages that have changed, and grows.
 *
 * The process must not have another connection to the file, because `close` would drop its locks.
 */
export class PinnedFile {
  readonly pageBytes: number;
  readonly #connection: Database;
  readonly #file: number;
  readonly #wal: number;
  readonly #index: number;

  constructor(path: string) {
    this.#file = openSync(path, "r");
    this.#connection = openDatabaseFile(path, { readonly: true });
    this.#connection.exec("BEGIN; PRAGMA schema_version");
    this.pageBytes = Number(this.#connection.pragma("page_size", { simple: true }));
    this.#wal = openSync(`${path}-wal`, "r");
    this.#index = openSync(`${path}-shm`, "r");
  }

  /** Whether the database at this path still consists of the pinned files. */
  isAt(path: string): boolean {
    return Object.entries({ "": this.#file, "-wal": this.#wal, "-shm": this.#index }).every(
      ([suffix, file]) =>
        statSync(path + suffix, { bigint: true, throwIfNoEntry: false })?.ino ===
        fstatSync(file, { bigint: true }).ino,
    );
  }

  /** Returns the latest commit, which stays readable until `close`. */
  snapshot(): PageSnapshot {
    const { pageBytes } = this;
    const inWal = this.#pagesInWal();
    const path = hasChecksums(this.#connection) ? realpathSync(this.#connection.name) : null;
    const fileBytes = fstatSync(this.#file).size;
    // A free page behind the end of the file may never have been written.
    const stored = hasLostEnd(this.#connection)
      ? Number.MAX_SAFE_INTEGER
      : Math.ceil(fileBytes / pageBytes);
    const read = (first: number, target: Buffer) => {
      readPadded(this.#file, target, first * pageBytes);
      for (let at = 0; at < target.length; at += pageBytes) {
        const position = inWal.get(first + at / pageBytes);
        if (position === undefined) continue;
        if (readSync(this.#wal, target, at, pageBytes, position) < pageBytes)
          throw new Error("the WAL is truncated");
      }
      if (path !== null) verifyPages(path, target, pageBytes, first + 1, stored);
    };
    const header = Buffer.alloc(pageBytes);
    read(0, header);
    return { pageCount: header.readUInt32BE(PAGE_COUNT_OFFSET), recent: inWal.keys(), read };
  }

  close(): void {
    this.#connection.close();
    for (const file of [this.#file, this.#wal, this.#index]) closeSync(file);
  }

  /** Returns the position in the WAL of each committed page that the database file may lack. */
  #pagesInWal(): Map<number, number> {
    const { checkpointed, committed, salt } = this.#readIndex();
    const positions = new Map<number, number>();
    const header = Buffer.alloc(FRAME_HEADER_BYTES);
    for (let frame = checkpointed; frame < committed; frame += 1) {
      const position = WAL_HEADER_BYTES + frame * (FRAME_HEADER_BYTES + this.pageBytes);
      readPadded(this.#wal, header, position);
      if (!header.subarray(8, 16).equals(salt)) throw new Error("the WAL does not match its index");
      positions.set(header.readUInt32BE(0) - 1, position + FRAME_HEADER_BYTES);
    }
    return positions;
  }

  /** The writer changes the index without a lock, so a read counts only if it can be repeated. */
  #readIndex() {
    let before = Buffer.alloc(0);
    for (let attempt = 0; attempt < INDEX_READS_MAX; attempt += 1) {
      // The index has the host's byte order.
      const words = new Uint32Array((2 * INDEX_HEADER_BYTES) / 4 + 1);
      const bytes = Buffer.from(words.buffer);
      readPadded(this.#index, bytes, 0);
      const header = bytes.subarray(0, INDEX_HEADER_BYTES);
      if (bytes.equals(before) && header.equals(bytes.subarray(INDEX_HEADER_BYTES, -4))) {
        const salt = header.subarray(32, 40);
        return { committed: words[4] ?? 0, checkpointed: words.at(-1) ?? 0, salt };
      }
      before = bytes;
    }
    throw new Error("the index of the WAL keeps changing");
  }
}

/** Fills `target` from a file, and with zeros beyond its end. */
export function readPadded(file: number, target: Buffer, position: number): void {
  let filled = 0;
  for (let count = -1; count !== 0 && filled < target.length; filled += count)
    count = readSync(file, target, filled, target.length - filled, position + filled);
  target.fill(0, filled);
}
