/**
 * Sets aside a log that can no longer be trusted (docs/decisions/consensus.md#lost-disks).
 *
 * The node renames the old log, and starts with a new log and a new incarnation, keeping only the
 * cluster id.
 * Nothing is deleted.
 */

import { constants, existsSync, lstatSync, mkdirSync, readdirSync, renameSync } from "node:fs";
import { copyFile, mkdir, rename, rm, stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import type { Identity, Log } from "../ports/log.ts";
import { PRIVATE_DIRECTORY } from "../std/files.ts";
import { FsDisk } from "./fs-disk.ts";
import { loadIdentity } from "./identity-store.ts";

/** The database is copied only if the free space is at least this multiple of its size. */
const FREE_FACTOR = 2;
/** main.db is a relative link into `databases`, so it stays valid when both are moved. */
const FILES = ["catalog.db", "main.db"];
const ASIDE = /^log\.damaged-([0-9]+)$/;

/** Renames the log directory. @returns the new path. @throws any file system error */
export function setLogAside(dataDir: string): string {
  const numbers = asideNumbers(dataDir);
  const to = join(dataDir, `log.damaged-${Math.max(0, ...numbers) + 1}`);
  renameSync(join(dataDir, "log"), to);
  new FsDisk().syncDirectoryNow(dataDir);
  return to;
}

function hasDatabase(dir: string): boolean {
  return FILES.some((name) => existsSync(join(dir, name)));
}

/** Whether the directory has a database whose log is gone. */
export function hasLoneDatabase(dataDir: string): boolean {
  const log = join(dataDir, "log");
  return hasDatabase(dataDir) && !(existsSync(log) && readdirSync(log).length > 0);
}

function asideNumbers(dataDir: string): number[] {
  return readdirSync(dataDir).flatMap((name) => {
    const match = ASIDE.exec(name);
    return match === null ? [] : [Number(match[1])];
  });
}

/**
 * Creates a directory for setting aside a database whose log is gone, since the node's past votes
 * are then unknown. Call this before creating a new log.
 *
 * @returns the directory, or null if there is no such database
 */
export function setLoneDatabaseAside(dataDir: string): string | null {
  if (!hasLoneDatabase(dataDir)) return null;
  const newest = Math.max(0, ...asideNumbers(dataDir));
  // If the node crashed between moving the log and moving the database, `rememberCluster` finishes
  // the job.
  if (newest > 0 && !hasDatabase(join(dataDir, `log.damaged-${newest}`))) return null;
  const to = join(dataDir, `log.damaged-${newest + 1}`);
  mkdirSync(to, PRIVATE_DIRECTORY);
  new FsDisk().syncDirectoryNow(dataDir);
  return to;
}

/**
 * Copies the cluster id from a log that was set aside into the new log, so that this node does not
 * form another cluster. The database is first moved next to its old log. Calling this again after a
 * crash completes the operation.
 */
export async function rememberCluster(dataDir: string, log: Log): Promise<void> {
  const [newest] = asideNumbers(dataDir).sort((a, b) => b - a);
  if (log.identity.phase !== "blank" || newest === undefined) return;
  const aside = join(dataDir, `log.damaged-${newest}`);
  await setDatabaseAside(dataDir, aside);
  const clusterId = clusterOf(aside) ?? log.identity.clusterId;
  const identity: Identity = { ...log.identity, clusterId, phase: "lost" };
  await new Promise<void>((resolve) => log.setIdentity(identity, resolve));
}

/** Reads the cluster id of a log. @returns null if it cannot be read */
function clusterOf(directory: string): string | null {
  try {
    return loadIdentity(new FsDisk(), directory)?.identity.clusterId ?? null;
  } catch {
    return null;
  }
}

/**
 * Moves the database and its WAL aside, so that an operator can recover the data if no leader is
 * left.
 */
async function setDatabaseAside(dataDir: string, aside: string): Promise<void> {
  const kept = join(aside, "main.db");
  const named = join(dataDir, "databases");
  if (existsSync(named)) await rename(named, join(aside, "databases"));
  // Move each file after its companions, which a new file must not find.
  for (const name of FILES) {
    await rm(join(dataDir, `${name}-shm`), { force: true });
    for (const file of ["-wal", ".seal", ".changed", ""].map((suffix) => name + suffix))
      if (lstatSync(join(dataDir, file), { throwIfNoEntry: false }) !== undefined)
        await rename(join(dataDir, file), join(aside, file));
  }
  const disk = new FsDisk();
  disk.syncDirectoryNow(aside);
  disk.syncDirectoryNow(dataDir);
  if (existsSync(kept)) await copyForComparison(kept, join(dataDir, "snapshots"));
}

/** Keeps a copy, so that a snapshot fetch transfers only the pages that differ. */
async function copyForComparison(database: string, snapshots: string): Promise<void> {
  const incoming = join(snapshots, "incoming.db");
  await mkdir(snapshots, { recursive: true, mode: PRIVATE_DIRECTORY });
  await rm(join(snapshots, "incoming.json"), { force: true });
  await rm(incoming, { force: true });
  try {
    const { bavail, bsize } = await statfs(snapshots);
    if ((await stat(database)).size * FREE_FACTOR > bavail * bsize) return;
    await copyFile(database, incoming, constants.COPYFILE_FICLONE);
  } catch {
    await rm(incoming, { force: true });
  }
}
