/** The jobs with which a file worker copies or inspects a node's databases. */

import { createHash } from "node:crypto";
import { closeSync, fdatasyncSync, openSync } from "node:fs";
import { copyFile } from "node:fs/promises";
import { dirname } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { crc32 } from "node:zlib";
import type Database from "better-sqlite3";
import { noSuchDatabase } from "../../../model/databases.ts";
import { BalsaError } from "../../../model/errors.ts";
import { databaseDamaged } from "../../../model/quarantine.ts";
import type { PackEnd, SnapshotManifest } from "../../../ports/snapshot.ts";
import type { Configuration, EntryId } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { createPrivateFile, fileSize } from "../../../std/files.ts";
import { decodeConfiguration } from "../../../wire/configuration-codec.ts";
import { readCommitTime } from "../../../wire/log-codec.ts";
import { SNAPSHOT_CHUNK_BYTES } from "../../../wire/snapshot-sizes.ts";
import { findDamage } from "../content/find-damage.ts";
import { copyBytes, requireSpace } from "../data-dir/copy-space.ts";
import { readLentMarker } from "../data-dir/loan-marker.ts";
import {
  chunksOf,
  finishPack,
  markOrigin,
  moveIntoPack,
  type PackedDatabase,
  removeDatabaseFiles,
} from "../data-dir/pack.ts";
import { openDatabaseFile, withDatabaseFile } from "../sqlite/database-file.ts";
import { ForeignFile, isDamage } from "../sqlite/engine-fault.ts";
import { openConnection, pageDamage } from "../sqlite/page-checksums.ts";
import { Catalog, type CatalogRow, catalogPath, databasePath } from "../tables/catalog.ts";
import { requireChecksums, storedIndex } from "../tables/meta-table.ts";
import { removeChecksums, suspendChecksums } from "./checksum-files.ts";
import { eraseUnused } from "./erase-unused.ts";

/** The number of SQLite pages copied per event loop turn. */
export const COPY_PAGES = 4_096;
/** Maximum attempts to take the snapshots of the catalog and a database between two commits. */
const SNAPSHOT_ATTEMPTS_MAX = 100;
const LOAN_POLL_MS = 50;

export interface CopyRequest {
  /** The path of main.db. */
  readonly path: string;
  /** The name or id of a database, or null to pack all databases. */
  readonly database: string | number | null;
  readonly to: string;
  /** The free space that another copy in progress still needs. */
  readonly reservedBytes?: number;
  /** Whether a node of release 0.4.0 may get the copy, which must then lack page checksums. */
  readonly isForOldNode?: boolean;
  /** Whether the copy of one database keeps its unused bytes, so that it can be refreshed. */
  readonly isExact?: boolean;
}

/** Makes a copy for another node or the archive. */
export async function makeCopy(request: CopyRequest): Promise<SnapshotManifest> {
  const { path, database, to, reservedBytes = 0, isForOldNode = false } = request;
  await requireSpace(dirname(to), copyBytes(path, database) + reservedBytes);
  if (database === null) return describe(await packDatabases(path, to, isForOldNode), to);
  const at = await copyOne(path, database, to, (row) => completeFile(path, row));
  if (isForOldNode && at.problem === undefined) removeChecksums(to);
  return describe(at, to);
}

/** Copies a database for an export, a fork or a move. Call `finishCopy` next. */
export async function beginCopy({
  path,
  database,
  to,
  reservedBytes = 0,
  isExact = false,
}: CopyRequest & { database: string }): Promise<CopiedState> {
  await requireSpace(dirname(to), copyBytes(path, database) + reservedBytes);
  const at = await copyOne(path, database, to, (row) => completeFile(path, row));
  if (at.problem === undefined && !isExact) eraseUnused(to);
  return at;
}

export function finishCopy({ at, to }: { at: CopiedState; to: string }): SnapshotManifest {
  if (at.problem === undefined) suspendChecksums(to);
  return describe(at, to);
}

