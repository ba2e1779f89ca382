/** Limits the number of clients, so that the node can always open files and start processes. */

/**
 * File descriptors reserved for log segments (one per 16 MiB retained for followers), peers, snapshots, unidentified
 * connections and pipes to child processes.
 */
const RESERVE = 256;

/** Returns the maximum number of clients. With a low `ulimit -n`, half of the file descriptors are reserved for the node. */
export function connectionsMax(openFilesMax = ownLimit()): number {
  return Math.max(openFilesMax - RESERVE, Math.floor(openFilesMax / 2));
}

/** The limit to assume if the process has no limit or the limit cannot be determined. */
const UNLIMITED = 65_536;

/** Returns `ulimit -n`, which Node raises to the hard limit at startup. */
function ownLimit(): number {
  const { userLimits } = process.report.getReport() as {
    userLimits?: { open_files?: { soft: number | "unlimited" } };
  };
  const soft = userLimits?.open_files?.soft;
  return typeof soft === "number" ? soft : UNLIMITED;
}
