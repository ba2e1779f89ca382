/**
 * Selects the archive that a command reads, by URL and, if the location holds several clusters, by
 * cluster id.
 */

import { Option } from "commander";
import type { Archive } from "../archive/archive.ts";
import { listArchives } from "../archive/open-archive.ts";
import { failLocally } from "../model/operator.ts";
import { selectArchive } from "../recovery/select-archive.ts";
import type { ContextOptions } from "./context.ts";
import { CliError, EXIT } from "./result.ts";
import { INTERRUPTIBLE_CLOCK } from "./shutdown.ts";

/** The `--cluster` and `--archive-key` options as parsed by commander. */
export interface ClusterOption extends Pick<ContextOptions, "savedArchive"> {
  readonly cluster?: string | undefined;
  readonly archiveKey?: string | undefined;
}

export function clusterOption(): Option {
  return new Option("--cluster <id>", "cluster to read, if the archive contains several");
}

export const URL_TEXT = "the archive, such as file:///mnt/backup (env: BALSA_ARCHIVE)";

/** Returns the URL that a command reads. @throws CliError if there is none */
export function archiveUrl(given: string | undefined, { savedArchive }: ClusterOption): string {
  const url = given ?? savedArchive ?? process.env["BALSA_ARCHIVE"];
  if (url !== undefined) return url;
  const message =
    "no archive specified: pass its URL, such as file:///mnt/backup, or set BALSA_ARCHIVE";
  throw new CliError(EXIT.usage, message);
}

/** Lists the archives at a URL. @throws CliError if the URL is missing or cannot be read */
export async function readArchives(
  given: string | undefined,
  options: ClusterOption,
): Promise<Archive[]> {
  const { archiveKey } = options;
  const archives = await listArchives(archiveUrl(given, options), { archiveKey }).catch(
    failLocally,
  );
  return archives.map((archive) => archive.with({ retries: INTERRUPTIBLE_CLOCK }));
}

/** Returns the archive of the given cluster, or the only archive at the URL. */
export async function chooseArchive(
  url: string | undefined,
  options: ClusterOption,
): Promise<Archive> {
  return selectArchive(await readArchives(url, options), options.cluster);
}
