/** `balsa init`: creates the folder of a new cluster, with one file for each of its machines. */

import { relative } from "node:path";
import { type Command, InvalidArgumentError } from "commander";
import { installText } from "../../deploy/folder/cluster-folder.ts";
import { parseArchive } from "../../deploy/folder/folder-changes.ts";
import { createFolder, type NewCluster } from "../../deploy/folder/init.ts";
import { SAVED_FILES } from "../../deploy/folder/saved-cluster.ts";
import { failLocally } from "../../model/operator.ts";
import { shellWord } from "../../std/shell-command.ts";
import { changeOptions, parseMachines } from "../folder-options.ts";
import { type Output, showEvents } from "../result.ts";
import { withInterrupt } from "../shutdown.ts";

export function define(command: Command, output: Output): void {
  command
    .description("prepare a production cluster: write one file for each machine")
    .argument("<machines...>", "host names, usually three; the default port is 4001", parseMachines)
    .option(
      "--archive <url>",
      "an empty location for the encrypted backup: s3://BUCKET/PREFIX?region=REGION, or file:///DIR that all machines share",
      parseArchive,
    )
    .option(
      "--kubernetes <namespace>",
      "run the machines as pods, with the Helm chart",
      parseNamespace,
    )
    .option("--no-archive", "with --kubernetes: run without any backup")
    .option("--from <file>", "SQLite file with the first data (default: an empty database)")
    .option("--dir <folder>", "new folder for the files, which names the cluster", "production");
  changeOptions(command, true)
    .addHelpText("after", "\nExample: balsa init db-1 db-2 db-3 --archive s3://backups/shop")
    .action((addresses, options) => init(addresses, options, output).catch(failLocally));
}

function parseNamespace(text: string): string {
  if (/^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/.test(text)) return text;
  throw new InvalidArgumentError("Expected the name of a namespace, such as shop.");
}

async function init(names: string[], options: NewCluster, output: Output): Promise<void> {
  const saved = await withInterrupt("no folder was created", (signal) =>
    createFolder(names, options, { signal, onEvent: showEvents(output) }),
  );
  const folder = shellWord(relative(".", saved.dir));
  output.out([
    `Keep a copy of ${folder} away from the machines and the archive, for example in a password manager.\n`,
    `Without its ${SAVED_FILES.archiveKey} no backup can be read, ` +
      `and without ${SAVED_FILES.certificates}/ca.key no machine can be added.\n`,
    "Anyone who has the folder, or a machine's file, can read and change all data.\n",
    "\n",
    installText(saved),
  ]);
}
