/** `balsa renew`: changes the folder, and rewrites the machines' files with new certificates. */

import type { Command } from "commander";
import {
  compareWithArchive,
  excludeFromImages,
  type FolderOptions,
  finishSave,
  folderOf,
  folderOptions,
  installText,
  issueAdmin,
  saveCluster,
  UPDATE_COPY,
  warnOfStrangers,
  withRunningMembers,
} from "../../deploy/folder/cluster-folder.ts";
import {
  applyChanges,
  changeOptions,
  collect,
  type FolderChanges,
  parseArchive,
} from "../../deploy/folder/folder-changes.ts";
import { failLocally, type Output } from "../result.ts";

interface RenewOptions extends FolderOptions, FolderChanges {
  readonly archive?: string;
  readonly supersede?: string;
}

const STOP_FIRST =
  "Unless the nodes already have these extensions, stop the apps and then all nodes before you install: " +
  "docs/guides/change-cluster.md#extensions\n";

export function define(command: Command, output: Output): void {
  folderOptions(command)
    .description("write the machines' files again, with any changes and certificates for a year")
    .option("--archive <url>", "back up to this location from now on", parseArchive);
  changeOptions(command)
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

async function renew(options: RenewOptions, output: Output): Promise<void> {
  const { dir, record: stored } = folderOf(options);
  const revisions = stored.revisions.concat(options.supersede ?? []);
  const before = { ...stored, revisions };
  const saved = { dir, record: before };
  await issueAdmin(dir);
  // A repeated --remove is refused below, and must not leave files with the removed value.
  if (options.remove !== undefined) await finishSave(saved);
  const [current] = await Promise.all([
    withRunningMembers(saved, options, output),
    compareWithArchive(saved, output),
  ]);
  const record = await applyChanges(dir, { ...current, archive: options.archive ?? "" }, options);
  warnOfStrangers(record, before, output);
  await saveCluster(dir, before, record);
  excludeFromImages(dir, output);
  if (JSON.stringify(record.extensions) !== JSON.stringify(before.extensions))
    output.out(STOP_FIRST);
  output.out([installText({ dir, record }), UPDATE_COPY]);
}
