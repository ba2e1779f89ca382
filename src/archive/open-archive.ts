/** Restores a point in time from an archive into a temporary SQLite file. */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDate } from "node:util/types";
import { toPlainFile } from "../engine/offline/plain-file.ts";
import { extractDatabase } from "../engine/shared/copies/export-database.ts";
import { readExtensions } from "../engine/shared/sqlite/extension-files.ts";
import { learnNames } from "../engine/shared/sqlite/extension-names.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { checkDatabaseName, MAIN } from "../model/databases.ts";
import { BalsaError } from "../model/errors.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { checkNames } from "../model/option-names.ts";
import { messageOf } from "../std/error-message.ts";
import { nextTurn } from "../std/timers.ts";
import { Archive, isClusterId } from "./archive.ts";
import type { RestoreTarget } from "./coverage.ts";
import { requireCurrent } from "./departure.ts";
import { openStore } from "./open-store.ts";
import { adviseRecheck, requireIntact, restoreDatabase } from "./restore.ts";
import { REAL_CLOCK } from "./retrying-store.ts";
import type { ArchiveCredentials } from "./s3-store.ts";

export interface OpenArchiveOptions {
  /**
   * Restores everything committed up to this time. By default, everything in the archive is
   * restored.
   */
  readonly at?: Date | undefined;
  /** Restores everything up to this log entry. Cannot be combined with `at`. */
  readonly index?: number | undefined;
  /** The database to restore. Defaults to main. */
  readonly database?: string | undefined;
  /** The cluster's id or a unique prefix of it. Required if the location holds several archives. */
  readonly cluster?: string | undefined;
  /** The SQLite extensions that the cluster loads. Defaults to none. */
  readonly extensions?: readonly ExtensionOptions[] | undefined;
  /**
   * Supplies the credentials for a bucket. Defaults to the AWS SDK's provider chain, which includes
   * IAM roles.
   */
  readonly credentials?: ArchiveCredentials | undefined;
  /** The path of the key file, as with `--archive-key`. Required if the archive is encrypted. */
  readonly archiveKey?: string | undefined;
  /**
   * Applies writes even if the cluster ran a different SQLite version, platform or set of
   * extensions. Values may then differ. Defaults to false.
   */
  readonly allowOtherEngine?: boolean | undefined;
  /**
   * Restores entries even if they may belong to a second cluster with the same id. Defaults to
   * false.
   */
  readonly acceptFork?: boolean | undefined;
}

export interface PastDatabase {
  /** Path of the restored database, a plain SQLite file. */
  readonly path: string;
  /** The last log entry in the file, and when it was committed. */
  readonly index: number;
  readonly writtenAt: Date;
  /**
   * The last entry at which all stored values matched a digest that a majority of the nodes
   * confirmed in a daily content check. Null if the applied log contains no such check. For other
   * entries, only results and row counts are compared.
   */
  readonly verifiedIndex: number | null;
  /**
   * The warnings that `balsa restore` would print, for example about a damaged object that was
   * skipped. Usually empty.
   */
  readonly warnings: readonly string[];
  /** Deletes the file. */
  close(): Promise<void>;
}

/**
 * Lists the archives at a URL. This fails at once if the store does not answer, because the URL may
 * be wrong. Later requests wait for the end of an outage.
 * @throws BalsaError INVALID_ARGUMENT if the URL is invalid or holds no archive
 */
export async function listArchives(
  url: string,
  { credentials, archiveKey }: Pick<OpenArchiveOptions, "credentials" | "archiveKey">,
): Promise<Archive[]> {
  const store = openStore(url, credentials, archiveKey);
  const clusters = (await store.folders()).filter(isClusterId);
  if (clusters.length > 0)
    return clusters.map((cluster) => new Archive(store, cluster, { retries: REAL_CLOCK }));
  throw new BalsaError("INVALID_ARGUMENT", `${store.name} contains no cluster archive`);
}

