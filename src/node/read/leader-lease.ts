/**
 * The leader's part of its lease: the time for which the last confirmed round proves that no other
 * leader exists (docs/decisions/reads.md#leases).
 */

import { LEASE_MS } from "../../model/read-lease.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import type { LogIndex } from "../../raft/entry.ts";

/** A round of heartbeats, with this node's status and clock before the first one was sent. */
export interface LeaseRound {
  readonly status: RaftStatus;
  readonly startedAtMs: number;
}

export class LeaderLease {
  #last: (LeaseRound & { readonly id: number }) | null = null;

  /**
   * Renews the lease after a quorum has confirmed a round at this read index.
   *
   * @returns the lease's id, or undefined if the round gives none. The id is the first such index
   *   in this term and configuration, so no other leader or configuration has the same.
   */
  confirmed(round: LeaseRound, index: LogIndex, status: RaftStatus): number | undefined {
    if (!leadsAsBefore(round.status, status)) return undefined;
    const last = this.#last;
    const id = last !== null && leadsAsBefore(last.status, status) ? last.id : index;
    this.#last = { id, status, startedAtMs: round.startedAtMs };
    return id;
  }

  /** Whether the lease with this id is valid. Read the clock after the request has arrived. */
  isValid(id: number, status: RaftStatus, nowMs: number): boolean {
    const last = this.#last;
    if (last === null || last.id !== id) return false;
    return leadsAsBefore(last.status, status) && nowMs < last.startedAtMs + LEASE_MS;
  }
}

/**
 * Whether this node has been the leader of the same members all the time. Otherwise it may have
 * voted, and a quorum of other members may not include any node that confirmed the round.
 */
export function leadsAsBefore(before: RaftStatus, now: RaftStatus): boolean {
  return (
    before.role === "leader" &&
    now.role === "leader" &&
    before.currentTerm === now.currentTerm &&
    before.configuration.index === now.configuration.index
  );
}
