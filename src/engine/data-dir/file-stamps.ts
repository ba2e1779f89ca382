/**
 * Detects whether another program has written to the file of a named database while no writer had it open.
 * clean-shutdown-seal.ts carries the stamps over a restart.
 */

import { existsSync, readdirSync, statSync } from "node:fs";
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

export function stampsOf(dir: string): Stamps {
  const names = listing(dir);
  const stamp = stamperOf(dir, names);
  const stamps: Stamps = new Map();
  for (const name of names) if (name.endsWith(".db")) stamps.set(name, stamp(name));
  return stamps;
}

/** Returns a function that stamps many of a directory's files faster than `stampOf`, because it knows which have a WAL. */
export function stamperOf(dir: string, names = listing(dir)): (name: string) => Stamp {
  const wals = new Set(names.filter((name) => name.endsWith("-wal")));
  return (name) => stampOf(`${dir}/${name}`, wals.has(`${name}-wal`));
}

function listing(dir: string): string[] {
  return existsSync(dir) ? readdirSync(dir) : [];
}

/** Describes the first file whose `current` stamp differs from the expected one, or returns null if none does. */
export function firstChange(
  expected: Iterable<[string, Stamp]>,
  current: (name: string) => Stamp,
): string | null {
  for (const [name, [bytes, modifiedMs]] of expected) {
    if (modifiedMs === null) continue;
    const now = current(name);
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
