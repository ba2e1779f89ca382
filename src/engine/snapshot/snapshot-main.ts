/** The main function of a snapshot process, which copies or inspects a node's databases, and then exits. */

import { createHash } from "node:crypto";
import { closeSync, openSync, readSync, statSync, writeSync } from "node:fs";
import { copyFile } from "node:fs/promises";
import { crc32 } from "node:zlib";
import Database from "better-sqlite3";
import { isMain, noSuchDatabase } from "../../model/databases.ts";
import type { Extension } from "../../model/extension.ts";
import type { PackEnd, SnapshotManifest } from "../../ports/snapshot.ts";
import type { Configuration, EntryId } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { createPrivateFile, fileSize } from "../../std/files.ts";
import { invariant, unreachable } from "../../std/invariant.ts";
import { decodeConfiguration } from "../../wire/configuration-codec.ts";
import { readCommitTime } from "../../wire/log-codec.ts";
import {
  PAGE_HASH_BYTES,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_PAGE_BYTES,
} from "../../wire/snapshot-sizes.ts";
import { runDigestTask } from "../content/digest-main.ts";
import { findDamage } from "../content/find-damage.ts";
import { openDatabaseFile, withDatabaseFile } from "../database-file.ts";
import { ForeignFile, isDamage } from "../engine-fault.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import { type ChildArguments, encodeJson, FROM_SNAPSHOT } from "../ipc/pipe-messages.ts";
import { Catalog, type CatalogRow, namedPath } from "../state-machine/catalog.ts";
import { writeCatalogFile } from "./catalog-file.ts";
import {
  catalogOf,
  finishPack,
  markOrigin,
  moveIntoPack,
  type PackedDatabase,
  removeDatabaseFiles,
} from "./pack.ts";

/** The number of SQLite pages copied per event loop turn. */
export const COPY_PAGES = 4_096;

/** Executes the task and exits. @param path the path of the node's database */
export async function runSnapshotTask(given: ChildArguments, path: string): Promise<never> {
  if (given.task?.kind === "digest") return runDigestTask(given, path, given.task);
  const channel = new ChildChannel(() => undefined);
  const done = (answer: object) => channel.end(FROM_SNAPSHOT.done, 0, encodeJson(answer));
  try {
    channel.startWatchdog();
    const { task } = given;
    invariant(task !== undefined && task.kind !== "files", "a snapshot process has a task");
    switch (task.kind) {
      case "copy": {
        const { database, to, hashes } = task;
        const at = await (database === null
          ? packDatabases(path, to)
          : copyOne(path, database, to));
        return done(describe(at, to, hashes));
      }
      case "seed":
        await copyDatabase(path, task.to);
        return done({});
      case "accept":
        acceptDatabase(path);
        return done({});
      case "inspect":
        return done(inspectDatabase(path, given.extensions));
      default:
        return unreachable(task);
    }
  } catch (error) {
    return channel.end(FROM_SNAPSHOT.fault, 0, Buffer.from(messageOf(error)));
  }
}

/** The last applied entry, its log time, and the members. */
interface CopiedState extends EntryId {
  readonly configuration: Configuration | null;
  readonly timeMs?: number;
  readonly through?: PackEnd;
  readonly problem?: string;
}

/** Copies all databases into one file (pack.ts) without blocking the writer. */
export function packDatabases(path: string, to: string): Promise<CopiedState> {
  // The snapshot of main.db blocks complete checkpoints, so the writer deletes none of the files that it lists.
  return copyDatabase(path, to, async (at) => {
    withDatabaseFile(to, {}, (copy) => {
      markOrigin(copy, at.index);
      new Catalog(copy).syncedAll();
    });
    const rows = catalogOf(to);
    if (rows.length === 0) return at;
    const through = { index: at.index, timeMs: at.timeMs ?? 0 };
    const part = `${to}.part`;
    const main = { offset: 0, bytes: statSync(to).size };
    writeCatalogFile(to, part);
    const catalog = moveIntoPack(to, part);
    const named: PackedDatabase[] = [];
    for (const row of rows) {
      const { index, timeMs = 0, problem } = await copyNamed(path, row, part);
      through.index = Math.max(through.index, index);
      through.timeMs = Math.max(through.timeMs, timeMs);
      named.push({ id: row.id, name: row.name, ...moveIntoPack(to, part), index, problem });
    }
    finishPack(to, { main, catalog, named });
    return through.index > at.index || through.timeMs > (at.timeMs ?? 0) ? { ...at, through } : at;
  });
}

/** Copies a named database for a pack. A file that is no usable copy of the database is copied as it is. */
async function copyNamed(
  mainPath: string,
  row: CatalogRow,
  to: string,
): Promise<Pick<PackedDatabase, "index" | "problem"> & { readonly timeMs?: number }> {
  const path = namedPath(mainPath, row.id);
  let problem = row.fault && `it is quarantined: ${row.fault.reason}`;
  try {
    if (problem === null) {
      const at = await copyDatabase(path, to);
      return at.index < row.appliedIndex
        ? { index: 0, problem: incompleteText(row, at.index) }
        : { ...at, problem };
    }
  } catch (error) {
    if (!isOfSource(error) && fileSize(path) > 0) throw error;
    problem = fileSize(path) > 0 ? messageOf(error) : "its file is missing or empty";
  }
  removeDatabaseFiles(to);
  await copyPages(path, to).catch(async () => {
    removeDatabaseFiles(to);
    await copyFile(path, to).catch(() => createPrivateFile(to));
  });
  return { index: 0, problem };
}

/** Whether an error from a copy is caused by the file that was read, rather than by the host. */
function isOfSource(error: unknown): boolean {
  const { code = "" } = error as NodeJS.ErrnoException;
  return isDamage(error) || /^SQLITE_(CANTOPEN|IOERR_(SHORT_)?READ)/.test(code);
}

