/** Proves that an archive can be restored, by restoring it into a temporary directory. */

import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Archive } from "../archive/archive.ts";
import type { EntryRange } from "../archive/planner.ts";
import type { Restored } from "../archive/restore.ts";
import { type Verification, verifyArchive } from "../archive/verify.ts";
import { purgeIn } from "../engine/offline/plain-file.ts";
import { readFileContent } from "../engine/shared/content/content-digest.ts";
import { countNamed, extractDatabase } from "../engine/shared/copies/export-database.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { MAIN } from "../model/databases.ts";
import type { KnownExtension } from "../model/extension.ts";
import { checkAborted, type Operation } from "../model/operator.ts";
import { archiveFor, waitUntilArchived } from "./archive-waits.ts";
import type { ClusterConnection } from "./connections.ts";
import { exportFile } from "./export.ts";
import { restoreCluster } from "./restore.ts";

export interface ArchiveCheck {
  readonly archive: Archive;
  /** The directory in which the temporary one is created. */
  readonly scratch: string;
  readonly extensions: readonly KnownExtension[];
}

export interface DrillTask extends ArchiveCheck {
  /** The archive's cluster, and the database to compare. */
  readonly connection: ClusterConnection;
  /** How long to wait for an archive that is behind and makes no progress. */
  readonly waitMs: number;
  readonly allowOtherEngine: boolean;
}

export interface DrillResult {
  readonly restored: Restored;
  /** Null if the database to compare could not be restored. */
  readonly comparison: {
    readonly index: number;
    /** The duration of the restore. */
    readonly tookMs: number;
    /** The tables that differ, which are none if only the schema does. Null if nothing differs. */
    readonly differing: readonly string[] | null;
    /** The number of databases that were restored, but not compared. */
    readonly others: number;
  } | null;
}

/** Reads all objects and applies the log, to find exactly what can be restored. */
export function verifyInScratch(
  { archive: given, scratch, extensions }: ArchiveCheck,
  { signal, onEvent }: Operation,
): Promise<Verification> {
  const archive = archiveFor(given, { signal, onEvent });
  const progress = (index: number, { first, last }: EntryRange): Promise<void> => {
    const amounts = { done: index - first, total: last - first, unit: "entries" };
    onEvent({ kind: "progress", progress: { step: "reading the archive", ...amounts } });
    return checkAborted(signal);
  };
  return inDirectory(join(scratch, "balsa-verify-"), (dir) =>
    withFileWorker({ dir, extensions, signal, isScratch: true }, (worker) =>
      verifyArchive(archive, { path: join(dir, "copy.db"), extensions, worker, progress }),
    ),
  );
}

/** Restores a node, and compares one database with the running cluster's at the same log index. */
export function drillArchive(task: DrillTask, operation: Operation): Promise<DrillResult> {
  const { connection, extensions, allowOtherEngine } = task;
  const archive = archiveFor(task.archive, operation);
  const { database } = connection;
  const { signal, onEvent } = operation;
  return inDirectory(join(task.scratch, "balsa-drill-"), async (dir) => {
    const [live, node] = [join(dir, "cluster.db"), join(dir, "node")];
    await checkAborted(signal);
    const source = { kind: "running", connection } as const;
    const { index } = await exportFile({ source, database, extensions }, live, operation);
    await waitUntilArchived(archive, index, task, operation);
    const began = performance.now();
    const target = { kind: "index", index } as const;
    const all = { archive, target, extensions, allowOtherEngine, copyCheck: "values" } as const;
    const restored = await restoreCluster(all, new Map([[1, node]]), operation);
    if (restored.lost.some(({ name }) => name === (database ?? MAIN)))
      return { restored, comparison: null };
    const copy = join(node, "main.db");
    const others = countNamed(copy) - restored.lost.length;
    extractDatabase(copy, database ?? MAIN);
    const tookMs = Math.round(performance.now() - began);
    await checkAborted(signal);
    onEvent({ kind: "progress", progress: { step: "comparing the copies" } });
    // The export has had this step too.
    await withFileWorker({ dir, extensions, signal, isScratch: true }, (worker) =>
      purgeIn(worker, copy),
    );
    const differing = differingTables(live, copy, extensions);
    return { restored, comparison: { index, tookMs, differing, others } };
  });
}

function differingTables(
  live: string,
  copy: string,
  extensions: readonly KnownExtension[],
): string[] | null {
  const [wanted, found] = [readFileContent(live, extensions), readFileContent(copy, extensions)];
  if (wanted.digest === found.digest) return null;
  const hashes = new Map(found.tables.map(({ name, hash }) => [name, hash]));
  return wanted.tables
    .filter(({ name, hash }) => hashes.get(name) !== hash)
    .map(({ name }) => name);
}

async function inDirectory<T>(prefix: string, use: (dir: string) => Promise<T>): Promise<T> {
  const dir = await mkdtemp(prefix);
  try {
    return await use(dir);
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
}
