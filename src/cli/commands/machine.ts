/** `balsa machine`: adds, replaces and removes the machines of a cluster from `balsa init`. */

import type { Command } from "commander";
import type { MemberChange } from "../../client/index.ts";
import {
  compareWithArchive,
  type FolderOptions,
  folderOf,
  folderOptions,
  installText,
  parseMachine,
  parseMachines,
  saveCluster,
  UPDATE_COPY,
  warnOfStrangers,
  withFolderAdmin,
  withMembers,
} from "../../deploy/folder/cluster-folder.ts";
import {
  type ClusterRecord,
  type Machine,
  machinesText,
  readSavedCluster,
  type SavedCluster,
} from "../../deploy/folder/saved-cluster.ts";
import { addressIn, deleteNodesCommand } from "../../deploy/kubernetes/addresses.ts";
import { CliError, EXIT, type Output } from "../result.ts";

/** The addresses of the machines to add and to remove. */
interface MachineChange {
  readonly add: string | null;
  readonly remove: string | null;
}

export function define(machine: Command, output: Output): void {
  machine.description("add, replace or remove machines of a cluster from balsa init");
  const add = (name: string, description: string) =>
    folderOptions(machine.command(name).description(description));
  add("add", "write the files for more machines, which join when they are installed")
    .argument("<machines...>", "their host names", parseMachines)
    .action((all: string[], options) =>
      changeAll(
        all.map((add) => ({ add, remove: null })),
        options,
        output,
      ),
    );
  add("replace", "remove a dead machine, and write the file for its replacement")
    .argument("<dead>", "host name of the dead machine", parseMachine)
    .argument("<new>", "host name of its replacement, which may be the same", parseMachine)
    .action((remove, add, options) => changeAll([{ add, remove }], options, output));
  add("remove", "remove machines from the cluster")
    .argument("<machines...>", "their host names", parseMachines)
    .action((all: string[], options) =>
      changeAll(
        all.map((remove) => ({ add: null, remove })),
        options,
        output,
      ),
    );
}

async function changeAll(given: readonly MachineChange[], options: FolderOptions, output: Output) {
  let saved = folderOf(options);
  const { dir, record: before } = saved;
  const complete = (name: string | null) => name && addressIn(before, name);
  const changes = given.map(({ add, remove }) => ({
    add: complete(add),
    remove: complete(remove),
  }));
  if (changes.length > 1) {
    // A working machine cannot be removed while another is missing, so the missing ones come first.
    const { members } = await withFolderAdmin(saved, options, (admin) => admin.leader());
    const works = ({ remove }: MachineChange) => {
      const machine = before.machines.find(({ address }) => address === remove);
      return members.some((one) => one.id === machine?.id && one.connected && !one.awaitsVote);
    };
    changes.sort((one, other) => Number(works(one)) - Number(works(other)));
  }
  for (const wanted of changes) {
    await change(wanted, saved, options, output);
    saved = readSavedCluster(dir) ?? saved;
  }
  const { machines, namespace } = saved.record;
  const added = machines.filter(({ address }) => changes.some(({ add }) => add === address));
  const hosts = machines.map(({ address }) => address).join(",");
  if (namespace === undefined)
    output.out(`Running apps follow the change. Update the hosts in their URL to ${hosts}\n`);
  output.out(UPDATE_COPY);
  if (added.length > 0 || namespace !== undefined) output.out(["\n", installText(saved, added)]);
}

/** The members come from the cluster, so a repeated or interrupted command changes them once. */
function change(
  wanted: MachineChange,
  saved: SavedCluster,
  options: FolderOptions,
  output: Output,
): Promise<void> {
  return withFolderAdmin(saved, options, async (admin) => {
    const unusedId = await compareWithArchive(saved, output);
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
      throw new CliError(EXIT.failed, `${wanted.remove} is not in the cluster; ${names}`);
    if (wanted.add !== null && removed?.connected === true) {
      const message =
        `${machinesText([removed])} is running, so it was not replaced. To move it, use balsa machine ` +
        "add, wait until the cluster is healthy, and then use balsa machine remove";
      throw new CliError(EXIT.failed, message);
    }
    if (present !== undefined && !isPending && present.id !== removed?.id)
      throw new CliError(EXIT.failed, `${wanted.add} is already in the cluster; ${names}`);
    if (removed?.connected === true) requireOthersReady(removed, members);

    const isNew = wanted.add !== null && !isPending;
    const added = isNew ? [{ id: before.nextId, address: wanted.add }] : [];
    const steps: MemberChange["steps"] = [
      ...(removed === undefined ? [] : [{ kind: "remove", id: removed.id } as const]),
      ...added.map((machine) => ({ kind: "add", ...machine }) as const),
    ];
    if (steps.length > 0) await admin.changeMembers({ steps, expected, beforeStart: true });
    const kept = before.machines.filter(({ id }) => id !== removed?.id);
    warnOfStrangers({ ...before, machines: kept }, saved.record, output);
    const record = withMembers(before, [...kept, ...added]);
    await saveCluster(saved.dir, saved.record, record);
    if (gone !== undefined) output.out(removalText(gone, record));
  });
}

function removalText(gone: Machine, record: ClusterRecord): string[] {
  const removed = `Removed node ${gone.id} on ${machinesText([gone])}.`;
  if (record.namespace !== undefined) {
    const command = deleteNodesCommand(record, [gone]);
    return [`${removed} After the rollout, delete its volume: ${command}\n`];
  }
  return [
    `${removed} If it is running or comes back, run there: sudo systemctl disable --now balsa\n`,
    "Its disk still has your data, the keys to all past and future backups, and a certificate with which it can pose " +
      "as a node to apps whose URL names it. Erase the disk. If you cannot, rotate the secrets: " +
      "docs/operating/runbooks.md#a-secret-has-leaked\n",
  ];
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
  throw new CliError(EXIT.failed, message);
}
