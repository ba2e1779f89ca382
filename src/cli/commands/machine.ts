/** `balsa machine`: adds, replaces and removes the machines of a cluster from `balsa init`. */

import type { Command } from "commander";
import { installText } from "../../deploy/folder/cluster-folder.ts";
import { changeMachines, type MachineChange } from "../../deploy/folder/machines.ts";
import {
  type ClusterRecord,
  type Machine,
  machinesText,
} from "../../deploy/folder/saved-cluster.ts";
import { deleteNodesCommand } from "../../deploy/kubernetes/addresses.ts";
import {
  type FolderOptions,
  folderOptions,
  folderTask,
  parseMachine,
  parseMachines,
  UPDATE_COPY,
} from "../folder-options.ts";
import type { Output } from "../result.ts";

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
  const task = folderTask(options, output);
  const onRemoved = (gone: Machine) => output.out(removalText(gone, task.saved.record));
  const { saved, added } = await changeMachines(task, given, onRemoved);
  const { machines, namespace } = saved.record;
  const hosts = machines.map(({ address }) => address).join(",");
  if (namespace === undefined)
    output.out(`Running apps follow the change. Update the hosts in their URL to ${hosts}\n`);
  output.out(UPDATE_COPY);
  if (added.length > 0 || namespace !== undefined) output.out(["\n", installText(saved, added)]);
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
