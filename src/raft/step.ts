/** Dispatches a message: compares its term (§5.1), then calls the handler. */

import { invariant, unreachable } from "../std/invariant.ts";
import type { Core } from "./core.ts";
import {
  campaign,
  learnCommit,
  onRequestVote,
  onRequestVoteResult,
  rejectVote,
} from "./elections.ts";
import { NO_NODE } from "./entry.ts";
import { acknowledge, onAppendEntries, onHeartbeat, onReadIndexResult } from "./follower.ts";
import { onAppendEntriesResult, onHeartbeatResult, requestRead } from "./leader.ts";
import type { AppendEntries, Heartbeat, InstallSnapshot, Message, RequestVote } from "./message.ts";
import { isMember } from "./quorum.ts";
import { becomeFollower } from "./roles.ts";
import { onInstallSnapshot } from "./snapshots.ts";

export function onMessage(core: Core, message: Message): void {
  if (message.to !== core.id || message.from === core.id) return;
  if (isFromRemovedMember(core, message)) return;
  if (carriesTerm(message) && !compareTerm(core, message)) return;
  dispatch(core, message);
}

/**
 * Whether a message is a response from a removed member. Such responses, including their term, are
 * ignored (trap A9).
 */
function isFromRemovedMember(core: Core, message: Message): boolean {
  switch (message.kind) {
    case "AppendEntriesResult":
    case "HeartbeatResult":
    case "RequestVoteResult":
      return !isMember(core.configuration, message.from);
    default:
      return false;
  }
}

function carriesTerm(message: Message): boolean {
  return message.kind !== "ReadIndex" && message.kind !== "ReadIndexResult";
}

/** Adopts a higher term (§5.1). @returns false if the message needs no further handling */
function compareTerm(core: Core, message: Message): boolean {
  if (message.term === core.currentTerm) return true;
  if (message.term < core.currentTerm) {
    onLowerTerm(core, message);
    return false;
  }
  switch (message.kind) {
    case "RequestVote":
      if (!message.transfer && isLeased(core, message)) return false;
      if (!message.preVote) becomeFollower(core, message.term, NO_NODE);
      return true;
    case "RequestVoteResult":
      // A granted pre-vote echoes the requested term, which this node has not entered yet (trap
      // A4).
      if (message.preVote && !message.rejected) return true;
      becomeFollower(core, message.term, NO_NODE);
      return true;
    case "AppendEntries":
    case "Heartbeat":
    case "InstallSnapshot":
      becomeFollower(core, message.term, message.from);
      return true;
    default:
      becomeFollower(core, message.term, NO_NODE);
      return true;
  }
}

/**
 * Whether this node has heard from a leader recently, and therefore must not vote for another node
 * (thesis §4.2.3). A vote request from the known leader itself means that it has stepped down (trap
 * A6).
 */
function isLeased(core: Core, message: RequestVote): boolean {
  const { checkQuorum, electionTicks } = core.options;
  return (
    checkQuorum &&
    core.leader !== NO_NODE &&
    core.leader !== message.from &&
    core.electionElapsed < electionTicks
  );
}

function onLowerTerm(core: Core, message: Message): void {
  const { checkQuorum, preVote } = core.options;
  switch (message.kind) {
    case "AppendEntries":
    case "Heartbeat":
      // Reply with this node's term. Otherwise a node that rejoins with a higher term could neither
      // follow the leader nor win an election against it (trap A5).
      if (checkQuorum || preVote) acknowledge(core, message.from, 0);
      return;
    case "RequestVote":
      // Without a response, a pre-candidate would stay in an old term forever (trap A4).
      if (message.preVote) rejectVote(core, message);
      return;
    case "RequestVoteResult":
      // A removed node may stay in an older term and reject every request. It may also be the only
      // node that knows about the configuration in which its vote is no longer needed (trap C5).
      learnCommit(core, message);
      return;
    default:
      return;
  }
}

/** Handles a message from the current term, or one that has no term. */
function dispatch(core: Core, message: Message): void {
  const { leadership } = core;
  switch (message.kind) {
    case "RequestVote":
      onRequestVote(core, message);
      return;
    case "RequestVoteResult":
      onRequestVoteResult(core, message);
      return;
    case "AppendEntries":
      acceptLeader(core, message);
      onAppendEntries(core, message);
      return;
    case "Heartbeat":
      acceptLeader(core, message);
      onHeartbeat(core, message);
      return;
    case "InstallSnapshot":
      acceptLeader(core, message);
      onInstallSnapshot(core, message);
      return;
    case "AppendEntriesResult":
      if (leadership !== null) onAppendEntriesResult(core, leadership, message);
      return;
    case "HeartbeatResult":
      if (leadership !== null) onHeartbeatResult(core, leadership, message);
      return;
    case "ReadIndex":
      // If the request is refused, the follower's read will expire.
      if (leadership !== null) requestRead(core, leadership, message);
      return;
    case "ReadIndexResult":
      onReadIndexResult(core, message);
      return;
    case "TimeoutNow":
      if (core.role === "follower") campaign(core, "transfer");
      return;
    default:
      unreachable(message);
  }
}

/** Follows the leader of the current term (§5.2). */
function acceptLeader(core: Core, message: AppendEntries | Heartbeat | InstallSnapshot): void {
  invariant(
    core.role !== "leader" && (core.leader === NO_NODE || core.leader === message.from),
    `two leaders in term ${core.currentTerm}: ${core.leader} and ${message.from}`,
  );
  if (core.role !== "follower") becomeFollower(core, core.currentTerm, message.from);
  core.followLeader(message.from);
  core.electionElapsed = 0;
}
