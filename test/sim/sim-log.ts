/**
 * Opens the real log on a simulated disk. Its segments are small, so that even a short run fills
 * several.
 */

import { openLog } from "../../src/log/open-log.ts";
import type { SegmentedLog } from "../../src/log/segmented-log.ts";
import type { NodeId } from "../../src/raft/entry.ts";
import type { SimulatedDisk } from "./disk.ts";

const OPTIONS = { dir: "log", segmentBytes: 32 * 1024, cacheBytes: 16 * 1024 } as const;

/** @throws any error that openLog throws */
export function openSimLog(
  nodeId: NodeId,
  disk: SimulatedDisk,
  random: () => number,
): SegmentedLog {
  return openLog({ ...OPTIONS, nodeId, disk, random });
}

/**
 * Returns a copy of the disk as it would be after an immediate power cut that loses all unsynced
 * data.
 */
export function syncedCopy(disk: SimulatedDisk): SimulatedDisk {
  const copy = disk.clone({ random: () => 0.5, schedule: () => {} });
  copy.crash({ sector: () => 0, directoryChanges: () => 0 });
  return copy;
}

/** Opens the log on a copy of the disk that has lost all unsynced data. */
export function worstCase(nodeId: NodeId, disk: SimulatedDisk): SegmentedLog {
  return openSimLog(nodeId, syncedCopy(disk), () => 0.5);
}
