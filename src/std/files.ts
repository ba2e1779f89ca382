/** Private files, complete writes, syncing of files and directories, and their removal. */

import { closeSync, fsyncSync, openSync, rmSync, statSync } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";

/** Modes of everything that holds data: only its owner may read it. */
export const PRIVATE_FILE = 0o600;
export const PRIVATE_DIRECTORY = 0o700;

/** Replaces a file by an empty, private one. SQLite would create it readable by all, but keeps the mode that it finds. */
export function createPrivateFile(path: string): void {
  rmSync(path, { force: true });
  closeSync(openSync(path, "wx", PRIVATE_FILE));
}

/** Returns the size of a file in bytes, or 0 if it does not exist. */
export function fileSize(path: string): number {
  return statSync(path, { throwIfNoEntry: false })?.size ?? 0;
}

/** Writes all bytes at a position; a single call of `write` may write fewer. */
export async function writeFully(file: FileHandle, bytes: Uint8Array, at: number): Promise<void> {
  for (let written = 0; written < bytes.length; ) {
    const rest = bytes.length - written;
    written += (await file.write(bytes, written, rest, at + written)).bytesWritten;
  }
}

/** Makes the content of a file durable, or the names in a directory. */
export async function syncPath(path: string): Promise<void> {
  const file = await open(path, "r");
  try {
    await file.sync();
  } finally {
    await file.close();
  }
}

/** Like `syncPath`, blocking. */
export function syncPathNow(path: string): void {
  const file = openSync(path, "r");
  try {
    fsyncSync(file);
  } finally {
    closeSync(file);
  }
}

const REMOVALS_MAX = 20;

/** Removes a directory in which ending processes may still create files, which `maxRetries` alone does not remove. */
export function removeDirectory(path: string): void {
  for (let attempt = 1; ; attempt += 1) {
    try {
      return rmSync(path, { recursive: true, force: true, maxRetries: 3, retryDelay: 50 });
    } catch (error) {
      if (attempt === REMOVALS_MAX) throw error;
    }
  }
}
