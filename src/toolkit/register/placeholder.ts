/**
 * The directory that takes the place of a redirected file. An application that does not find its
 * file may install itself again, so the path must exist. No program, even as root, can open a
 * directory as a file, to copy it or to write to it.
 */

import {
  closeSync,
  existsSync,
  mkdirSync,
  openSync,
  readdirSync,
  readlinkSync,
  readSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  unlinkSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import { dirname, join, resolve } from "node:path";
import { threadId } from "node:worker_threads";
import { fileSize } from "../../std/files.ts";

export type LocalDatabaseFile =
  | { readonly kind: "missing" | "empty" | "data" }
  /**
   * `earlierPath` is where it was written, if that is another place. It `isCopy` if that place
   * still has a placeholder.
   */
  | {
      readonly kind: "placeholder";
      readonly database: string;
      readonly earlierPath: string | null;
      readonly isCopy: boolean;
    };

/** The file in the directory that names the database. Up to 0.4.0, it was the whole placeholder. */
const NOTE = "placeholder";
const FULL_NOTE = /^This file is redirected to the Balsa database ([\w-]+)\.\nPath: (.*)\n/;
/** What a user writes after an import. The first start replaces it with the full text. */
const SHORT_NOTE = /^balsa:([\w-]+)\s*$/;
const HEADER_BYTES = 8_192;
/** A link to this missing path makes a file look missing too, but keeps it from being created. */
const RESERVED = "reserved by balsa-register/not opened yet";
/** The shortest limit on the path of a socket, which macOS has. */
const SOCKET_PATH_MAX = 103;

/** Returns the command that creates a placeholder. */
export function placeholderCommand(path: string, database: string): string {
  return `mkdir ${path} && echo balsa:${database} > ${join(path, NOTE)}`;
}

/** A SQLite file counts as empty if it has at most one page, because it then has no tables. */
export function readLocalFile(given: string): LocalDatabaseFile {
  const path = targetOf(given);
  // SQLite would use these even if the file itself is not a database.
  if (fileSize(`${path}-wal`) + fileSize(`${path}-journal`) > 0) return { kind: "data" };
  if (!existsSync(path)) return { kind: "missing" };
  const header = readHeader(path);
  const [, database, written = path] =
    FULL_NOTE.exec(`${header}`) ?? SHORT_NOTE.exec(`${header}`) ?? [];
  if (database !== undefined) {
    const isCopy = targetOf(written) !== path && FULL_NOTE.test(`${readHeader(written)}`);
    return {
      kind: "placeholder",
      database,
      earlierPath: written === path ? null : written,
      isCopy,
    };
  }
  if (isDirectory(path))
    return { kind: readdirSync(path).every((name) => name.startsWith(NOTE)) ? "empty" : "data" };
  if (header.length === 0) return { kind: "empty" };
  const isSqlite = header.length >= 100 && header.toString("latin1").startsWith("SQLite format 3");
  // The header stores the page size 65,536 as 1.
  return { kind: isSqlite && fileSize(path) <= header.readUInt16LE(16) * 256 ? "empty" : "data" };
}

/** Returns the start of a file, or of a directory's note. It is empty if there is none. */
function readHeader(path: string): Buffer {
  const source = isDirectory(path) ? join(path, NOTE) : path;
  if (!existsSync(source)) return Buffer.alloc(0);
  const [file, header] = [openSync(source, "r"), Buffer.alloc(HEADER_BYTES)];
  try {
    return header.subarray(0, readSync(file, header));
  } finally {
    closeSync(file);
  }
}

function isDirectory(path: string): boolean {
  return statSync(path, { throwIfNoEntry: false })?.isDirectory() === true;
}

/** Follows symbolic links, even to a missing file. */
function targetOf(path: string): string {
  if (existsSync(path)) return realpathSync(path);
  const folder = existsSync(dirname(path)) ? realpathSync(dirname(path)) : dirname(path);
  const link = linkAt(path);
  if (link === null || link === RESERVED) return join(folder, path.slice(dirname(path).length));
  // This throws if the links form a loop.
  statSync(path, { throwIfNoEntry: false });
  return targetOf(resolve(folder, link));
}

function linkAt(path: string): string | null {
  try {
    return readlinkSync(path);
  } catch {
    return null;
  }
}

/**
 * Puts a placeholder where the file is missing, empty or already a placeholder.
 * @throws unless the path is a directory afterwards
 */
export function writePlaceholder(given: string, database: string): void {
  const path = targetOf(given);
  writeNote(path, `This file is redirected to the Balsa database ${database}.\nPath: ${path}\n`);
}

/** Converts a placeholder that is a plain file, which could be copied. Leaves any other file. */
export function convertPlaceholder(given: string): void {
  const path = targetOf(given);
  if (!isDirectory(path) && readLocalFile(path).kind === "placeholder")
    writeNote(path, `${readHeader(path)}`);
}

/** Other processes of the application may be reading or writing the same placeholder. */
function writeNote(path: string, text: string): void {
  try {
    if (!isDirectory(path)) {
      rmSync(path, { force: true });
      mkdirSync(path);
    }
    if (`${readHeader(path)}` !== text) {
      const draft = join(path, `${NOTE}.${process.pid}.${threadId}`);
      writeFileSync(draft, text);
      renameSync(draft, join(path, NOTE));
    }
    addSocket(path);
  } catch (error) {
    // A directory serves its purpose even on a read-only file system.
    if (!isDirectory(path)) throw error;
  }
}

/** Makes the recursive copies of `fs.cp` and fs-extra fail too, because they refuse sockets. */
function addSocket(directory: string): void {
  const socket = join(directory, `${NOTE}.socket`);
  if (process.platform === "win32" || existsSync(socket)) return;
  const handle = openSync(directory, "r");
  const short = process.platform === "linux" ? `/proc/self/fd/${handle}` : directory;
  const path = join(short, `${NOTE}.new`);
  const server = createServer().on("error", () => {});
  try {
    if (Buffer.byteLength(path) > SOCKET_PATH_MAX) return;
    // Listening creates the socket at once, and closing deletes it unless it has been renamed.
    server.listen({ path, exclusive: true });
    renameSync(path, socket);
  } finally {
    server.close();
    closeSync(handle);
  }
}

/** Keeps all programs from creating a missing file, until `release` or `writePlaceholder`. */
export function reserve(path: string): void {
  try {
    symlinkSync(RESERVED, path);
  } catch {
    // The file exists, or cannot be created by this user anyway.
  }
}

export function release(path: string): void {
  try {
    if (linkAt(path) === RESERVED) unlinkSync(path);
  } catch {
    // Another process has released it first.
  }
}
