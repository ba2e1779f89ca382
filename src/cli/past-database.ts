/** Restores an earlier state of a running cluster's database, for `rewind` and `undo`. */

import { dirname } from "node:path";
import { type Command, Option } from "commander";
import type { Archive } from "../archive/archive.ts";
import { type AcceptedRisks, type Restored, requireIntact } from "../archive/restore.ts";
import { withFileWorker } from "../engine/supervisor/children/file-worker-client.ts";
import { BalsaError } from "../model/errors.ts";
import type { ExtensionOptions } from "../model/extension.ts";
import { type RestoreTask, restoreFiles } from "../recovery/restore.ts";
import {
  type ClusterOption,
  chooseArchive,
  clusterOption,
  EARLIER_CLUSTERS,
} from "./chosen-archive.ts";
import { acceptForkOption, otherEngineOption } from "./commands/restore.ts";
import { type ConnectionOptions, withAdmin } from "./connection-options.ts";
import { nodeFlag } from "./options.ts";
import { CliError, EXIT, type Output, showEvents } from "./result.ts";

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

export interface PastArchive {
  readonly archive: Archive;
  /**
   * Makes the cluster archive all writes so far, and waits as long as the archive works.
   * @returns a time up to which it has all writes, or null if it is not current or is another
   *   cluster's
   */
  flush(): Promise<number | null>;
}

/** Opens the archive that the options select, which by default is the cluster's own. */
export async function openPastArchive(
  database: string,
  options: PastOptions,
  output: Output,
): Promise<PastArchive> {
  const { clusterId = "" } = await withAdmin(options, (admin) => admin.leader());
  const url = options.archive ?? (await archiveOfCluster(options, output));
  const archive = await chooseArchive(url, { ...options, cluster: options.cluster ?? clusterId });
  const isOwn = archive.cluster === clusterId;
  return { archive, flush: async () => (isOwn ? flush(database, options, output) : null) };
}

/** Returns the URL of the leader's archive. @throws CliError if it has none */
function archiveOfCluster(options: PastOptions, output: Output): Promise<string> {
  return withAdmin(options, async (admin) => {
    const { id, archive } = await admin.leader();
    if (archive === undefined)
      throw new CliError(EXIT.usage, "the cluster has no archive: specify one with --archive URL");
    output.err(`using the archive of node ${id}; --archive URL selects another location\n`);
    return (await admin.archiveRanges(id)).url;
  });
}

async function flush(name: string, options: PastOptions, output: Output): Promise<number | null> {
  const timeMs = Date.now();
  for (;;) {
    output.progress({ step: "waiting for the archive" });
    try {
      await withAdmin(options, (admin) => admin.flushArchive(name));
      return timeMs;
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      if (error.facts["archive"] === "behind") continue;
      output.err(`warning: the latest writes are not archived: ${error.message}\n`);
      return null;
    }
  }
}

/**
 * Restores the catalog and one database beside `path`.
 * @throws CliError or BalsaError if the archive lacks the target, or the database is damaged
 */
export async function restorePast(
  task: RestoreTask,
  path: string,
  output: Output,
  signal: AbortSignal,
): Promise<Restored> {
  const { extensions } = task;
  const options = { dir: dirname(path), extensions, signal, isScratch: true };
  const restored = await withFileWorker(options, (worker) =>
    restoreFiles({ ...task, worker }, path, { signal, onEvent: showEvents(output) }),
  ).catch((error) => {
    if (!/the archive begins later/.test(error.message)) throw error;
    throw new CliError(EXIT.usage, `${error.message}. ${EARLIER_CLUSTERS}`);
  });
  requireIntact(restored);
  return restored;
}
