/**
 * Checks at startup whether another program has changed catalog.db since the node closed it
 * (docs/decisions/repair.md#other-programs). If there are other voters, startup continues and the
 * node fetches all files from one of them. Otherwise startup fails, unless the operator accepts the
 * files as they are. The writer checks the databases.
 */

import { modifiedExternally } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type { EngineState, FileCheck } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { Identity } from "../../ports/log.ts";
import { type EntryId, type NodeId, votersOnly } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";

export interface FileAtStartParts {
  readonly id: NodeId;
  readonly identity: Pick<Identity, "phase" | "members">;
  readonly logger: Logger;
  readonly engine: {
    checkFile(): FileCheck;
    hasChangedDatabase(): boolean;
    inspectFile(): Promise<EntryId>;
    acceptFile(): Promise<void>;
  };
  /** Whether this entry is in the log or is the most recently truncated entry. */
  holds(mark: EntryId): boolean;
}

/** @throws BalsaError FILE_CHANGED */
export async function checkFileAtStart(
  parts: FileAtStartParts,
  isAccepted: boolean,
): Promise<void> {
  const { id, identity, logger, engine } = parts;
  const canRepair = (state: EngineState | null) => {
    const voters = voterIds(state?.configuration ?? votersOnly(identity.members));
    return identity.phase === "formed" && [...voters].some((voter) => voter !== id);
  };
  const found = engine.checkFile();
  if (found.kind === "unreadable") {
    logger.warn({ why: found.why }, "cannot determine whether catalog.db was modified externally");
  }
  if (found.kind === "intact" && isAccepted && engine.hasChangedDatabase()) {
    await engine.acceptFile();
    logger.warn({}, "accepted the changed databases as they are");
  }
  if (found.kind !== "changed") return;
  const { what, state } = found;
  logger.error({ what }, "catalog.db was modified externally");
  if (isAccepted) return accept(parts, what);
  if (!canRepair(state)) throw new BalsaError("FILE_CHANGED", changedAlone(what));
}

async function accept({ engine, logger, holds }: FileAtStartParts, what: string): Promise<void> {
  let at: EntryId;
  try {
    at = await engine.inspectFile();
  } catch (error) {
    throw notAccepted(what, error instanceof Error ? error.message : String(error));
  }
  if (!holds(at)) {
    const { index, term } = at;
    throw notAccepted(what, `it is at log entry ${index} of term ${term}, which is not in the log`);
  }
  await engine.acceptFile().catch((error: Error) => {
    throw notAccepted(what, error.message);
  });
  logger.warn({ what, ...at }, "accepted catalog.db and the databases as they are");
}

/** The message for a changed catalog on a node that has no other voter. */
export function changedAlone(what: string): string {
  return (
    `${modifiedExternally(what)}. There is no other node to fetch it from. If the directory was only copied or restored ` +
    "without its modification times, start the node once with --accept-changed-file (option acceptChangedFile), which accepts " +
    "all files as they are. Otherwise, restore the original directory, or create a new cluster from a backup (balsa import)"
  );
}

function notAccepted(what: string, why: string): BalsaError {
  return new BalsaError(
    "FILE_CHANGED",
    `${modifiedExternally(what)}. It cannot be accepted as it is: ${why}. Restore the original file. ` +
      "Alternatively, if a majority of the nodes is intact, empty the directory so that the leader readmits the node, or " +
      "create a new cluster from a backup (balsa import)",
  );
}
