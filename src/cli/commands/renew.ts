/** `balsa renew`: changes the folder, and rewrites the machines' files with new certificates. */

import type { Command } from "commander";
import { installText } from "../../deploy/folder/cluster-folder.ts";
import { parseArchive } from "../../deploy/folder/folder-changes.ts";
import { type Renewal, renewFolder } from "../../deploy/folder/renew.ts";
import { failLocally } from "../../model/operator.ts";
import {
  changeOptions,
  collect,
  type FolderOptions,
  folderOptions,
  folderTask,
  UPDATE_COPY,
} from "../folder-options.ts";
import type { Output } from "../result.ts";

const STOP_FIRST =
  "Unless the nodes already have these extensions, stop the apps and then all nodes before you install: " +
  "docs/guides/change-cluster.md#extensions\n";

export function define(command: Command, output: Output): void {
  folderOptions(command)
    .description("write the machines' files again, with any changes and certificates for a year")
    .option("--archive <url>", "back up to this location from now on", parseArchive);
  changeOptions(command, false)
    .option(
      "--remove <name>",
      "remove a setting or an extension by its name, or procedures, archive-credentials or archive-ca",
      collect,
    )
    .option(
      "--supersede <revision>",
      "let this copy of the folder replace a lost, newer one, whose revision install names",
    )
    .addHelpText("after", "\nExample: balsa renew --set BALSA_ARCHIVE_KEEP_DAYS=30")
    .action((options) => renew(options, output).catch(failLocally));
}

async function renew(options: FolderOptions & Renewal, output: Output): Promise<void> {
  const { saved, changesExtensions } = await renewFolder(folderTask(options, output), options);
  if (changesExtensions) output.out(STOP_FIRST);
  output.out([installText(saved), UPDATE_COPY]);
}
