/**
 * Rejects a write before it enters the log if it adds more data than the disks can hold
 * (docs/decisions/nodes.md#full-disks). Only used pages are counted, so free pages inside the file
 * can be reused, and deletions succeed unless they add pages.
 */

import { dirname } from "node:path";
import type { Database, Statement } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { runbookOf } from "../../../model/problems.ts";
import type { SpaceLimit } from "../../../ports/engine.ts";
import type { DiskUsage } from "../../../ports/environment.ts";
import { fileSize } from "../../../std/files.ts";
import { DiskReserve } from "../../shared/data-dir/disk-reserve.ts";

const MIB = 1024 * 1024;
/**
 * A measurement remains valid for this long per `AMPLE_BYTES` of free space. Far less data than
 * that can be written in this time.
 */
const VALID_MS = 20;
const VALID_MS_MAX = 250;
const AMPLE_BYTES = 64 * MIB;
/** When disk space is low, a WAL file larger than this is truncated. */
const TIGHT_WAL_BYTES = 4 * MIB;
const SMALL_COMMIT_BYTES = 256 * 1024;
const DELETE_FIX = "DELETE and DROP still work and can free up space";
const DROP_FIX =
  "This deletion adds more data than it removes, as triggers and full-text indexes can: " +
  "first free up space in another table, or DROP a table or trigger that you do not need";

export interface SpaceGuardOptions {
  readonly path: string;
  /** The link main.db. Nodes state a disk's capacity as the size that its file could reach. */
  readonly mainPath: string;
  readonly minFreeBytes: number;
  /** Returns the space that a majority of the nodes has. */
  limit(): SpaceLimit;
}

/** The disk space of one database. */
export interface DatabaseRoom {
  /** What its files occupy, plus the space that is left on the leader and on a majority. */
  readonly bytes: number;
  readonly walBytes: number;
}

export class SpaceGuard {
  /** Only a request can be rejected. Log entries, settings and commits are only measured. */
  mode: "enforce" | "measure" = "measure";
  readonly #database: Database;
  readonly #options: SpaceGuardOptions;
  readonly #reserve: DiskReserve;
  readonly #pages: Statement<unknown[], bigint>;
  readonly #freePages: Statement<unknown[], bigint>;
  readonly #pageBytes: number;
  /** The next four fields hold the results of the last measurement. */
  #disk: DiskUsage | null = null;
  #usedBytes = 0;
  /** How much larger this database's file is than main.db. */
  #offsetBytes = 0;
  #validUntilMs = Number.NEGATIVE_INFINITY;
  /** Computed on demand after each measurement. */
  #room: DatabaseRoom | null = null;

  constructor(database: Database, options: SpaceGuardOptions) {
    this.#database = database;
    this.#options = options;
    this.#reserve = new DiskReserve(dirname(options.mainPath), options.minFreeBytes);
    const pragma = (name: string) =>
      database.prepare<unknown[], bigint>(`PRAGMA main.${name}`).pluck(true);
    this.#pages = pragma("page_count");
    this.#freePages = pragma("freelist_count");
    this.#pageBytes = Number(pragma("page_size").get());
  }

