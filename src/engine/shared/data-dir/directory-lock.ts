/**
 * A lock that allows only one node per data directory.
 *
 * Node.js has no flock, so this is an exclusive transaction on an empty SQLite file.
 * The kernel releases the lock when the process exits.
 */

import { chmodSync, existsSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { messageOf } from "../../../std/error-message.ts";
import { PRIVATE_FILE } from "../../../std/files.ts";
import { bindingFailure, checkBindingVersion } from "../sqlite/native-binding.ts";

export const LOCK_FILE = "node.lock";

export class DirectoryLock {
  readonly #database: Database.Database;

  private constructor(database: Database.Database) {
    this.#database = database;
  }

  /**
   * Acquires the lock. @throws BalsaError UNAVAILABLE if it is held, the directory is not writable,
   * or SQLite cannot be loaded
   */
  static take(dir: string): DirectoryLock {
    checkBindingVersion();
    const path = join(dir, LOCK_FILE);
    let database: Database.Database | undefined;
    try {
      const isNew = !existsSync(path);
      database = new Database(path, { timeout: 0 });
      // Any user who can read the file could lock it.
      if (isNew) chmodSync(path, PRIVATE_FILE);
      // A journal file would need disk space.
      database.exec("PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE");
      return new DirectoryLock(database);
    } catch (error) {
      database?.close();
      throw bindingFailure(error) ?? refusal(dir, error);
    }
  }

  release(): void {
    this.#database.close();
  }
}

function refusal(dir: string, error: unknown): BalsaError {
  const code = error instanceof Database.SqliteError ? error.code : "";
  const busy = code.startsWith("SQLITE_BUSY");
  const message = busy
    ? `the data directory ${dir} is in use by another process; stop it, or choose another --dir`
    : `the data directory ${dir} cannot be used: ${messageOf(error)}; check that it exists and is writable`;
  return new BalsaError("UNAVAILABLE", message, { cause: error });
}
