/**
 * Runs before Helm changes anything. It refuses a folder that would harm the cluster, and holds the
 * StatefulSets that the last rollout has released.
 */

import { join } from "node:path";
import { type OnEvent, OperatorError } from "../../model/operator.ts";
import { readFolderMark } from "../folder/archive-marks.ts";
import { requireTrust, statusOf, surveyAs } from "../folder/cluster-check.ts";
import { stopCommand } from "../folder/cluster-folder.ts";
import { keyIdsIn } from "../folder/configuration.ts";
import {
  machinesText,
  possibleAddresses,
  SAVED_FILES,
  type SavedCluster,
} from "../folder/saved-cluster.ts";
import { requireKnownKey, requireOwnArchive } from "../machine/as-node.ts";
import { requireKeys, requireRevision } from "../machine/machine-edits.ts";
import { checkArchive } from "../machine/preflight.ts";
import { podMachines } from "./addresses.ts";
import { type KubernetesApi, setHeld } from "./api.ts";

const ROLLOUT_JOB = "balsa-rollout";
/** Helm keeps a rollback whose hook has failed as pending, and then refuses upgrades. */
const FORGET_ROLLBACK =
  "kubectl delete secret --selector owner=helm,name=balsa,status=pending-rollback";

function refuse(why: string): never {
  throw new OperatorError("REFUSED", `nothing was changed: ${why}`);
}

/**
 * @param coming the files that Helm is about to install
 * @param installed the files of the current release, or null if there is none
 * @throws BalsaError
 */
export async function checkRelease(
  coming: SavedCluster,
  installed: SavedCluster | null,
  onEvent: OnEvent,
): Promise<void> {
  if (installed !== null) requireSuccessor(coming, installed);
  await checkCluster(coming, installed);
  if (coming.record.archive !== "") await checkBackup(coming, installed, onEvent);
}

export async function holdNodes({ record }: SavedCluster, api: KubernetesApi): Promise<void> {
  // It outlives a Helm command that has timed out.
  await api.delete("jobs", ROLLOUT_JOB);
  for (const { name, id } of podMachines(record)) {
    const set = await api.get("statefulsets", name);
    if (set === null) continue;
    // The replacement of a machine may have its name, and must not start from its template.
    if (set.spec.ordinals?.start !== id) await api.delete("statefulsets", name);
    else await setHeld(api, name, true);
  }
}

function requireSuccessor(coming: SavedCluster, { dir, record: before }: SavedCluster): void {
  const { record } = coming;
  if (record.id !== before.id)
    refuse(
      `the namespace has the cluster of another folder, named ${before.name}. Each cluster needs a namespace of its own`,
    );
  if (record.writtenAtMs < before.writtenAtMs)
    refuse(
      "a newer state of the folder has been rolled out, with other certificates, settings or nodes. " +
        "Use the current folder. To take a change back, make the opposite change there, and run helm upgrade. " +
        `If this was a rollback, first make Helm forget it: ${FORGET_ROLLBACK} --namespace ${record.namespace}`,
    );
  requireRevision(record, before.revisions.at(-1));
  const keys = join(dir, SAVED_FILES.archiveKey);
  if (before.archive !== "")
    requireKeys(coming, { variables: { BALSA_ARCHIVE: before.archive, BALSA_ARCHIVE_KEY: keys } });
}

async function checkCluster(coming: SavedCluster, installed: SavedCluster | null): Promise<void> {
  const { record } = coming;
  const addresses = [record, installed?.record ?? record].flatMap(possibleAddresses);
  const endpoints = [...new Set(addresses)];
  const [withNew, withOld] = await Promise.all([
    surveyAs(coming, endpoints),
    // The installed certificates may have expired.
    installed && surveyAs(installed, endpoints).catch(() => null),
  ]);
  const running = [withNew, withOld ?? withNew].flatMap(({ nodes }) =>
    nodes.flatMap(({ status }) => status ?? []),
  );
  const pods = podMachines(record);
  const isKept = (id: number) => pods.some((pod) => pod.id === id);
  if (
    record.founding?.kind === "archive" &&
    running.some(({ id, clusterId }) => clusterId && !isKept(id))
  )
    refuse(
      `the folder is for a rebuild, but nodes of the old cluster are running. ` +
        `To cancel the rebuild, run balsa renew. To give them up, run ${stopCommand(record)}`,
    );
  const view = withOld ?? withNew;
  const members = statusOf(view, view.leader?.id)?.members;
  if (members !== undefined) {
    const machines = members.map(({ id, address = "" }) => ({ id, address }));
    const actual = podMachines({ ...record, machines });
    if (actual.length !== pods.length || !actual.every(({ id }) => isKept(id)))
      refuse(
        `the cluster has the members ${machinesText(actual)}, and the folder has others. Run balsa renew, which adopts them`,
      );
  }
  if (withOld !== null) requireTrust(null, withOld, withNew);
  const extensionsOf = (one: SavedCluster) => JSON.stringify(one.record.extensions);
  const isAnyUp = running.length + withNew.unknown.length > 0;
  if (installed !== null && extensionsOf(installed) !== extensionsOf(coming) && isAnyUp)
    refuse(
      `nodes with different extensions cannot work together. Stop the apps, and then all nodes: ${stopCommand(record)}`,
    );
}

async function checkBackup(coming: SavedCluster, installed: SavedCluster | null, onEvent: OnEvent) {
  const { record } = coming;
  const isChange = installed?.record.revisions.at(-1) !== record.revisions.at(-1);
  try {
    for (const machine of record.machines.slice(0, 1)) {
      // Nothing is written to a location that may be another cluster's.
      await checkArchive({ machine, record }, false);
      await requireOwnArchive(coming);
      await checkArchive({ machine, record }, true);
    }
  } catch (error) {
    // An outage of the archive must not keep the nodes from getting new certificates.
    if (isChange) throw error;
    return onEvent({ kind: "warning", text: (error as Error).message });
  }
  const mark = await readFolderMark(record);
  requireRevision(record, mark?.revision);
  if (mark !== null && mark.nextId > record.nextId)
    refuse(
      `the archive shows that the cluster has had node ${mark.nextId - 1}, so this folder is an old copy. Use the current one`,
    );
  if (installed?.record.archive === record.archive) {
    const keysOf = ({ dir }: SavedCluster) => keyIdsIn(join(dir, SAVED_FILES.archiveKey));
    if (!keysOf(installed).includes(`${keysOf(coming)[0]}`)) requireKnownKey(record, mark);
  }
}
