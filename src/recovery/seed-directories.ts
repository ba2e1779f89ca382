/**
 * Seeds the empty data directories of a new cluster from a SQLite file. On failure, all of them are
 * left empty, except for the download of a restore that can resume.
 */

import { existsSync, readdirSync } from "node:fs";
import { copyFile, mkdir, mkdtemp, rename, rm } from "node:fs/promises";
import { join, resolve } from "node:path";
import type { Leftovers } from "../archive/fetch-copy.ts";
import type { DatabaseSeed } from "../engine/offline/restored-seed.ts";
import { addChecksums } from "../engine/shared/copies/checksum-files.ts";
import {
  checkSeed,
  copySeed,
  createCatalogSeed,
  finishSeed,
} from "../engine/shared/copies/import-database.ts";
import { DirectoryLock, LOCK_FILE } from "../engine/shared/data-dir/directory-lock.ts";
import { linkMain } from "../engine/shared/data-dir/main-link.ts";
import { catalogOf } from "../engine/shared/data-dir/pack.ts";
import { catalogPath, databasePath, databasesDirectory } from "../engine/shared/tables/catalog.ts";
import { seedLog } from "../log/seed-log.ts";
import { MAIN_ID } from "../model/databases.ts";
import type { KnownExtension } from "../model/extension.ts";
import { checkAborted, type OnEvent, type Operation, OperatorError } from "../model/operator.ts";
import type { ClusterSettings } from "../model/settings.ts";
import { quoteName } from "../model/tokenizer.ts";
import type { EntryId } from "../raft/entry.ts";
import { prepareDirectory } from "../server/start-checks.ts";
import { PRIVATE_DIRECTORY, removeDirectory, syncPath } from "../std/files.ts";
import { RESTORE_SCRATCH, withRestoreScratch } from "./restore-scratch.ts";

/** Data directories by node id. */
export type DataDirectories = ReadonlyMap<number, string>;

export interface Seed {
  /** Plain SQLite files. */
  readonly databases: readonly DatabaseSeed[];
  /** A catalog in `scratch` that lists them. By default, there is only main. */
  readonly catalog?: string;
  /** The log position assigned to the files' contents. */
  readonly at: EntryId;
  /** Cluster settings, or null for the defaults. */
  readonly settings: ClusterSettings | null;
  /**
   * Identifies the content: nodes form a cluster only if theirs is the same. If it is given, the
   * files must be in `scratch`, and are moved. Otherwise they are copied, and it is the SHA-256 of
   * the last one.
   */
  readonly digest?: string;
  /** Checks a copy of each file, and may change it. Throws to reject the file. */
  check?(copy: string): void;
}

/**
 * Produces the seed. It may create files in `scratch`, a temporary directory inside the first data
 * directory.
 */
export type SeedSource = (scratch: string, leftovers?: Leftovers) => Promise<Seed>;

export interface SeedOptions {
  /** Whether the source is a restore that continues an interrupted one. Defaults to false. */
  readonly resumes?: boolean;
}

/**
 * This entry exists at the root of a file system, so a data directory that is a mount point is
 * never entirely empty.
 */
const LOST_AND_FOUND = "lost+found";
/** A file system combines concurrent syncs into one commit of its journal. */
const SYNCS_AT_ONCE = 32;

/**
 * The log position assigned to the imported data. A node that was not seeded has to fetch a
 * snapshot.
 */
const BEGIN = { at: { index: 1, term: 1 }, settings: null };

/** Seeds the directories without writing anywhere else, and returns the file's SHA-256 in hex. */
export async function seedDirectories(
  given: DataDirectories,
  source: SeedSource,
  operation: Operation,
  { resumes = false }: SeedOptions = {},
): Promise<string> {
  const places = new Map([...given].map(([id, dir]) => [id, resolve(dir)]));
  const [first = ""] = places.values();
  const seed = async () => {
    const fillFrom = async (scratch: string, leftovers?: Leftovers) =>
      fill(places, await source(scratch, leftovers), scratch, operation);
    if (!resumes) return fillFrom(await mkdtemp(join(first, "seed-")));
    // An earlier attempt may have listed the nodes in another order.
    for (const dir of places.values())
      if (dir !== first) removeDirectory(join(dir, RESTORE_SCRATCH));
    return withRestoreScratch(join(first, RESTORE_SCRATCH), operation, fillFrom);
  };
  const [locks, begun]: [DirectoryLock[], string[]] = [[], []];
  try {
    for (const [id, dir] of places) {
      prepareDirectory(dir);
      locks.push(DirectoryLock.take(dir));
      // A restore that was running at the caller's check may have finished since.
      if (resumes) requireEmpty(new Map([[id, dir]]), { resumes });
      begun.push(dir);
    }
    return await seed();
  } catch (error) {
    for (const dir of begun) await empty(dir);
    throw error;
  } finally {
    for (const lock of locks) lock.release();
  }
}

