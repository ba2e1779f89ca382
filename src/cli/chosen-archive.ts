/**
 * Selects the archive that a command reads, by URL and, if the location holds several clusters, by
 * cluster id.
 */

import { Option } from "commander";
import type { Archive } from "../archive/archive.ts";
import { listArchives } from "../archive/open-archive.ts";
import type { ContextOptions } from "../deploy/folder/saved-cluster.ts";
import { CliError, EXIT, failLocally } from "./result.ts";

/** The `--cluster` and `--archive-key` options as parsed by commander. */
export interface ClusterOption extends Pick<ContextOptions, "savedArchive"> {
  readonly cluster?: string | undefined;
  readonly archiveKey?: string | undefined;
}

export function clusterOption(): Option {
  return new Option("--cluster <id>", "cluster to read, if the archive contains several");
}

export const EARLIER_CLUSTERS =
  "For the time before a rebuild, pass --cluster with an id from balsa archive list";

export const URL_TEXT = "the archive, such as file:///mnt/backup (env: BALSA_ARCHIVE)";

/** Lists the archives at a URL. @throws CliError if the URL is missing or cannot be read */
export async function readArchives(
  given: string | undefined,
  { archiveKey, savedArchive }: ClusterOption,
): Promise<Archive[]> {
  const url = given ?? savedArchive ?? process.env["BALSA_ARCHIVE"];
  if (url === undefined) {
    const message =
      "no archive specified: pass its URL, such as file:///mnt/backup, or set BALSA_ARCHIVE";
    throw new CliError(EXIT.usage, message);
  }
  return listArchives(url, { archiveKey }).catch(failLocally);
}

/**
 * Returns the archive of the given cluster, or the only archive at the URL.
 * @throws CliError unless exactly one matches
 */
export async function chooseArchive(
  url: string | undefined,
  options: ClusterOption,
): Promise<Archive> {
  const { cluster } = options;
  const archives = await readArchives(url, options);
  const fitting = archives.filter(
    (one) => cluster === undefined || one.cluster.startsWith(cluster),
  );
  const [found, ...others] = fitting;
  if (found !== undefined && others.length === 0) return found;
  const ids = archives.map((one) => one.cluster).join(", ");
  const what =
    found === undefined
      ? `there is no archive for cluster ${cluster}`
      : "there are several clusters";
  const message = `${what}: choose one of ${ids} with --cluster; balsa archive list shows their times`;
  throw new CliError(EXIT.usage, message);
}
