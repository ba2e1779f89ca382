/**
 * A node's part in the reads that clients confirm themselves: the leader describes its quorum, and
 * the other voters report their term (docs/decisions/reads.md#confirmation-by-the-client).
 */

import type { Identity } from "../../ports/log.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import { type LogIndex, NO_NODE, type Term } from "../../raft/entry.ts";
import type { ReadQuorum, TermResponse } from "../../wire/generated/messages.ts";
import { leadsAsBefore } from "./leader-lease.ts";

export class LeaderQuorum {
  /** The status after the last confirmed round, by which an entry of its term was committed. */
  #confirmed: RaftStatus | null = null;

  /**
   * Records a round that a majority has confirmed.
   * @returns the quorum for its reads to report, or undefined unless this node has led throughout
   */
  confirmed(before: RaftStatus, status: RaftStatus, cluster: string): ReadQuorum | undefined {
    if (!leadsAsBefore(before, status)) return undefined;
    this.#confirmed = status;
    const { index, voters, outgoing } = status.configuration;
    return { cluster, leader: status.id, term: status.currentTerm, index, voters, outgoing };
  }

  /** Whether this node leads the quorum with this term and configuration index. */
  isCurrent(term: Term, index: LogIndex, status: RaftStatus): boolean {
    if (this.#confirmed === null || !leadsAsBefore(this.#confirmed, status)) return false;
    return term === status.currentTerm && index === status.configuration.index;
  }
}

/** Answers a client's probe. `status` is null if the node has left Raft. */
export function reportTerm(
  { clusterId, nodeId, votesFrom }: Pick<Identity, "clusterId" | "nodeId" | "votesFrom">,
  status: RaftStatus | null,
): TermResponse {
  const term = status !== null && knowsItsVotes(status, votesFrom) ? status.currentTerm : 0;
  return { cluster: clusterId ?? "", node: nodeId, term };
}

/**
 * False while the node may have forgotten a vote. It may have lost its disk, or be an older copy,
 * which is detected only when it meets another member.
 */
function knowsItsVotes(status: RaftStatus, votesFrom: LogIndex): boolean {
  return status.commitIndex >= votesFrom && status.leader !== NO_NODE;
}
