/**
 * Turns the rows of a staging database into the file of a new database
 * (docs/decisions/databases.md#copies).
 *
 * Imports, forks, moves and restores of one database all end here, on every node, when the entry
 * that loads the file is applied.
 */

import { createHash } from "node:crypto";
import { closeSync, openSync, renameSync, truncateSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import type { Database } from "better-sqlite3";
import { STAGING_TABLE } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import { fileSize, PRIVATE_FILE, syncPathNow } from "../../../std/files.ts";
import type { CatalogChange } from "../../../wire/generated/messages.ts";
import { dropOwnTables, pragmaSettingsOf } from "../../shared/copies/export-database.ts";
import { finishSeed } from "../../shared/copies/import-database.ts";
import { withDatabaseFile } from "../../shared/sqlite/database-file.ts";
import { AssembledFile } from "../files/uploads.ts";

/**
 * Checks on the leader that an upload can be loaded without delaying other requests.
 * @throws BalsaError with `facts.waitingParts` if the request must be repeated to continue the
 *   assembly, or DATABASE_FROZEN if a moved file has later writes than `nowMs`
 */
export function prepareLoad(
  staging: Database,
  { bytes, move }: CatalogChange,
  nowMs: number,
): void {
  if (bytes === undefined) throw new Error("the request lacks the size of its file");
  const file = new AssembledFile(staging);
  file.step();
  const { waiting } = file;
  if (waiting > 0) {
    const message = "the leader is still assembling the file: repeat the request";
    throw new BalsaError("REFUSED", message, { facts: { waitingParts: `${waiting}` } });
  }
  if (move === undefined) return;
  const lastMs = withDatabaseFile(file.path, {}, (database) =>
    Number(database.prepare("SELECT time_ms FROM main.balsa_meta").pluck().get()),
  );
  // Log time must not run backward for the database.
  if (lastMs > nowMs)
    throw new BalsaError(
      "DATABASE_FROZEN",
      `the target's clock is ${lastMs - nowMs} ms behind the database's last write: run NTP`,
    );
}

/**
 * Durably turns an upload into the database at `path`. Usually, only its last parts remain to be
 * written.
 * @throws BalsaError PROTOCOL if the parts do not match the change's digest
 */
export function loadFile(staging: Database, path: string, change: CatalogChange): void {
  const { bytes, sha256 = "", move } = change;
  const isIntact =
    bytes === undefined
      ? concatenate(staging, path, sha256)
      : takeAssembled(new AssembledFile(staging), path, sha256, bytes);
  if (!isIntact) throw new BalsaError("PROTOCOL", "the uploaded file does not match its digest");
  if (move === undefined) adopt(path);
  else adoptMoved(path);
}

function takeAssembled(file: AssembledFile, path: string, sha256: string, bytes: number): boolean {
  for (let left = file.waiting; left > 0 && file.waiting > 0; left -= 1) file.step();
  if (file.digest !== sha256 || fileSize(file.path) < bytes) return false;
  renameSync(file.path, path);
  // A power cut must not leave the changed file under its old name.
  syncPathNow(dirname(path));
  truncateSync(path, bytes);
  return true;
}

/** Writes the file for an entry of 0.2.0. @returns false if it does not have this SHA-256 */
function concatenate(staging: Database, path: string, sha256: string): boolean {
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
function adopt(path: string): void {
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
function adoptMoved(path: string): void {
  withDatabaseFile(path, {}, (database) => {
    database.pragma("journal_mode = DELETE");
    database.pragma("synchronous = EXTRA");
    database.exec(
      "UPDATE main.balsa_meta SET applied_index = 0, applied_term = 0, origin_index = 0, settled = NULL",
    );
  });
}
