/**
 * Detects whether another program has written to the file of a named database while no writer had it open.
 * clean-shutdown-seal.ts carries the stamps over a restart.
 */

import { existsSync, opendirSync, statSync } from "node:fs";
import { fileSize } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";

/**
 * A file's size, including its WAL, and its modification time in milliseconds. The time is null if there is a WAL, because any
 * program that only reads the database may then checkpoint it.
 */
export type Stamp = readonly [bytes: number, modifiedMs: number | null];

/** The stamps of a directory's databases, by file name. */
export type Stamps = Map<string, Stamp>;

export function stampOf(path: string, mayHaveWal = true): Stamp {
  const found = statSync(path, { throwIfNoEntry: false });
  const walBytes = mayHaveWal ? fileSize(`${path}-wal`) : 0;
  return [(found?.size ?? 0) + walBytes, walBytes > 0 ? null : (found?.mtimeMs ?? 0)];
}

/** Stamps a file after checkpointing it, unless a reader, damage or a full disk prevents that. */
export function stampWithoutWal(path: string): Stamp {
  try {
    withDatabaseFile(path, {}, (database) => {
      database.pragma("busy_timeout = 0");
      database.pragma("wal_checkpoint(TRUNCATE)");
    });
  } catch {
    // The writer reports the problem when it needs the file.
  }
  return stampOf(path);
}

/** Stamps a directory's databases one at a time. Thousands of live objects would make V8 enlarge its heap by tens of MiB. */
function* eachStamp(dir: string): Generator<[string, Stamp]> {
  if (!existsSync(dir)) return;
  const wals = new Set(namesIn(dir, "-wal"));
  for (const name of namesIn(dir, ".db"))
    yield [name, stampOf(`${dir}/${name}`, wals.has(`${name}-wal`))];
}

function* namesIn(dir: string, suffix: string): Generator<string> {
  const entries = opendirSync(dir);
  try {
    for (let entry = entries.readSync(); entry !== null; entry = entries.readSync())
      if (entry.name.endsWith(suffix)) yield entry.name;
  } finally {
    entries.closeSync();
  }
}

export function stampsOf(dir: string): Stamps {
  return new Map(eachStamp(dir));
}

/** Returns the stamps of a directory's databases as text for `changeSince`. */
export function encodeStamps(dir: string): string {
  return JSON.stringify([...eachStamp(dir)]);
}

/** Like `firstChange`, for the result of `encodeStamps`. The text is parsed only if a stamp or the order of files differs. */
export function changeSince(dir: string, encoded: string): string | null {
  let at = 1;
  for (const stamp of eachStamp(dir)) {
    const text = JSON.stringify(stamp);
    if (!encoded.startsWith(text, at)) break;
    at += text.length + 1;
  }
  return at === encoded.length ? null : firstChange(dir, JSON.parse(encoded));
}

/** Describes the first file whose stamp differs from the expected one, or returns null if none does. */
export function firstChange(dir: string, expected: Iterable<[string, Stamp]>): string | null {
  for (const [name, [bytes, modifiedMs]] of expected) {
    if (modifiedMs === null) continue;
    const now = stampOf(`${dir}/${name}`);
    if (now[0] !== bytes || now[1] !== modifiedMs)
      return `databases/${name} was written or removed after the node had closed it`;
  }
  return null;
}

export function totalBytes(stamps: Stamps): number {
  let total = 0;
  for (const [bytes] of stamps.values()) total += bytes;
  return total;
}
