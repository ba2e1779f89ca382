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
 *
 * No step needs space for a large file twice. On the node that makes the pack, such a file stays
 * *apart*, where SQLite can check it, and the pack has a hole in its place.
 */

import {
  appendFileSync,
  closeSync,
  existsSync,
  fdatasyncSync,
  fstatSync,
  ftruncateSync,
  mkdirSync,
  openSync,
  readdirSync,
  readSync,
  renameSync,
  rmSync,
  truncateSync,
  writeSync,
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
/** The most bytes that are on the disk twice while a file moves into or out of a pack. */
const STEP_BYTES = 16 * 1024 * 1024;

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

/** A file that belongs at this place in a pack. */
export interface ApartFile extends PackPart {
  readonly path: string;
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

/** Moves a file, which must not have a WAL, to the end of a pack. */
export function moveIntoPack(pack: string, path: string): PackPart {
  const [offset, bytes] = [fileSize(pack), fileSize(path)];
  if (bytes > STEP_BYTES) {
    mkdirSync(apartDirectory(pack), { recursive: true, mode: PRIVATE_DIRECTORY });
    renameSync(path, join(apartDirectory(pack), `${offset}`));
    truncateSync(pack, offset + bytes);
  } else {
    withFile(path, "r", (from) =>
      withFile(pack, "r+", (to) => copyPart(from, { offset: 0, bytes }, to, offset)),
    );
  }
  removeDatabaseFiles(path);
  return { offset, bytes };
}

export function apartDirectory(pack: string): string {
  return `${pack}.apart`;
}

export function listApart(pack: string): ApartFile[] {
  const dir = apartDirectory(pack);
  const names = existsSync(dir) ? readdirSync(dir).filter((name) => /^\d+$/.test(name)) : [];
  return names.map((name) => {
    const path = join(dir, name);
    return { path, offset: Number(name), bytes: fileSize(path) };
  });
}

/** Returns the reads that fill the holes in `chunk`, which was read at `offset` of a pack. */
export function holesIn(chunk: Uint8Array, offset: number, apart: readonly ApartFile[]) {
  return apart.flatMap(({ path, offset: start, bytes }) => {
    const [from, to] = [Math.max(start, offset), Math.min(start + bytes, offset + chunk.length)];
    const target = chunk.subarray(from - offset, to - offset);
    return from < to ? [{ path, position: from - start, target }] : [];
  });
}

/** Reads a pack, or any other file, in chunks of this size. */
export function* chunksOf(pack: string, chunkBytes = BUFFER_BYTES): Generator<Buffer> {
  const [size, apart] = [fileSize(pack), listApart(pack)];
  for (let offset = 0; offset < size; offset += chunkBytes) {
    const chunk = Buffer.allocUnsafe(Math.min(chunkBytes, size - offset));
    const whole = { path: pack, position: offset, target: chunk };
    for (const { path, position, target } of [whole, ...holesIn(chunk, offset, apart)])
      withFile(path, "r", (file) => readFully(file, target, position));
    yield chunk;
  }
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
 * and what is left of it becomes its first file.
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
    for (const part of [catalogFile, ...files.slice(1)].toReversed())
      withFile(part.path, "w", (to) => moveLastPart(file, part, to));
  });
  renameSync(pack, first.path);
  // If a power cut brought the pack's name back, the next transfer would overwrite that file.
  for (const { path } of [catalogFile, ...files, { path: dir }, { path: dirname(pack) }])
    syncPathNow(path);
  return files;
}

function moveLastPart(pack: number, { offset, bytes }: PackPart, to: number): void {
  for (let end = bytes; ; end -= STEP_BYTES) {
    const start = Math.max(0, end - STEP_BYTES);
    copyPart(pack, { offset: offset + start, bytes: end - start }, to, start);
    ftruncateSync(pack, offset + start);
    if (start === 0) return;
    // One large sync at the end would delay those of the log.
    fdatasyncSync(to);
  }
}

/**
 * Returns the path at which SQLite can read a part of a pack, which must not be written to. A small
 * part is copied to `scratch`.
 */
export function exposePart(request: { pack: string; part: PackPart; scratch: string }): string {
  const { pack, part, scratch } = request;
  // SQLite takes the size of a database from its header, and ignores what follows.
  if (part.offset === 0) return pack;
  const apart = join(apartDirectory(pack), `${part.offset}`);
  if (existsSync(apart)) return apart;
  removeDatabaseFiles(scratch);
  withFile(pack, "r", (from) => withFile(scratch, "w", (to) => copyPart(from, part, to, 0)));
  return scratch;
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

function copyPart(from: number, { offset, bytes }: PackPart, to: number, position: number): void {
  const buffer = Buffer.allocUnsafe(Math.min(bytes, BUFFER_BYTES));
  for (let done = 0; done < bytes; ) {
    const some = buffer.subarray(0, bytes - done);
    readFully(from, some, offset + done);
    done += writeSync(to, some, 0, some.length, position + done);
  }
}

function readFully(file: number, target: Uint8Array, position: number): void {
  for (let done = 0; done < target.length; ) {
    const count = readSync(file, target, done, target.length - done, position + done);
    if (count === 0) throw new Error("the copy of the database is truncated");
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
