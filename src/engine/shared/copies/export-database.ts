/** Exports a node's database as a plain SQLite file, without Balsa's own tables. */

import { existsSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import type Database from "better-sqlite3";
import {
  VIEW_DEFINITIONS,
  type ViewDefinition,
  viewReplacement,
} from "../../../model/blob-view.ts";
import { isStagingName, MAIN, modifiedExternally } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import type { Extension } from "../../../model/extension.ts";
import { type ClusterSettings, DEFAULT_SETTINGS } from "../../../model/settings.ts";
import type { EntryId } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { type FeedSettings, FeedTables } from "../changes/feed-tables.ts";
import { findDamage } from "../content/find-damage.ts";
import { vacuumInto } from "../content/whole-file.ts";
import { FileSeal } from "../data-dir/clean-shutdown-seal.ts";
import { DirectoryLock } from "../data-dir/directory-lock.ts";
import { catalogOf } from "../data-dir/pack.ts";
import { SnapshotDirectory } from "../data-dir/snapshot-directory.ts";
import { withDatabaseFile } from "../sqlite/database-file.ts";
import { FILE_TABLES } from "../sqlite/own-tables.ts";
import { Catalog, catalogPath, databasePath, databasesDirectory } from "../tables/catalog.ts";
import { decodeSettings, encodeSettings } from "../tables/cluster-settings.ts";
import { removeChecksums } from "./checksum-files.ts";
import { copyOne } from "./copy-databases.ts";
import { eraseUnused } from "./erase-unused.ts";
import { purgeIndexes } from "./purge-indexes.ts";

/**
 * Copies a database of a stopped node.
 * @param isUnconverted whether the directory is from 0.2.0, where main.db is the file of main
 *   itself
 * @returns the database's last applied entry
 * @throws like `withStopped`
 */
export function copyStopped(
  dir: string,
  to: string,
  acceptsChangedFile = false,
  database: string = MAIN,
  isUnconverted = false,
): Promise<EntryId & { readonly problem?: string }> {
  return withStopped(dir, acceptsChangedFile, (path) =>
    copyOne(path, database, to, ({ id }) => {
      const file = isUnconverted && database === MAIN ? path : databasePath(path, id);
      if (!acceptsChangedFile && new FileSeal(path).changedFiles().includes(file))
        throw changed(modifiedExternally("its size or time differs", file));
      return file;
    }),
  );
}

/** Returns the names of a stopped node's databases, also hidden ones. @throws like `withStopped` */
export function listStopped(dir: string, acceptsChangedFile = false): Promise<string[]> {
  return withStopped(dir, acceptsChangedFile, async (path) =>
    catalogOf(path, true)
      .map(({ name }) => name)
      .sort(),
  );
}

/**
 * Locks the directory of a stopped node, and calls `use` with the path of its main.db.
 *
 * @throws BalsaError INVALID_ARGUMENT if there is no database; UNAVAILABLE if the node is running,
 *   or may be about to replace the database; FILE_CHANGED if another program changed it and
 *   `acceptsChangedFile` is false
 */
export async function withStopped<T>(
  dir: string,
  acceptsChangedFile: boolean,
  use: (path: string) => Promise<T>,
): Promise<T> {
  const path = join(dir, "main.db");
  if (!existsSync(catalogPath(path))) {
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `${dir} is not a node's data directory: it has no catalog.db`,
    );
  }
  const lock = DirectoryLock.take(dir);
  try {
    if (await new SnapshotDirectory(dir).hasPending()) {
      throw new BalsaError(
        "UNAVAILABLE",
        `${path} is out of date: the node was stopped before a copy from another node replaced it. ` +
          "Start the node once to complete the replacement",
      );
    }
    const found = acceptsChangedFile ? null : new FileSeal(path).check();
    if (found?.kind === "changed") throw changed(modifiedExternally(found.what, catalogPath(path)));
    return await use(path);
  } finally {
    lock.release();
  }
}

function changed(change: string): BalsaError {
  const advice =
    "Copy another node's database, or copy this one as it is with --accept-changed-file";
  return new BalsaError("FILE_CHANGED", `${change}. ${advice}`);
}

/**
 * Reduces restored files to one database, whose file is at `path` afterwards. It is not synced.
 * @throws BalsaError NO_SUCH_DATABASE
 */
export function extractDatabase(path: string, name: string): void {
  const row = catalogOf(path).find((one) => one.name === name);
  if (row === undefined) {
    const message = `there was no database "${name}" at that point: check the name, or choose another point`;
    throw new BalsaError("NO_SUCH_DATABASE", message, { facts: { database: name } });
  }
  const file = databasePath(path, row.id);
  // A file that was closed under a reader still has commits in its WAL. This moves them into the
  // file, or throws.
  withDatabaseFile(file, {}, (database) => {
    database.pragma("synchronous = OFF");
    database.pragma("journal_mode = DELETE");
  });
  renameSync(file, path);
  rmSync(databasesDirectory(path), { recursive: true, force: true });
}