/** Copies all pages without hashing them, as the starting point for fetching a snapshot. */
export async function copyAsBase({ path, to }: Pick<CopyRequest, "path" | "to">): Promise<void> {
  await copyDatabase(path, to);
  eraseUnused(to);
}

/** The last applied entry, its log time, and the members. */
interface CopiedState extends EntryId {
  readonly configuration: Configuration | null;
  readonly timeMs?: number;
  readonly through?: PackEnd;
  readonly problem?: string;
}

/** Copies all databases into one file (pack.ts) without blocking the writer. */
export async function packDatabases(
  path: string,
  to: string,
  isForOldNode = false,
): Promise<CopiedState> {
  const file = openDatabaseFile(catalogPath(path), { readonly: true });
  let firstFile: Database.Database | undefined;
  try {
    // This snapshot blocks complete checkpoints, so the writer deletes none of the files that it
    // lists.
    firstFile = await beginWithFirst(file, path);
    const [at, catalog] = [readState(file), new Catalog(file)];
    const through = { index: at.index, timeMs: at.timeMs ?? 0 };
    const copy = async (row: CatalogRow, target: string, source?: Database.Database) => {
      const {
        index,
        timeMs = 0,
        problem,
      } = await copyListed(await completeFile(path, row), row, target, source);
      if (problem === null) eraseUnused(target);
      if (isForOldNode && problem === null) removeChecksums(target);
      through.index = Math.max(through.index, index);
      through.timeMs = Math.max(through.timeMs, timeMs);
      return { id: row.id, name: row.name, index, problem };
    };
    const [first = catalog.main(), ...others] = catalog.all();
    const databases = [{ ...(await copy(first, to, firstFile)), offset: 0, bytes: fileSize(to) }];
    const part = `${to}.part`;
    await backUp(file, part);
    withDatabaseFile(part, {}, (own) => {
      markOrigin(own, at.index);
      new Catalog(own).syncedAll();
    });
    eraseUnused(part);
    if (isForOldNode) removeChecksums(part);
    const contents = { catalog: moveIntoPack(to, part), databases };
    for (const row of others)
      databases.push({ ...(await copy(row, part)), ...moveIntoPack(to, part) });
    finishPack(to, contents);
    return through.index > at.index || through.timeMs > (at.timeMs ?? 0) ? { ...at, through } : at;
  } finally {
    firstFile?.close();
    file.close();
  }
}

/**
 * Takes a snapshot of the catalog, and tries to take one of the first database without later
 * entries.
 * The copy of a cluster with a single database is then a restorable point by itself, even under
 * load.
 *
 * @returns a connection with that snapshot, or undefined if the file cannot be read or has just
 *   changed
 */
async function beginWithFirst(
  file: Database.Database,
  path: string,
): Promise<Database.Database | undefined> {
  const catalog = new Catalog(file.exec("BEGIN"));
  const first = catalog.main();
  let main: Database.Database | undefined;
  for (let attempt = 1; ; attempt += 1) {
    const [{ index }, { id, generation, fault }] = [readState(file), catalog.main()];
    if (readLentMarker(databasePath(path, id)) !== null) break;
    if (fault !== null || id !== first.id || generation !== first.generation) break;
    try {
      main ??= openDatabaseFile(databasePath(path, id), { readonly: true });
      const isAhead = readState(main.exec("BEGIN")).index > index;
      if (!isAhead || attempt === SNAPSHOT_ATTEMPTS_MAX) return main;
    } catch {
      // `copyListed` finds the cause.
      break;
    }
    for (const each of [main, file]) each.exec("ROLLBACK");
    await sleep(1);
    file.exec("BEGIN");
  }
  main?.close();
  return undefined;
}

/**
 * Returns the path of a running node's file, once a side writer has applied the row's entries.
 * @throws BalsaError UNAVAILABLE if it never will, so that the row is outdated
 */
