/** The main function of a snapshot process, which copies the database or checks a copy, and then exits. */

import { createHash } from "node:crypto";
import { closeSync, openSync, readSync, rmSync, statfsSync, statSync, writeSync } from "node:fs";
import { dirname } from "node:path";
import { crc32 } from "node:zlib";
import Database from "better-sqlite3";
import { isMain, noSuchDatabase } from "../../model/databases.ts";
import type { Extension, KnownExtension } from "../../model/extension.ts";
import type { CopyCheck, PackEnd, SnapshotManifest } from "../../ports/snapshot.ts";
import type { Configuration, EntryId } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { createPrivateFile, syncPathNow } from "../../std/files.ts";
import { invariant, unreachable } from "../../std/invariant.ts";
import { decodeConfiguration } from "../../wire/configuration-codec.ts";
import {
  PAGE_HASH_BYTES,
  SNAPSHOT_CHUNK_BYTES,
  SNAPSHOT_PAGE_BYTES,
} from "../../wire/snapshot-sizes.ts";
import { combineDigests, readContent } from "../content/content-digest.ts";
import { runDigestTask } from "../content/digest-main.ts";
import { findDamage } from "../content/find-damage.ts";
import { vacuumInto } from "../content/whole-file.ts";
import { openDatabaseFile, withDatabaseFile } from "../database-file.ts";
import { isSqliteError } from "../engine-fault.ts";
import { loadExtensions } from "../extension/extension-files.ts";
import { ChildChannel } from "../ipc/child-channel.ts";
import {
  type ChildArguments,
  encodeJson,
  FROM_SNAPSHOT,
  type SnapshotFacts,
} from "../ipc/pipe-messages.ts";
import { Catalog, namedDirectory, namedPath } from "../state-machine/catalog.ts";
import { decodeSettings } from "../state-machine/cluster-settings.ts";
import { openWriterConnection } from "../state-machine/writer-connection.ts";
import {
  appendToPack,
  catalogOf,
  checkComplete,
  forEachInPack,
  markOrigin,
  removeDatabaseFiles,
  unpack,
} from "./pack.ts";

/** The number of SQLite pages copied per event loop turn. */
const COPY_PAGES = 4_096;
/**
 * The free space that must remain after making a compacted copy. It is small, because such copies are made when the disk is
 * full.
 */
const RESERVE_BYTES = 4 * 1024 * 1024;
/** A smaller named database is compacted only if it has free pages. */
const FRAGMENTED_BYTES_MIN = 1024 * 1024;

