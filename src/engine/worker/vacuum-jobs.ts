/** The steps of a vacuum that run in a file worker. vacuum-files.ts calls them. */

import { statfsSync } from "node:fs";
import { dirname } from "node:path";
import type { Extension } from "../../model/extension.ts";
import { requestAutoVacuum, vacuumInto } from "../shared/content/whole-file.ts";
import { COPY_PAGES } from "../shared/copies/copy-databases.ts";
import { removeDatabaseFiles } from "../shared/data-dir/pack.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { hasChecksums, openConnection } from "../shared/sqlite/page-checksums.ts";
import { requireChecksums } from "../shared/tables/meta-table.ts";

/**
 * The free space that must remain after making a copy. It is small, because such copies are made
 * when the disk is full.
 */
const RESERVE_BYTES = 4 * 1024 * 1024;
/** A smaller database is compacted only if it has free pages. */
const FRAGMENTED_BYTES_MIN = 1024 * 1024;

export interface FileCompaction {
  readonly path: string;
  readonly to: string;
  /** Whether a file without auto-vacuum stays so. By default, it gets the incremental mode. */
  readonly keepsMode?: boolean;
  /** Whether a file without page checksums gets them. One that has them always keeps them. */
  readonly addsChecksums?: boolean;
}

/**
 * Copies a database without its free pages, preserving rowids.
 * @returns false if that is not worthwhile
 */
export function compactFile(
  { path, to, keepsMode = false, addsChecksums = false }: FileCompaction,
  extensions: readonly Extension[] = [],
): boolean {
  removeDatabaseFiles(to);
  return withDatabaseFile(path, { readonly: true, extensions }, (database) => {
    const number = (pragma: string) => Number(database.pragma(pragma, { simple: true }));
    const freePages = number("freelist_count");
    const usedBytes = (number("page_count") - freePages) * number("page_size");
    requireChecksums(database);
    const hadChecksums = hasChecksums(database);
    const isConverted = addsChecksums && !hadChecksums;
    if (!isConverted && freePages === 0 && usedBytes < FRAGMENTED_BYTES_MIN) return false;
    // Writing the copy back needs as much space again in the WAL.
    checkSpace(2 * usedBytes, dirname(to));
    if (!keepsMode) requestAutoVacuum(database);
    vacuumInto(database, to, { withChecksums: hadChecksums || isConverted });
    return true;
  });
}

/**
 * Overwrites a database with its copy in one transaction, which is safe for readers and in a crash.
 */
export async function writeBack({ path, to }: FileCompaction): Promise<void> {
  const copy = openConnection(to, { readonly: true });
  await copy.backup(path, { progress: () => COPY_PAGES }).finally(() => copy.close());
  withDatabaseFile(path, {}, (database) => database.pragma("wal_checkpoint(TRUNCATE)"));
}

function checkSpace(needed: number, dir: string): void {
  const { bavail, bsize } = statfsSync(dir);
  if (bavail * bsize >= needed + RESERVE_BYTES) return;
  throw new Error(`no space for a compact copy: ${bavail * bsize} bytes free, ${needed} needed`);
}
