/** `balsa found`: the step that lets nodes with empty directories form a new cluster, once. */

import type { Command } from "commander";
import { type FoundOptions, foundCluster } from "../../server/founding.ts";
import { nodeFlag } from "../options.ts";
import type { Output } from "../result.ts";

const HELP_END = `
Run it once, for the node with the lowest id in --peers, before or after you start the nodes.
Never put it into a service or a start script, where it would replace a lost volume with an empty cluster.
A cluster that starts from balsa import or balsa restore does not need it.`;

export function define(command: Command, output: Output): void {
  command
    .description("let a node with an empty directory found a new, empty cluster with its peers")
    .addOption(nodeFlag("dir").makeOptionMandatory())
    .option("--ignore-archive", "even if the archive has another cluster, or cannot be reached")
    .addHelpText("after", HELP_END)
    .action(({ dir, ignoreArchive }: FoundOptions & { dir: string }) => {
      foundCluster(dir, { ignoreArchive });
      output.out([
        `${dir}: this node will found a new cluster once it and all its peers are running,\n`,
        "if it has the lowest id, and neither they nor its archive have a cluster already\n",
      ]);
    });
}
