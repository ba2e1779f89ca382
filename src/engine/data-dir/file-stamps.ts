/**
 * Detects whether another program has written to the file of a named database while no writer had it open.
 * clean-shutdown-seal.ts carries the stamps over a restart.
 */

import { existsSync, readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { fileSize } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";

/**
 * A file's size, including its WAL, and its modification time in nanoseconds. The time is null if there is a WAL, because any
 * program that only reads the database may then checkpoint it.
 */
export type Stamp = readonly [bytes: number, modifiedNs: string | null];

/** The stamps of a directory's databases, by file name. */
export type Stamps = Map<string, Stamp>;

export function stampOf(path: string): Stamp {
  const found = statSync(path, { bigint: true, throwIfNoEntry: false });
  const walBytes = fileSize(`${path}-wal`);
  return [Number(found?.size ?? 0) + walBytes, walBytes > 0 ? null : `${found?.mtimeNs}`];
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
  const names = existsSync(dir) ? readdirSync(dir).filter((name) => name.endsWith(".db")) : [];
  return new Map(names.map((name) => [name, stampOf(join(dir, name))]));
}

/** Describes the first file that differs from its stamp, or returns null if none does. */
export function firstChange(dir: string, stamps: Iterable<[string, Stamp]>): string | null {
  for (const [name, [bytes, modifiedNs]] of stamps) {
    if (modifiedNs === null) continue;
    const now = stampOf(join(dir, name));
    if (now[0] !== bytes || now[1] !== modifiedNs)
      return `databases/${name} was written or removed after the node had closed it`;
  }
  return null;
}

export function totalBytes(stamps: Stamps): number {
  let total = 0;
  for (const [bytes] of stamps.values()) total += bytes;
  return total;
}
