/**
 * A pack is the snapshot of all databases in one file:
 *
 *   the first database   so that a receiver can compare its pages with those of its own file
 *   catalog.db
 *   the other databases  in the order of their ids
 *   `PackContents`       as JSON, followed by its length as a 32-bit big-endian number
 *
 * A damaged database may have any bytes, or none.
 * The catalog's snapshot is taken first, so no intact file lacks an entry up to its index. The
 * files may have later entries.
 */

import {
  appendFileSync,
  closeSync,
  fstatSync,
  ftruncateSync,
  mkdirSync,
  openSync,
  readSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { dirname, join } from "node:path";
import type { Database } from "better-sqlite3";
import type { PackPart } from "../../../ports/snapshot.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { fileSize, PRIVATE_DIRECTORY, PRIVATE_FILE, syncPathNow } from "../../../std/files.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import {
  CATALOG_FILE,
  Catalog,
  type CatalogRow,
  catalogPath,
  databaseFileName,
} from "../tables/catalog.ts";

const LENGTH_BYTES = 4;
const BUFFER_BYTES = 1024 * 1024;

export interface PackedDatabase extends PackPart {
  readonly id: number;
  readonly name: string;
  /** The last entry in the file, or 0 if it has a problem. */
  readonly index: LogIndex;
  /**
   * Why the file is no usable copy of the database. Null does not mean that its pages have been
   * checked.
   */
  readonly problem: string | null;
}

export interface PackContents {
  readonly catalog: PackPart;
  /** In the order of their ids. */
  readonly databases: readonly PackedDatabase[];
}

/**
 * Returns all databases in the order of their ids.
 * @param isLive whether a writer may have the file open
 */
export function catalogOf(mainPath: string, isLive = false): CatalogRow[] {
  return readCatalog({ path: catalogPath(mainPath), isLive });
}

/** Like `catalogOf`, for the path of the catalog itself. */
export function readCatalog({
  path,
  isLive = false,
}: {
  path: string;
  isLive?: boolean;
}): CatalogRow[] {
  return withDatabaseFile(path, { readonly: isLive }, (file) => new Catalog(file).all());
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
  const json = Buffer.from(JSON.stringify(contents));
  const length = Buffer.alloc(LENGTH_BYTES);
  length.writeUInt32BE(json.length);
  appendFileSync(pack, Buffer.concat([json, length]));
}

export function readContents(pack: string): PackContents {
  return withFile(pack, "r", (file) => {
    const { size } = fstatSync(file);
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
 * Moves the files of a pack into a new directory, and syncs them. The pack shrinks as it is read,
 * and what is left of it becomes its first file, so this needs extra space only for one database.
 *
 * @returns all databases with their paths
 */
export function unpack(pack: string, dir: string): (PackedDatabase & { readonly path: string })[] {
  rmSync(dir, { recursive: true, force: true });
  const { catalog, databases } = readContents(pack);
  const files = databases.map((part) => ({ ...part, path: join(dir, databaseFileName(part.id)) }));
  const catalogFile = { ...catalog, path: join(dir, CATALOG_FILE) };
  const [first] = files;
  if (first === undefined) throw new Error("the copy has no databases");
  mkdirSync(dir, PRIVATE_DIRECTORY);
  withFile(pack, "r+", (file) => {
    for (const part of [catalogFile, ...files.slice(1)].toReversed()) {
      withFile(part.path, "w", (to) => copyPart(file, part, to));
      ftruncateSync(file, part.offset);
    }
  });
  renameSync(pack, first.path);
  // If a power cut brought the pack's name back, the next transfer would overwrite that file.
  for (const { path } of [catalogFile, ...files, { path: dir }, { path: dirname(pack) }])
    syncPathNow(path);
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

/**
 * Records that the receiver did not execute these entries itself, so that it does not vote on their
 * digests.
 */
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
