/** Operations of SQLite on a whole database file, with what Balsa needs besides. */

import Database from "better-sqlite3";
import type { Extension } from "../../sql/extension.ts";
import { quoteName } from "../../sql/tokenizer.ts";
import { createPrivateFile } from "../../std/files.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { isSqliteError } from "../machine-fault.ts";
import { readContent } from "./content-digest.ts";
import { storedNames } from "./table-reader.ts";

/** More than a file has problems. */
const LINES_MAX = 1_000_000;
/** An index that does not fit its external content, or has no content to compare. The file is intact. */
const FULL_TEXT = /^(malformed|unable to validate the) inverted index for FTS/;

/**
 * The lines of the pragma that mean damage. Constraints are left out: a CHECK with the current time may be violated by now, and
 * SQLite does not evaluate it here.
 */
export function* findDamage(
  database: Database.Database,
  pragma: "quick_check" | "integrity_check",
): Generator<string> {
  database.pragma("ignore_check_constraints = ON");
  for (const line of linesOf(database, pragma)) {
    if (line !== "ok" && !FULL_TEXT.test(line)) yield line;
  }
}

function linesOf(database: Database.Database, pragma: string): Iterable<string> {
  const lines = (argument: number | string) =>
    database.prepare<unknown[], string>(`PRAGMA main.${pragma}(${argument})`).pluck();
  try {
    return lines(LINES_MAX).iterate();
  } catch {
    // A virtual table that cannot be used, because what it refers to was dropped, prevents the check of all others.
    return storedNames(database).flatMap((name) => lines(quoteName(name)).all());
  }
}

/** Checks the pages of a file, and returns the first damage or the digest of its content. */
export function checkAndDigest(
  path: string,
  extensions: readonly Extension[],
): { readonly damage: string } | { readonly digest: string } {
  const database = new Database(path, { fileMustExist: true });
  try {
    loadExtensions(database, extensions);
    const [damage] = findDamage(database, "quick_check");
    if (damage !== undefined) return { damage: damage.replaceAll("\n", " ") };
    return { digest: readContent(database).digest };
  } catch (error) {
    if (!isSqliteError(error) || !/^SQLITE_(CORRUPT|NOTADB)/.test(error.code)) throw error;
    return { damage: error.message };
  } finally {
    database.close();
  }
}

type SchemaRow = [rowid: bigint, type: string, name: string];

/** Writes a copy without free pages to `path`. The rows of all tables, also of the schema, keep their rowids. */
export function vacuumInto(database: Database.Database, path: string): void {
  createPrivateFile(path);
  database.prepare("VACUUM INTO ?").run(path);
  const rows = database
    .prepare<unknown[], SchemaRow>("SELECT rowid, type, name FROM main.sqlite_schema")
    .raw(true)
    .safeIntegers(true)
    .all();
  const copy = new Database(path, { fileMustExist: true });
  try {
    restoreSchemaOrder(copy, rows);
  } finally {
    copy.close();
  }
}

/** VACUUM moves views and triggers after the tables, but ANALYZE and reads of the schema depend on its order. */
function restoreSchemaOrder(copy: Database.Database, rows: readonly SchemaRow[]): void {
  copy.unsafeMode(true);
  copy.pragma("writable_schema = ON");
  const moved = copy
    .prepare<unknown[], SchemaRow>("SELECT -rowid, type, name FROM main.sqlite_schema")
    .raw(true)
    .safeIntegers(true)
    .all();
  const places = new Map(moved.map(([rowid, type, name]) => [`${type} ${name}`, rowid]));
  const move = copy.prepare("UPDATE main.sqlite_schema SET rowid = ? WHERE rowid = ?");
  copy.transaction(() => {
    // First out of the way of the others.
    copy.exec("UPDATE main.sqlite_schema SET rowid = -rowid");
    for (const [rowid, type, name] of rows) move.run(rowid, places.get(`${type} ${name}`));
  })();
}
