/** Creates the Raft core from the stored log and the state of the catalog. */

import type { EngineState } from "../../ports/engine.ts";
import type { Environment } from "../../ports/environment.ts";
import type { Identity, Log } from "../../ports/log.ts";
import { type EntryId, votersOnly } from "../../raft/entry.ts";
import { DEFAULT_RAFT_OPTIONS, Raft } from "../../raft/raft.ts";
import type { NodeConfig } from "../config.ts";

const TICK_MS_MAX = 50;

/**
 * Returns the length of a tick. An election timeout has at least ten, so that the random timeouts
 * of the nodes differ.
 */
export function tickMs({ heartbeatMs, electionMs }: NodeConfig): number {
  return heartbeatMs / Math.ceil(heartbeatMs / Math.min(TICK_MS_MAX, electionMs / 10));
}

/** Whether this entry is in the log or is the most recently truncated entry. */
export function holdsEntry(log: Log, { index, term }: EntryId): boolean {
  const isKnown = index >= log.firstIndex() - 1 && index <= log.lastIndex();
  return isKnown && log.term(index) === term;
}

/** @throws Error if the database has applied an entry that is not in the log */
export function demandMatchingLog(log: Log, { appliedIndex, appliedTerm }: EngineState): void {
  if (holdsEntry(log, { index: appliedIndex, term: appliedTerm })) return;
  throw new Error(
    `the database file is at log index ${appliedIndex} of term ${appliedTerm}, but the log ` +
      `holds entries up to ${log.lastIndex()}: the two do not belong together. Restore the node's entire ` +
      "directory or, if a majority of the nodes is intact, empty it so that the leader readmits the node",
  );
}

/** @throws Error if the database has applied an entry that is not in the log */
export function restoreRaft(
  config: NodeConfig,
  { members, votesFrom }: Identity,
  log: Log,
  state: EngineState,
  environment: Environment,
): Raft {
  demandMatchingLog(log, state);
  return new Raft(
    {
      ...DEFAULT_RAFT_OPTIONS,
      id: config.id,
      heartbeatTicks: Math.round(config.heartbeatMs / tickMs(config)),
      electionTicks: Math.round(config.electionMs / tickMs(config)),
      delayCommitBroadcast: true,
      awaitsCommit: config.isReadLocally,
      random: () => environment.random(),
    },
    {
      hardState: log.hardState,
      configuration: state.configuration ?? votersOnly(members),
      log,
      appliedIndex: state.appliedIndex,
      votesFrom,
    },
  );
}