async function completeFile(mainPath: string, row: CatalogRow): Promise<string> {
  const path = databasePath(mainPath, row.id);
  for (let isLent = readLentMarker(path) !== null; isLent; ) {
    isLent = readLentMarker(path) !== null;
    if (storedIndex(path) >= row.appliedIndex) break;
    const message = `database "${row.name}" was dropped, replaced or quarantined during its copy; try again`;
    if (!isLent) throw new BalsaError("UNAVAILABLE", message);
    await sleep(LOAN_POLL_MS);
  }
  return path;
}

/**
 * Copies a database that the catalog lists. A file that is no usable copy of the database is copied
 * as it is, unless a page fails its checksum: the copy is then empty.
 * @param source see `copyDatabase`
 */
async function copyListed(
  path: string,
  row: CatalogRow,
  to: string,
  source?: Database.Database,
): Promise<
  Pick<PackedDatabase, "index" | "problem"> &
    Partial<Pick<CopiedState, "term" | "timeMs">> & { readonly isWithheld?: boolean }
> {
  pageDamage.take();
  let problem = row.fault && `it is quarantined: ${row.fault.reason}`;
  try {
    if (problem === null) {
      const at = await copyDatabase(path, to, source);
      return at.index < row.appliedIndex
        ? { index: 0, problem: incompleteText(row, at.index) }
        : { ...at, problem };
    }
  } catch (error) {
    if (!isOfSource(error) && fileSize(path) > 0) throw error;
    problem = fileSize(path) > 0 ? messageOf(error) : "its file is missing or empty";
  }
  removeDatabaseFiles(to);
  const isCopied = await copyPages(path, to).then(
    () => true,
    () => false,
  );
  const damage = pageDamage.take();
  if (isCopied && damage === null) return { index: 0, problem };
  removeDatabaseFiles(to);
  createPrivateFile(to);
  if (damage !== null) return { index: 0, problem: damage.reason, isWithheld: true };
  await copyFile(path, to).catch(() => createPrivateFile(to));
  return { index: 0, problem };
}

/** Whether an error from a copy is caused by the file that was read, rather than by the host. */
function isOfSource(error: unknown): boolean {
  const { code = "" } = error as NodeJS.ErrnoException;
  return isDamage(error) || /^SQLITE_(CANTOPEN|IOERR_(SHORT_)?READ)/.test(code);
}

/** Copies a file with the commits in its WAL, without parsing its schema. */
async function copyPages(path: string, to: string): Promise<void> {
  const database = openConnection(path, { readonly: true, fileMustExist: true });
  try {
    await backUp(database.exec("BEGIN; PRAGMA schema_version"), to);
  } finally {
    database.close();
  }
}

/**
 * Copies the pages of the connection's open transaction, so that writes do not restart the copy.
 */
async function backUp(database: Database.Database, to: string): Promise<void> {
  createPrivateFile(to);
  const file = openSync(to, "r+");
  const progress = ({ totalPages }: Database.BackupMetadata) => {
    // One large sync at the end would delay those of the log.
    if (totalPages > COPY_PAGES) fdatasyncSync(file);
    return COPY_PAGES;
  };
  await database.backup(to, { progress }).finally(() => closeSync(file));
}

function incompleteText({ appliedIndex }: CatalogRow, index: number): string {
  return `its file is at log index ${index} instead of ${appliedIndex}`;
}

/**
 * Copies one database, given by its name or id, without blocking the writer. An unusable file is
 * copied as it is.
 * @throws BalsaError NO_SUCH_DATABASE; DATABASE_REPAIRING if a page fails its checksum
 */
export async function copyOne(
  path: string,
  name: string | number,
  to: string,
  fileOf = ({ id }: CatalogRow): string | Promise<string> => databasePath(path, id),
): Promise<CopiedState> {
  const file = openDatabaseFile(catalogPath(path), { readonly: true });
  try {
    file.exec("BEGIN");
    const [listedAt, catalog] = [readState(file), new Catalog(file)];
    const row = typeof name === "string" ? catalog.byName(name) : catalog.byId(name);
    if (row === undefined) throw noSuchDatabase(`${name}`);
    const copied = await copyListed(await fileOf(row), row, to);
    const { problem, index, term = 0, timeMs = 0 } = copied;
    if (copied.isWithheld === true) throw databaseDamaged(row.name, `${problem}`);
    if (problem !== null)
      return { ...listedAt, problem: `${problem}. ${lackingText(catalog, row, to)}` };
    // The file has all of its entries up to the index of the catalog.
    return index > listedAt.index ? { ...listedAt, index, term, timeMs } : listedAt;
  } finally {
    file.close();
  }
}