/** Copies a file with the commits in its WAL, without parsing its schema. */
async function copyPages(path: string, to: string): Promise<void> {
  createPrivateFile(to);
  const database = new Database(path, { readonly: true, fileMustExist: true });
  try {
    await database.exec("BEGIN; PRAGMA schema_version").backup(to, { progress: () => COPY_PAGES });
  } finally {
    database.close();
  }
}

function incompleteText({ appliedIndex }: CatalogRow, index: number): string {
  return `its file is at log index ${index} instead of ${appliedIndex}`;
}

/**
 * Copies one database, given by its name or id, without blocking the writer. An unusable file is copied as it is.
 * @throws BalsaError NO_SUCH_DATABASE
 */
export async function copyOne(
  path: string,
  name: string | number,
  to: string,
): Promise<CopiedState> {
  if (typeof name === "string" && isMain(name)) return copyDatabase(path, to);
  const main = openDatabaseFile(path, { readonly: true });
  try {
    main.exec("BEGIN");
    const [mainAt, catalog] = [readState(main), new Catalog(main)];
    const row = typeof name === "string" ? catalog.byName(name) : catalog.byId(name);
    if (row === undefined) throw noSuchDatabase(`${name}`);
    const { problem, ...at } = await copyNamed(path, row, to);
    if (problem !== null)
      return { ...mainAt, problem: `${problem}. ${lackingText(catalog, row, to)}` };
    // The file has all of its entries up to the index of main.db.
    return at.index > mainAt.index ? { ...mainAt, ...at } : mainAt;
  } finally {
    main.close();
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
  if (index < appliedIndex) return `The file lacks all writes after log entry ${index}`;
  if (saved === null) return "The file has all acknowledged writes";
  const [first] = quarantine.saved(id, index);
  const since = new Date(readCommitTime(first?.payload ?? new Uint8Array(0))).toISOString();
  return `The file lacks the writes since ${since}: ${saved.count} log entries between ${saved.first} and ${saved.last}`;
}

/** Copies all pages from a consistent snapshot without blocking the writer. The snapshot is held until `andThen` resolves. */
export async function copyDatabase(
  path: string,
  to: string,
  andThen = async (at: CopiedState) => at,
): Promise<CopiedState> {
  createPrivateFile(to);
  const database = openDatabaseFile(path, { readonly: true });
  try {
    database.exec("BEGIN");
    const at = readState(database);
    // The backup uses the connection's transaction, so writes do not restart it.
    await database.backup(to, { progress: () => COPY_PAGES });
    return await andThen(at);
  } finally {
    database.close();
  }
}

/** Computes the checksums of chunks, the hashes of pages, and the digest of the whole copy. */
export function describe(at: CopiedState, path: string, hashesPath: string): SnapshotManifest {
  const chunks: number[] = [];
  const digest = createHash("sha256");
  const hashes = openSync(hashesPath, "w");
  let bytes = 0;
  try {
    for (const chunk of chunksOf(path)) {
      chunks.push(crc32(chunk));
      digest.update(chunk);
      writeSync(hashes, hashPages(chunk));
      bytes += chunk.length;
    }
  } finally {
    closeSync(hashes);
  }
  const facts = { ...at, bytes, chunks, digest: digest.digest("hex") };
  const id = createHash("sha256").update(JSON.stringify(facts)).digest("hex");
  return { id, ...facts };
}

/** Hashes each page with a truncated SHA-1. The digest of the whole file detects collisions. */
function hashPages(chunk: Uint8Array): Buffer {
  const count = Math.ceil(chunk.length / SNAPSHOT_PAGE_BYTES);
  const hashes = Buffer.alloc(count * PAGE_HASH_BYTES);
  for (let page = 0; page < count; page += 1) {
    const from = page * SNAPSHOT_PAGE_BYTES;
    const bytes = chunk.subarray(from, from + SNAPSHOT_PAGE_BYTES);
    const hash = createHash("sha1").update(bytes).digest();
    hash.copy(hashes, page * PAGE_HASH_BYTES, 0, PAGE_HASH_BYTES);
  }
  return hashes;
}

/** Checks the database. @returns the last applied entry @throws Error if the database is damaged */
export function inspectDatabase(path: string, extensions: readonly Extension[] = []): EntryId {
  // Constraints and indexes may call extension functions.
  return withDatabaseFile(path, { extensions }, (database) => {
    const [damage] = findDamage(database, "quick_check");
    if (damage !== undefined) throw new Error(`the database is damaged: ${damage}`);
    database.prepare("SELECT count(*) FROM main.balsa_session").get();
    const { index, term } = readState(database);
    return { index, term };
  });
}

/** Accepts main.db as it is. A new origin makes the archive start over from a copy. */
export function acceptDatabase(path: string): void {
  withDatabaseFile(path, {}, (main) => {
    main.pragma("synchronous = FULL");
    main.exec("UPDATE main.balsa_meta SET origin_index = max(origin_index, applied_index)");
  });
}

function readState(database: Database.Database): CopiedState {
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

export function* chunksOf(path: string): Generator<Buffer> {
  const file = openSync(path, "r");
  try {
    for (;;) {
      const chunk = Buffer.allocUnsafe(SNAPSHOT_CHUNK_BYTES);
      let filled = 0;
      while (filled < chunk.length) {
        const count = readSync(file, chunk, filled, chunk.length - filled, null);
        if (count === 0) break;
        filled += count;
      }
      if (filled === 0) return;
      yield chunk.subarray(0, filled);
      if (filled < chunk.length) return;
    }
  } finally {
    closeSync(file);
  }
}
