/**
 * Returns the free pages and the oversized WAL of a named database to the file system, so that
 * other databases can use the space (docs/decisions/nodes.md#full-disks). Each node does this on
 * its own, because no write can observe where a page is.
 */

import { statfsSync } from "node:fs";
import { performance } from "node:perf_hooks";
import { fileSize } from "../../../std/files.ts";
import { isSqliteError } from "../../shared/sqlite/engine-fault.ts";
import type { WriterConnection } from "./writer-connection.ts";

const MIB = 1024 * 1024;
const INCREMENTAL = 2;
/** While space is ample, a file keeps this part of its pages free for reuse. */
const KEPT_PART = 1 / 8;
const STEP_BYTES = MIB;
/**
 * A step must never find the disk full, because SQLite would then report a change by another
 * program.
 */
const DISK_BYTES_MIN = 16 * MIB;
const WAL_BYTES_MAX = 12 * MIB;
/** All databases of the process together get `BUDGET_MS` in each period. */
const PERIOD_MS = 1_000;
const BUDGET_MS = 50;
/**
 * The timer that calls `run` skips a database with an open transaction, which a busy one may always
 * have. Space is therefore also reclaimed after this many commits.
 */
const BUSY_COMMITS = 16;
const budget = { renewAtMs: 0, leftMs: 0 };

/** Its methods may be called only while no transaction is open. */
export class SpaceReclaimer {
  readonly #connection: Pick<WriterConnection, "database" | "wal" | "space">;
  /** When a busy database reclaims space after a commit, or null if there is none to reclaim. */
  #dueAtMs: number | null = performance.now() + PERIOD_MS;
  #commits = 0;

  constructor(connection: Pick<WriterConnection, "database" | "wal" | "space">) {
    this.#connection = connection;
  }

  committed(): void {
    const nowMs = performance.now();
    this.#dueAtMs ??= nowMs + PERIOD_MS;
    this.#commits += 1;
    if (nowMs > this.#dueAtMs && this.#commits >= BUSY_COMMITS) this.run();
  }

  /** Reclaims as much as the budget allows. Call it periodically. */
  run(): void {
    if (this.#dueAtMs === null) return;
    const startMs = performance.now();
    if (startMs >= budget.renewAtMs)
      Object.assign(budget, { renewAtMs: startMs + PERIOD_MS, leftMs: BUDGET_MS });
    if (budget.leftMs <= 0) return;
    this.#dueAtMs = startMs + PERIOD_MS;
    this.#commits = 0;
    try {
      if (this.#reclaim(startMs + budget.leftMs)) this.#dueAtMs = null;
    } catch (error) {
      if (!isSqliteError(error) || error.code !== "SQLITE_FULL") throw error;
    }
    budget.leftMs -= performance.now() - startMs;
  }

  /** @returns whether nothing is left to do */
  #reclaim(endMs: number): boolean {
    const { database, wal, space } = this.#connection;
    const [path, walPath] = [database.name, `${database.name}-wal`];
    const [fileBytes, walBytes] = [fileSize(path), fileSize(walPath)];
    if (fileBytes < STEP_BYTES && walBytes <= WAL_BYTES_MAX && space.freeBytes() < STEP_BYTES)
      return true;
    const read = (pragma: string) => Number(database.pragma(`main.${pragma}`, { simple: true }));
    const pageBytes = read("page_size");
    const stepPages = STEP_BYTES / pageBytes;
    const hasSurplus = () =>
      read("auto_vacuum") === INCREMENTAL &&
      read("freelist_count") >= stepPages + (space.isAmple() ? KEPT_PART * read("page_count") : 0);
    let hasVacuumed = false;
    while (hasSurplus() && performance.now() < endMs && fileSize(walPath) <= WAL_BYTES_MAX) {
      const { bavail, bsize } = statfsSync(path);
      if (bavail * bsize < DISK_BYTES_MIN) break;
      database.exec(`PRAGMA main.incremental_vacuum(${stepPages})`);
      hasVacuumed = true;
    }
    // The file shrinks only in a checkpoint, which a reader may have blocked the last time.
    const canShrink = hasVacuumed || fileSize(path) > read("page_count") * pageBytes;
    if (canShrink || fileSize(walPath) > WAL_BYTES_MAX) {
      wal.checkSameFiles();
      wal.trim();
      if (!wal.truncateUnlessRead()) return false;
    }
    return !hasSurplus();
  }
}