/**
 * Restores the database as of a past time or log entry to a temporary file. The checks and the
 * roll-forward run in a child process.
 *
 * @example
 * const past = await openArchive("file:///mnt/backup", { at: new Date("2026-12-18T14:05:00Z") });
 * console.log(past.path, past.index, past.warnings);
 * await past.close();
 *
 * @throws BalsaError INVALID_ARGUMENT if the target is outside the archive, or a key is missing or
 *   wrong; NO_SUCH_DATABASE if the database did not exist then;
 * REFUSED if required objects are missing or damaged, the archive has forked, its format or
 * engine differs, or the latest state is requested from a location that the cluster has left;
 * INTERNAL if the roll-forward diverges from the cluster's results; UNAVAILABLE if
 * the archive cannot be read right now, so a retry may help
 */
export async function openArchive(
  url: string,
  options: OpenArchiveOptions = {},
): Promise<PastDatabase> {
  const names = ["at", "index", "database", "cluster", "extensions", "credentials"] as const;
  const risks = ["allowOtherEngine", "acceptFork"] as const;
  checkNames("openArchive", options, [...names, "archiveKey", ...risks]);
  if (options.archiveKey !== undefined && typeof options.archiveKey !== "string")
    throw invalid("archiveKey", "must be the path of a file");
  for (const risk of risks) {
    if (typeof (options[risk] ?? false) !== "boolean") throw invalid(risk, "must be true or false");
  }
  checkDatabaseName(options.database ?? MAIN);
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
  {
    database = MAIN,
    cluster = "",
    extensions: given = [],
    credentials,
    archiveKey,
    ...risks
  }: OpenArchiveOptions,
): Promise<PastDatabase> {
  const { allowOtherEngine = false, acceptFork = false } = risks;
  const archives = await listArchives(url, { credentials, archiveKey });
  const [archive, ...others] = archives.filter((one) => one.cluster.startsWith(cluster));
  if (archive === undefined || others.length > 0) {
    const ids = archives.map((one) => one.cluster).join(", ");
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `use the "cluster" option to choose one of these clusters: ${ids}`,
    );
  }
  const departure = await requireCurrent(url, archive, target, credentials);
  const extensions = readExtensions(given).map(learnNames);
  const dir = await mkdtemp(join(tmpdir(), "balsa-past-"));
  const close = () => rm(dir, { recursive: true, force: true });
  try {
    const path = join(dir, "past.db");
    const events = { planned() {}, fetched: nextTurn, applied: nextTurn };
    const task = { allowOtherEngine, acceptFork, target, path, database, extensions, events };
    const { index, timeMs, verifiedIndex, warnings } = await withFileWorker(
      { dir, extensions, isScratch: true },
      async (worker) => {
        // `toPlainFile` checks the pages, after the roll-forward.
        const copyCheck = "checksums";
        const restored = await restoreDatabase(archive, { ...task, worker, copyCheck });
        requireIntact(restored);
        extractDatabase(path, database);
        const warning = await toPlainFile(worker, path, database).catch(adviseRecheck);
        return warning === null
          ? restored
          : { ...restored, warnings: [...restored.warnings, warning] };
      },
    );
    const all = departure === null ? warnings : [departure, ...warnings];
    return { path, index, writtenAt: new Date(timeMs), verifiedIndex, warnings: all, close };
  } catch (error) {
    await close();
    throw error;
  }
}

function targetOf(at: Date | undefined, index: number | undefined): RestoreTarget {
  if (at !== undefined && index !== undefined) throw invalid("at", "cannot be combined with index");
  if (index !== undefined) {
    if (Number.isSafeInteger(index) && index > 0) return { kind: "index", index };
    throw invalid("index", "must be the index of a log entry, a positive integer");
  }
  if (at === undefined) return { kind: "latest" };
  if (isDate(at) && !Number.isNaN(at.getTime())) return { kind: "time", timeMs: at.getTime() };
  throw invalid("at", 'must be a valid Date, as in new Date("2026-12-18T14:05:00Z")');
}

function invalid(option: string, why: string): BalsaError {
  return new BalsaError("INVALID_ARGUMENT", `option "${option}" ${why}`, { facts: { option } });
}
