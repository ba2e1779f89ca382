/**
 * Maintains main.db, a relative symbolic link to the current file of the database main. It lets
 * people and other programs find that file, whose id changes when main is replaced.
 */

import { existsSync, lstatSync, readlinkSync, renameSync, rmSync, symlinkSync } from "node:fs";
import { basename, dirname, relative } from "node:path";
import { asidePath, databasePath } from "../tables/catalog.ts";

/**
 * Points the link to the file with this id, unless it already does. It is not synced, because every
 * writer calls this when it starts. On a full disk, the link is left to a later call.
 *
 * @returns whether it has set aside a file that another program had put in the link's place
 */
export function linkMain(mainPath: string, id: number): boolean {
  const target = relative(dirname(mainPath), databasePath(mainPath, id));
  const found = lstatSync(mainPath, { throwIfNoEntry: false });
  const isLink = found?.isSymbolicLink() === true;
  if (isLink && readlinkSync(mainPath) === target) return false;
  // SQLite creates an empty file if a program opens main.db while the link is missing.
  const isStray = !isLink && (found?.size ?? 0) > 0;
  const next = `${mainPath}.link`;
  try {
    rmSync(next, { force: true });
    symlinkSync(target, next);
    if (isStray) setAside(mainPath, id);
    renameSync(next, mainPath);
  } catch (error) {
    const isFull = /^(ENOSPC|EDQUOT)$/.test((error as NodeJS.ErrnoException).code ?? "");
    // A restore uses another name. It needs no link, and its file system may not support any.
    if (!isFull && basename(mainPath) === "main.db") throw error;
  }
  return isStray;
}

function setAside(mainPath: string, id: number): void {
  const pathOf = (number: number) => `${asidePath(mainPath, id)}-stray${number}`;
  let number = 1;
  while (existsSync(pathOf(number))) number += 1;
  for (const suffix of ["-wal", ""])
    if (existsSync(mainPath + suffix)) renameSync(mainPath + suffix, pathOf(number) + suffix);
  rmSync(`${mainPath}-shm`, { force: true });
}
