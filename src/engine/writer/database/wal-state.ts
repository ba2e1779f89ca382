/**
 * Measures and checkpoints the writer's write-ahead log (WAL), and detects whether its files have
 * been replaced.
 */

import { statSync, truncateSync } from "node:fs";
import type { Database, Statement } from "better-sqlite3";
import { FileChanged, isSqliteError } from "../../shared/sqlite/engine-fault.ts";

export interface Checkpoint {
  /**
   * Whether everything has been copied to the database file and synced, so the log can be compacted
   * up to the applied index.
   */
  readonly complete: boolean;
}

/** The size of the WAL in bytes. */
export interface WalSize {
  /** Bytes written since SQLite last restarted the WAL. */
  readonly all: number;
  /** Bytes that have not been copied to the database file yet. */
  readonly uncopied: number;
}

export const NO_WAL: WalSize = { all: 0, uncopied: 0 };

const WAL_HEADER_BYTES = 32;
const FRAME_HEADER_BYTES = 24;
/** The size of a WAL frame, which consists of a page and a header. */
export const WAL_FRAME_BYTES = 4096 + FRAME_HEADER_BYTES;
/** Suffixes of the WAL and its index. */
const SUFFIXES = ["-wal", "-shm"];
const SHORT_READ_MS = 10;

type CheckpointRow = [busy: bigint, log: bigint, checkpointed: bigint];

/** Manages the WAL. Its methods may be called only while no transaction is open. */
export class WalState {
  readonly #database: Database;
  readonly #path: string;
  readonly #size: Statement<unknown[], CheckpointRow>;
  readonly #passive: Statement<unknown[], CheckpointRow>;
  readonly #truncate: Statement<unknown[], CheckpointRow>;
  /** Inodes of the files that the connection has open, in the order of `SUFFIXES`. */
  readonly #inodes: readonly (bigint | undefined)[];

  /** The connection must already have read from the database, so that the WAL is open. */
  constructor(database: Database, path: string) {
    const prepare = (mode: string) =>
      database.prepare<unknown[], CheckpointRow>(`PRAGMA main.wal_checkpoint(${mode})`).raw(true);
    this.#database = database;
    this.#path = path;
    this.#size = prepare("NOOP");
    this.#passive = prepare("PASSIVE");
    this.#truncate = prepare("TRUNCATE");
    this.#inodes = SUFFIXES.map((suffix) => this.#inode(suffix));
  }

  size(): WalSize {
    const [, log, checkpointed] = this.#size.get() ?? [0n, 0n, 0n];
    const uncopied = Math.max(0, Number(log - checkpointed)) * WAL_FRAME_BYTES;
    return { all: Math.max(0, Number(log)) * WAL_FRAME_BYTES, uncopied };
  }

  /** Copies the WAL into the database file as far as readers allow, without waiting for them. */
  checkpoint(): Checkpoint {
    const [busy, log, copied] = this.#passive.get() ?? [1n, 0n, 0n];
    return { complete: busy === 0n && log === copied };
  }

  /**
   * Copies and truncates the whole WAL, waiting for readers up to the busy timeout. Returns false
   * if a reader blocked it.
   */
  empty(): boolean {
    const [busy] = this.#truncate.get() ?? [1n, 0n, 0n];
    return busy === 0n;
  }

  /**
   * Truncates the frames of rolled-back writes. SQLite does this only after a checkpoint, which
   * itself needs disk space.
   */
  trim(): void {
    const [busy, frames] = this.#size.get() ?? [1n, 0n, 0n];
    if (busy !== 0n || frames < 0n) return;
    const pageBytes = Number(this.#database.pragma("main.page_size", { simple: true }));
    const bytes = WAL_HEADER_BYTES + Number(frames) * (pageBytes + FRAME_HEADER_BYTES);
    const path = `${this.#path}-wal`;
    if (statSync(path).size > bytes) truncateSync(path, bytes);
  }

  /** Copies and truncates the WAL like `empty`, but waits only for short reads. */
  truncateUnlessRead(): boolean {
    const usualMs = this.#database.pragma("busy_timeout", { simple: true });
    this.#database.pragma(`busy_timeout = ${SHORT_READ_MS}`);
    try {
      return this.empty();
    } finally {
      this.#database.pragma(`busy_timeout = ${usualMs}`);
    }
  }

  /** Like `truncateUnlessRead`, but does nothing during a transaction or on a full disk. */
  tryTruncate(): void {
    try {
      if (!this.#database.inTransaction) this.truncateUnlessRead();
    } catch (error) {
      if (!isSqliteError(error) || error.code !== "SQLITE_FULL") throw error;
    }
  }

  /**
   * Checks that the WAL files are still in place. Otherwise, other programs would create a new WAL
   * and read stale data.
   *
   * @throws FileChanged if another program has removed or replaced a file
   */
  checkSameFiles(): void {
    for (const [at, suffix] of SUFFIXES.entries()) {
      if (this.#inode(suffix) === this.#inodes[at]) continue;
      throw new FileChanged(`${this.#path}${suffix} was removed while the node had it open`);
    }
  }

  #inode(suffix: string): bigint | undefined {
    return statSync(this.#path + suffix, { bigint: true, throwIfNoEntry: false })?.ino;
  }
}
