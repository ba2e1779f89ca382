/** Restores any point in time from an archive, into a plain SQLite file or a new cluster. */

import { createHash } from "node:crypto";
import { join } from "node:path";
import type { Archive } from "../archive/archive.ts";
import type { RestorePlan, RestoreTarget } from "../archive/coverage.ts";
import type { CopyTarget } from "../archive/fetch-copy.ts";
import {
  type AcceptedRisks,
  adviseRecheck,
  type Restored,
  restoreDatabase,
} from "../archive/restore.ts";
import { applyRevocations, type Sequel } from "../archive/revocations.ts";
import type { UserStatus } from "../client/index.ts";
import { toPlainFile } from "../engine/offline/plain-file.ts";
import { prepareSeed } from "../engine/offline/restored-seed.ts";
import {
  countNamed,
  extractDatabase,
  makePlainInPlace,
} from "../engine/shared/copies/export-database.ts";
import { catalogPath } from "../engine/shared/tables/catalog.ts";
import {
  type FileWorker,
  withFileWorker,
} from "../engine/supervisor/children/file-worker-client.ts";
import { MAIN } from "../model/databases.ts";
import type { KnownExtension } from "../model/extension.ts";
import { checkAborted, failLocally, type Operation } from "../model/operator.ts";
import { DEFAULT_SETTINGS } from "../model/settings.ts";
import { groupTokens, listUsers } from "../model/users.ts";
import { invariant } from "../std/invariant.ts";
import { archiveFor } from "./archive-waits.ts";
import { checkTarget, followLink, publishDatabase } from "./output-file.ts";
import { RESTORE_SCRATCH, RESTORED_FILE, withRestoreScratch } from "./restore-scratch.ts";
import {
  type DataDirectories,
  type SeedOptions,
  type SeedSource,
  seedDirectories,
} from "./seed-directories.ts";

/**
 * A restored cluster's log starts this many entries after the end of the archive. Clients of the
 * old cluster remember the indexes of their last writes, and would otherwise mistake older data for
 * newer.
 */
const INDEXES_SKIPPED = 1_000_000_000;

export interface RestoreTask
  extends AcceptedRisks,
    Pick<CopyTarget, "beforeFetch" | "copyCheck" | "leftovers"> {
  readonly archive: Archive;
  readonly target: RestoreTarget;
  readonly database?: string | undefined;
  readonly without?: readonly string[] | undefined;
  readonly rollForwardLimit?: boolean | undefined;
  readonly extensions: readonly KnownExtension[];
}

export interface RestoredCluster extends Restored {
  /** The users that the new cluster accepts. Other restores discard the users. */
  readonly users: readonly UserStatus[];
  /** See `RemainingAccess`. */
  readonly revoked: readonly string[];
}

export interface RestoredFile extends Restored {
  /** The number of named databases that the cluster had at that point. */
  readonly namedCount: number;
}

/** Restores one database to a plain file, which gets its name only once it is complete. */
export async function restoreToFile(
  task: RestoreTask,
  given: string,
  mayOverwrite: boolean,
  operation: Operation,
): Promise<RestoredFile> {
  const { extensions, database = MAIN } = task;
  const { signal, onEvent } = operation;
  checkTarget(given, mayOverwrite);
  const path = followLink(given, mayOverwrite);
  return withRestoreScratch(`${path}.${RESTORE_SCRATCH}`, operation, async (dir, leftovers) => {
    const part = join(dir, RESTORED_FILE);
    const write = async (worker: FileWorker) => {
      const files = await restoreFiles({ ...task, database, worker, leftovers }, part, operation);
      const result = { ...files, namedCount: countNamed(part) };
      extractDatabase(part, database);
      const isDamaged = result.damaged.length > 0;
      if (isDamaged) makePlainInPlace(part);
      const warning = isDamaged
        ? null
        : await toPlainFile(worker, part, database).catch(adviseRecheck);
      await checkAborted(signal);
      if (warning === null) return result;
      onEvent({ kind: "warning", text: warning });
      return { ...result, warnings: [...result.warnings, warning] };
    };
    const restored = await withFileWorker({ dir, extensions, signal, isScratch: true }, write);
    await publishDatabase(part, path, mayOverwrite);
    return restored;
  });
}

/**
 * Creates the data directories of a new cluster. The import checks are skipped, because a cluster
 * has already accepted this database.
 */
export async function restoreCluster(
  task: RestoreTask & { readonly sequel?: Sequel },
  places: DataDirectories,
  operation: Operation,
  options: SeedOptions = {},
): Promise<RestoredCluster> {
  let restored: RestoredCluster | undefined;
  const { archive, extensions } = task;
  const { signal } = operation;
  const source: SeedSource = (scratch, leftovers) =>
    withFileWorker({ dir: scratch, extensions, signal, isScratch: true }, async (worker) => {
      const file = join(scratch, RESTORED_FILE);
      const result = await restoreFiles({ ...task, worker, leftovers }, file, operation);
      const point = { ...task, worker, path: file, index: result.index, timeMs: result.timeMs };
      const { users, revoked } = await applyRevocations(point, operation).catch(failLocally);
      const { databases, lost } = await prepareSeed(worker, file, result.lost);
      restored = { ...result, lost, users: groupTokens(listUsers(users)), revoked };
      const at = { index: result.plan.archivedIndex + INDEXES_SKIPPED, term: 1 };
      // The pages may differ between machines that restore the same point, and the values can be
      // too costly to read.
      const ids = databases.map(({ id }) => id);
      const facts = JSON.stringify([
        archive.cluster,
        result.index,
        result.sources,
        ids,
        ...revoked,
      ]);
      const digest = createHash("sha256").update(facts).digest("hex");
      // The first leader records its own engine version.
      const settings = { ...DEFAULT_SETTINGS, users };
      return { databases, catalog: catalogPath(file), at, digest, settings };
    });
  await seedDirectories(places, source, operation, options);
  invariant(restored !== undefined, "the seed was restored");
  return restored;
}

/**
 * Restores the catalog and the databases beside `path`. The files still have Balsa's tables. By
 * default, their pages are checked, because they are about to enter a cluster.
 */
export async function restoreFiles(
  { archive, copyCheck = "pages", ...task }: RestoreTask & { readonly worker: FileWorker },
  path: string,
  { signal, onEvent }: Operation,
): Promise<Restored> {
  let plan: RestorePlan | undefined;
  const events = {
    planned: (chosen: RestorePlan) => {
      plan = chosen;
    },
    fetched: async (done: number, total: number) => {
      onEvent({
        kind: "progress",
        progress: { step: "fetching a copy of the database", done, total },
      });
      await checkAborted(signal);
    },
    applied: async (index: number) => {
      const first = plan?.base.index ?? 0;
      const total = (plan?.lastIndex ?? index) - first;
      onEvent({
        kind: "progress",
        progress: { step: "applying the log", done: index - first, total, unit: "entries" },
      });
      await checkAborted(signal);
    },
  };
  onEvent({ kind: "progress", progress: { step: "reading the archive" } });
  const options = { ...task, copyCheck, path, events };
  const source = archiveFor(archive, { signal, onEvent });
  const restored = await restoreDatabase(source, options).catch(failLocally);
  for (const warning of restored.warnings) onEvent({ kind: "warning", text: warning });
  onEvent({ kind: "progress", progress: { step: "checking the file" } });
  return restored;
}
