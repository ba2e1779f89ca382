/** The options that `database rewind` and `database undo` share. */

import { type Command, Option } from "commander";
import type { AcceptedRisks } from "../archive/restore.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { openPastArchive, type PastArchive } from "../recovery/past-database.ts";
import { type ClusterOption, clusterOption } from "./chosen-archive.ts";
import { acceptForkOption, otherEngineOption } from "./commands/restore.ts";
import { type ConnectionOptions, clientOptions } from "./connection-options.ts";
import { nodeFlag } from "./options.ts";
import { type Output, showEvents } from "./result.ts";
import { INTERRUPTIBLE_CLOCK } from "./shutdown.ts";

export interface PastOptions extends ConnectionOptions, ClusterOption, AcceptedRisks {
  readonly archive?: string;
  readonly extension?: readonly ExtensionOptions[];
}

/** The flags that a suggested command needs in order to reach the same cluster and archive. */
export const PAST_FLAGS = /^--(context|url|endpoints|tls-|archive|extension|allow-other-engine)/;

/** Adds the options of `PastOptions`, apart from those of the connection. */
export function pastOptions(command: Command): Command {
  const text = "the archive; by default, the one that the cluster writes to";
  return command
    .addOption(new Option("--archive <url>", text).env("BALSA_ARCHIVE"))
    .addOption(clusterOption())
    .addOption(nodeFlag("archiveKey"))
    .addOption(nodeFlag("extensions"))
    .addOption(otherEngineOption())
    .addOption(acceptForkOption());
}

/** Opens the archive that the options select, which by default is the cluster's own. */
export async function choosePastArchive(
  database: string,
  options: PastOptions,
  output: Output,
): Promise<PastArchive> {
  const { archive: url, cluster, archiveKey } = options;
  const choice = { connection: clientOptions(options), database, url, cluster, archiveKey };
  const past = await openPastArchive(choice, showEvents(output));
  return { ...past, archive: past.archive.with({ retries: INTERRUPTIBLE_CLOCK }) };
}
