/**
 * The scratch directory of `balsa restore`, which outlasts an interruption so that the next attempt
 * can resume (docs/decisions/backups.md#resuming-a-restore).
 *
 *   node.lock    held by the running attempt
 *   seed-<id>/   the files of one attempt
 *   leftovers/   the database files of earlier attempts, which are only read
 *   pieces/      the part of an image that an earlier attempt has downloaded
 */

import { existsSync, lstatSync, mkdirSync, mkdtempSync, readdirSync, renameSync } from "node:fs";
import { rm, rmdir } from "node:fs/promises";
import { basename, join } from "node:path";
import type { Leftovers } from "../archive/fetch-copy.ts";
import { pieceCacheOf } from "../archive/image.ts";
import { isAboutContent } from "../archive/restore.ts";
import { DirectoryLock, LOCK_FILE } from "../engine/shared/data-dir/directory-lock.ts";
import { databasesDirectory } from "../engine/shared/tables/catalog.ts";
import { type OnEvent, type Operation, OperatorError } from "../model/operator.ts";
import { fileSize, PRIVATE_DIRECTORY, removeDirectory } from "../std/files.ts";
import { formatBytes } from "../std/format-bytes.ts";

/** The name of the directory in a data directory, and its suffix beside a file. */
export const RESTORE_SCRATCH = "balsa-restore";
/** The `path` of the restore in the directory of an attempt. */
export const RESTORED_FILE = "restored.db";
const ATTEMPT_PREFIX = "seed-";
const LEFTOVERS = "leftovers";
const PIECES = "pieces";

/**
 * Calls `restore` with a new directory inside `dir`. Afterwards `dir` is removed, unless a retry
 * can use its files.
 * @throws BalsaError if another restore is using `dir`, or it belongs to another user
 */
export async function withRestoreScratch<T>(
  dir: string,
  { signal, onEvent }: Operation,
  restore: (attempt: string, leftovers: Leftovers | undefined) => Promise<T>,
): Promise<T> {
  const lock = claim(dir);
  let isKept = false;
  try {
    const leftovers = collectLeftovers(dir) ? openLeftovers(dir, onEvent) : undefined;
    const attempt = mkdtempSync(join(dir, ATTEMPT_PREFIX));
    mkdirSync(join(dir, PIECES), { recursive: true, mode: PRIVATE_DIRECTORY });
    renameSync(join(dir, PIECES), pieceCacheOf(join(attempt, RESTORED_FILE)));
    return await restore(attempt, leftovers);
  } catch (error) {
    isKept = (signal.aborted || mayRetry(error)) && collectLeftovers(dir);
    if (isKept)
      onEvent({
        kind: "notice",
        text: `the downloaded data is kept in ${dir}: run the same command to resume, or delete that directory`,
      });
    throw error;
  } finally {
    if (isKept) lock.release();
    else await remove(dir, lock);
  }
}

/** The lock goes after the data, and before the directory, which NFS keeps for an open file. */
async function remove(dir: string, lock: DirectoryLock): Promise<void> {
  try {
    for (const name of readdirSync(dir)) if (name !== LOCK_FILE) removeDirectory(join(dir, name));
    await rm(join(dir, LOCK_FILE), { force: true });
  } finally {
    lock.release();
  }
  // Another restore may have begun in the meantime.
  await rmdir(dir).catch(() => {});
}

function claim(dir: string): DirectoryLock {
  const found = lstatSync(dir, { throwIfNoEntry: false });
  if (found === undefined) mkdirSync(dir, PRIVATE_DIRECTORY);
  // The name is predictable, so another user could have prepared it in a directory such as /tmp.
  else if (!found.isDirectory() || found.uid !== process.getuid?.() || (found.mode & 0o077) !== 0)
    throw new OperatorError("REFUSED", `${dir} is not a private directory of this user; remove it`);
  try {
    return DirectoryLock.take(dir);
  } catch (error) {
    const { code } = ((error as Error).cause ?? {}) as NodeJS.ErrnoException;
    if (code?.startsWith("SQLITE_BUSY") !== true) throw error;
    throw new OperatorError("REFUSED", `another restore is using ${dir}; wait for it, or stop it`);
  }
}

/** Whether the same command may succeed later. A disk that the restore has filled is freed. */
function mayRetry(error: unknown): boolean {
  if (error instanceof OperatorError) return error.cause !== undefined && mayRetry(error.cause);
  const isFull = /^(ENOSPC|EDQUOT|SQLITE_FULL)$/.test((error as NodeJS.ErrnoException).code ?? "");
  return !isFull && !isAboutContent(error);
}

/**
 * Moves the database files of earlier attempts to the leftovers, and deletes their other files. Of
 * two with one name, the larger has presumably got further.
 * @returns whether there are leftovers
 */
function collectLeftovers(dir: string): boolean {
  const kept = join(dir, LEFTOVERS);
  for (const attempt of readdirSync(dir).filter((name) => name.startsWith(ATTEMPT_PREFIX))) {
    const restored = join(dir, attempt, RESTORED_FILE);
    const databases = databasesDirectory(restored);
    const names = existsSync(databases) ? readdirSync(databases) : [];
    for (const path of [restored, ...names.map((name) => join(databases, name))]) {
      const [found, to] = [lstatSync(path, { throwIfNoEntry: false }), join(kept, basename(path))];
      if (!path.endsWith(".db") || !found?.isFile() || found.size <= fileSize(to)) continue;
      mkdirSync(kept, { recursive: true, mode: PRIVATE_DIRECTORY });
      renameSync(path, to);
    }
    const [cache, pieces] = [pieceCacheOf(restored), join(dir, PIECES)];
    if (existsSync(cache) && readdirSync(cache).length > 0 && !existsSync(pieces))
      renameSync(cache, pieces);
    removeDirectory(join(dir, attempt));
  }
  return existsSync(kept);
}

function openLeftovers(dir: string, onEvent: OnEvent): Leftovers {
  const kept = join(dir, LEFTOVERS);
  // A restore to a file gives its database this name before the final check.
  const extracted = join(kept, RESTORED_FILE);
  return {
    pathOf: (name) =>
      fileSize(extracted) > fileSize(join(kept, name)) ? extracted : join(kept, name),
    release: async (reusedBytes, total) => {
      await rm(kept, { recursive: true, force: true });
      if (reusedBytes === 0) return;
      const share = `${formatBytes(reusedBytes)} of ${formatBytes(total)}`;
      onEvent({
        kind: "notice",
        text: `resumed an interrupted restore: ${share} were already downloaded`,
      });
    },
  };
}
