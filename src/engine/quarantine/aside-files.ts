/**
 * The copies of databases that a node has given up although they may have been the right ones. `ID.db-aside` has lost
 * a dispute, and stays until an operator deletes it or drops the database. `ID.db-aside1` and so on were replaced by the damaged
 * file of a snapshot, and stay only while the database is quarantined.
 */

import { copyFileSync, existsSync, renameSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileSize, syncPathNow } from "../../std/files.ts";
import { namesIn } from "../data-dir/file-stamps.ts";
import { withDatabaseFile } from "../database-file.ts";
import { removeDatabaseFiles } from "../snapshot/pack.ts";
import {
  asidePath,
  Catalog,
  catalogPath,
  databasePath,
  namedDirectory,
} from "../state-machine/catalog.ts";

/** Returns the copies of the databases that the catalog lists. */
export function listAside(
  mainPath: string,
  catalog: Catalog,
): { id: number; name: string; path: string }[] {
  const paths = [dirname(mainPath), namedDirectory(mainPath)].flatMap(asideFilesIn);
  return paths.flatMap((path) => {
    const original = /^(.*)-aside\d*$/.exec(path)?.[1];
    if (original === undefined) return [];
    const id = Number(/^(\d+)\.db$/.exec(basename(original))?.[1] ?? 0);
    const row = basename(original) === basename(mainPath) ? catalog.main() : catalog.byId(id);
    return row === undefined ? [] : [{ id: row.id, name: row.name, path }];
  });
}

/** Whether a snapshot has caused this copy. */
export function isBeforeSnapshot(path: string): boolean {
  return /-aside\d+$/.test(path);
}

/** Returns the paths of the copies in a directory, and of their WALs. */
function asideFilesIn(dir: string): string[] {
  const paths: string[] = [];
  try {
    for (const name of namesIn(dir)) if (name.includes(".db-aside")) paths.push(join(dir, name));
  } catch (error) {
    if (!/^(ENOENT|ENOTDIR|EACCES)$/.test((error as NodeJS.ErrnoException).code ?? "")) throw error;
  }
  return paths.sort();
}

/** Durably moves the copies to the directory that is about to replace theirs. */
export function moveAsideFiles(from: string, to: string): void {
  const paths = asideFilesIn(from);
  for (const path of paths) renameSync(path, join(to, basename(path)));
  if (paths.length > 0) for (const dir of [to, from]) syncPathNow(dir);
}

/**
 * Sets aside the files that are in service on this node but quarantined in a snapshot, since each may be the last intact copy.
 * No process may have them open. This can be repeated after a crash.
 *
 * @param incoming the path of the snapshot's catalog
 */
export function setAsideBeforeSnapshot(mainPath: string, incoming: string): void {
  const damaged = withDatabaseFile(incoming, {}, (file) => new Catalog(file).quarantined());
  if (damaged.length === 0) return;
  const inService = idsInService(mainPath);
  for (const { id } of damaged) {
    const path = databasePath(mainPath, id);
    if (inService?.has(id) === false || fileSize(path) === 0) continue;
    let aside = `${asidePath(mainPath, id)}1`;
    for (let number = 2; existsSync(aside); number += 1) aside = asidePath(mainPath, id) + number;
    removeDatabaseFiles(aside);
    // A checkpoint would have SQLite read a client's schema in the node's own process.
    if (fileSize(`${path}-wal`) > 0) {
      copyFileSync(`${path}-wal`, `${aside}-wal`);
      syncPathNow(`${aside}-wal`);
    }
    syncPathNow(dirname(path));
    renameSync(path, aside);
    syncPathNow(dirname(path));
  }
}

/** Returns null if the node's catalog cannot be read. */
function idsInService(mainPath: string): Set<number> | null {
  try {
    const rows = withDatabaseFile(catalogPath(mainPath), {}, (file) => new Catalog(file).all());
    return new Set(rows.filter(({ fault }) => fault === null).map(({ id }) => id));
  } catch {
    return null;
  }
}
