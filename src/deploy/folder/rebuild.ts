/** Writes the files for machines that start a lost cluster from its archive. */

import { OperatorError } from "../../model/operator.ts";
import { addressIn } from "../kubernetes/addresses.ts";
import {
  compareWithArchive,
  type FolderTask,
  issueAdmin,
  saveCluster,
  stopCommand,
  withFolderAdmin,
} from "./cluster-folder.ts";
import { type Founding, possibleAddresses, type SavedCluster } from "./saved-cluster.ts";

/** What to restore. By default, it is everything of the newest cluster in the current archive. */
export interface RebuildSource {
  /** In Unix milliseconds. */
  readonly at?: number;
  readonly cluster?: string;
  /** A former location of the archive. */
  readonly from?: string;
}

const ID_STEP = 100;

/**
 * Checks that no node responds. The nodes may only be unreachable, so the caller decides.
 *
 * @returns the function that writes the files
 */
export async function planRebuild(
  task: FolderTask,
  names: readonly string[],
  source: RebuildSource,
): Promise<() => Promise<SavedCluster>> {
  const { dir, record: before } = task.saved;
  const addresses = names.map((name) => addressIn(before, name));
  if (before.archive === "") throw new OperatorError("REFUSED", "the cluster has no backup");
  if ((source.at ?? 0) > Date.now())
    throw new OperatorError(
      "INVALID_ARGUMENT",
      "--at is in the future: check its date and time zone",
    );
  await issueAdmin(dir);
  const { nodes } = await withFolderAdmin(task, (admin) => admin.patientStatus());
  const running = nodes.filter(({ status }) => status?.clusterId !== undefined);
  if (running.length > 0) {
    const message =
      `the cluster is still running on ${running.map(({ endpoint }) => endpoint).join(", ")}. To undo a mistake, use ` +
      "balsa database rewind, and for a dead machine balsa machine replace. To give up these nodes and the writes " +
      `that are not archived yet, first run ${stopCommand(before)}`;
    throw new OperatorError("REFUSED", message);
  }
  const unusedId = await compareWithArchive(task);
  return async () => {
    const founding: Founding = {
      kind: "archive",
      target: source.at === undefined ? { kind: "latest" } : { kind: "time", timeMs: source.at },
      cluster: source.cluster ?? null,
      from: source.from,
      requestedAtMs: Date.now(),
      former: possibleAddresses(before),
    };
    // New ids keep the old nodes out. This folder may be a copy that lacks the latest of them.
    const firstId = Math.ceil(unusedId / ID_STEP) * ID_STEP + 1;
    const machines = addresses.map((address, at) => ({ id: firstId + at, address }));
    const nextId = firstId + machines.length;
    const record = { ...before, machines, nextId, founding };
    await saveCluster(dir, before, record);
    return { dir, record };
  };
}
