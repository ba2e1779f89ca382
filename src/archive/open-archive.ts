/** Opens a moment of an archive as a temporary SQLite file. */

import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDate } from "node:util/types";
import { readExtensions } from "../machine/extension/extension-files.ts";
import { learnNames } from "../machine/extension/extension-names.ts";
import { makePlain } from "../machine/import-export/export-database.ts";
import { BalsaError } from "../sql/errors.ts";
import type { ExtensionOptions } from "../sql/extension.ts";
import { checkNames } from "../sql/option-names.ts";
import { messageOf } from "../std/error-message.ts";
import { Archive } from "./archive.ts";
import { openStore } from "./open-store.ts";
import { planRestore, type RestoreTarget, restoreDatabase } from "./restore.ts";
import type { ArchiveCredentials } from "./s3-credentials.ts";

export interface OpenArchiveOptions {
  /** Everything that was written up to this time. Default: everything that was archived. */
  readonly at?: Date;
  /** Instead of `at`: everything up to this log entry. */
  readonly index?: number;
  /** Id of the cluster, if the place has several archives. */
  readonly cluster?: string;
  /** Extensions of the cluster. Default none. */
  readonly extensions?: readonly ExtensionOptions[];
  /** Returns the credentials of a bucket. Default: from the environment or a file, as the AWS tools have them. */
  readonly credentials?: ArchiveCredentials;
}

export interface PastDatabase {
  /** A plain SQLite file. */
  readonly path: string;
  /** The last log entry in the file, and when it was written. */
  readonly index: number;
  readonly writtenAt: Date;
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
 * Restores a moment to a temporary file, and verifies it. Executing the logged writes again blocks the thread, for parts of a
 * second at a time.
 *
 * @throws BalsaError INVALID_ARGUMENT, REFUSED or INTERNAL if the moment cannot be restored; UNAVAILABLE if the archive cannot be
 * read
 */
export async function openArchive(
  url: string,
  options: OpenArchiveOptions = {},
): Promise<PastDatabase> {
  checkNames("openArchive", options, ["at", "index", "cluster", "extensions", "credentials"]);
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
  { cluster = "", extensions: given = [], credentials }: OpenArchiveOptions,
): Promise<PastDatabase> {
  const archives = await listArchives(url, credentials);
  const [archive, ...others] = archives.filter((one) => one.cluster.startsWith(cluster));
  if (archive === undefined || others.length > 0) {
    const ids = archives.map((one) => one.cluster).join(", ");
    throw new BalsaError(
      "INVALID_ARGUMENT",
      `choose one of these clusters with the option cluster: ${ids}`,
    );
  }
  const plan = await planRestore(archive, target);
  const extensions = readExtensions(given).map(learnNames);
  const dir = await mkdtemp(join(tmpdir(), "balsa-past-"));
  const close = () => rm(dir, { recursive: true, force: true });
  try {
    const path = join(dir, "past.db");
    const events = {
      fetched() {},
      replayed: () => new Promise<void>((done) => setImmediate(done)),
    };
    const restored = await restoreDatabase(archive, { plan, target, path, extensions, events });
    makePlain(path, extensions);
    return { path, index: restored.index, writtenAt: new Date(restored.timeMs), close };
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
