/** Restores an earlier state of a running cluster's database, for a rewind or an undo. */

import { dirname } from "node:path";
import type { Archive } from "../archive/archive.ts";
import { listArchives } from "../archive/open-archive.ts";
import { type Restored, requireIntact } from "../archive/restore.ts";
import type { BalsaError, ConnectOptions, NodeStatus } from "../client/index.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { failLocally, type OnEvent, type Operation, OperatorError } from "../model/operator.ts";
import { flushArchive } from "./archive-waits.ts";
import { askAdmin, type ClusterConnection } from "./connections.ts";
import { type RestoreTask, restoreFiles } from "./restore.ts";
import { EARLIER_CLUSTERS, selectArchive } from "./select-archive.ts";

/** Longer than an election. */
const SILENT_WAIT_MS = 3_000;

export interface PastArchiveChoice {
  readonly connection: ClusterConnection;
  readonly database: string;
  /** Defaults to the location that the leader writes to. */
  readonly url?: string | undefined;
  /** Defaults to the running cluster's id. */
  readonly cluster?: string | undefined;
  readonly archiveKey?: string | undefined;
}

export interface PastArchive {
  readonly archive: Archive;
  /**
   * Makes the cluster archive all writes so far, and waits as long as the archive works.
   * @returns a time up to which it has all writes, or null if it is not current or is another
   *   cluster's
   */
  flush(): Promise<number | null>;
}

export async function openPastArchive(
  { connection, database, url, cluster, archiveKey }: PastArchiveChoice,
  onEvent: OnEvent,
): Promise<PastArchive> {
  const { clusterId = "" } = await findLeader(connection, onEvent);
  const location = url ?? (await archiveOfCluster(connection, onEvent));
  const archives = await listArchives(location, { archiveKey }).catch(failLocally);
  const archive = selectArchive(archives, cluster ?? clusterId);
  const isOwn = archive.cluster === clusterId;
  return {
    archive,
    flush: async () => (isOwn ? flushArchive(connection, database, onEvent) : null),
  };
}

/** Returns the leader's status. If it takes long to find one, a warning says what is missing. */
async function findLeader(connection: ClusterConnection, onEvent: OnEvent): Promise<NodeStatus> {
  const ask = (deadlineMs: number) =>
    askAdmin({ ...connection, deadlineMs }, (admin) => admin.leader());
  const restMs = connection.deadlineMs - SILENT_WAIT_MS;
  if (restMs < SILENT_WAIT_MS) return ask(connection.deadlineMs);
  return ask(SILENT_WAIT_MS).catch((error: BalsaError) => {
    if (error.code !== "UNAVAILABLE" && error.code !== "NO_LEADER") throw error;
    const wait = `waiting up to ${Math.round(restMs / 1_000)} s more; balsa status says what to do`;
    onEvent({ kind: "warning", text: `${error.message}; ${wait}` });
    return ask(restMs);
  });
}

/** Returns the URL of the leader's archive. @throws BalsaError if it has none */
function archiveOfCluster(connection: ConnectOptions, onEvent: OnEvent): Promise<string> {
  return askAdmin(connection, async (admin) => {
    const { id, archive } = await admin.leader();
    if (archive === undefined)
      throw new OperatorError(
        "INVALID_ARGUMENT",
        "the cluster has no archive: specify one with --archive URL",
      );
    onEvent({
      kind: "notice",
      text: `using the archive of node ${id}; --archive URL selects another location`,
    });
    return (await admin.archiveRanges(id, 0)).url;
  });
}

/**
 * Restores the catalog and one database beside `path`.
 * @throws BalsaError if the archive lacks the target, or the database is damaged
 */
export async function restorePast(
  task: RestoreTask,
  path: string,
  operation: Operation,
): Promise<Restored> {
  const { extensions } = task;
  const options = { dir: dirname(path), extensions, signal: operation.signal, isScratch: true };
  const restored = await withFileWorker(options, (worker) =>
    restoreFiles({ ...task, worker }, path, operation),
  ).catch((error) => {
    if (!/the archive begins later/.test(error.message)) throw error;
    throw new OperatorError("INVALID_ARGUMENT", `${error.message}. ${EARLIER_CLUSTERS}`);
  });
  requireIntact(restored);
  return restored;
}