/** Executes the task and exits. @param path the path of the node's database */
export async function runSnapshotTask(given: ChildArguments, path: string): Promise<never> {
  if (given.task?.kind === "digest") return runDigestTask(given, path, given.task);
  const channel = new ChildChannel(() => undefined);
  const done = (answer: object) => channel.end(FROM_SNAPSHOT.done, 0, encodeJson(answer));
  try {
    channel.startWatchdog();
    const { task } = given;
    invariant(task !== undefined, "a snapshot process has a task");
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
      case "compact":
        await compactNamed(path, task.to, given.extensions);
        return done(compactDatabase(path, task.to, given.extensions));
      case "accept":
        acceptDatabases(path, task.lastIndex, given.extensions);
        return done({});
      case "inspect":
        return done(inspectDatabase(path, given.extensions));
      case "checkCopy":
        return done(checkCopy(task.path, given.extensions));
      case "check":
        checkSnapshot(task.path, task.expected, given.extensions, task.named);
        return done({});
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
}

/** Copies all databases into one file (pack.ts) without blocking the writer. */
export function packDatabases(path: string, to: string): Promise<CopiedState> {
  // The snapshot of main.db blocks complete checkpoints, so the writer deletes none of the files that it lists.
  return copyDatabase(path, to, async (at) => {
    withDatabaseFile(to, {}, (copy) => {
      markOrigin(copy, at.index);
      new Catalog(copy).syncedAll();
    });
    const through = { index: at.index, timeMs: at.timeMs ?? 0 };
    const part = `${to}.part`;
    for (const row of catalogOf(to)) {
      const { index, timeMs = 0 } = await copyDatabase(namedPath(path, row.id), part);
      checkComplete(row, index);
      through.index = Math.max(through.index, index);
      through.timeMs = Math.max(through.timeMs, timeMs);
      appendToPack(to, part);
      removeDatabaseFiles(part);
    }
    return through.index > at.index || through.timeMs > (at.timeMs ?? 0) ? { ...at, through } : at;
  });
}

/** Copies one database without blocking the writer. @throws BalsaError NO_SUCH_DATABASE */
export async function copyOne(path: string, name: string, to: string): Promise<CopiedState> {
  if (isMain(name)) return copyDatabase(path, to);
  const main = openDatabaseFile(path, { readonly: true });
  try {
    main.exec("BEGIN");
    const mainAt = readState(main);
    const row = new Catalog(main).byName(name);
    if (row === undefined) throw noSuchDatabase(name);
    const at = await copyDatabase(namedPath(path, row.id), to);
    checkComplete(row, at.index);
    // The file has all of its entries up to the index of main.db.
    return at.index > mainAt.index ? at : mainAt;
  } finally {
    main.close();
  }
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

/** Copies the database without its free pages, preserving rowids. @throws Error if it is damaged */
export function compactDatabase(
  path: string,
  to: string,
  extensions: readonly Extension[] = [],
): EntryId {
  withDatabaseFile(path, { readonly: true, extensions }, (database) => {
    checkSpace(sizeOf(database).usedBytes, dirname(to));
    vacuumInto(database, to);
  });
  const at = inspectDatabase(to, extensions);
  syncPathNow(to);
  return at;
}

/**
 * Compacts the named databases while no writer runs. Each copy is written back in one transaction, which is safe for readers
 * and in a crash, and needs no swap of files.
 */
export async function compactNamed(
  mainPath: string,
  copyPath: string,
  extensions: readonly Extension[] = [],
): Promise<void> {
  const rows = withDatabaseFile(mainPath, { readonly: true }, (main) => new Catalog(main).all());
  for (const { id } of rows) {
    const path = namedPath(mainPath, id);
    const isCopied = withDatabaseFile(path, { readonly: true, extensions }, (database) => {
      const { usedBytes, freeBytes } = sizeOf(database);
      if (freeBytes === 0 && usedBytes < FRAGMENTED_BYTES_MIN) return false;
      checkSpace(2 * usedBytes, dirname(copyPath));
      vacuumInto(database, copyPath);
      return true;
    });
    if (!isCopied) continue;
    inspectDatabase(copyPath, extensions);
    const copy = new Database(copyPath, { readonly: true });
    await copy.backup(path, { progress: () => COPY_PAGES }).finally(() => copy.close());
    removeDatabaseFiles(copyPath);
    withDatabaseFile(path, {}, (database) => database.pragma("wal_checkpoint(TRUNCATE)"));
  }
}

function sizeOf(database: Database.Database): { usedBytes: number; freeBytes: number } {
  const number = (pragma: string) => Number(database.pragma(pragma, { simple: true }));
  const freeBytes = number("freelist_count") * number("page_size");
  return { usedBytes: number("page_count") * number("page_size") - freeBytes, freeBytes };
}

function checkSpace(needed: number, dir: string): void {
  const { bavail, bsize } = statfsSync(dir);
  if (bavail * bsize >= needed + RESERVE_BYTES) return;
  throw new Error(`no space for a compact copy: ${bavail * bsize} bytes free, ${needed} needed`);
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

/** Checks a pack, and moves its named databases into the directory `named`. @throws Error if it is not the expected snapshot */
export function checkSnapshot(
  path: string,
  expected: SnapshotFacts,
  extensions: readonly Extension[] = [],
  named = namedDirectory(path),
): void {
  const { size } = statSync(path);
  if (size !== expected.bytes) throw new Error(`${size} bytes instead of ${expected.bytes}`);
  const digest = createHash("sha256");
  for (const chunk of chunksOf(path)) digest.update(chunk);
  if (digest.digest("hex") !== expected.digest) throw new Error("the digest differs");
  let throughIndex = expected.index;
  for (const row of unpack(path, named)) {
    const { index } = inspectDatabase(row.path, extensions);
    checkComplete(row, index);
    throughIndex = Math.max(throughIndex, index);
  }
  checkDatabase(path, expected, extensions);
  if (throughIndex > expected.index)
    withDatabaseFile(path, {}, (copy) => markOrigin(copy, throughIndex));
  syncPathNow(path);
}

/** Checks all databases of a pack, including their indexes, and reads all of their values. */
export function checkCopy(pack: string, extensions: readonly Extension[] = []): CopyCheck {
  const checks: [name: string | null, check: CopyCheck][] = [];
  forEachInPack(pack, (path, name) => checks.push([name, checkOneCopy(path, extensions)]));
  const named: [string, string][] = [];
  for (const [name, check] of checks) {
    if (check.kind === "damaged")
      return name === null ? check : { ...check, damage: `database "${name}": ${check.damage}` };
    if (name !== null) named.push([name, check.contentDigest]);
  }
  const main = checks[0]?.[1];
  invariant(main?.kind === "intact", "a pack begins with main.db");
  return { ...main, contentDigest: combineDigests(main.contentDigest, named) };
}

function checkOneCopy(path: string, extensions: readonly Extension[]): CopyCheck {
  const database = new Database(path, { readonly: true });
  try {
    loadExtensions(database, extensions);
    const damage = firstDamage(database);
    if (damage !== undefined) return { kind: "damaged", damage };
    const settings = database.prepare<[], string | null>("SELECT settings FROM main.balsa_meta");
    const { engineVersion } = decodeSettings(settings.pluck().get() ?? "{}");
    return { kind: "intact", contentDigest: readContent(database).digest, engineVersion };
  } finally {
    database.close();
    for (const suffix of ["-wal", "-shm"]) rmSync(path + suffix, { force: true });
  }
}

function firstDamage(database: Database.Database): string | undefined {
  try {
    const [damage] = findDamage(database, "integrity_check");
    return damage;
  } catch (error) {
    if (isSqliteError(error) && error.code.startsWith("SQLITE_CORRUPT")) return error.message;
    throw error;
  }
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

/**
 * Accepts the databases as they are. A named one may be an older or a newer copy, or empty. The entries in the log do not fit
 * such a file, so it skips them all. A new origin makes the archive start over from a copy.
 *
 * @throws Error if a file is missing or damaged
 */
export function acceptDatabases(
  mainPath: string,
  lastIndex: number,
  extensions: readonly KnownExtension[] = [],
): void {
  withDatabaseFile(mainPath, {}, (main) => {
    main.pragma("synchronous = FULL");
    const catalog = new Catalog(main);
    const raiseOrigin = main.prepare(
      "UPDATE main.balsa_meta SET origin_index = max(origin_index, applied_index, ?)",
    );
    // The files of a snapshot can be ahead of the log.
    const origin = Number(main.prepare("SELECT origin_index FROM main.balsa_meta").pluck().get());
    raiseOrigin.run(0);
    for (const { name, id, syncedIndex } of catalog.all()) {
      const path = namedPath(mainPath, id);
      try {
        if (statSync(path).size > 0) {
          const { index } = inspectDatabase(path, extensions);
          if (index >= syncedIndex && index <= Math.max(lastIndex, origin)) continue;
        }
      } catch (error) {
        const advice = `to give up its data, put an empty file at ${path}`;
        throw new Error(
          `the file of database "${name}" is unusable (${messageOf(error)}); ${advice}`,
        );
      }
      raiseOrigin.run(lastIndex);
      const file = openWriterConnection(path, { extensions });
      // Session ids must not be issued twice, and a restore to an earlier time must not start from this file.
      file.exec(`BEGIN; DELETE FROM main.balsa_session;
        UPDATE main.balsa_meta SET applied_index = ${lastIndex}, time_ms = ${Date.now()}, next_session = 1; COMMIT`);
      file.close();
      catalog.forgetProgress(id);
    }
  });
}

function checkDatabase(path: string, expected: EntryId, extensions: readonly Extension[]): void {
  try {
    const { index, term } = inspectDatabase(path, extensions);
    if (index !== expected.index || term !== expected.term) {
      throw new Error(`it holds entry ${index} of term ${term}`);
    }
  } finally {
    for (const suffix of ["-wal", "-shm"]) rmSync(path + suffix, { force: true });
  }
}

function readState(database: Database.Database): CopiedState {
  const row = database
    .prepare<unknown[], [number, number, string | null, number]>(
      "SELECT applied_index, applied_term, configuration, time_ms FROM main.balsa_meta",
    )
    .raw(true)
    .get();
  if (row === undefined) throw new Error("balsa_meta is empty: this is not a Balsa database");
  const [index, term, configuration, timeMs] = row;
  return {
    index,
    term,
    configuration: configuration === null ? null : decodeConfiguration(configuration),
    timeMs,
  };
}

function* chunksOf(path: string): Generator<Buffer> {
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
