/** Campaigning, voting and counting votes (§5.2, §5.4.1; thesis §9.6). */

import { unreachable } from "../std/invariant.ts";
import type { Core } from "./core.ts";
import type { Term } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import type { RequestVote, RequestVoteResult } from "./message.ts";
import { voterIds } from "./quorum.ts";
import { becomeCandidate, becomeFollower, becomeLeader, becomePreCandidate } from "./roles.ts";

/** A `transfer` election skips the pre-vote, and voters ignore their leader's lease. */
export type CampaignKind = "preVote" | "election" | "transfer";

/** Starts an election if this node may campaign. */
export function campaign(core: Core, kind: CampaignKind): void {
  if (core.role !== "leader" && core.isPromotable) requestVotes(core, kind);
}

/**
 * Sets whether this node may campaign. Votes that it has already cast remain valid, and a leader
 * does not step down.
 */
export function setEligible(core: Core, mayLead: boolean): void {
  core.isEligible = mayLead;
  const isCampaigning = core.role === "preCandidate" || core.role === "candidate";
  if (!mayLead && isCampaigning) becomeFollower(core, core.currentTerm, NO_NODE);
}

function requestVotes(core: Core, kind: CampaignKind): void {
  const preVote = kind === "preVote";
  if (preVote) {
    becomePreCandidate(core);
    // The node's own pre-vote counts immediately, but its real vote counts only once it is stored
    // (trap A1).
    core.votes?.record(core.id, true);
    if (core.votes?.tally(core.configuration) === "won") {
      requestVotes(core, "election");
      return;
    }
  } else {
    becomeCandidate(core);
  }
  const last = core.log.last;
  for (const to of voterIds(core.configuration)) {
    if (to === core.id) continue;
    core.send.push({
      kind: "RequestVote",
      from: core.id,
      to,
      // A pre-vote carries the term of the election that would follow.
      term: preVote ? core.currentTerm + 1 : core.currentTerm,
      preVote,
      lastLogIndex: last.index,
      lastLogTerm: last.term,
      transfer: kind === "transfer",
    });
  }
}

/**
 * Handles a vote request in any role. Ignores this node's configuration, because refusing could
 * cause a deadlock (trap A10).
 */
export function onRequestVote(core: Core, message: RequestVote): void {
  // Do not respond at all, because a rejection would count as a vote against the candidate (trap
  // A12).
  if (!core.mayVote) return;
  const { from, preVote, term } = message;
  const isFree =
    core.votedFor === from ||
    (core.votedFor === NO_NODE && core.leader === NO_NODE) ||
    (preVote && term > core.currentTerm);
  if (!isFree || !core.log.isUpToDate(message.lastLogIndex, message.lastLogTerm)) {
    rejectVote(core, message);
    return;
  }
  // A granted pre-vote echoes the requested term, which is higher than this node's term (trap A4).
  answerVote(core, message, { term, rejected: false });
  if (!preVote) {
    core.voteFor(from);
    // Only a real vote postpones this node's own election (trap A6).
    core.electionElapsed = 0;
  }
}

export function rejectVote(core: Core, message: RequestVote): void {
  answerVote(core, message, { term: core.currentTerm, rejected: true });
}

function answerVote(
  core: Core,
  message: RequestVote,
  answer: { readonly term: Term; readonly rejected: boolean },
): void {
  core.sendWhenStored({
    kind: "RequestVoteResult",
    from: core.id,
    to: message.from,
    term: answer.term,
    preVote: message.preVote,
    rejected: answer.rejected,
    // The candidate may not know that the configuration has changed. Without the commit index, a
    // removed leader with the longest log would block the remaining voter forever (traps C4, C5).
    commitIndex: core.commitIndex,
    commitTerm: core.log.term(core.commitIndex),
  });
}

export function onRequestVoteResult(core: Core, message: RequestVoteResult): void {
  learnCommit(core, message);
  const { votes, role } = core;
  // Late responses from an earlier phase do not count (traps A3, A7).
  const isAwaited = message.preVote ? role === "preCandidate" : role === "candidate";
  if (votes === null || !isAwaited) return;
  votes.record(message.from, !message.rejected);
  countVotes(core);
}

/**
 * Adopts a voter's commit index if this log has the same entry at that index. This is safe in any
 * term.
 */
export function learnCommit(core: Core, message: RequestVoteResult): void {
  const { commitIndex, commitTerm } = message;
  if (core.role === "leader") return;
  if (commitIndex <= core.commitIndex || !core.log.matches(commitIndex, commitTerm)) return;
  const hasChanged = core.commitTo(commitIndex);
  // Votes collected under an earlier configuration do not count.
  if (hasChanged && core.role !== "follower") becomeFollower(core, core.currentTerm, NO_NODE);
}

/** Counts the candidate's vote for itself, now that the vote is durable. */
export function onOwnVoteStored(core: Core): void {
  core.votes?.record(core.id, true);
  countVotes(core);
}

function countVotes(core: Core): void {
  const { votes } = core;
  if (votes === null) return;
  const tally = votes.tally(core.configuration);
  switch (tally) {
    case "pending":
      return;
    case "lost":
      becomeFollower(core, core.currentTerm, NO_NODE);
      return;
    case "won":
      if (core.role === "preCandidate") requestVotes(core, "election");
      // A candidate needs its own vote too. Otherwise it could lead a term that is not on its disk,
      // crash, campaign in the same term again, and write different entries with the same index and
      // term.
      else if (votes.hasGranted(core.id)) becomeLeader(core);
      return;
    default:
      unreachable(tally);
  }
}
