/** Opens a moment of an archive as a temporary SQLite file. */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDate } from "node:util/types";
import { readExtensions } from "../engine/extension/extension-files.ts";
import { learnNames } from "../engine/extension/extension-names.ts";
import { makePlain } from "../engine/import-export/export-database.ts";
import { BalsaError } from "../model/errors.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { checkNames } from "../model/option-names.ts";
import { messageOf } from "../std/error-message.ts";
import { nextTurn } from "../std/timers.ts";
import { Archive } from "./archive.ts";
import type { RestoreTarget } from "./coverage.ts";
import { openStore } from "./open-store.ts";
import { restoreDatabase } from "./restore.ts";
import type { ArchiveCredentials } from "./s3-store.ts";

export interface OpenArchiveOptions {
  /** Everything that was committed up to this time. Default: everything that was archived. */
  readonly at?: Date | undefined;
  /** Instead of `at`: everything up to this log entry. */
  readonly index?: number | undefined;
  /** Id of the cluster, if the place has several archives. */
  readonly cluster?: string | undefined;
  /** Extensions of the cluster. Default none. */
  readonly extensions?: readonly ExtensionOptions[] | undefined;
  /** Returns the credentials of a bucket. Default: the AWS SDK's provider chain, which includes IAM roles. */
  readonly credentials?: ArchiveCredentials | undefined;
  /** Replays writes that the cluster executed with another SQLite, platform or extensions; values may differ. Default false. */
  readonly allowOtherEngine?: boolean | undefined;
  /** Restores entries that may be those of a second cluster with the same id. Default false. */
  readonly acceptFork?: boolean | undefined;
}

export interface PastDatabase {
  /** A plain SQLite file. */
  readonly path: string;
  /** The last log entry in the file, and when it was committed. */
  readonly index: number;
  readonly writtenAt: Date;
  /**
   * The last entry as of which all stored values were compared with a digest that a majority of the nodes confirmed in
   * a daily content check; null: the replayed log had no such check. Of other entries
   * only the results and row counts were compared.
   */
  readonly verifiedIndex: number | null;
  /** What `balsa restore` prints as warnings, such as a damaged object that was avoided. Usually empty. */
  readonly warnings: readonly string[];
  /** Removes the file. */
  close(): Promise<void>;
}

/** All archives at the URL. @throws BalsaError INVALID_ARGUMENT */
export async function listArchives(
  url: string,
  credentials?: ArchiveCredentials,
): Promise<Archive[]> {
  const store = openStore(url, credentials);
  const clusters = (await store.folders()).filter((name) => /^[0-9a-f]{32}$/.test(name));
  if (clusters.length > 0) return clusters.map((cluster) => new Archive(store, cluster));
  throw new BalsaError("INVALID_ARGUMENT", `${store.name} has no archive of a cluster`);
}

/**
 * Restores a moment to a temporary file. Checking the file and executing the logged writes again blocks the thread.
 *
 * @example
 * const past = await openArchive("file:///mnt/backup", { at: new Date("2026-12-18T14:05:00Z") });
 * console.log(past.path, past.index, past.warnings);
 * await past.close();
 *
 * @throws BalsaError INVALID_ARGUMENT if the moment is outside the archive; REFUSED if objects that it needs are missing or
 * damaged, after a fork, or for another engine; INTERNAL if the replay has other results than the cluster; UNAVAILABLE if the
 * archive cannot be read at the moment, so that a retry may help
 */
export async function openArchive(
  url: string,
  options: OpenArchiveOptions = {},
): Promise<PastDatabase> {
  const names = ["at", "index", "cluster", "extensions", "credentials"] as const;
  const risks = ["allowOtherEngine", "acceptFork"] as const;
  checkNames("openArchive", options, [...names, ...risks]);
  for (const risk of risks) {
    if (typeof (options[risk] ?? false) !== "boolean") throw wrong(risk, "must be true or false");
  }
  const target = targetOf(options.at, options.index);
  try {
    return await restoreMoment(url, target, options);
  } catch (error) {
    if (error instanceof BalsaError) throw error;
    const message = `the archive cannot be read: ${messageOf(error)}`;
    throw new BalsaError("UNAVAILABLE", message, { cause: error });
  }
}

async function restoreMoment(
  url: string,
  target: RestoreTarget,
  { cluster = "", extensions: given = [], credentials, ...risks }: OpenArchiveOptions,
): Promise<PastDatabase> {
  const { allowOtherEngine = false, acceptFork = false } = risks;
  const archives = await listArchives(url, credentials);
  const [archive, ...others] = archives.filter((one) => one.cluster.startsWith(cluster));
  if (archive === undefined || others.length > 0) {
    const ids = archives.map((one) => one.cluster).join(", ");
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `choose one of these clusters with the option cluster: ${ids}`,
    );
  }
  const extensions = readExtensions(given).map(learnNames);
  const dir = await mkdtemp(join(tmpdir(), "balsa-past-"));
  const close = () => rm(dir, { recursive: true, force: true });
  try {
    const path = join(dir, "past.db");
    const events = { planned() {}, fetched: nextTurn, replayed: nextTurn };
    const task = { allowOtherEngine, acceptFork, target, path, extensions, events };
    const { index, timeMs, verifiedIndex, warnings } = await restoreDatabase(archive, task);
    makePlain(path, extensions);
    return { path, index, writtenAt: new Date(timeMs), verifiedIndex, warnings, close };
  } catch (error) {
    await close();
    throw error;
  }
}

function targetOf(at: Date | undefined, index: number | undefined): RestoreTarget {
  if (at !== undefined && index !== undefined) throw wrong("at", "excludes index: give only one");
  if (index !== undefined) {
    if (Number.isSafeInteger(index) && index > 0) return { kind: "index", index };
    throw wrong("index", "must be the index of a log entry, an integer from 1");
  }
  if (at === undefined) return { kind: "latest" };
  if (isDate(at) && !Number.isNaN(at.getTime())) return { kind: "time", timeMs: at.getTime() };
  throw wrong("at", 'must be a valid Date, as in new Date("2026-12-18T14:05:00Z")');
}

function wrong(option: string, why: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `option "${option}" ${why}`, { facts: { option } });
}