  /**
   * Returns the total size of the pages in use, including pages written by the open transaction.
   */
  usedBytes(): number {
    return Number((this.#pages.get() ?? 0n) - (this.#freePages.get() ?? 0n)) * this.#pageBytes;
  }

  /** Returns the total size of the pages that are free for reuse. */
  freeBytes(): number {
    return Number(this.#freePages.get() ?? 0n) * this.#pageBytes;
  }

  /** `usedBytes` as of the last measurement. */
  get measuredBytes(): number {
    return this.#usedBytes;
  }

  /** Whether there is enough free space for a write to run without a savepoint. */
  isAmple(): boolean {
    if (this.#isStale()) this.#measure();
    return this.#wasAmple();
  }

  /** Whether the node reports a lack of disk space, or may do so soon. */
  isLow(): boolean {
    const disk = this.#reserve.measure();
    return disk !== null && (disk.isTight || disk.freeBytes < 2 * this.#options.minFreeBytes);
  }

  room(): DatabaseRoom {
    if (this.#isStale()) this.#measure();
    if (this.#room === null) {
      const walBytes = this.#walBytes();
      this.#room = { bytes: this.#capacityBytes() + walBytes, walBytes };
    }
    return this.#room;
  }

  /**
   * Called before a write that runs in a savepoint.
   * @throws BalsaError NO_SPACE if only deletions are possible
   */
  begin(onlyDeletes: boolean): void {
    if (this.isAmple()) return;
    this.#measure();
    if (!onlyDeletes) this.#requireSpace(this.#usedBytes, DELETE_FIX);
    else if (this.#disk !== null && this.#reserve.isNeeded(this.#disk)) this.#reserve.releaseHalf();
  }

  /** Called before a new database of this size is created. @throws BalsaError NO_SPACE */
  requireAmple(bytes: number): void {
    this.#measure();
    if (!this.#wasAmple(bytes))
      throw noSpace("the disks are too full for this database", DELETE_FIX);
  }

  /**
   * Frees reserved space if needed. Sessions and empty transactions need a few WAL pages even when
   * the disk is full.
   */
  beforeCommit(): void {
    if (this.isAmple() || this.#disk?.capacityBytes !== 0) return;
    if (this.#walBytes() < SMALL_COMMIT_BYTES && this.#disk.freeBytes < SMALL_COMMIT_BYTES) {
      this.#reserve.releaseSome(SMALL_COMMIT_BYTES);
    }
  }

  /** Called after each write. @throws BalsaError NO_SPACE; the caller undoes the write */
  check(onlyDeletes: boolean): void {
    if (this.mode === "measure" || (this.#wasAmple() && !this.#isStale())) return;
    const before = this.#usedBytes;
    this.#measure();
    if (!onlyDeletes) this.#requireSpace(before, DELETE_FIX);
    else if (this.#usedBytes > before) this.#requireSpace(before, DROP_FIX);
  }

  #requireSpace(before: number, fix: string): void {
    if (this.mode === "measure") return;
    const limit = this.#options.limit();
    const used = this.#usedBytes;
    const exceeds = (capacity: number, needed: number) =>
      capacity === 0 || (used > before && needed > capacity + this.#offsetBytes);
    if (this.#disk !== null && exceeds(this.#disk.capacityBytes, used)) {
      throw noSpace("the leader's disk is full", fix);
    }
    // Other nodes need twice the space, once in the WAL and once in the file. The local measurement
    // already includes the WAL.
    if (exceeds(limit.bytes, used + (used - before))) throw noSpace(limit.reason, fix);
  }

  /** Whether the WAL should be checkpointed and truncated now to reclaim its space. */
  isWalTooLarge(): boolean {
    if (this.#database.inTransaction) return false;
    if (this.#isStale()) this.#measure();
    return this.#disk?.isTight === true && this.#walBytes() > TIGHT_WAL_BYTES;
  }

  #walBytes(): number {
    return fileSize(`${this.#options.path}-wal`);
  }

  #isStale(): boolean {
    return performance.now() > this.#validUntilMs;
  }

  #wasAmple(moreBytes = 0): boolean {
    const needed = this.#usedBytes - this.#offsetBytes + AMPLE_BYTES + moreBytes;
    const disk = this.#disk;
    const isShort = (capacity: number) => capacity === 0 || capacity < needed;
    if (disk !== null && (isShort(disk.capacityBytes) || this.#reserve.isNeeded(disk)))
      return false;
    return this.mode === "measure" || !isShort(this.#options.limit().bytes);
  }

  /** Returns the size that this database's file could reach. */
  #capacityBytes(): number {
    const limit = this.#options.limit().bytes;
    return Math.min(limit, this.#disk?.capacityBytes ?? limit) + this.#offsetBytes;
  }

  #measure(): void {
    this.#disk = this.#reserve.measure();
    this.#usedBytes = this.usedBytes();
    const { path, mainPath } = this.#options;
    this.#offsetBytes = fileSize(path) - fileSize(mainPath);
    this.#room = null;
    const leftBytes = this.#capacityBytes() - this.#usedBytes;
    const validMs = VALID_MS * Math.max(1, leftBytes / AMPLE_BYTES);
    this.#validUntilMs = performance.now() + Math.min(validMs, VALID_MS_MAX);
  }
}

/**
 * Builds the error. It omits byte counts, because a replayed transaction must get an identical
 * message.
 */
function noSpace(reason: string, fix: string): BalsaError {
  const message = `no space for this write: ${reason}. ${fix} (${runbookOf("DISK_FULL")})`;
  return new BalsaError("NO_SPACE", message);
}
