/** Corrupts the files of a node, as a failing disk would. */

import { execFileSync } from "node:child_process";
import {
  closeSync,
  openSync,
  readdirSync,
  readFileSync,
  readSync,
  statSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { join } from "node:path";
import { ignoreChecksums } from "../../../src/engine/shared/copies/checksum-files.ts";
import {
  catalogOf,
  readContents,
  removeDatabaseFiles,
} from "../../../src/engine/shared/data-dir/pack.ts";
import { isMarked, openConnection } from "../../../src/engine/shared/sqlite/page-checksums.ts";
import { catalogPath, databasePath } from "../../../src/engine/shared/tables/catalog.ts";

/**
 * Flips one bit in the oldest log segment, after the first batch header, where the data has long
 * been durable.
 */
export function damageLog(directory: string, random: () => number): void {
  const [oldest] = readdirSync(directory)
    .filter((name) => name.endsWith(".wal"))
    .sort();
  if (oldest === undefined) throw new Error(`no segment in ${directory}`);
  flipByte(join(directory, oldest), 128 + Math.floor(random() * 64), 0x10);
}

/**
 * Adds an index on `t (n)` that lacks the existing rows. Deleting one of them then fails with
 * SQLITE_CORRUPT_INDEX.
 */
export function corruptIndex(path: string): void {
  const database = openConnection(path).unsafeMode();
  database.exec(`
    CREATE INDEX broken ON t (n) WHERE 0;
    PRAGMA writable_schema = ON;
    UPDATE sqlite_schema SET sql = 'CREATE INDEX broken ON t (n)' WHERE name = 'broken'`);
  database.close();
}

/** Inverts some bits of one byte in a file, which may be in use. */
export function flipByte(path: string, at: number, bits = 1): void {
  const file = openSync(path, "r+");
  try {
    const byte = Buffer.alloc(1);
    if (readSync(file, byte, 0, 1, at) === 0) return;
    byte[0] = (byte[0] ?? 0) ^ bits;
    writeSync(file, byte, 0, 1, at);
  } finally {
    closeSync(file);
  }
}

/** Flips a bit in each occurrence of a text in a stopped node's file, and keeps its times. */
export function rotText(path: string, text: string): void {
  const [bytes, { atimeNs, mtimeNs }] = [readFileSync(path), statSync(path, { bigint: true })];
  if (!bytes.includes(text)) throw new Error(`${path} does not contain "${text}"`);
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) flipByte(path, at);
  // Node sets times only to the microsecond.
  const script = "import os, sys; os.utime(sys.argv[1], ns=(int(sys.argv[2]), int(sys.argv[3])))";
  execFileSync("python3", ["-c", script, path, `${atimeNs}`, `${mtimeNs}`]);
}

/** Returns the names of a node's databases with and without page checksums. */
export function checksumsIn(dir: string): { with: string[]; lacking: string[] } {
  const main = join(dir, "main.db");
  const rows = catalogOf(main, true).map(({ name, id }) => ({
    name,
    path: databasePath(main, id),
  }));
  const files = [{ name: "catalog", path: catalogPath(main) }, ...rows];
  const names = (marked: boolean) =>
    files.filter(({ path }) => isMarked(path) === marked).map(({ name }) => name);
  return { with: names(true), lacking: names(false) };
}

/** Replaces a text in the first database of a pack, which then has no checksums to reveal it. */
export function divergeIn(pack: string, text: string, other: string): void {
  const bytes = readFileSync(pack);
  bytes.write(other, bytes.indexOf(text));
  const file = `${pack}.diverged`;
  const size = readContents(pack).databases[0]?.bytes;
  writeFileSync(file, bytes.subarray(0, size));
  ignoreChecksums(file);
  readFileSync(file).copy(bytes);
  removeDatabaseFiles(file);
  writeFileSync(pack, bytes);
}
