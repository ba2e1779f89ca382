/** Selects one cluster's archive in a location, to which each rebuild adds another. */

import type { Archive } from "../archive/archive.ts";
import { OperatorError } from "../model/operator.ts";

export const EARLIER_CLUSTERS =
  "For the time before a rebuild, pass --cluster with an id from balsa archive list";

/**
 * @param cluster the beginning of a cluster's id, which is needed if there are several archives
 * @throws BalsaError unless exactly one matches
 */
export function selectArchive(archives: readonly Archive[], cluster: string | undefined): Archive {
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
  throw new OperatorError("INVALID_ARGUMENT", message);
}
