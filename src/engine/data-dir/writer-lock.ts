/** Lock that admits one writer per database file; works like `DirectoryLock`, but waits for the previous holder. */

import { join } from "node:path";
import Database from "better-sqlite3";

const RETRY_MS = 2;
/** A killed process usually ends within this time. */
const SOON_MS = 50;

/**
 * Blocks until the lock is free.
 *
 * @param onSlow called once if that takes long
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
      // Without a journal file that the next writer would roll back.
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
