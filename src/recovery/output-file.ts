/**
 * Writes large output files, which are renamed into place only once they are complete.
 */

import { existsSync, realpathSync, statSync } from "node:fs";
import { rm } from "node:fs/promises";
import { dirname } from "node:path";
import { databasesDirectory } from "../engine/shared/tables/catalog.ts";
import { OperatorError } from "../model/operator.ts";
import { renameDurably } from "../std/files.ts";

/**
 * Checks that a file can be created at the path.
 * @throws BalsaError if it cannot, or if it exists and `--force` is not set
 */
export function checkTarget(path: string, mayOverwrite: boolean): void {
  if (!existsSync(dirname(path))) {
    throw new OperatorError("REFUSED", `the directory ${dirname(path)} does not exist; create it`);
  }
  if (mayOverwrite) {
    if (existsSync(path) && !statSync(path).isFile()) {
      throw new OperatorError("REFUSED", `${path} is not a file; choose another name`);
    }
    return;
  }
  // SQLite would apply a leftover journal to the new database.
  for (const found of [path, `${path}-wal`, `${path}-journal`]) {
    if (!existsSync(found)) continue;
    throw new OperatorError(
      "REFUSED",
      `${found} already exists; choose another name, or replace it with --force`,
    );
  }
}

/**
 * Removes a database along with its WAL, shared-memory and journal files, and the named databases
 * restored with it.
 */
async function removeDatabase(path: string): Promise<void> {
  await rm(path, { force: true });
  await rm(databasesDirectory(path), { recursive: true, force: true });
  await removeLeftovers(path);
}

/**
 * Removes a replaced database's WAL and journal, which SQLite would otherwise apply to the new
 * file.
 */
async function removeLeftovers(path: string): Promise<void> {
  for (const suffix of ["-wal", "-shm", "-journal"]) await rm(path + suffix, { force: true });
}

/**
 * Calls `write` to create a database under a temporary name, and renames the file to `path` once it
 * is complete.
 */
export async function createDatabaseFile<T>(
  given: string,
  mayOverwrite: boolean,
  write: (part: string) => Promise<T>,
): Promise<T> {
  const path = followLink(given, mayOverwrite);
  const part = `${path}.${process.pid}.part`;
  try {
    const result = await write(part);
    await publishDatabase(part, path, mayOverwrite);
    return result;
  } finally {
    await removeDatabase(part);
  }
}

/** Returns the file to write. Replacing a link would move the database away from its target. */
export function followLink(path: string, mayOverwrite: boolean): string {
  return mayOverwrite && existsSync(path) ? realpathSync(path) : path;
}

/** Durably gives a complete database its final name. */
export async function publishDatabase(
  part: string,
  path: string,
  mayOverwrite: boolean,
): Promise<void> {
  // Another program may have created the file in the meantime.
  if (mayOverwrite) await removeLeftovers(path);
  else checkTarget(path, false);
  await renameDurably(part, path);
}
