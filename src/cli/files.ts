/** Writing large files: free names, and names that appear only when a file is complete. */

import { existsSync, statSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import { dirname } from "node:path";
import { syncPath } from "../std/files.ts";
import { CliError, EXIT } from "./result.ts";

/** Fails if the path cannot be a new file, or exists without `--force`. @throws CliError */
export function checkTarget(path: string, mayOverwrite: boolean): void {
  if (!existsSync(dirname(path))) {
    throw new CliError(EXIT.failed, `the directory ${dirname(path)} does not exist; create it`);
  }
  if (mayOverwrite) {
    if (existsSync(path) && !statSync(path).isFile()) {
      throw new CliError(EXIT.failed, `${path} is not a file; choose another name`);
    }
    return;
  }
  // SQLite would apply another database's journal to the new one.
  for (const found of [path, `${path}-wal`, `${path}-journal`]) {
    if (!existsSync(found)) continue;
    throw new CliError(
      EXIT.failed,
      `${found} exists already; choose another name, or replace it with --force`,
    );
  }
}

/** Both the file and its new name are durable afterwards. */
export async function renameDurably(from: string, to: string): Promise<void> {
  await syncPath(from);
  await rename(from, to);
  await syncPath(dirname(to));
}

/** Removes a database with SQLite's files beside it. */
export async function removeDatabase(path: string): Promise<void> {
  for (const suffix of ["", "-wal", "-shm", "-journal"]) await rm(path + suffix, { force: true });
}
