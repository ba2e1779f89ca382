/** Adds page checksums to a database file that is not in use, or removes them. */

import { renameSync } from "node:fs";
import type { Extension } from "../../../model/extension.ts";
import { vacuumInto } from "../content/whole-file.ts";
import { removeDatabaseFiles } from "../data-dir/pack.ts";
import { declareOverloads, withDatabaseFile } from "../sqlite/database-file.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import {
  type ChecksumChange,
  hasChecksums,
  isMarked,
  openForChange,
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

/** Lets other programs and earlier releases write to a file. */
export function removeChecksums(path: string): void {
  if (isMarked(path) === true) changeMark(path, "remove");
}

/** Like `removeChecksums`, but also for a file whose mark is damaged. */
export function ignoreChecksums(path: string): void {
  changeMark(path, "remove");
}

/**
 * Like `removeChecksums`, for a file that may become a database in any cluster. A node of release
 * 0.4.0 rewrites its first page then, after which the checksums cannot be resumed.
 */
export function suspendChecksums(path: string): void {
  if (isMarked(path) === true) changeMark(path, "suspend");
}

/** Undoes `suspendChecksums`, and leaves any other file as it is. */
export function resumeChecksums(path: string): void {
  if (isMarked(path) === false) changeMark(path, "resume");
}

/** Durably changes two pages. */
function changeMark(path: string, change: ChecksumChange): void {
  const database = openForChange(path, change);
  try {
    if (change === "resume" && !hasChecksums(database)) return;
    declareOverloads(database);
    database.pragma("synchronous = EXTRA");
    database.transaction(() => {
      database.pragma(`user_version = ${database.pragma("user_version", { simple: true })}`);
      recordFormat(database, change === "resume");
    })();
    database.pragma("wal_checkpoint(TRUNCATE)");
  } finally {
    database.close();
  }
}
