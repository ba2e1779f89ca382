/** Checks that a copy of one or all databases fits on the disk, before it is made or fetched. */

import { statfs } from "node:fs/promises";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { Catalog, catalogPath, databasePath } from "../tables/catalog.ts";
import { stampOf } from "./file-stamps.ts";

/** The free space that must remain after making a copy. */
const RESERVE_BYTES = 64 * 1024 * 1024;

/** @throws Error unless the directory has space for this many bytes, and the reserve */
export async function requireSpace(dir: string, bytes: number): Promise<void> {
  const { bavail, bsize } = await statfs(dir);
  const needed = bytes + RESERVE_BYTES;
  if (bavail * bsize >= needed) return;
  throw new Error(`no space for a snapshot: ${bavail * bsize} bytes free, ${needed} needed`);
}

/** Returns an upper bound for the size of a copy. @param database a name or id, or null for all */
export function copyBytes(mainPath: string, database: string | number | null): number {
  return withDatabaseFile(catalogPath(mainPath), { readonly: true }, (file) => {
    const catalog = new Catalog(file);
    const id = typeof database === "string" ? (catalog.byName(database)?.id ?? 0) : database;
    const ids = id === null ? catalog.ids() : [id];
    return ids.reduce((sum, each) => sum + stampOf(databasePath(mainPath, each))[0], 0);
  });
}
