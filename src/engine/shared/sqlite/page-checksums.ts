/**
 * Loads page-checksums.c into the process, and wraps its functions
 * (docs/decisions/repair.md#page-checksums). A page that fails its check is SQLITE_CORRUPT.
 */

import { realpathSync } from "node:fs";
import Database from "better-sqlite3";
import { hooksBinary } from "./hooks-binary.ts";

/** A page that has failed its check. */
export interface PageDamage {
  readonly path: string;
  /** The details, for an operator. */
  readonly reason: string;
}

let functions: ReturnType<typeof loadFunctions> | undefined;

function loadFunctions() {
  const database = new Database(":memory:");
  // The types of better-sqlite3 lack the entry point.
  Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_checksums_init"]);
  const prepare = <Args extends unknown[], Result>(call: string) =>
    database.prepare<Args, Result>(`SELECT balsa_${call}`).pluck();
  return {
    markNewFiles: prepare<[number], null>("mark_new_files(?)"),
    takeDamage: prepare<[], string | null>("take_damage()"),
    verifyPages: prepare<[Buffer, number, number, string, number], Buffer>(
      "verify_pages(?, ?, ?, ?, ?)",
    ),
    renewChecksum: prepare<[Buffer, Buffer, number], Buffer | null>("renew_checksum(?, ?, ?)"),
    isMarked: prepare<[string], number | null>("is_marked(?)"),
  };
}

function loaded(): NonNullable<typeof functions> {
  functions ??= loadFunctions();
  return functions;
}

/** Opens a database. Any other connection would write pages without updating their checksums. */
export function openConnection(path: string, options?: Database.Options): Database.Database {
  loaded();
  return new Database(path, options);
}

/** Like `openConnection`, for a file that is missing or empty, and gets checksums. */
export function createWithChecksums(path: string, options?: Database.Options): Database.Database {
  return reserveRoom(markingNewFiles(() => new Database(path, options)));
}

/** Runs `VACUUM INTO` on a connection, so that the copy gets checksums. */
export function copyWithChecksums(database: Database.Database, vacuum: () => void): void {
  reserveRoom(database);
  markingNewFiles(vacuum);
}

function reserveRoom(database: Database.Database): Database.Database {
  Reflect.apply(database.loadExtension, database, [hooksBinary(), "balsa_reserve_init"]);
  return database;
}

function markingNewFiles<T>(open: () => T): T {
  loaded().markNewFiles.get(1);
  try {
    return open();
  } finally {
    loaded().markNewFiles.get(0);
  }
}

export function hasChecksums(database: Database.Database): boolean {
  // This reads the first page.
  database.pragma("main.schema_version");
  return database.pragma("main.balsa_checksums", { simple: true }) === "1";
}

/** Reads the pages of all tables and indexes. @throws SqliteError SQLITE_CORRUPT */
export function scrub(database: Database.Database): void {
  if (hasChecksums(database)) database.prepare("SELECT count(*) FROM temp.dbstat('main', 1)").get();
}

/**
 * Like `hasChecksums`, but without a connection, and without regard to the WAL.
 * @returns null if the file cannot be read
 */
export function isMarked(path: string): boolean | null {
  const found = loaded().isMarked.get(path);
  return found == null ? null : found === 1;
}

/** The changes to a file's mark. page-checksums.c has the same list. */
const CHANGES = { remove: 1, suspend: 2, resume: 3 } as const;

export type ChecksumChange = keyof typeof CHANGES;

/** Opens an existing file, whose mark changes when the connection writes the first page. */
export function openForChange(path: string, change: ChecksumChange): Database.Database {
  const database = openConnection(path, { fileMustExist: true });
  database.pragma(`main.balsa_change_checksums(${CHANGES[change]})`);
  return database;
}

/**
 * Makes a file consistent with a WAL that was damaged before a crash, by discarding a WAL that the
 * file does not need. Only the writer may call this, and before any other use of the connection.
 * @returns false if that is impossible. The connection then leaves the files as they are
 */
export function checkWal(database: Database.Database): boolean {
  try {
    database.pragma("main.schema_version");
  } catch {
    // The WAL may be the cause. Otherwise the next statement fails in the same way.
  }
  return database.pragma("main.balsa_check_wal", { simple: true }) === "1";
}

/** Whether the file ends before a page that is in use. The connection must be in a transaction. */
export function hasLostEnd(database: Database.Database): boolean {
  return database.pragma("main.balsa_lost_end", { simple: true }) === "1";
}

/**
 * Checks pages that were read from a file with checksums without SQLite, and gives them the bytes
 * that they have in a copy.
 * @param first the number of the first page, counted from 1
 * @param stored the pages after this one may never have been written
 * @throws SqliteError SQLITE_CORRUPT
 */
export function verifyPages(
  path: string,
  pages: Buffer,
  pageBytes: number,
  first: number,
  stored: number,
): void {
  loaded().verifyPages.get(pages, pageBytes, first, path, stored)?.copy(pages);
}

/**
 * Updates the checksum of a page that was changed without SQLite, if it had a valid one before.
 * @param usableBytes the size of the page without its reserved bytes
 */
export function renewChecksum(
  before: Buffer,
  page: Buffer,
  number: number,
  usableBytes: number,
): void {
  const trailer = loaded().renewChecksum.get(before, page, number);
  if (trailer && trailer.length <= page.length - usableBytes)
    trailer.copy(page, page.length - trailer.length);
}

/** This thread's last failed check. SQLite's error does not say which page it was. */
class LastDamage {
  /** Called with each damage that this object learns of. */
  onFound: (damage: PageDamage) => void = () => {};
  #damage: PageDamage | null = null;

  peek(): PageDamage | null {
    const [, page, path] = /^(\d+) (.*)$/s.exec(functions?.takeDamage.get() ?? "") ?? [];
    if (path === undefined) return this.#damage;
    return this.#found(path, Number(page));
  }

  /** Records a file that has lost the mark of its checksums. @returns the error to throw */
  reportLostMark(path: string): Error {
    return new Database.SqliteError(this.#found(realpathSync(path), 1).reason, "SQLITE_CORRUPT");
  }

  #found(path: string, page: number): PageDamage {
    this.#damage = { path, reason: `page ${page} of ${path} does not match its checksum` };
    this.onFound(this.#damage);
    return this.#damage;
  }

  /** Like `peek`, but later calls do not return the same damage. */
  take(): PageDamage | null {
    const damage = this.peek();
    this.#damage = null;
    return damage;
  }
}

export const pageDamage = new LastDamage();
