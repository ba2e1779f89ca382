/**
 * Creates the log for an imported database.
 *
 * The log is empty and starts after the entry that represents the import, so a node without the
 * file needs a snapshot.
 */

import { join } from "node:path";
import type { Log } from "../ports/log.ts";
import { type EntryId, NO_NODE, type NodeId } from "../raft/entry.ts";
import { openLog } from "./open-log.ts";

/**
 * @param dataDir a data directory that has no log yet
 * @param seed the hex SHA-256 of the imported file
 * @param at the entry that represents the import
 * @throws LogOpenError, LogUntrustedError, or a file system error
 */
export async function seedLog(
  dataDir: string,
  nodeId: NodeId,
  seed: string,
  at: EntryId,
): Promise<void> {
  const log = openLog({ dir: join(dataDir, "log"), nodeId });
  try {
    const { index, term } = at;
    const hardState = { currentTerm: term, votedFor: NO_NODE, commitIndex: index };
    await durably(log, (done) => log.setIdentity({ ...log.identity, seed }, done));
    await durably(log, (done) => log.append(hardState, [], done));
    await durably(log, (done) => log.restart(at, done));
  } finally {
    await new Promise<void>((resolve) => log.close(resolve));
  }
}

export function durably(log: Log, act: (done: () => void) => void): Promise<void> {
  return new Promise((resolve, reject) => {
    log.onFailure = reject;
    act(resolve);
  });
}
