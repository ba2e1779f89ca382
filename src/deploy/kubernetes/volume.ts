/** Prepares a pod's volume before its node starts, as `balsa install` does for a machine. */

import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { copyFile, rm } from "node:fs/promises";
import { join } from "node:path";
import type { AcceptedRisks } from "../../archive/restore.ts";
import { OperatorError } from "../../model/operator.ts";
import { RESTORE_SCRATCH } from "../../recovery/restore-scratch.ts";
import { namesIn } from "../../recovery/seed-directories.ts";
import { messageOf } from "../../std/error-message.ts";
import { renameDurably } from "../../std/files.ts";
import { markFolder, markMove, readFolderMark } from "../folder/archive-marks.ts";
import { writePrivateFile } from "../folder/cluster-folder.ts";
import {
  type ClusterRecord,
  formerSourceOf,
  SAVED_FILES,
  type SavedCluster,
} from "../folder/saved-cluster.ts";
import { planFirstStart } from "../machine/first-start.ts";
import { requireRevision } from "../machine/machine-edits.ts";
import type { SetupCaller } from "../setup-events.ts";
import { type PodMachine, podMachines, podOf } from "./addresses.ts";
import { foundedKey } from "./chart-file.ts";

/** The entries of a volume. */
const DATA = "node";
const SEEDING = "seeding";
/** The record with which the node last started. */
const RECORD = "started-with.json";

export interface VolumeTask extends AcceptedRisks {
  /** The name of this pod. */
  readonly pod: string;
  /** The volume's mount point. */
  readonly volume: string;
}

/**
 * An ordinary restart touches neither the network nor the archive.
 *
 * @throws BalsaError if the node must not start
 */
export async function prepareVolume(
  saved: SavedCluster,
  task: VolumeTask,
  caller: SetupCaller,
): Promise<void> {
  const { record } = saved;
  const machine = podMachines(record).find((one) => podOf(one) === task.pod);
  if (machine === undefined) {
    const advice = "Scale its StatefulSet back to 1, and add a node with balsa machine add";
    throw new OperatorError(
      "REFUSED",
      `the pod ${task.pod} is not a node of the cluster. ${advice}`,
    );
  }
  const [dataDir, recordPath] = [join(task.volume, DATA), join(task.volume, RECORD)];
  const hasData = existsSync(dataDir) && namesIn(dataDir).length > 0;
  const before: ClusterRecord | null =
    hasData && existsSync(recordPath) ? JSON.parse(readFileSync(recordPath, "utf8")) : null;
  if (before !== null) requireOwnVolume(record, before, machine);
  if (before?.revisions.at(-1) === record.revisions.at(-1)) return;
  const remember = () => writePrivateFile(recordPath, JSON.stringify(record));
  if (hasData) {
    // The node must not stay down for this, which its next start tries again.
    const warn = (error: unknown) =>
      caller.onEvent({ kind: "warning", text: `the archive was not marked: ${messageOf(error)}` });
    return markArchive(machine, record, before?.archive ?? "").then(remember, warn);
  }
  const seeding = join(task.volume, SEEDING);
  await fill(seeding, machine, saved, task, caller);
  await markArchive(machine, record, "");
  await remember();
  // A pod can be killed at any time, so the node gets its directory only when that is complete.
  await renameDurably(seeding, dataDir);
}

function requireOwnVolume(record: ClusterRecord, before: ClusterRecord, machine: PodMachine): void {
  const rebuildOf = ({ founding }: ClusterRecord) =>
    founding?.kind === "archive" && founding.requestedAtMs;
  const volume = `the volume data-${podOf(machine)}`;
  if (before.id !== record.id) {
    const advice =
      "Use that cluster's folder or another namespace, or delete the volume if its data is no longer needed";
    throw new OperatorError(
      "REFUSED",
      `${volume} has the data of another cluster, named ${before.name}. ${advice}`,
    );
  }
  if (rebuildOf(record) && rebuildOf(record) !== rebuildOf(before))
    throw new OperatorError(
      "REFUSED",
      `${volume} has data that is not from this rebuild. Run balsa rebuild again, for new volumes`,
    );
  requireRevision(record, before.revisions.at(-1));
}

async function fill(
  dataDir: string,
  machine: PodMachine,
  staged: SavedCluster,
  risks: AcceptedRisks,
  caller: SetupCaller,
) {
  const { dir, record } = staged;
  mkdirSync(dataDir, { recursive: true });
  for (const name of namesIn(dataDir))
    if (name !== RESTORE_SCRATCH) await rm(join(dataDir, name), { recursive: true });
  const extractSeed = (path: string) => copyFile(join(dir, SAVED_FILES.seed), path);
  const file = { machine, record, seed: null, extractSeed };
  const mark = record.archive === "" ? null : await readFolderMark(record);
  requireRevision(record, mark?.revision);
  const foundedIn = existsSync(join(dir, foundedKey(record)))
    ? `the release, with helm uninstall balsa --namespace ${record.namespace}`
    : null;
  // All pods have the same Secrets, so the others have nothing that the folder lacks.
  const parts = { file, staged, dataDir, risks, mark, foundedIn, discard: true };
  const start = await planFirstStart(parts, caller);
  caller.onEvent({
    kind: "step",
    text: `node ${machine.id} has an empty volume, and will ${start.text}\n`,
  });
  await start.seed();
}

/** @param used the location of the archive that the node has used so far, or "" */
async function markArchive(
  machine: PodMachine,
  record: ClusterRecord,
  used: string,
): Promise<void> {
  if (record.archive === "") return;
  const isMove = used !== "" && used !== record.archive;
  const left = isMove ? used : formerSourceOf(record);
  await markFolder({ machine, record }, await readFolderMark(record), isMove);
  // The former location may be gone, or the new credentials may not be valid there.
  if (left !== null) await markMove(left, { machine, record }).catch(() => {});
}
