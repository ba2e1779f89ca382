/** Reads Balsa's own tables in the file with the catalog, and copies them into a file without any user's data. */

import Database from "better-sqlite3";
import type { DamagedDatabase } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { createPrivateFile } from "../../std/files.ts";
import { withDatabaseFile } from "../database-file.ts";
import { OWN_TABLES_SQL } from "../own-tables.ts";
import { Catalog } from "../state-machine/catalog.ts";
import { decodeSettings } from "../state-machine/cluster-settings.ts";

/** The tables whose rows the replay of a named database does not need. */
const LEFT_EMPTY = ["balsa_session", "balsa_saved_entry"];

/** Quarantines databases in a copy of main.db. One that is already quarantined keeps its fault. */
export function quarantineIn(
  copy: Database.Database,
  databases: readonly Omit<DamagedDatabase, "name">[],
): void {
  const catalog = new Catalog(copy);
  for (const { id, reason } of databases)
    if (catalog.byId(id)?.fault === null) catalog.quarantine.set(id, { cause: "corrupt", reason });
}

/** Returns the last entry of a copy, and the cluster's engine version if one has been set. */
export function readMainState(path: string): EntryId & { readonly engineVersion: string | null } {
  return withDatabaseFile(path, {}, (database) => {
    const select = `SELECT applied_index AS "index", applied_term AS term, settings FROM main.balsa_meta`;
    const row = database.prepare<[], EntryId & { settings: string | null }>(select).get();
    if (row === undefined) throw new Error("balsa_meta is empty: this is not a Balsa database");
    const { index, term, settings } = row;
    return { index, term, engineVersion: decodeSettings(settings ?? "{}").engineVersion };
  });
}

/** Writes a file that can stand in for a copy of main.db when only named databases are replayed. */
export function writeCatalogFile(copy: string, to: string): void {
  createPrivateFile(to);
  const target = new Database(to);
  try {
    target.exec("PRAGMA synchronous = OFF; BEGIN");
    withDatabaseFile(copy, {}, (source) => copyOwnTables(source, target));
    target.exec("COMMIT");
  } finally {
    target.close();
  }
}

function copyOwnTables(source: Database.Database, target: Database.Database): void {
  const objects = source.prepare<[], { type: string; name: string; sql: string }>(
    `SELECT type, name, sql FROM main.sqlite_schema WHERE tbl_name IN ${OWN_TABLES_SQL} AND sql IS NOT NULL ORDER BY rowid`,
  );
  for (const { type, name, sql } of objects.all()) {
    target.exec(sql);
    if (type !== "table" || LEFT_EMPTY.includes(name)) continue;
    const select = source.prepare(`SELECT * FROM main.${name}`).raw().safeIntegers();
    const values = select.columns().map(() => "?");
    const insert = target.prepare(`INSERT INTO main.${name} VALUES (${values.join(", ")})`);
    for (const row of select.iterate()) insert.run(row);
  }
}
