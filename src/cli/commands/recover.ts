/**
 * `balsa recover`: turns one node into a new single-node cluster after the permanent loss of a
 * majority.
 */

import type { Command } from "commander";
import { failLocally } from "../../model/operator.ts";
import { recoverNode } from "../../server/recover-node.ts";
import { nodeFlag } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";

interface RecoverOptions {
  readonly dir: string;
  readonly yes?: boolean;
  readonly acceptChangedFile?: boolean;
}

const WARNING =
  "recover makes this node the only member of a new cluster. Writes that only other nodes have are lost, and no other " +
  "node of the old cluster can rejoin with its data. Choose the node with the longest log (balsa log list DIR), stop all " +
  "others permanently, then repeat the command with --yes";

export function define(command: Command, output: Output): void {
  command
    .description(
      "make a stopped node the only member of a new cluster, after the permanent loss of a majority",
    )
    .requiredOption("--dir <dir>", "data directory of the node")
    .option("--yes", "confirm that writes may be lost")
    .addOption(nodeFlag("acceptChangedFile"))
    .action((options) => recover(options, output));
}

async function recover(options: RecoverOptions, output: Output): Promise<void> {
  const { dir, yes, acceptChangedFile = false } = options;
  if (yes !== true) throw new CliError(EXIT.usage, WARNING);
  const { id, clusterId, lastIndex, lacking } = await recoverNode(dir, acceptChangedFile).catch(
    failLocally,
  );
  output.out([
    `node ${id} is the only member of the new cluster ${clusterId}, with all log entries up to ${lastIndex}.\n`,
    `Start it as before or with --peers ${id}=HOST:PORT, then add nodes with balsa machine add or balsa member add.\n`,
    "Do not start the other nodes with their old directories, and restart your apps.\n",
  ]);
  for (const name of lacking)
    output.err(
      `warning: node ${id} has no usable file of database "${name}". Before you empty the other nodes' directories, ` +
        `get it with balsa export --dir DIR --database ${name} FILE, and then use balsa database import --replace\n`,
    );
}
