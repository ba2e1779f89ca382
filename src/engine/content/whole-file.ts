/** Wrappers around SQLite operations that act on a whole database file. */

import Database from "better-sqlite3";
import type { Extension } from "../../model/extension.ts";
import { createPrivateFile } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { isSqliteError } from "../engine-fault.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { readContent } from "./content-digest.ts";
import { findDamage } from "./find-damage.ts";

/** Checks the pages of a file. Returns the first problem found, or the content digest if the file is intact. */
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

/** Writes a compacted copy to `path`. Rowids are preserved in all tables, including the schema table. */
export function vacuumInto(database: Database.Database, path: string): void {
  createPrivateFile(path);
  database.prepare("VACUUM INTO ?").run(path);
  const rows = database
    .prepare<unknown[], SchemaRow>("SELECT rowid, type, name FROM main.sqlite_schema")
    .raw(true)
    .safeIntegers(true)
    .all();
  withDatabaseFile(path, {}, (copy) => restoreSchemaOrder(copy, rows));
}

/** Restores the schema's order, which ANALYZE and schema queries depend on. VACUUM moves views and triggers after the tables. */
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
    // Negate the rowids first, so that the new ones cannot collide with them.
    copy.exec("UPDATE main.sqlite_schema SET rowid = -rowid");
    for (const [rowid, type, name] of rows) move.run(rowid, places.get(`${type} ${name}`));
  })();
}
