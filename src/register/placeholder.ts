/**
 * The text that takes the place of a redirected file. An application that does not find its file may install itself again, and
 * a process without the preload could write to an empty one. SQLite refuses this file with SQLITE_NOTADB.
 */

import { statSync } from "node:fs";
import { open, writeFile } from "node:fs/promises";
import { messageOf } from "../std/error-message.ts";
import { log } from "./messages.ts";

export type LocalDatabaseFile =
  | { readonly kind: "missing" | "empty" | "data" }
  | { readonly kind: "placeholder"; readonly database: string };

const PLACEHOLDER = /^This file is redirected to the Balsa database ([\w-]+)\./;
const HEADER_BYTES = 128;

/** A SQLite file counts as empty if it has at most one page, because it then has no tables. */
export async function readLocalFile(path: string): Promise<LocalDatabaseFile> {
  const bytes = statSync(path, { throwIfNoEntry: false })?.size;
  if (bytes === undefined) return { kind: "missing" };
  if (bytes === 0) return { kind: "empty" };
  const file = await open(path);
  const header = Buffer.alloc(HEADER_BYTES);
  await file.read(header, 0, HEADER_BYTES, 0).finally(() => file.close());
  const text = header.toString("latin1");
  const database = PLACEHOLDER.exec(text)?.[1];
  if (database !== undefined) return { kind: "placeholder", database };
  // The header stores the page size 65,536 as 1.
  const pageBytes = text.startsWith("SQLite format 3") ? header.readUInt16LE(16) * 256 : 1;
  const walBytes = statSync(`${path}-wal`, { throwIfNoEntry: false })?.size ?? 0;
  return { kind: bytes + walBytes > pageBytes ? "data" : "empty" };
}

export async function writePlaceholder(path: string, database: string): Promise<void> {
  const text = `This file is redirected to the Balsa database ${database}.\nRun the application with --import balsa/register.\n`;
  await writeFile(path, text).catch((error: unknown) =>
    log(`warning: cannot mark ${path} as redirected: ${messageOf(error)}`),
  );
}
