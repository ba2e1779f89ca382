/**
 * Copies the WAL into the database file using a second connection, without blocking the writer.
 * Only the writer's own checkpoint proves that the file is complete.
 */

import { closeSync, fdatasyncSync, openSync, statSync } from "node:fs";
import type Database from "better-sqlite3";
import { openDatabaseFile } from "../shared/sqlite/database-file.ts";

/** The header of the WAL index may be locked briefly. */
const BUSY_TIMEOUT_MS = 1000;

/** A pass waits up to 200 ms for readers that pin 64 MiB. */
const MANY_PAGES = 16_384;
const ATTEMPTS = 20;
const PAUSE_MS = 10;
const PAUSE = new Int32Array(new SharedArrayBuffer(4));

const PRAGMAS = [
  // Sync the WAL before its pages are copied, so that it can repair the file after a power cut.
  "synchronous = NORMAL",
  "wal_autocheckpoint = 0",
  // Copying does not use the page cache.
  "cache_size = 8",
  "mmap_size = 0",
];

type CheckpointRow = [busy: number, log: number, checkpointed: number];
type CopyStatement = Database.Statement<unknown[], CheckpointRow>;

/**
 * Connections to files that have been replaced. They are never closed, because closing could
 * checkpoint into the new file.
 */
const ABANDONED = new Set<Database.Database>();

const SUFFIXES = ["", "-wal", "-shm"];

/**
 * Returns the inodes of a database's files, which are used to detect that they have been replaced.
 */
export function identifyFiles(path: string): string {
  const inodes = SUFFIXES.map((suffix) => {
    return statSync(path + suffix, { bigint: true, throwIfNoEntry: false })?.ino ?? "none";
  });
  return inodes.join(" ");
}

/** Runs the checkpoint, and returns the number of pages that readers have kept it from copying. */
function heldPages(copy: CopyStatement): number {
  const [busy, log, copied] = copy.get() ?? [1, 0, 0];
  return busy === 0 ? log - copied : 0;
}

export class WalCopy {
  readonly #path: string;
  readonly #files: string;
  #database: Database.Database | null = null;
  #copy: CopyStatement | null = null;
  /**
   * A descriptor that only `release` closes, because that releases all of this process's locks on
   * the file.
   */
  #file: number | null = null;

  /** @param files the result of `identifyFiles`, obtained while the writer has the files open */
  constructor(path: string, files: string) {
    this.#path = path;
    this.#files = files;
  }

  /**
   * Copies the current WAL, as far as readers allow, and syncs the file. Does nothing during
   * another checkpoint.
   * @returns the number of pages that readers are pinning
   * @throws an SQLite or file system error, after which the next pass opens a new connection
   */
  pass(): number {
    try {
      this.#copy ??= this.#open();
      let held = heldPages(this.#copy);
      // A short read must not leave a large commit for the writer to copy.
      for (let attempt = 1; held >= MANY_PAGES && attempt < ATTEMPTS; attempt += 1) {
        Atomics.wait(PAUSE, 0, 0, PAUSE_MS);
        held = heldPages(this.#copy);
      }
      // SQLite syncs only if nothing was written during the copy.
      fdatasyncSync(this.#file as number);
      return held;
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /**
   * Closes the connection. The writer's connection must still be open, because closing the last
   * connection triggers a checkpoint.
   */
  close(): void {
    const database = this.#database;
    this.#copy = null;
    this.#database = null;
    if (database === null) return;
    if (this.#areSameFiles()) database.close();
    else ABANDONED.add(database);
  }

  /** Closes everything. The writer's connection must be closed already. */
  release(): void {
    this.close();
    if (this.#file !== null) closeSync(this.#file);
    this.#file = null;
  }

  #open(): CopyStatement {
    this.#checkSameFiles();
    const database = openDatabaseFile(this.#path, { timeout: BUSY_TIMEOUT_MS });
    this.#database = database;
    for (const pragma of PRAGMAS) database.pragma(pragma);
    // This reads the schema, which opens the WAL.
    const copy = database
      .prepare<unknown[], CheckpointRow>("PRAGMA main.wal_checkpoint(PASSIVE)")
      .raw(true);
    this.#file ??= openSync(this.#path, "r");
    // A file may have been replaced just before it was opened.
    this.#checkSameFiles();
    return copy;
  }

  #areSameFiles(): boolean {
    return identifyFiles(this.#path) === this.#files;
  }

  #checkSameFiles(): void {
    if (this.#areSameFiles()) return;
    throw new Error(`the files of ${this.#path} were replaced while the writer had them open`);
  }
}
