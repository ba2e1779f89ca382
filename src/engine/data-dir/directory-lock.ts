/**
 * Lock that admits one node per data directory.
 *
 * Node.js has no flock, so this is an exclusive transaction on an empty SQLite file.
 * The kernel releases it when the process ends.
 */

import { chmodSync, existsSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { messageOf } from "../../std/error-message.ts";
import { PRIVATE_FILE } from "../../std/files.ts";
import { bindingFailure } from "../native-binding.ts";

export class DirectoryLock {
  readonly #database: Database.Database;

  private constructor(database: Database.Database) {
    this.#database = database;
  }

  /** @throws BalsaError UNAVAILABLE when another process holds it, the directory cannot be written or SQLite cannot be loaded. */
  static take(dir: string): DirectoryLock {
    const path = join(dir, "node.lock");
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
    : `the data directory ${dir} cannot be used: ${messageOf(error)}; check that it exists and may be written`;
  return new BalsaError("UNAVAILABLE", message, { cause: error });
}
