/**
 * Detects commits to a database in WAL mode, without taking the locks that `PRAGMA data_version`
 * needs.
 * Every commit rewrites the header of the WAL index before it returns
 * (https://sqlite.org/walformat.html).
 */

import { closeSync, openSync, readSync } from "node:fs";

const HEADER_BYTES = 48;

export class CommitWatch {
  #file: number;
  readonly #found = Buffer.alloc(HEADER_BYTES);
  readonly #known = Buffer.alloc(HEADER_BYTES);

  /** A connection must have read from the database, so that the WAL index exists. */
  constructor(path: string) {
    this.#file = openSync(`${path}-shm`, "r");
  }

  /** Whether the database may have changed since the last call. */
  hasChanged(): boolean {
    const isRead = readSync(this.#file, this.#found, 0, HEADER_BYTES, 0) === HEADER_BYTES;
    if (isRead && this.#found.equals(this.#known)) return false;
    this.#known.set(this.#found);
    return true;
  }

  /**
   * Close the connection first, because this releases all of this process's locks on the WAL index.
   */
  close(): void {
    if (this.#file >= 0) closeSync(this.#file);
    this.#file = -1;
  }
}
