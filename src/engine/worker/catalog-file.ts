/** Reads and changes a copy of the catalog. */

import type Database from "better-sqlite3";
import type { DamagedDatabase } from "../../ports/snapshot.ts";
import type { EntryId } from "../../raft/entry.ts";
import { withDatabaseFile } from "../shared/sqlite/database-file.ts";
import { Catalog } from "../shared/tables/catalog.ts";
import { decodeSettings } from "../shared/tables/cluster-settings.ts";

/**
 * Quarantines databases in a copy of the catalog. One that is already quarantined keeps its fault.
 */
export function quarantineIn(
  copy: Database.Database,
  databases: readonly Omit<DamagedDatabase, "name">[],
): void {
  const catalog = new Catalog(copy);
  for (const { id, reason } of databases)
    if (catalog.byId(id)?.fault === null) catalog.quarantine.set(id, { cause: "corrupt", reason });
}

/** Returns the last entry of a copy, and the cluster's engine version if one has been set. */
export function readCatalogState(
  path: string,
): EntryId & { readonly engineVersion: string | null } {
  return withDatabaseFile(path, {}, (database) => {
    const select = `SELECT applied_index AS "index", applied_term AS term, settings FROM main.balsa_meta`;
    const row = database.prepare<[], EntryId & { settings: string | null }>(select).get();
    if (row === undefined) throw new Error("balsa_meta is empty: this is not a Balsa database");
    const { index, term, settings } = row;
    return { index, term, engineVersion: decodeSettings(settings ?? "{}").engineVersion };
  });
}