/** Returns the number of named databases in the catalog of a restored main.db. */
export function countNamed(path: string): number {
  return catalogOf(path).filter(({ name }) => name !== MAIN && !isStagingName(name)).length;
}

/** What a copy keeps of Balsa's tables. A change feed keeps its settings, but starts anew. */
export interface KeptSettings extends ClusterSettings {
  /** See `FeedTables.create` for `origin`. */
  readonly feed?: { readonly settings: FeedSettings; readonly origin: string };
}

/** Stores such settings in a file that has new tables of Balsa's. */
export function storeKeptSettings(database: Database.Database, kept: KeptSettings): void {
  const { feed, ...settings } = kept;
  database.prepare("UPDATE main.balsa_meta SET settings = ?").run(encodeSettings(settings));
  if (feed !== undefined) new FeedTables(database).create(feed.settings, feed.origin);
}

/**
 * Returns the pragma settings in a copy of a node's file, with defaults for all other settings, or
 * null for a plain file.
 */
export function pragmaSettingsOf(database: Database.Database): KeptSettings | null {
  const find = "SELECT 1 FROM main.sqlite_schema WHERE name = 'balsa_meta'";
  if (database.prepare(find).get() === undefined) return null;
  const stored = database.prepare<[], string | null>("SELECT settings FROM main.balsa_meta");
  const { foreignKeys, recursiveTriggers, allowWritableSchema, autoAnalyze } = decodeSettings(
    stored.pluck().get() ?? "{}",
  );
  const feed = new FeedTables(database);
  const settings = feed.settings();
  return {
    ...DEFAULT_SETTINGS,
    ...(settings && { feed: { settings, origin: JSON.stringify(feed.tail()) } }),
    foreignKeys,
    recursiveTriggers,
    ...(allowWritableSchema && { allowWritableSchema }),
    ...(autoAnalyze === false && { autoAnalyze }),
  };
}

/**
 * Removes Balsa's tables from a copy of a database, and checks it. The file is then rebuilt,
 * because free pages may contain deleted rows and stored results. This requires disk space for a
 * second copy.
 *
 * @throws BalsaError INTERNAL if the copy is damaged
 */
export function makePlain(path: string, extensions: readonly Extension[] = []): void {
  const rebuilt = `${path}.rebuilt`;
  try {
    withDatabaseFile(path, { extensions }, (database) => {
      database.pragma("journal_mode = DELETE");
      database.pragma("foreign_keys = OFF");
      const blobView = database.prepare<[], ViewDefinition>(VIEW_DEFINITIONS).all();
      database.exec(viewReplacement(blobView) ?? "");
      dropOwnTables(database);
      checkIntegrity(database, path);
      purgeIndexes(database);
      vacuumInto(database, rebuilt);
    });
    renameSync(rebuilt, path);
  } finally {
    rmSync(rebuilt, { force: true });
  }
}

/** Runs only the step of `makePlain` that removes deleted rows from SQLite's own tables. */
export function purgeFile(path: string, extensions: readonly Extension[] = []): void {
  withDatabaseFile(path, { extensions }, purgeIndexes);
}

/**
 * Removes Balsa's tables from a restored file without rebuilding it, to seed a new cluster. A
 * catalog keeps its lists.
 * @returns the pragma settings that the file had
 */
export function stripForSeed(path: string): KeptSettings | null {
  const found = withDatabaseFile(path, {}, (database) => {
    const settings = pragmaSettingsOf(database);
    database.pragma("synchronous = OFF");
    database.pragma("journal_mode = DELETE");
    database.pragma("foreign_keys = OFF");
    const catalog = new Catalog(database);
    if (catalog.exists) catalog.restart();
    dropOwnTables(database);
    return settings;
  });
  eraseUnused(path);
  return found;
}

/**
 * Removes Balsa's tables from a copy that cannot be rebuilt. Their content may remain in free
 * pages.
 */
export function makePlainInPlace(path: string): void {
  withDatabaseFile(path, {}, (database) => {
    database.pragma("journal_mode = DELETE");
    database.pragma("foreign_keys = OFF");
    dropOwnTables(database);
  });
  removeChecksums(path);
}

export function dropOwnTables(database: Database.Database): void {
  database.transaction(() => {
    for (const name of FILE_TABLES) database.exec(`DROP TABLE IF EXISTS main.${name}`);
  })();
}

function checkIntegrity(database: Database.Database, path: string): void {
  let damage: string | undefined;
  try {
    [damage] = findDamage(database, "quick_check");
  } catch (error) {
    const hint = "if the cluster uses extensions, pass them with --extension";
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `the copy at ${path} cannot be checked: ${messageOf(error)}; ${hint}`,
    );
  }
  if (damage === undefined) return;
  throw new BalsaError("INTERNAL", `the copy at ${path} is damaged: ${damage}`);
}
