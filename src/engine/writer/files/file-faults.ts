/** The faults that the writer finds in the file of a database, and the checks that find them. */

import { closeSync, openSync, statfsSync, statSync } from "node:fs";
import type { Fault } from "../../../model/quarantine.ts";
import type { DigestMismatch } from "../../../ports/engine.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { DatabaseFault } from "../../shared/sqlite/engine-fault.ts";
import { fileLimits } from "../../shared/sqlite/file-limits.ts";

export const MISSING: Fault = { cause: "failed", reason: "its file is missing or empty" };
export const CHANGED: Fault = {
  cause: "changed",
  reason: "another program wrote to its file after the node had closed it",
};

export const AHEAD: Fault = {
  cause: "changed",
  reason: "its file has entries that are not in the log",
};

export function diverged({ index, found: digest, detail }: DigestMismatch): DatabaseFault {
  const reason = `log entry ${index} had other effects here than on its leader: ${detail}`;
  return new DatabaseFault({ cause: "diverged", reason, mismatch: { index, digest, detail } });
}

export function requireIndex(index: LogIndex, atLeast: LogIndex): void {
  if (index >= atLeast) return;
  throw new DatabaseFault({
    cause: "failed",
    reason: `its file is at log index ${index} instead of ${atLeast}`,
  });
}

/**
 * A disk with less free space may have caused an error, although a rollback has freed some space
 * since.
 */
const LOW_BYTES = 64 * 1024 * 1024;

/** Whether the host lacks file descriptors, or space in this directory. */
export function isShort(dir: string): boolean {
  // Another program may have freed space since the write that failed.
  if (fileLimits.takeDiskFull()) return true;
  const { bavail, bsize } = statfsSync(dir);
  return bavail * bsize < LOW_BYTES || isOutOfDescriptors();
}

function isOutOfDescriptors(): boolean {
  const files: number[] = [];
  try {
    // A database needs three, and a checkpoint one more.
    while (files.length < 4) files.push(openSync(process.execPath, "r"));
    return false;
  } catch (error) {
    return /^E[MN]FILE$/.test((error as NodeJS.ErrnoException).code ?? "");
  } finally {
    for (const file of files) closeSync(file);
  }
}

export function inodeOf(path: string): number | undefined {
  return statSync(path, { throwIfNoEntry: false })?.ino;
}