async function fill(
  places: DataDirectories,
  { databases, catalog, at, settings, check, ...seed }: Seed,
  scratch: string,
  { signal, onEvent }: Operation,
): Promise<string> {
  const show = (done: number, total: number) =>
    onEvent({ kind: "progress", progress: { step: "copying", done, total } });
  const mains = [...places.values()].map((dir) => join(dir, "main.db"));
  for (const main of mains) await mkdir(databasesDirectory(main), PRIVATE_DIRECTORY);
  const unsynced: string[] = [];
  /** Finishes the file of the first node, and copies it to the others. */
  const distribute = async (paths: readonly string[], finish: (path: string) => void) => {
    const [own = "", ...others] = paths;
    await checkAborted(signal);
    finish(own);
    for (const path of others) {
      await checkAborted(signal);
      await copyFile(own, path);
    }
    unsynced.push(...paths);
  };
  let sha256 = "";
  for (const one of databases) {
    const paths = mains.map((main) => databasePath(main, one.id));
    const [checked = ""] = paths;
    if (seed.digest === undefined) sha256 = await copySeed(one.file, [checked], show, signal);
    else await rename(one.file, checked);
    check?.(checked);
    await distribute(paths, (path) => finishSeed(path, { index: 0, term: 0 }, one.settings, "OFF"));
  }
  const catalogs = mains.map(catalogPath);
  const [ownCatalog = ""] = catalogs;
  if (catalog === undefined) createCatalogSeed(ownCatalog);
  else await rename(catalog, ownCatalog);
  addChecksums(ownCatalog);
  await distribute(catalogs, (path) => finishSeed(path, at, settings, "OFF"));
  for (const main of mains) linkMain(main, catalogOf(main)[0]?.id ?? MAIN_ID);
  await rm(scratch, { recursive: true });
  while (unsynced.length > 0) {
    await checkAborted(signal);
    await Promise.all(unsynced.splice(-SYNCS_AT_ONCE).map(syncPath));
  }
  const digest = seed.digest ?? sha256;
  for (const [id, dir] of places) {
    await checkAborted(signal);
    for (const path of [databasesDirectory(join(dir, "main.db")), dir]) await syncPath(path);
    // Write the log last, because a node does not use the databases without it.
    await seedLog(dir, id, digest, at);
  }
  return digest;
}

/** Returns the seed of a cluster whose only database is this file. */
export function fileSeed(
  file: string,
  extensions: readonly KnownExtension[],
  onEvent: OnEvent,
): Seed {
  const check = (copy: string) => {
    checkImport(file, copy, extensions, onEvent);
    onEvent({ kind: "progress", progress: { step: "adding page checksums" } });
    addChecksums(copy, extensions);
  };
  return { databases: [{ id: MAIN_ID, file, settings: null }], ...BEGIN, check };
}

/** The check of both import commands. @throws BalsaError REFUSED if the file cannot be imported */
export function checkImport(
  source: string,
  copy: string,
  extensions: readonly KnownExtension[],
  onEvent: OnEvent,
): void {
  onEvent({ kind: "progress", progress: { step: "checking the copy" } });
  const requoted = checkSeed(source, copy, extensions);
  if (requoted.length === 0) return;
  const text = [
    "these are not columns, so the copy has them as strings in single quotes, as sqlite3 reads them:\n",
    requoted.map(({ object, text }) => `  ${quoteName(text)} in the ${object}\n`),
    "If one is a column's former name, drop that object, and create it again.",
  ];
  onEvent({ kind: "warning", text });
}

/** Checks that all directories are empty or missing. @throws BalsaError otherwise */
export function requireEmpty(places: DataDirectories, { resumes }: SeedOptions = {}): void {
  const allowed = resumes ? [LOCK_FILE, RESTORE_SCRATCH] : [];
  for (const dir of places.values()) {
    const [found] = existsSync(dir) ? namesIn(dir).filter((name) => !allowed.includes(name)) : [];
    if (found === undefined) continue;
    const message =
      `${resolve(dir)} is not empty (${found}); a new cluster needs an empty or new directory for each node. ` +
      "If a node has run there, stop it and move the files elsewhere";
    throw new OperatorError("REFUSED", message);
  }
}

/**
 * Deletes a directory's contents. This is safe because it was empty when this command locked it.
 * A restore decides itself whether its scratch directory stays.
 */
async function empty(dir: string): Promise<void> {
  for (const name of namesIn(dir))
    if (name !== RESTORE_SCRATCH) await rm(join(dir, name), { recursive: true, force: true });
}

/** Lists a directory that may be a mount point. */
export function namesIn(dir: string): string[] {
  return readdirSync(dir).filter((name) => name !== LOST_AND_FOUND);
}
