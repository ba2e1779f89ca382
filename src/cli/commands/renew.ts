/** `balsa renew`: writes the machines' files again, with new certificates. */

import type { Command } from "commander";
import { ofOneCluster } from "../../client/admin/status.ts";
import {
  credentialsOption,
  type FolderOptions,
  folderOf,
  folderOptions,
  installText,
  issueAdmin,
  parseArchive,
  saveCluster,
  saveCredentials,
  UPDATE_COPY,
  withFolderAdmin,
  withMembers,
} from "../deploy/cluster-folder.ts";
import { failLocally, type Output } from "../result.ts";
import { possibleAddresses } from "../saved-cluster.ts";

interface RenewOptions extends FolderOptions {
  readonly archive: string;
  readonly archiveCredentials?: string;
}

export function define(command: Command, output: Output): void {
  folderOptions(command)
    .description("write the machines' files again, with certificates for another year")
    .option("--archive <url>", "back up to this location from now on", parseArchive)
    .addOption(credentialsOption())
    .action((options) => renew(options, output).catch(failLocally));
}

async function renew(options: RenewOptions, output: Output): Promise<void> {
  const saved = folderOf(options);
  const { dir, record: before } = saved;
  if (options.archiveCredentials !== undefined)
    await saveCredentials(dir, options.archiveCredentials);
  await issueAdmin(dir);
  // The cluster may not be installed yet, or its certificates may have expired.
  const { nodes, leader } = await withFolderAdmin(saved, options, (admin) => admin.status());
  const own = ofOneCluster(nodes, possibleAddresses(before));
  const members = own.find(({ status }) => status?.id === leader?.id)?.status?.members;
  if (members === undefined)
    output.err("warning: the cluster does not respond, so the folder's list of machines is used\n");
  const current = members === undefined ? before : withMembers(before, members);
  await saveCluster(dir, before, { ...current, archive: options.archive }, current.machines);
  output.out([installText(dir, current.machines), UPDATE_COPY]);
}