/** Says which acknowledged writes the copy of an unusable file lacks. */
function lackingText(
  { quarantine }: Catalog,
  { id, appliedIndex }: CatalogRow,
  copy: string,
): string {
  let index: number;
  try {
    index = withDatabaseFile(copy, {}, readState).index;
  } catch {
    return "The file cannot be read, so any write may be missing";
  }
  const saved = quarantine.savedRange(id, index);
  if (index < appliedIndex)
    return `The file lacks writes after log entry ${index}, and may have parts of later transactions`;
  if (saved === null) return "The file has all acknowledged writes";
  let sinceMs = 0;
  // The parts of a transaction have no time.
  for (const { payload } of quarantine.saved(id, index)) {
    sinceMs = readCommitTime(payload);
    if (sinceMs > 0) break;
  }
  const since = new Date(sinceMs).toISOString();
  return `The file lacks the writes since ${since}: ${saved.count} log entries between ${saved.first} and ${saved.last}`;
}

/**
 * Copies all pages from a consistent snapshot without blocking the writer.
 * @param database a connection that may have the snapshot already. It is closed
 */
export async function copyDatabase(
  path: string,
  to: string,
  database: Database.Database = openDatabaseFile(path, { readonly: true }),
): Promise<CopiedState> {
  try {
    const at = readState(database.inTransaction ? database : database.exec("BEGIN"));
    requireChecksums(database);
    await backUp(database, to);
    return at;
  } finally {
    database.close();
  }
}

/** Computes the checksums of chunks, and the digest of the whole copy. */
export function describe(at: CopiedState, path: string): SnapshotManifest {
  const chunks: number[] = [];
  const digest = createHash("sha256");
  let bytes = 0;
  for (const chunk of chunksOf(path, SNAPSHOT_CHUNK_BYTES)) {
    chunks.push(crc32(chunk));
    digest.update(chunk);
    bytes += chunk.length;
  }
  const facts = { ...at, bytes, chunks, digest: digest.digest("hex") };
  const id = createHash("sha256").update(JSON.stringify(facts)).digest("hex");
  return { id, ...facts };
}

/** Checks a changed catalog. @returns the last applied entry @throws Error if it is damaged */
export function inspectCatalog(mainPath: string): EntryId {
  return withDatabaseFile(catalogPath(mainPath), {}, (database) => {
    const [damage] = findDamage(database, "quick_check");
    if (damage !== undefined)
      throw new Error(`the catalog is damaged: ${pageDamage.take()?.reason ?? damage}`);
    database.prepare("SELECT count(*) FROM main.balsa_session").get();
    const { index, term } = readState(database);
    return { index, term };
  });
}

/** Accepts the files as they are. A new origin makes the archive start over from a copy. */
export function acceptFiles(mainPath: string): void {
  withDatabaseFile(catalogPath(mainPath), {}, (catalog) => {
    catalog.pragma("synchronous = FULL");
    catalog.exec("UPDATE main.balsa_meta SET origin_index = max(origin_index, applied_index)");
  });
}

export function readState(database: Database.Database): CopiedState {
  const row = database
    .prepare<unknown[], [number, number, string | null, number]>(
      "SELECT applied_index, applied_term, configuration, time_ms FROM main.balsa_meta",
    )
    .raw(true)
    .get();
  if (row === undefined) throw new ForeignFile("balsa_meta is empty: this is not a Balsa database");
  const [index, term, configuration, timeMs] = row;
  return {
    index,
    term,
    configuration: configuration === null ? null : decodeConfiguration(configuration),
    timeMs,
  };
}
