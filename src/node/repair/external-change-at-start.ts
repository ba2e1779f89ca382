/**
 * Checks at startup whether another program has changed the database file since the node closed it
 * (docs/decisions/divergence.md). If there are other voters, startup continues and the node restores the database from one of
 * them. Otherwise startup fails, unless the operator accepts the file as it is.
 */

import { modifiedExternally } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import type { EngineState, FileCheck } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { Identity } from "../../ports/log.ts";
import { type EntryId, type LogIndex, type NodeId, votersOnly } from "../../raft/entry.ts";
import { voterIds } from "../../raft/quorum.ts";
import { changedAlone } from "./divergence-messages.ts";

export interface FileAtStartParts {
  readonly id: NodeId;
  readonly identity: Pick<Identity, "phase" | "members">;
  readonly logger: Logger;
  readonly engine: {
    checkFile(skipsNamed: (state: EngineState | null) => boolean): FileCheck;
    hasNamedDatabases?(): boolean;
    inspectFile(): Promise<EntryId>;
    acceptFile(lastIndex: LogIndex): Promise<void>;
  };
  /** The last entry in the log. */
  readonly lastIndex: LogIndex;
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
  // The writer checks all files again, so the named databases matter here only if startup might not simply continue.
  const found = engine.checkFile((state) => !isAccepted && canRepair(state));
  if (found.kind === "unreadable") {
    logger.warn({ why: found.why }, "cannot determine whether main.db was modified externally");
  }
  // A node that was killed has left no seal, so the writer would be the first to notice a replaced named database.
  if (found.kind === "unsealed" && isAccepted && engine.hasNamedDatabases?.() === true)
    return accept(parts, "database files may have been replaced since the node was killed");
  if (found.kind !== "changed") return;
  const { what, state } = found;
  logger.error({ what }, "main.db was modified externally");
  if (isAccepted) return accept(parts, what);
  if (!canRepair(state)) throw new BalsaError("FILE_CHANGED", changedAlone(what));
}

async function accept(
  { engine, logger, holds, lastIndex }: FileAtStartParts,
  what: string,
): Promise<void> {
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
  await engine.acceptFile(lastIndex).catch((error: Error) => {
    throw notAccepted(what, error.message);
  });
  logger.warn({ what, ...at }, "accepted main.db as it is");
}

function notAccepted(what: string, why: string): BalsaError {
  return new BalsaError(
    "FILE_CHANGED",
    `${modifiedExternally(what)}. It cannot be accepted as it is: ${why}. Restore the original file. ` +
      "Alternatively, if a majority of the nodes is intact, empty the directory so that the leader readmits the node, or " +
      "create a new cluster from a backup (balsa import)",
  );
}
