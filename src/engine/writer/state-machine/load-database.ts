/**
 * Turns the rows of a staging database into the file of a new database
 * (docs/decisions/databases.md#one-log).
 *
 * Imports, forks, moves and restores of one database all end here, on every node, when the entry
 * that loads the file is applied.
 */

import { createHash } from "node:crypto";
import { closeSync, openSync, writeFileSync } from "node:fs";
import type { Database } from "better-sqlite3";
import { STAGING_TABLE } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import { PRIVATE_FILE } from "../../../std/files.ts";
import { dropOwnTables, pragmaSettingsOf } from "../../shared/copies/export-database.ts";
import { finishSeed } from "../../shared/copies/import-database.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";

/** Writes the staged parts to a new file. @returns false if they do not have this SHA-256 */
export function assemble(staging: Database, path: string, sha256: string): boolean {
  const parts = staging.prepare(`SELECT data FROM main.${STAGING_TABLE} ORDER BY rowid`).pluck();
  const digest = createHash("sha256");
  const file = openSync(path, "wx", PRIVATE_FILE);
  try {
    for (const part of parts.iterate() as Iterable<Buffer>) {
      digest.update(part);
      writeFileSync(file, part);
    }
  } finally {
    closeSync(file);
  }
  return digest.digest("hex") === sha256;
}

/**
 * Durably gives a file the state of a new database. If it is a copy of a node's file, it keeps only
 * its pragma settings: its sessions would make late retries for the original look like duplicates.
 */
export function adopt(path: string): void {
  const switches = withDatabaseFile(path, {}, (database) => {
    const found = pragmaSettingsOf(database);
    database.pragma("secure_delete = ON");
    dropOwnTables(database);
    return found;
  });
  finishSeed(path, { index: 0, term: 0 }, switches);
}

/**
 * Durably detaches a moved file from the log of its source. It keeps its sessions, so retries
 * remain duplicates.
 */
export function adoptMoved(path: string, nowMs: number): void {
  withDatabaseFile(path, {}, (database) => {
    const aheadMs =
      Number(database.prepare("SELECT time_ms FROM main.balsa_meta").pluck().get()) - nowMs;
    // Log time must not run backward for the database.
    if (aheadMs > 0)
      throw new BalsaError(
        "DATABASE_FROZEN",
        `the target's clock is ${aheadMs} ms behind the database's last write: run NTP`,
      );
    database.pragma("journal_mode = DELETE");
    database.pragma("synchronous = EXTRA");
    database.exec(
      "UPDATE main.balsa_meta SET applied_index = 0, applied_term = 0, origin_index = 0, settled = NULL",
    );
  });
}
