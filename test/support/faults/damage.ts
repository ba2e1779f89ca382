/** Corrupts the files of a stopped node, as a failing disk would. */

import { closeSync, openSync, readdirSync, readSync, writeSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";

/**
 * Flips one bit in the oldest log segment, after the first batch header, where the data has long
 * been durable.
 */
export function damageLog(directory: string, random: () => number): void {
  const [oldest] = readdirSync(directory)
    .filter((name) => name.endsWith(".wal"))
    .sort();
  if (oldest === undefined) throw new Error(`no segment in ${directory}`);
  const file = openSync(join(directory, oldest), "r+");
  try {
    const byte = Buffer.alloc(1);
    const at = 128 + Math.floor(random() * 64);
    readSync(file, byte, 0, 1, at);
    byte[0] = (byte[0] ?? 0) ^ 0x10;
    writeSync(file, byte, 0, 1, at);
  } finally {
    closeSync(file);
  }
}

/**
 * Adds an index on `t (n)` that lacks the existing rows. Deleting one of them then fails with
 * SQLITE_CORRUPT_INDEX.
 */
export function corruptIndex(path: string): void {
  const database = new Database(path).unsafeMode();
  database.exec(`
    CREATE INDEX broken ON t (n) WHERE 0;
    PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET sql = 'CREATE INDEX broken ON t (n)' WHERE name = 'broken'`);
  database.close();
}
