/**
 * A pack is the snapshot of all databases in one file: main.db, followed by the named databases in the order of their ids.
 * It needs no table of contents, because an SQLite file states its own size. Without named databases, it is just main.db.
 *
 * main.db is copied first, so no file lacks an entry up to its index. The other files may have later entries.
 */

import {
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
import { join } from "node:path";
import type { Database } from "better-sqlite3";
import type { LogIndex } from "../../raft/entry.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, syncPathNow } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { isSqliteError } from "../engine-fault.ts";
import { Catalog, type CatalogRow, namedFile } from "../state-machine/catalog.ts";

const HEADER_BYTES = 100;
const MAGIC = "SQLite format 3\0";
const BUFFER_BYTES = 1024 * 1024;

interface Part {
  readonly offset: number;
  readonly bytes: number;
}

/** Returns the named databases of a main.db in the order in which a pack contains them. */
export function catalogOf(mainPath: string): CatalogRow[] {
  const rows = withDatabaseFile(mainPath, {}, (database) => new Catalog(database).all());
  return rows.sort((one, other) => one.id - other.id);
}

/** Appends a database file, which must not have a WAL. */
export function appendToPack(pack: string, path: string): void {
  withFile(path, "r", (from) => {
    const [part, ...others] = partsOf(from);
    if (part === undefined || others.length > 0) throw new Error(`${path} is not one database`);
    withFile(pack, "a", (to) => copyPart(from, part, to));
  });
}

/**
 * Moves the named databases out of a pack into a new directory, and syncs them. Only main.db is left in the pack's file.
 * The pack shrinks as it is read, so this needs extra space only for the largest database.
 *
 * @returns the catalog, with the path of each file. If it is empty, the directory was not created.
 * @throws Error if the pack does not match its catalog
 */
export function unpack(pack: string, dir: string): (CatalogRow & { readonly path: string })[] {
  rmSync(dir, { recursive: true, force: true });
  const partPath = (at: number) => join(dir, `${at}.part`);
  const count = withFile(pack, "r+", (file) => {
    const named = partsOf(file).slice(1);
    if (named.length > 0) mkdirSync(dir, PRIVATE_DIRECTORY);
    for (const [at, part] of [...named.entries()].reverse()) {
      withFile(partPath(at), "w", (to) => copyPart(file, part, to));
      ftruncateSync(file, part.offset);
    }
    return named.length;
  });
  // If main.db is too damaged to read its catalog, the caller's integrity check reports that.
  if (count === 0 && !listsNamedDatabases(pack)) return [];
  const rows = checkCount(catalogOf(pack), count).map((row) => ({
    ...row,
    path: join(dir, namedFile(row.id)),
  }));
  for (const [at, { path }] of rows.entries()) {
    renameSync(partPath(at), path);
    syncPathNow(path);
  }
  if (count > 0) syncPathNow(dir);
  return rows;
}

/** Calls `use` for each database of a pack, which stays unchanged. `name` is null for main, which comes first. */
export function forEachInPack(
  pack: string,
  use: (path: string, name: string | null) => void,
): void {
  const path = `${pack}.part`;
  withFile(pack, "r", (file) => {
    const parts = partsOf(file);
    if (parts.length === 1) return use(pack, null);
    let rows: CatalogRow[] = [];
    try {
      for (const [at, part] of parts.entries()) {
        removeDatabaseFiles(path);
        withFile(path, "w", (to) => copyPart(file, part, to));
        if (at === 0) rows = checkCount(catalogOf(path), parts.length - 1);
        use(path, rows[at - 1]?.name ?? null);
      }
    } finally {
      removeDatabaseFiles(path);
    }
  });
}

/** Records that the receiver did not execute these entries itself, so that it does not vote on their digests. */
export function markOrigin(copy: Database, index: LogIndex): void {
  copy.prepare("UPDATE main.balsa_meta SET origin_index = ?").run(index);
}

export function removeDatabaseFiles(path: string): void {
  for (const suffix of ["", "-wal", "-shm", "-journal"]) rmSync(path + suffix, { force: true });
}

/** @throws Error if the file of a named database lacks entries that the catalog expects */
export function checkComplete({ name, appliedIndex }: CatalogRow, index: LogIndex): void {
  if (index >= appliedIndex) return;
  throw new Error(
    `the file of database "${name}" is at log index ${index} instead of ${appliedIndex}`,
  );
}

function listsNamedDatabases(mainPath: string): boolean {
  try {
    return catalogOf(mainPath).length > 0;
  } catch (error) {
    if (isSqliteError(error) && /^SQLITE_(CORRUPT|NOTADB)/.test(error.code)) return false;
    throw error;
  }
}

function checkCount(rows: CatalogRow[], count: number): CatalogRow[] {
  if (rows.length === count) return rows;
  throw new Error(
    `the copy contains ${count} named databases, but its catalog lists ${rows.length}`,
  );
}

/** Finds the databases by their headers (https://www.sqlite.org/fileformat2.html#the_database_header). */
function partsOf(file: number): Part[] {
  const { size } = fstatSync(file);
  const header = Buffer.alloc(HEADER_BYTES);
  const parts: Part[] = [];
  for (let offset = 0; offset < size; ) {
    const isHeader =
      readSync(file, header, 0, HEADER_BYTES, offset) === HEADER_BYTES &&
      header.toString("latin1", 0, MAGIC.length) === MAGIC;
    const pageBytes = header.readUInt16BE(16);
    const bytes = (pageBytes === 1 ? 65_536 : pageBytes) * header.readUInt32BE(28);
    if (!isHeader || bytes === 0 || offset + bytes > size) {
      // The remaining bytes count as part of the last database, whose own checks then fail.
      const last = parts.pop()?.offset ?? 0;
      return [...parts, { offset: last, bytes: size - last }];
    }
    parts.push({ offset, bytes });
    offset += bytes;
  }
  return parts;
}

function copyPart(from: number, { offset, bytes }: Part, to: number): void {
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
