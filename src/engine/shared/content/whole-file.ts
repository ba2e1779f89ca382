/** Wrappers around SQLite operations that act on a whole database file. */

import type Database from "better-sqlite3";
import type { Extension } from "../../../model/extension.ts";
import type { CheckResult } from "../../../ports/snapshot.ts";
import { messageOf } from "../../../std/error-message.ts";
import { createPrivateFile, fileSize } from "../../../std/files.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { isSqliteError } from "../sqlite/engine-fault.ts";
import { copyWithChecksums, pageDamage } from "../sqlite/page-checksums.ts";
import { recordFormat } from "../tables/meta-table.ts";
import { readContent } from "./content-digest.ts";
import { findDamage } from "./find-damage.ts";

export interface Inspection {
  readonly path: string;
  /** The check to run. `integrity_check` also compares the indexes with their tables. */
  readonly check: "quick_check" | "integrity_check";
  /** Whether to read all stored values and compute their digest. */
  readonly digest?: boolean;
  /** Whether the file is in use, and must therefore only be read. */
  readonly isLive?: boolean;
  /** How many problems to report, each on its own line. Defaults to 1. */
  readonly linesMax?: number;
}

const LINE_LENGTH_MAX = 500;

/** Checks a file. A schema can make this take any time, so call it through `checkFile`. */
export function inspectFile(
  { path, check, digest = false, isLive = false, linesMax = 1 }: Inspection,
  extensions: readonly Extension[] = [],
): CheckResult {
  if (fileSize(path) === 0) return { kind: "damaged", reason: "its file is missing or empty" };
  pageDamage.take();
  const lines: string[] = [];
  const oneLine = (text: string) => text.replaceAll("\n", " ").slice(0, LINE_LENGTH_MAX);
  let contentDigest: string | null = null;
  try {
    withDatabaseFile(path, { extensions, readonly: isLive }, (database) => {
      for (const line of findDamage(database, check))
        if (lines.push(oneLine(line)) === linesMax) break;
      if (digest && lines.length === 0) contentDigest = readContent(database).digest;
    });
  } catch (error) {
    const reason = oneLine(messageOf(error));
    if (isSqliteError(error) && /^SQLITE_(CORRUPT|NOTADB)/.test(error.code)) lines.push(reason);
    else if (lines.length === 0 && pageDamage.peek() === null) return { kind: "unchecked", reason };
  }
  const damage = pageDamage.take();
  if (damage !== null) return { kind: "damaged", reason: oneLine(damage.reason) };
  if (lines.length > 0) return { kind: "damaged", reason: lines.join("\n") };
  return { kind: "intact", contentDigest };
}

type SchemaRow = [rowid: bigint, type: string, name: string];

/**
 * Writes a compacted copy to `path`. Rowids are preserved in all tables, including the schema
 * table.
 */
export function vacuumInto(
  database: Database.Database,
  path: string,
  { withChecksums = false } = {},
): void {
  createPrivateFile(path);
  const vacuum = () => database.prepare("VACUUM INTO ?").run(path);
  if (withChecksums) copyWithChecksums(database, vacuum);
  else vacuum();
  const rows = database
    .prepare<unknown[], SchemaRow>("SELECT rowid, type, name FROM main.sqlite_schema")
    .raw(true)
    .safeIntegers(true)
    .all();
  withDatabaseFile(path, {}, (copy) => {
    restoreSchemaOrder(copy, rows);
    recordFormat(copy, withChecksums);
  });
}

/**
 * Makes the next `vacuumInto` write a file whose free pages can be returned to the disk.
 * @returns false if it would anyway
 */
export function requestAutoVacuum(database: Database.Database): boolean {
  if (Number(database.pragma("auto_vacuum", { simple: true })) !== 0) return false;
  // Compiling the pragma sets the mode. Running it would need a connection that can write.
  database.prepare("PRAGMA auto_vacuum = INCREMENTAL");
  return true;
}

/**
 * Restores the schema's order, which ANALYZE and schema queries depend on. VACUUM moves views and
 * triggers after the tables.
 */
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
