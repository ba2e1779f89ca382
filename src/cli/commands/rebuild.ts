/** `balsa rebuild`: writes the files for machines that start a lost cluster from its archive. */

import type { Command } from "commander";
import {
  compareWithArchive,
  type FolderOptions,
  folderOf,
  folderOptions,
  installText,
  issueAdmin,
  parseMachines,
  saveCluster,
  stopCommand,
  UPDATE_COPY,
  withFolderAdmin,
} from "../../deploy/folder/cluster-folder.ts";
import { parseArchive } from "../../deploy/folder/folder-changes.ts";
import {
  type Founding,
  machinesText,
  possibleAddresses,
} from "../../deploy/folder/saved-cluster.ts";
import { addressIn, deleteNodesCommand } from "../../deploy/kubernetes/addresses.ts";
import { confirm } from "../confirm.ts";
import { parseTime } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";

interface RebuildOptions extends FolderOptions {
  readonly at?: number;
  readonly cluster?: string;
  readonly from?: string;
  readonly yes?: boolean;
}

const ID_STEP = 100;

export function define(command: Command, output: Output): void {
  folderOptions(command)
    .description("start a lost cluster again from its archive, on empty machines")
    .argument("<machines...>", "host names, which may be the old ones", parseMachines)
    .option(
      "--at <time>",
      "only what was committed up to this time, such as 2026-12-18T14:05:00Z (default: everything)",
      parseTime,
    )
    .option("--cluster <id>", "archived cluster to start from (default: the newest)")
    .option(
      "--from <url>",
      "a former location of the archive to restore from (default: the current one)",
      parseArchive,
    )
    .option("--yes", "do not ask")
    .action((addresses, options) => rebuild(addresses, options, output));
}

async function rebuild(names: string[], options: RebuildOptions, output: Output) {
  const saved = folderOf(options);
  const { dir, record: before } = saved;
  const addresses = names.map((name) => addressIn(before, name));
  if (before.archive === "") throw new CliError(EXIT.failed, "the cluster has no backup");
  if ((options.at ?? 0) > Date.now())
    throw new CliError(EXIT.usage, "--at is in the future: check its date and time zone");
  await issueAdmin(dir);
  const { nodes } = await withFolderAdmin(saved, options, (admin) => admin.patientStatus());
  const running = nodes.filter(({ status }) => status?.clusterId !== undefined);
  if (running.length > 0) {
    const message =
      `the cluster is still running on ${running.map(({ endpoint }) => endpoint).join(", ")}. To undo a mistake, use ` +
      "balsa database rewind, and for a dead machine balsa machine replace. To give up these nodes and the writes " +
      `that are not archived yet, first run ${stopCommand(before)}`;
    throw new CliError(EXIT.failed, message);
  }
  const unusedId = await compareWithArchive(saved, output);
  if (options.yes !== true) {
    const question =
      `no node responds on ${machinesText(before.machines)}. If they are only unreachable from here, a rebuild ` +
      "starts a second cluster. Continue only if they are gone for good";
    await confirm(question, before.name, output);
  }
  const founding: Founding = {
    kind: "archive",
    target: options.at === undefined ? { kind: "latest" } : { kind: "time", timeMs: options.at },
    cluster: options.cluster ?? null,
    from: options.from,
    requestedAtMs: Date.now(),
    former: possibleAddresses(before),
  };
  // New ids keep the old nodes out. This folder may be a copy that lacks the latest of them.
  const firstId = Math.ceil(unusedId / ID_STEP) * ID_STEP + 1;
  const machines = addresses.map((address, at) => ({ id: firstId + at, address }));
  const nextId = firstId + machines.length;
  await saveCluster(dir, before, { ...before, machines, nextId, founding });
  output.out([installText(saved, machines), `Then restart your apps. ${UPDATE_COPY}`]);
  if (before.namespace !== undefined)
    output.out(
      `Once you have checked the data, delete the old volumes: ${deleteNodesCommand(before, before.machines)}\n`,
    );
}
