/**
 * The copies of databases that a node has given up although they may have been the right ones.
 * `ID.db-aside` has lost a dispute over a write, and `ID.db-aside-outvotedINDEX` a content check.
 * They stay until an operator deletes them or drops the database.
 * `ID.db-aside1` and so on were replaced by the damaged file of a snapshot, and stay only while the
 * database is quarantined. If it is replaced, they get the suffix `-fromID` and stay.
 * `ID.db-aside-stray1` and so on were found in the place of the link main.db.
 */

import { copyFileSync, existsSync, linkSync, renameSync, rmSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import type { Fault } from "../../../model/quarantine.ts";
import { fileSize, syncPathNow } from "../../../std/files.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import {
  asidePath,
  Catalog,
  catalogPath,
  databaseFileName,
  databasePath,
  databasesDirectory,
} from "../tables/catalog.ts";
import { namesIn } from "./file-stamps.ts";
import { removeDatabaseFiles } from "./pack.ts";

/** Returns the copies of the databases that the catalog lists. */
export function listAside(
  mainPath: string,
  catalog: Catalog,
): { id: number; name: string; path: string }[] {
  const paths = asideFilesIn(databasesDirectory(mainPath));
  return paths.flatMap((path) => {
    const original = /^(.*)-aside\d*(-(from|stray|outvoted)\d+)?$/.exec(path)?.[1];
    if (original === undefined) return [];
    const id = Number(/^(\d+)\.db$/.exec(basename(original))?.[1] ?? 0);
    const row = catalog.byId(id);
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
 * Durably links the copies of a database to the id that replaces its own, since they may be newer
 * than the new content. The earlier names are deleted once the replacement has committed. This can
 * be repeated after a crash.
 */
export function keepAsideFiles(mainPath: string, fromId: number, toId: number): void {
  const [from, to] = [asidePath(mainPath, fromId), asidePath(mainPath, toId)];
  const paths = asideFilesIn(dirname(from)).filter((path) => path.startsWith(from));
  for (const path of paths) {
    const suffix = path.slice(from.length);
    const kept =
      to + (/^\d+(-wal)?$/.test(suffix) ? suffix.replace(/\d+/, `$&-from${fromId}`) : suffix);
    if (kept === path || suffix.endsWith("-shm")) continue;
    rmSync(kept, { force: true });
    try {
      linkSync(path, kept);
    } catch {
      // Some file systems have no hard links.
      copyFileSync(path, kept);
      syncPathNow(kept);
    }
  }
  if (paths.length > 0) syncPathNow(dirname(from));
}

/**
 * Sets aside the files that are quarantined in a snapshot and in a better state on this node, since
 * each may be the last intact copy. No process may have them open. This can be repeated after a
 * crash.
 *
 * @param incoming the path of the snapshot's catalog, which is in one directory with its databases
 */
export function setAsideBeforeSnapshot(mainPath: string, incoming: string): void {
  const damaged = withDatabaseFile(incoming, {}, (file) => {
    const catalog = new Catalog(file);
    for (const { id, name, identity } of withOwnCatalog(mainPath, (own) =>
      ownersOfAside(mainPath, own),
    ) ?? []) {
      const next = catalog.identityOf(name) === identity ? catalog.byName(name)?.id : undefined;
      if (next !== undefined && next !== id) keepAsideFiles(mainPath, id, next);
    }
    return catalog.quarantined();
  });
  if (damaged.length === 0) return;
  const rows = withOwnCatalog(mainPath, (own) => new Map(own.all().map((row) => [row.id, row])));
  for (const { id, fault } of damaged) {
    const path = databasePath(mainPath, id);
    const other = join(dirname(incoming), databaseFileName(id));
    if (rows?.has(id) === false || rank(path, rows?.get(id)?.fault ?? null) <= rank(other, fault))
      continue;
    let aside = `${asidePath(mainPath, id)}1`;
    for (let number = 2; existsSync(aside); number += 1) aside = asidePath(mainPath, id) + number;
    setFileAside(path, aside);
  }
}

/**
 * Durably renames a file that nobody is writing to, and copies its WAL. A checkpoint would stop at
 * the oldest reader, and would have SQLite read a client's schema in the caller's process.
 */
export function setFileAside(path: string, aside: string): void {
  removeDatabaseFiles(aside);
  if (fileSize(`${path}-wal`) > 0) {
    copyFileSync(`${path}-wal`, `${aside}-wal`);
    syncPathNow(`${aside}-wal`);
  }
  syncPathNow(dirname(path));
  renameSync(path, aside);
  syncPathNow(dirname(path));
}

/** Orders copies: missing, damaged, intact but perhaps with the wrong content, and in service. */
function rank(path: string, fault: Fault | null): number {
  if (fileSize(path) === 0) return 0;
  if (fault === null) return 3;
  return fault.cause === "changed" || fault.cause === "diverged" ? 2 : 1;
}

function ownersOfAside(mainPath: string, catalog: Catalog) {
  return listAside(mainPath, catalog).map(({ id, name }) => ({
    id,
    name,
    identity: catalog.identityOf(name),
  }));
}

/** Returns null if the node's catalog cannot be read. */
function withOwnCatalog<T>(mainPath: string, read: (catalog: Catalog) => T): T | null {
  try {
    return withDatabaseFile(catalogPath(mainPath), {}, (file) => read(new Catalog(file)));
  } catch {
    return null;
  }
}
