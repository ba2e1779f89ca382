/**
 * The marker of a file that lacks entries because a side writer is still applying them
 * (docs/decisions/databases.md#long-writes). Without it, such a file counts as damaged.
 *
 * It exists from before the catalog passes the first of these entries until the file has them all.
 * It need not survive a power cut, after which the writer completes an unmarked file by itself.
 */

import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { LogIndex } from "../../../raft/entry.ts";
import { PRIVATE_FILE } from "../../../std/files.ts";
import { namesIn } from "./file-stamps.ts";

const SUFFIX = "-lent";

/** @param complete the index up to which the file has all of its entries */
export function markLent(path: string, complete: LogIndex): void {
  writeFileSync(path + SUFFIX, `${complete}`, { mode: PRIVATE_FILE });
}

export function unmarkLent(path: string): void {
  rmSync(path + SUFFIX, { force: true });
}

/** Returns the index up to which a marked file is complete, or null if it has no marker. */
export function readLentMarker(path: string): LogIndex | null {
  try {
    return Number(readFileSync(path + SUFFIX, "utf8")) || 0;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return null;
    throw error;
  }
}

/** Returns the paths of a directory's marked files. */
export function markedFiles(dir: string): string[] {
  if (!existsSync(dir)) return [];
  return Array.from(namesIn(dir, SUFFIX), (name) => join(dir, name.slice(0, -SUFFIX.length)));
}
