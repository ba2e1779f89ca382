/** Limits the number of clients, so that the node can always open files and start processes. */

import { openFilesLimit } from "../std/host-limits.ts";

/**
 * File descriptors reserved for log segments (one per 16 MiB retained for followers), peers,
 * snapshots, unidentified connections and pipes to child processes.
 */
const RESERVE = 256;

/**
 * Returns the maximum number of clients. With a low `ulimit -n`, half of the file descriptors are
 * reserved for the node.
 */
export function connectionsMax(openFilesMax = openFilesLimit()): number {
  return Math.max(openFilesMax - RESERVE, Math.floor(openFilesMax / 2));
}
