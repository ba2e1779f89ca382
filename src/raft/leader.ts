/**
 * How a leader handles responses: it commits entries, checks its quorum and confirms reads (§5.3,
 * §5.4.2; thesis §6).
 */

import { unreachable } from "../std/invariant.ts";
import type { Core } from "./core.ts";
import { NO_NODE } from "./entry.ts";
import type { Leadership } from "./leadership.ts";
import type { AppendEntriesResult, HeartbeatResult } from "./message.ts";
import { isSingleton, quorumTally, quorumValue } from "./quorum.ts";
import type { IndexedRead, ReadRequest } from "./read-index.ts";
import { completeChange, onConfigurationChanged } from "./reconfiguration.ts";
import { commitAppend } from "./replication.ts";
import { becomeFollower } from "./roles.ts";
import { continueTransfer } from "./transfer.ts";

export function onAppendEntriesResult(
  core: Core,
  leadership: Leadership,
  message: AppendEntriesResult,
): void {
  const peer = leadership.progressOf(message.from);
  if (peer === undefined) return;
  peer.isActive = true;
  peer.awaitsCommit = message.awaitsCommit === true;
  if (message.rejected) {
    const { hintIndex, hintTerm } = message;
    // The leader's own log may show that the two logs can only agree at an even earlier entry (trap
    // D5).
    const hint = hintTerm > 0 ? core.log.findConflictByTerm(hintIndex, hintTerm).index : hintIndex;
    if (!peer.retreat(message.index, hint)) return;
    if (peer.state === "replicate") peer.becomeProbe();
    peer.pendingAppend = "always";
    return;
  }
  if (message.index > core.log.lastIndex) return;
  const hasAdvanced = peer.advance(message.index);
  if (peer.isLearner) {
    peer.measureRound(core.ticks, core.log.lastIndex, core.options.electionTicks);
  }
  if (!hasAdvanced && !(peer.state === "probe" && peer.matchIndex === message.index)) return;
  switch (peer.state) {
    case "probe":
      peer.becomeReplicate();
      break;
    case "snapshot":
      // Accept any response from which this log can continue, even if its index is lower than the
      // offered snapshot's (trap E3).
      if (peer.matchIndex + 1 >= core.log.firstIndex) {
        peer.becomeProbe();
        peer.becomeReplicate();
      }
      break;
    case "replicate":
      peer.inflights.releaseThrough(message.index);
      break;
    default:
      unreachable(peer.state);
  }
  const hasCommitted = advanceCommit(core, leadership);
  if (!hasCommitted && peer.canBumpCommit(core.commitIndex))
    peer.requestAppend(commitAppend(core, peer));
  peer.requestAppend("ifEntries");
  if (leadership.transferee === peer.id) continueTransfer(core, leadership, peer);
  if (hasCommitted) completeChange(core, leadership);
}

/** The leader's own entries count once they are durable, like a follower's (thesis §10.2.1). */
export function onOwnEntriesStored(core: Core, leadership: Leadership): void {
  const own = leadership.progressOf(core.id);
  if (own?.advance(core.log.stableIndex) !== true) return;
  if (advanceCommit(core, leadership)) completeChange(core, leadership);
}

/**
 * Commits the entries that a quorum has stored. Only entries from the current term are committed by
 * counting replicas; earlier entries are committed along with them (§5.4.2).
 *
 * @returns true if the commit index has changed
 */
export function advanceCommit(core: Core, leadership: Leadership): boolean {
  const index = quorumValue(core.configuration, (id) => leadership.progressOf(id)?.matchIndex ?? 0);
  if (index <= core.commitIndex || !core.log.matches(index, core.currentTerm)) return false;
  const hasChanged = core.commitTo(index);
  leadership.uncommitted.releaseThrough(index);
  for (const read of leadership.reads.takeUncommitted()) answerRead(core, leadership, read);
  for (const read of leadership.reads.takeDeferred()) admitRead(core, leadership, read);
  for (const peer of leadership.peers) peer.requestAppend(commitAppend(core, peer));
  if (hasChanged) {
    onConfigurationChanged(core, leadership);
    // A quorum of the new configuration may have stored more entries.
    advanceCommit(core, leadership);
  }
  return true;
}

export function onHeartbeatResult(
  core: Core,
  leadership: Leadership,
  message: HeartbeatResult,
): void {
  const peer = leadership.progressOf(message.from);
  if (peer === undefined) return;
  peer.isActive = true;
  if (message.isReceiving === true) peer.receivingAtTick = core.ticks;
  // An append that is still arriving, or has only just arrived, is not lost. Another copy would
  // only occupy the link.
  if (core.ticks - peer.receivingAtTick >= core.options.electionTicks) {
    peer.resume();
    if (peer.matchIndex < core.log.lastIndex || peer.state === "probe")
      peer.pendingAppend = "always";
  }
  const { reads } = leadership;
  if (message.readPosition <= peer.readAck || message.readPosition > reads.announced) return;
  peer.readAck = message.readPosition;
  const confirmed = quorumValue(core.configuration, (id) =>
    id === core.id ? reads.announced : (leadership.progressOf(id)?.readAck ?? 0),
  );
  for (const read of reads.confirm(Math.min(confirmed, reads.announced))) {
    answerRead(core, leadership, read);
  }
}

/** Starts a linearizable read (thesis §6.4). Refuses only if too many reads are pending. */
export function requestRead(
  core: Core,
  leadership: Leadership,
  read: ReadRequest,
): "accepted" | "refused" {
  if (leadership.reads.isFull) return "refused";
  // Until an entry from this term is committed, this leader's commit index may lag behind its
  // predecessor's (trap B1).
  if (core.commitIndex < leadership.noop.index) leadership.reads.defer(read);
  else admitRead(core, leadership, read);
  return "accepted";
}

function admitRead(core: Core, leadership: Leadership, { from, context }: ReadRequest): void {
  const read = { from, context, index: Math.max(core.commitIndex, leadership.reads.revealed) };
  if (isSingleton(core.configuration, core.id)) answerRead(core, leadership, read);
  else leadership.reads.register(read);
}

function answerRead(core: Core, leadership: Leadership, read: IndexedRead): void {
  const { from, context, index } = read;
  // If the entry were lost with this leader, the read could wait for its index forever.
  if (index > core.commitIndex) return leadership.reads.awaitCommit(read);
  if (from === core.id) {
    core.readStates.push({ context, index });
    return;
  }
  core.send.push({ kind: "ReadIndexResult", from: core.id, to: from, term: 0, context, index });
}

/**
 * Steps down if a quorum is no longer active, so that clients do not keep waiting for a leader that
 * cannot commit (trap A8).
 */
export function checkQuorum(core: Core, leadership: Leadership): void {
  const active = new Map(leadership.peers.map((peer) => [peer.id, peer.isActive]));
  if (quorumTally(core.configuration, active) !== "won") {
    becomeFollower(core, core.currentTerm, NO_NODE);
    return;
  }
  for (const peer of leadership.peers) {
    if (!peer.isActive) peer.isCaughtUp = false;
    if (peer.id !== core.id) peer.beginInterval();
  }
}
