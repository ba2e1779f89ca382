/** Role transitions (Figure 4). Each transition discards the state of the previous role. */

import { invariant } from "../std/invariant.ts";
import type { Core } from "./core.ts";
import type { NodeId, Term } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import { Leadership } from "./leadership.ts";
import { Votes } from "./quorum.ts";

const NO_BYTES = new Uint8Array(0);

export function becomeFollower(core: Core, term: Term, leader: NodeId): void {
  if (term !== core.currentTerm) core.enterTerm(term);
  leaveRole(core);
  core.role = "follower";
  core.followLeader(leader);
}

/**
 * Becomes a pre-candidate, without entering a new term or recording a vote (thesis §9.6; trap A3).
 */
export function becomePreCandidate(core: Core): void {
  invariant(core.role !== "leader", "a leader does not campaign");
  leaveRole(core);
  core.role = "preCandidate";
  core.followLeader(NO_NODE);
  core.votes = new Votes();
}

/** A candidate begins a new term and votes for itself (§5.2). */
export function becomeCandidate(core: Core): void {
  invariant(core.role !== "leader", "a leader does not campaign");
  core.enterTerm(core.currentTerm + 1);
  leaveRole(core);
  core.role = "candidate";
  core.followLeader(NO_NODE);
  core.voteFor(core.id);
  core.votes = new Votes();
}

export function becomeLeader(core: Core): Leadership {
  invariant(core.role === "candidate", `a ${core.role} cannot become leader`);
  invariant(core.votedFor === core.id, "a leader has voted for itself");
  const { log, currentTerm } = core;
  // The leader's own vote is durable, so all earlier writes are too.
  invariant(log.stableIndex === log.lastIndex, "a new leader's log is durable");
  leaveRole(core);
  core.role = "leader";
  core.followLeader(core.id);
  const noop = { index: log.lastIndex + 1, term: currentTerm };
  const leadership = new Leadership(core.options, noop);
  leadership.updatePeers(core.configuration, { nextIndex: noop.index, isActive: false });
  const own = leadership.progressOf(core.id);
  if (own !== undefined) {
    own.advance(log.stableIndex);
    own.becomeReplicate();
    own.isActive = true;
  }
  core.leadership = leadership;
  // Entries from earlier terms can only be committed along with an entry from this term (§5.4.2).
  log.append({ ...noop, kind: "noop", payload: NO_BYTES });
  leadership.uncommitted.add(noop.index, 0);
  for (const peer of leadership.peers) peer.pendingAppend = "always";
  return leadership;
}

function leaveRole(core: Core): void {
  const { leadership } = core;
  if (leadership !== null) {
    for (const { from, context } of leadership.reads.takeAll()) {
      if (from === core.id) core.readsDropped.push(context);
    }
  }
  core.leadership = null;
  core.votes = null;
  core.electionElapsed = 0;
  core.heartbeatElapsed = 0;
  core.drawElectionTimeout();
}
