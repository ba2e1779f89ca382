/** Adds, replaces and removes machines, in the cluster and in its folder. */

import type { MemberChange } from "../../client/index.ts";
import { OperatorError } from "../../model/operator.ts";
import { addressIn } from "../kubernetes/addresses.ts";
import {
  compareWithArchive,
  type FolderTask,
  saveCluster,
  warnOfStrangers,
  withFolderAdmin,
  withMembers,
} from "./cluster-folder.ts";
import {
  type Machine,
  machinesText,
  readSavedCluster,
  type SavedCluster,
} from "./saved-cluster.ts";

/** The addresses of the machines to add and to remove. */
export interface MachineChange {
  readonly add: string | null;
  readonly remove: string | null;
}

/** @param onRemoved called after each removal, which remains in effect if a later change fails */
export async function changeMachines(
  task: FolderTask,
  given: readonly MachineChange[],
  onRemoved: (machine: Machine) => void,
): Promise<{ saved: SavedCluster; added: Machine[] }> {
  let saved = task.saved;
  const { dir, record: before } = saved;
  const complete = (name: string | null) => name && addressIn(before, name);
  const changes = given.map(({ add, remove }) => ({
    add: complete(add),
    remove: complete(remove),
  }));
  if (changes.length > 1) {
    // A working machine cannot be removed while another is missing, so the missing ones come first.
    const { members } = await withFolderAdmin(task, (admin) => admin.leader());
    const works = ({ remove }: MachineChange) => {
      const machine = before.machines.find(({ address }) => address === remove);
      return members.some((one) => one.id === machine?.id && one.connected && !one.awaitsVote);
    };
    changes.sort((one, other) => Number(works(one)) - Number(works(other)));
  }
  for (const wanted of changes) {
    const gone = await change({ ...task, saved }, wanted);
    if (gone !== null) onRemoved(gone);
    saved = readSavedCluster(dir) ?? saved;
  }
  const added = saved.record.machines.filter(({ address }) =>
    changes.some(({ add }) => add === address),
  );
  return { saved, added };
}

/**
 * The members come from the cluster, so a repeated or interrupted command changes them once.
 *
 * @returns the machine that was removed, if any
 */
function change(task: FolderTask, wanted: MachineChange): Promise<Machine | null> {
  const { saved, onEvent } = task;
  return withFolderAdmin(task, async (admin) => {
    const unusedId = await compareWithArchive(task);
    const { members, configurationIndex: expected, highestId } = await admin.leader();
    const nextId = Math.max(unusedId, highestId + 1);
    const before = withMembers({ ...saved.record, nextId }, members);
    const memberAt = (address: string | null) => {
      const machine = before.machines.find((one) => one.address === address);
      const member = members.find(({ id }) => id === machine?.id);
      return machine && member && { ...member, ...machine };
    };
    const [present, old] = [memberAt(wanted.add), memberAt(wanted.remove)];
    // An earlier run has added this machine, and it has not been installed yet.
    const isPending = present?.awaitsVote === true && !present.connected;
    const removed = isPending && old?.id === present.id ? undefined : old;
    // An interrupted run may have removed the machine from the cluster, but not from the folder.
    const listed = saved.record.machines.find(({ address }) => address === wanted.remove);
    const gone = old === undefined ? listed : removed;
    const names = `the machines are ${machinesText(before.machines)}`;
    if (wanted.remove !== null && gone === undefined && !isPending)
      throw new OperatorError("REFUSED", `${wanted.remove} is not in the cluster; ${names}`);
    if (wanted.add !== null && removed?.connected === true) {
      const message =
        `${machinesText([removed])} is running, so it was not replaced. To move it, use balsa machine ` +
        "add, wait until the cluster is healthy, and then use balsa machine remove";
      throw new OperatorError("REFUSED", message);
    }
    if (present !== undefined && !isPending && present.id !== removed?.id)
      throw new OperatorError("REFUSED", `${wanted.add} is already in the cluster; ${names}`);
    if (removed?.connected === true) requireOthersReady(removed, members);

    const isNew = wanted.add !== null && !isPending;
    const added = isNew ? [{ id: before.nextId, address: wanted.add }] : [];
    const steps: MemberChange["steps"] = [
      ...(removed === undefined ? [] : [{ kind: "remove", id: removed.id } as const]),
      ...added.map((machine) => ({ kind: "add", ...machine }) as const),
    ];
    if (steps.length > 0) await admin.changeMembers({ steps, expected, beforeStart: true });
    const kept = before.machines.filter(({ id }) => id !== removed?.id);
    warnOfStrangers({ ...before, machines: kept }, saved.record, onEvent);
    const record = withMembers(before, [...kept, ...added]);
    await saveCluster(saved.dir, saved.record, record);
    return gone ?? null;
  });
}

/** Keeps a mistyped name from removing a good copy of the data while another one is missing. */
function requireOthersReady(
  removed: Machine,
  members: readonly { id: number; connected: boolean; awaitsVote: boolean }[],
): void {
  const other = members.find((one) => one.id !== removed.id && (!one.connected || one.awaitsVote));
  if (other === undefined) return;
  const state = other.connected ? "is still copying the data" : "is not";
  const message =
    `${machinesText([removed])} is running, and node ${other.id} ${state}. Remove that node or wait for it first; ` +
    "see balsa status";
  throw new OperatorError("REFUSED", message);
}
