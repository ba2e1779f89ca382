/**
 * A pack is the snapshot of all databases in one file. Without named databases, it is just main.db. Otherwise it has:
 *
 *   main.db
 *   the catalog file     Balsa's tables of main.db alone, so that a named database can be restored without main's data
 *   the named databases  in the order of their ids; a damaged one may have any bytes, or none
 *   `PackContents`       as JSON, followed by its length as a 32-bit big-endian number
 *
 * The size of an SQLite file is even, and that of a pack with named databases is odd, so no user's data can pass for contents.
 * main.db is copied first, so no intact file lacks an entry up to its index. The other files may have later entries.
 */

import {
  appendFileSync,
  closeSync,
  fstatSync,
  ftruncateSync,
  mkdirSync,
  openSync,
  readSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import type { Database } from "better-sqlite3";
import type { PackPart } from "../../ports/snapshot.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { fileSize, PRIVATE_DIRECTORY, PRIVATE_FILE, syncPathNow } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { Catalog, type CatalogRow, namedFile } from "../state-machine/catalog.ts";

const LENGTH_BYTES = 4;
const BUFFER_BYTES = 1024 * 1024;

export interface PackedDatabase extends PackPart {
  readonly id: number;
  readonly name: string;
  /** The last entry in the file, or 0 if it has a problem. */
  readonly index: LogIndex;
  /** Why the file is no usable copy of the database. Null does not mean that its pages have been checked. */
  readonly problem: string | null;
}

export interface PackContents {
  readonly main: PackPart;
  /** Null if there are no named databases. */
  readonly catalog: PackPart | null;
  readonly named: readonly PackedDatabase[];
}

/** Returns the named databases in the order of their ids. @param isLive whether a writer may have the file open */
export function catalogOf(mainPath: string, isLive = false): CatalogRow[] {
  const rows = withDatabaseFile(mainPath, { readonly: isLive }, (main) => new Catalog(main).all());
  return rows.sort((one, other) => one.id - other.id);
}

/** Appends a file, which must not have a WAL, and removes it. */
export function moveIntoPack(pack: string, path: string): PackPart {
  const [offset, bytes] = [fileSize(pack), fileSize(path)];
  withFile(path, "r", (from) =>
    withFile(pack, "a", (to) => copyPart(from, { offset: 0, bytes }, to)),
  );
  removeDatabaseFiles(path);
  return { offset, bytes };
}

export function finishPack(pack: string, contents: PackContents): void {
  const text = JSON.stringify(contents);
  const isOdd = (fileSize(pack) + Buffer.byteLength(text)) % 2 === 1;
  const json = Buffer.from(isOdd ? text : `${text}\n`);
  const length = Buffer.alloc(LENGTH_BYTES);
  length.writeUInt32BE(json.length);
  appendFileSync(pack, Buffer.concat([json, length]));
}

export function readContents(pack: string): PackContents {
  return withFile(pack, "r", (file) => {
    const { size } = fstatSync(file);
    if (size % 2 === 0) return { main: { offset: 0, bytes: size }, catalog: null, named: [] };
    const read = (offset: number, bytes: number) => {
      if (offset < 0) throw new Error("the copy of the database is truncated");
      const buffer = Buffer.alloc(bytes);
      readSync(file, buffer, 0, bytes, offset);
      return buffer;
    };
    const bytes = read(size - LENGTH_BYTES, LENGTH_BYTES).readUInt32BE();
    return JSON.parse(read(size - LENGTH_BYTES - bytes, bytes).toString());
  });
}

/**
 * Moves the named databases out of a pack into a new directory, and syncs them. Only main.db is left in the pack's file.
 * The pack shrinks as it is read, so this needs extra space only for the largest database.
 *
 * @returns the databases with their paths. If there are none, the directory was not created.
 */
export function unpack(pack: string, dir: string): (PackedDatabase & { readonly path: string })[] {
  rmSync(dir, { recursive: true, force: true });
  const { main, named } = readContents(pack);
  if (named.length === 0) return [];
  const files = named.map((part) => ({ ...part, path: join(dir, namedFile(part.id)) }));
  mkdirSync(dir, PRIVATE_DIRECTORY);
  withFile(pack, "r+", (file) => {
    for (const part of [...files].reverse()) {
      withFile(part.path, "w", (to) => copyPart(file, part, to));
      ftruncateSync(file, part.offset);
    }
    ftruncateSync(file, main.bytes);
  });
  for (const { path } of files) syncPathNow(path);
  syncPathNow(dir);
  return files;
}

/** Copies one part of a pack to a file, which is overwritten. */
export function extractPart({
  pack,
  part,
  to,
}: {
  pack: string;
  part: PackPart;
  to: string;
}): void {
  removeDatabaseFiles(to);
  withFile(pack, "r", (from) => withFile(to, "w", (file) => copyPart(from, part, file)));
}

/** Records that the receiver did not execute these entries itself, so that it does not vote on their digests. */
export function markOrigin(copy: Database, index: LogIndex): void {
  copy.prepare("UPDATE main.balsa_meta SET origin_index = ?").run(index);
}

export function removeDatabaseFiles(path: string): void {
  for (const suffix of ["", "-wal", "-shm", "-journal"]) rmSync(path + suffix, { force: true });
}

function copyPart(from: number, { offset, bytes }: PackPart, to: number): void {
  const buffer = Buffer.allocUnsafe(Math.min(bytes, BUFFER_BYTES));
  for (let done = 0; done < bytes; ) {
    const count = readSync(from, buffer, 0, Math.min(buffer.length, bytes - done), offset + done);
    if (count === 0) throw new Error("the copy of the database is truncated");
    writeFileSync(to, buffer.subarray(0, count));
    done += count;
  }
}

function withFile<T>(path: string, flags: string, use: (file: number) => T): T {
  const file = openSync(path, flags, PRIVATE_FILE);
  try {
    return use(file);
  } finally {
    closeSync(file);
  }
}
