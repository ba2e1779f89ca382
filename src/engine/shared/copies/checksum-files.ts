/** Adds page checksums to a database file that is not in use, or removes them. */

import { renameSync } from "node:fs";
import type Database from "better-sqlite3";
import type { Extension } from "../../../model/extension.ts";
import { vacuumInto } from "../content/whole-file.ts";
import { removeDatabaseFiles } from "../data-dir/pack.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import {
  hasChecksums,
  isMarked,
  openConnection,
  pageDamage,
  scrub,
  stopChecking,
} from "../sqlite/page-checksums.ts";
import { recordFormat } from "../tables/meta-table.ts";

/**
 * Rebuilds a file that lacks checksums, which needs space for a second copy. The result is not
 * synced. A file whose schema SQLite cannot rebuild stays as it is.
 */
export function addChecksums(path: string, extensions: readonly Extension[] = []): void {
  const rebuilt = `${path}.rebuilt`;
  try {
    const isRebuilt = withDatabaseFile(path, { extensions }, (database) => {
      if (hasChecksums(database)) return false;
      vacuumInto(database, rebuilt, { withChecksums: true });
      return true;
    });
    if (isRebuilt) renameSync(rebuilt, path);
  } catch (error) {
    if (!isSqliteError(error) || !/^SQLITE_(ERROR|CONSTRAINT)/.test(error.code)) throw error;
  } finally {
    removeDatabaseFiles(rebuilt);
  }
}

/** Durably lets other programs and earlier releases write to a file. It changes only two pages. */
export function removeChecksums(path: string): void {
  if (isMarked(path) !== true) return;
  const database = openConnection(path, { fileMustExist: true });
  try {
    stopChecking(database);
    database.pragma("synchronous = EXTRA");
    database.transaction(() => {
      database.pragma(`user_version = ${database.pragma("user_version", { simple: true })}`);
      recordFormat(database, false);
    })();
    database.pragma("wal_checkpoint(TRUNCATE)");
  } finally {
    database.close();
  }
}

/** Makes a file readable that another program has written to without updating its checksums. */
export function acceptForeignWrites(path: string): void {
  if (isMarked(path) !== true) return;
  try {
    withDatabaseFile(path, {}, (database: Database.Database) => scrub(database));
  } catch {
    if (pageDamage.take() !== null) removeChecksums(path);
  }
}
