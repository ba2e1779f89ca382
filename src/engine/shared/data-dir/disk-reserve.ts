/**
 * Measures the free space of a data directory, and maintains its `reserve` file
 * (docs/decisions/nodes.md#full-disks). The writer releases half of the reserve to execute a
 * deletion. The node releases the rest if a committed entry does not fit, or if it would otherwise
 * be unable to start.
 */

import { randomBytes } from "node:crypto";
import { statfsSync, truncateSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import type { DataDisk, DiskUsage } from "../../../ports/environment.ts";
import { fileSize, PRIVATE_FILE } from "../../../std/files.ts";

const MIB = 1024 * 1024;
/**
 * The maximum reserve size. Half of this holds the writer's page cache, which is the most that a
 * COMMIT adds to the WAL.
 */
const RESERVE_BYTES_MAX = 32 * MIB;
/** The space that the WAL and the log's tail need at their usual sizes. */
const WORKING_BYTES = 192 * MIB;
/**
 * Below this fraction of the minimum free space, the WAL cannot grow, so even free pages cannot be
 * reused.
 */
const EXHAUSTED_PART = 1 / 8;
const DISK_FULL = /\b(ENOSPC|EDQUOT|SQLITE_FULL|SQLITE_IOERR_SHMSIZE|disk is full)\b/;

export class DiskReserve implements DataDisk {
  readonly #dir: string;
  readonly #path: string;
  readonly #minFreeBytes: number;
  readonly #bytes: number;
  #filling: { isCancelled: boolean } | null = null;

  constructor(dir: string, minFreeBytes: number) {
    this.#dir = dir;
    this.#path = join(dir, "reserve");
    this.#minFreeBytes = minFreeBytes;
    this.#bytes = Math.min(minFreeBytes, RESERVE_BYTES_MAX);
  }

  measure(): DiskUsage | null {
    const min = this.#minFreeBytes;
    if (min === 0) return null;
    try {
      // Measure the file first, so that any growth in between is not counted twice.
      const fileBytes = fileSize(join(this.#dir, "main.db"));
      const missingBytes = Math.max(0, this.#bytes - fileSize(this.#path));
      const { bavail, bsize } = statfsSync(this.#dir);
      const freeBytes = bavail * bsize;
      const spareBytes = freeBytes - missingBytes - min;
      const isExhausted = freeBytes < Math.min(EXHAUSTED_PART * min, this.#bytes / 4);
      return {
        freeBytes,
        fileBytes,
        missingBytes,
        capacityBytes: isExhausted ? 0 : fileBytes + Math.max(0, spareBytes),
        isTight: spareBytes < WORKING_BYTES,
      };
    } catch {
      return null;
    }
  }

  fillReserve({ freeBytes, missingBytes }: DiskUsage): void {
    if (missingBytes === 0 || freeBytes < missingBytes + this.#bytes || this.#filling !== null)
      return;
    const filling = { isCancelled: false };
    this.#filling = filling;
    // If refilling fails, the next measurement will reveal the shortfall.
    const ended = (): void => {
      this.#filling = null;
    };
    this.#append(missingBytes, filling).then(ended, ended);
  }

  async #append(bytes: number, filling: { readonly isCancelled: boolean }): Promise<void> {
    const file = await open(this.#path, "a", PRIVATE_FILE);
    try {
      // Write random bytes, because zeros would take no space on a compressing file system.
      const piece = randomBytes(MIB);
      for (let left = bytes; left > 0 && !filling.isCancelled; left -= MIB) {
        await file.write(piece, 0, Math.min(left, MIB));
      }
    } finally {
      await file.close();
    }
  }

  releaseReserve(): void {
    if (this.#filling !== null) this.#filling.isCancelled = true;
    this.#truncate(0);
  }

  /**
   * Frees space for the first writer's WAL index and commit. Otherwise the writer would start only
   * after a backoff.
   */
  beforeStart(): void {
    if ((this.measure()?.freeBytes ?? MIB) < MIB) this.releaseSome(MIB);
  }

  /**
   * Runs an idempotent startup step. If the disk is full, releases the reserve and retries once.
   */
  async withSpace<T>(step: () => T | Promise<T>): Promise<T> {
    try {
      return await step();
    } catch (error) {
      if (!isDiskFull(error)) throw error;
      this.releaseReserve();
      return step();
    }
  }

  /**
   * Whether a deletion needs the reserve. While free space is this low, the reserve is not
   * refilled.
   */
  isNeeded({ freeBytes }: DiskUsage): boolean {
    return freeBytes < this.#bytes;
  }

  releaseHalf(): void {
    this.#truncate(Math.floor(this.#bytes / 2));
  }

  /**
   * Releases part of the reserve, but never the last three quarters, which are kept for deletions.
   */
  releaseSome(bytes: number): void {
    this.#truncate(Math.max(fileSize(this.#path) - bytes, Math.floor(0.75 * this.#bytes)));
  }

  #truncate(bytes: number): void {
    try {
      if (fileSize(this.#path) > bytes) truncateSync(this.#path, bytes);
    } catch {
      // The write that needs the space will report the error.
    }
  }
}

/**
 * Whether an error indicates a full disk. For wrapped errors and errors from child processes, only
 * the message reveals this.
 */
function isDiskFull(error: unknown): boolean {
  return (
    error instanceof Error &&
    DISK_FULL.test(`${(error as NodeJS.ErrnoException).code} ${error.message}`)
  );
}
