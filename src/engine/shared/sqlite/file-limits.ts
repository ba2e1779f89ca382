/**
 * Bounds the files that a statement writes while it runs (docs/decisions/databases.md#limits).
 * The limits belong to the thread, like SQLite's VFS belongs to the process, so there is only one
 * object.
 */

import { statfsSync } from "node:fs";
import { performance } from "node:perf_hooks";
import Database from "better-sqlite3";
import type { BalsaError } from "../../../model/errors.ts";
import { limitExceeded } from "../../../model/limits.ts";
import { hooksBinary } from "./hooks-binary.ts";

/**
 * The part of the spare disk space that one request's temporary files may take. Several readers run
 * at once.
 */
const PARTS = { token: 1 / 8, read: 1 / 2, write: 1 };
const TEMPORARY_BYTES_MIN = 4 * 1024 * 1024;
const MEASURE_MS = 100;
/** The kinds of file in hooks.c. */
const [TEMPORARY, JOURNAL] = [1, 2];

interface LimitedDisk {
  readonly dir: string;
  readonly minFreeBytes?: number;
  /** The parts assume four readers, and shrink for tokens if there are more. */
  readonly readersMax?: number | undefined;
}

class FileLimits {
  #set: Database.Statement<[number, number], number> | null = null;
  #takeDiskFull: Database.Statement<[], number> | null = null;
  #disk: LimitedDisk | null = null;
  #spareBytes = 0;
  #measuredAtMs = Number.NEGATIVE_INFINITY;
  /** The limits in effect, or 0 for none. */
  #temporaryBytes = 0;
  #journalBytes = 0;

  /**
   * Enables limits for the connections that the process opens from now on, or disables them if
   * `disk` is null.
   */
  install(disk: LimitedDisk | null, binary = hooksBinary()): void {
    this.lift();
    this.#disk = disk;
    this.#measuredAtMs = Number.NEGATIVE_INFINITY;
    if (this.#set !== null) return;
    const database = new Database(":memory:");
    // The types of better-sqlite3 lack the entry point.
    Reflect.apply(database.loadExtension, database, [binary, "balsa_files_init"]);
    this.#set = database
      .prepare<[number, number], number>("SELECT balsa_limit_files(?, ?)")
      .pluck();
    this.#takeDiskFull = database.prepare<[], number>("SELECT balsa_take_disk_full()").pluck();
  }

  /** Whether the disk has had no space for a WAL or a temporary file since the last call. */
  takeDiskFull(): boolean {
    return this.#takeDiskFull?.get() === 1;
  }

  /**
   * Sets the limits until the next call or `lift`.
   * @param journalBytes the limit on the WAL and on a statement journal
   */
  impose(request: keyof typeof PARTS, journalBytes = 0): void {
    if (this.#disk === null) return;
    const { readersMax = 4 } = this.#disk;
    const part = PARTS[request] * (request === "token" ? Math.min(1, 4 / readersMax) : 1);
    const bytes = Math.max(TEMPORARY_BYTES_MIN, Math.floor(this.#measure(this.#disk) * part));
    this.#exchange(bytes, journalBytes);
  }

  /**
   * Removes the limits.
   * @returns the error to report instead of SQLITE_FULL if one was exceeded, or null
   */
  lift(): BalsaError | null {
    const [temporaryBytes, journalBytes] = [this.#temporaryBytes, this.#journalBytes];
    const kind = this.#exchange(0, 0);
    if (kind === JOURNAL) return journalTooLarge(journalBytes);
    if (kind !== TEMPORARY) return null;
    const advice =
      "the limit is a part of the free disk space: sort or group fewer rows, or add an index";
    return limitExceeded(
      "temporaryBytes",
      temporaryBytes,
      "the statement's temporary data",
      advice,
    );
  }

  #exchange(temporaryBytes: number, journalBytes: number): number | undefined {
    if (temporaryBytes === this.#temporaryBytes && journalBytes === this.#journalBytes)
      return undefined;
    this.#temporaryBytes = temporaryBytes;
    this.#journalBytes = journalBytes;
    return this.#set?.get(temporaryBytes, journalBytes);
  }

  #measure({ dir, minFreeBytes = 0 }: LimitedDisk): number {
    const nowMs = performance.now();
    if (nowMs - this.#measuredAtMs < MEASURE_MS) return this.#spareBytes;
    this.#measuredAtMs = nowMs;
    try {
      const { bavail, bsize } = statfsSync(dir);
      this.#spareBytes = bavail * bsize - minFreeBytes;
    } catch {
      // The node reports a missing directory.
    }
    return this.#spareBytes;
  }
}

export const fileLimits = new FileLimits();

export function journalTooLarge(bytesMax: number): BalsaError {
  const advice =
    "the limit is a part of the available disk space: change fewer rows at a time, and end long reads";
  return limitExceeded(
    "journalBytes",
    bytesMax,
    "the database's journal of recent changes",
    advice,
  );
}
