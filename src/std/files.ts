/** File system helpers for creating private files, writing, syncing and removing. */

import { closeSync, existsSync, fsyncSync, openSync, rmSync, statSync } from "node:fs";
import { type FileHandle, open, rename } from "node:fs/promises";
import { dirname } from "node:path";

/** Permissions for files and directories that hold data. Only the owner has access. */
export const PRIVATE_FILE = 0o600;
export const PRIVATE_DIRECTORY = 0o700;

/**
 * Replaces a file with an empty, private one. SQLite would create it world-readable, but preserves
 * an existing mode.
 */
export function createPrivateFile(path: string): void {
  rmSync(path, { force: true });
  closeSync(openSync(path, "wx", PRIVATE_FILE));
}

/** Returns the size of a file in bytes, or 0 if it does not exist. */
export function fileSize(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0;
}

/** Writes all bytes at the given position, retrying after short writes. */
export async function writeFully(file: FileHandle, bytes: Uint8Array, at: number): Promise<void> {
  for (let written = 0; written < bytes.length; ) {
    const rest = bytes.length - written;
    written += (await file.write(bytes, written, rest, at + written)).bytesWritten;
  }
}

/** Flushes a file's contents or a directory's entries to disk. */
export async function syncPath(path: string): Promise<void> {
  const file = await open(path, "r");
  try {
    await file.sync();
  } finally {
    await file.close();
  }
}

/** The synchronous version of `syncPath`. */
export function syncPathNow(path: string): void {
  const file = openSync(path, "r");
  try {
    syncFileNow(file);
  } finally {
    closeSync(file);
  }
}

let skipsSyncs = false;

/** Flushes an open file to disk. */
export function syncFileNow(file: number): void {
  if (!skipsSyncs) fsyncSync(file);
}

/**
 * Turns `syncPathNow` and `syncFileNow` into no-ops for the rest of the process's life. Only a
 * child process that works on scratch files may call this.
 */
export function skipSyncs(): void {
  skipsSyncs = true;
}

const REMOVALS_MAX = 20;

/**
 * Removes a directory in which exiting processes may still create files. `maxRetries` alone does
 * not handle that case.
 */
export function removeDirectory(path: string): void {
  for (let attempt = 1; ; attempt += 1) {
    try {
      rmSync(path, { recursive: true, force: true, maxRetries: 3, retryDelay: 50 });
      // Node 24 stops without an error when a file disappears during the removal.
      if (!existsSync(path)) return;
      throw new Error(`cannot remove ${path}`);
    } catch (error) {
      if (attempt === REMOVALS_MAX) throw error;
    }
  }
}

/** Renames a file and syncs both its contents and its new name to disk. */
export async function renameDurably(from: string, to: string): Promise<void> {
  await syncPath(from);
  await rename(from, to);
  await syncPath(dirname(to));
}
