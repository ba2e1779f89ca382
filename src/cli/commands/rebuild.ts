/** `balsa rebuild`: writes the files for machines that start a lost cluster from its archive. */

import type { Command } from "commander";
import { installText } from "../../deploy/folder/cluster-folder.ts";
import { parseArchive } from "../../deploy/folder/folder-changes.ts";
import { planRebuild, type RebuildSource } from "../../deploy/folder/rebuild.ts";
import { machinesText } from "../../deploy/folder/saved-cluster.ts";
import { deleteNodesCommand } from "../../deploy/kubernetes/addresses.ts";
import { confirm } from "../confirm.ts";
import {
  type FolderOptions,
  folderOptions,
  folderTask,
  parseMachines,
  UPDATE_COPY,
} from "../folder-options.ts";
import { parseTime } from "../options.ts";
import type { Output } from "../result.ts";

interface RebuildOptions extends FolderOptions, RebuildSource {
  readonly yes?: boolean;
}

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
  const task = folderTask(options, output);
  const before = task.saved.record;
  const write = await planRebuild(task, names, options);
  if (options.yes !== true) {
    const question =
      `no node responds on ${machinesText(before.machines)}. If they are only unreachable from here, a rebuild ` +
      "starts a second cluster. Continue only if they are gone for good";
    await confirm(question, before.name, output);
  }
  const saved = await write();
  output.out([installText(saved), `Then restart your apps. ${UPDATE_COPY}`]);
  if (before.namespace !== undefined)
    output.out(
      `Once you have checked the data, delete the old volumes: ${deleteNodesCommand(before, before.machines)}\n`,
    );
}
