/**
 * Removes what SQLite's own tables keep of deleted rows (docs/decisions/backups.md#deleted-rows).
 * This can change query plans, so it is only for a file to which no log will be applied.
 */

import type Database from "better-sqlite3";
import { quoteName } from "../../../model/tokenizer.ts";
import { moduleOf } from "../sqlite/table-reader.ts";

/** An R*Tree node has this header, and then a rowid and the coordinates for each entry. */
const NODE_HEADER_BYTES = 4;
const ROWID_BYTES = 8;
const COORDINATE_BYTES = 4;

export function purgeIndexes(database: Database.Database): void {
  const select = "SELECT name, sql, rootpage FROM main.sqlite_schema WHERE type = 'table'";
  const tables = database.prepare<[], [string, string, number]>(select).raw().all();
  for (const [name, sql, rootPage] of tables) {
    const [table, module] = [quoteName(name), rootPage === 0 ? moduleOf(sql) : null];
    // The planner's samples are copies of index entries.
    if (name === "sqlite_stat4") database.exec("DELETE FROM main.sqlite_stat4");
    // A full-text index keeps the words of a deleted row until its segments are merged.
    else if (module === "fts3" || module === "fts4" || module === "fts5")
      database.exec(`INSERT INTO main.${table} (${table}) VALUES ('optimize')`);
    else if (module === "rtree" || module === "rtree_i32" || module === "geopoly")
      purgeNodes(database, name, module === "geopoly");
  }
}

/** Zeroes the former entries behind the last one of each node. */
function purgeNodes(database: Database.Database, name: string, isPolygon: boolean): void {
  const width = (table: string) =>
    database.prepare(`SELECT * FROM main.${quoteName(table)}`).columns().length;
  // Both tables have the rowid and the auxiliary columns, and the second also a node's number.
  const coordinates = isPolygon ? 4 : width(name) - width(`${name}_rowid`) + 1;
  const entryBytes = ROWID_BYTES + COORDINATE_BYTES * coordinates;
  database.function("balsa_purged_node", (data: Buffer) => {
    const end = NODE_HEADER_BYTES + data.readUInt16BE(2) * entryBytes;
    return data.fill(0, Math.min(end, data.length));
  });
  database.unsafeMode(true);
  database.exec(`UPDATE main.${quoteName(`${name}_node`)} SET data = balsa_purged_node(data)`);
  database.unsafeMode(false);
}
