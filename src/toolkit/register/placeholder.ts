/**
 * The text that takes the place of a redirected file. An application that does not find its file
 * may install itself again, and a process without the preload could write to an empty one. SQLite
 * refuses this file with SQLITE_NOTADB.
 */

import {
  closeSync,
  constants,
  existsSync,
  ftruncateSync,
  openSync,
  readSync,
  realpathSync,
  writeSync,
} from "node:fs";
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

const PLACEHOLDER = /^This file is redirected to the Balsa database ([\w-]+)\.\nPath: (.*)\n/;
/** What a user writes after an import. The first start replaces it with the full text. */
const SHORT_PLACEHOLDER = /^balsa:([\w-]+)\s*$/;
const HEADER_BYTES = 8_192;

/** A SQLite file counts as empty if it has at most one page, because it then has no tables. */
export function readLocalFile(given: string): LocalDatabaseFile {
  const path = existsSync(given) ? realpathSync(given) : given;
  // SQLite would use these even if the file itself is not a database.
  if (fileSize(`${path}-wal`) + fileSize(`${path}-journal`) > 0) return { kind: "data" };
  if (!existsSync(path)) return { kind: "missing" };
  const header = readHeader(path);
  const [, database, written = path] =
    PLACEHOLDER.exec(`${header}`) ?? SHORT_PLACEHOLDER.exec(`${header}`) ?? [];
  if (database !== undefined) {
    const isCopy = existsSync(written) && realpathSync(written) !== path && isPlaceholder(written);
    return {
      kind: "placeholder",
      database,
      earlierPath: written === path ? null : written,
      isCopy,
    };
  }
  if (header.length === 0) return { kind: "empty" };
  const isSqlite = header.length >= 100 && header.toString("latin1").startsWith("SQLite format 3");
  // The header stores the page size 65,536 as 1.
  return { kind: isSqlite && fileSize(path) <= header.readUInt16LE(16) * 256 ? "empty" : "data" };
}

function isPlaceholder(path: string): boolean {
  return PLACEHOLDER.test(readHeader(path).toString());
}

function readHeader(path: string): Buffer {
  const [file, header] = [openSync(path, "r"), Buffer.alloc(HEADER_BYTES)];
  try {
    return header.subarray(0, readSync(file, header));
  } finally {
    closeSync(file);
  }
}

/**
 * Overwrites the file without emptying it first, because other processes of the application may be
 * reading it.
 */
export function writePlaceholder(path: string, database: string): void {
  const file = openSync(path, constants.O_WRONLY | constants.O_CREAT);
  try {
    const text = `This file is redirected to the Balsa database ${database}.\nPath: ${realpathSync(path)}\n`;
    ftruncateSync(file, writeSync(file, text));
  } finally {
    closeSync(file);
  }
}
