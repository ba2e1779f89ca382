/**
 * A lock that allows only one writer per database file. Unlike `DirectoryLock`, it waits for the
 * previous holder.
 */

import { join } from "node:path";
import Database from "better-sqlite3";

const RETRY_MS = 2;
/** A killed process usually exits within this time. */
const SOON_MS = 50;

/**
 * Blocks until the lock is free.
 *
 * @param onSlow called once if the wait is long
 * @returns the lock; it is released by `close` or garbage collection
 * @throws Error if another process holds it for more than `waitMs`
 */
export function takeWriterLock(dir: string, waitMs: number, onSlow: () => void): Database.Database {
  const database = new Database(join(dir, "writer.lock"), { timeout: 0 });
  const startedAtMs = performance.now();
  let slow = false;
  const pause = new Int32Array(new SharedArrayBuffer(4));
  for (;;) {
    try {
      // Avoid a journal file, which the next writer would have to roll back.
      database.exec("PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE");
      return database;
    } catch (error) {
      const code = error instanceof Database.SqliteError ? error.code : "";
      if (!code.startsWith("SQLITE_BUSY")) throw error;
      const waitedMs = performance.now() - startedAtMs;
      if (waitedMs > SOON_MS && !slow) {
        slow = true;
        onSlow();
      }
      if (waitedMs >= waitMs) {
        throw new Error(`another writer still holds ${dir}/writer.lock after ${waitMs} ms`);
      }
    }
    Atomics.wait(pause, 0, 0, RETRY_MS);
  }
}
