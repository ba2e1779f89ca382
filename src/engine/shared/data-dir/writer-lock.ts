/**
 * The locks that allow only one writer per database file. Unlike `DirectoryLock`, they wait for the
 * previous holder.
 */

import { existsSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";

const RETRY_MS = 2;
/** A killed process usually exits within this time. */
const SOON_MS = 50;
/** All side writers share this lock. */
const SIDE_LOCK = "side-writers.lock";
const EXCLUSIVE = "BEGIN EXCLUSIVE";
const SHARED = "BEGIN; SELECT count(*) FROM sqlite_schema";

/**
 * Blocks until the previous writer and all of its side writers have exited.
 *
 * @param onSlow called if the wait is long
 * @returns the lock; it is released by `close` or garbage collection
 * @throws Error if another process holds it for more than `waitMs`
 */
export function takeWriterLock(dir: string, waitMs: number, onSlow: () => void): Database.Database {
  const lock = takeLock(join(dir, "writer.lock"), EXCLUSIVE, waitMs, onSlow);
  const sides = join(dir, SIDE_LOCK);
  if (existsSync(sides)) takeLock(sides, EXCLUSIVE, waitMs, onSlow).close();
  return lock;
}

/**
 * Makes the next writer wait for this process. That writer may have started already, so the caller
 * must then confirm that its own node is still running, before it opens a file.
 */
export function takeSideWriterLock(dir: string, waitMs: number): Database.Database {
  return takeLock(join(dir, SIDE_LOCK), SHARED, waitMs, () => {});
}

function takeLock(
  path: string,
  begin: string,
  waitMs: number,
  onSlow: () => void,
): Database.Database {
  const database = new Database(path, { timeout: 0 });
  const startedAtMs = performance.now();
  let slow = false;
  const pause = new Int32Array(new SharedArrayBuffer(4));
  for (;;) {
    try {
      // Avoid a journal file, which the next writer would have to roll back.
      database.exec(`PRAGMA journal_mode = MEMORY; ${begin}`);
      return database;
    } catch (error) {
      const code = error instanceof Database.SqliteError ? error.code : "";
      if (!code.startsWith("SQLITE_BUSY")) throw error;
      if (database.inTransaction) database.exec("ROLLBACK");
      const waitedMs = performance.now() - startedAtMs;
      if (waitedMs > SOON_MS && !slow) {
        slow = true;
        onSlow();
      }
      if (waitedMs >= waitMs)
        throw new Error(`another writer still holds ${path} after ${waitMs} ms`);
    }
    Atomics.wait(pause, 0, 0, RETRY_MS);
  }
}
