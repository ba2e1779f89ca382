/**
 * How a leader appends proposals and sends entries and heartbeats (§5.3; thesis §10.2.1). leader.ts
 * handles the responses.
 */

import { invariant } from "../std/invariant.ts";
import type { Core } from "./core.ts";
import type { ProposalResult } from "./effect.ts";
import { type EntryKind, NO_NODE } from "./entry.ts";
import type { Leadership } from "./leadership.ts";
import type { PendingAppend, Progress } from "./progress.ts";
import { payloadBytes } from "./raft-log.ts";
import { offerSnapshot } from "./snapshots.ts";

export function propose(
  core: Core,
  kind: EntryKind,
  payloads: readonly Uint8Array[],
): ProposalResult {
  const { leadership, log, currentTerm } = core;
  if (leadership === null) return { kind: "refused", reason: "notLeader" };
  if (leadership.transferee !== NO_NODE) return { kind: "refused", reason: "transferring" };
  invariant(payloads.length > 0, "a proposal holds at least one payload");
  const { uncommitted } = leadership;
  let bytes = 0;
  for (const payload of payloads) bytes += payload.length;
  // If nothing is uncommitted, accept the proposal regardless of its size.
  const isTooMuch = uncommitted.total + bytes > core.options.maxUncommittedBytes;
  if (uncommitted.total > 0 && bytes > 0 && isTooMuch) {
    return { kind: "refused", reason: "tooMuchUncommitted" };
  }
  const first = log.lastIndex + 1;
  let index = first;
  for (const payload of payloads) {
    log.append({ index, term: currentTerm, kind, payload });
    uncommitted.add(index, payload.length);
    index++;
  }
  requestAppends(leadership, "ifEntries");
  return {
    kind: "accepted",
    first: { index: first, term: currentTerm },
    last: { index: index - 1, term: currentTerm },
  };
}

export function requestAppends(leadership: Leadership, append: PendingAppend): void {
  for (const peer of leadership.peers) peer.requestAppend(append);
}

/** Returns the kind of append that a follower needs after the commit index has changed. */
export function commitAppend({ options }: Core, peer: Progress): PendingAppend {
  return options.delayCommitBroadcast === true && !peer.awaitsCommit ? "commit" : "always";
}

/** Sends the commit index to followers that have not received it with an entry. */
export function broadcastCommit(core: Core, leadership: Leadership): void {
  for (const peer of leadership.peers) {
    if (peer.pendingAppend !== "commit") continue;
    peer.pendingAppend = peer.canBumpCommit(core.commitIndex) ? "always" : "ifEntries";
  }
}

export function needsCommitBroadcast({ id }: Core, { peers }: Leadership): boolean {
  return peers.some((peer) => peer.pendingAppend === "commit" && peer.id !== id);
}

/** Sends all pending appends, and one round of heartbeats for all new reads. */
export function flush(core: Core, leadership: Leadership): void {
  for (const peer of leadership.peers) {
    const { pendingAppend } = peer;
    peer.pendingAppend = "none";
    if (pendingAppend === "none" || peer.id === core.id) continue;
    if (!sendAppend(core, peer, pendingAppend)) {
      if (pendingAppend === "commit") peer.pendingAppend = pendingAppend;
      continue;
    }
    // Keep sending until the whole log has been sent or the window is full.
    let more = core.options.maxInflightMessages;
    while (more > 0 && sendAppend(core, peer, "ifEntries")) more--;
  }
  if (leadership.reads.needsRound) broadcastHeartbeat(core, leadership);
}

/** @returns true if a message was sent */
function sendAppend(core: Core, peer: Progress, append: PendingAppend): boolean {
  if (peer.isPaused) return false;
  const { log, options } = core;
  const prevLogIndex = peer.nextIndex - 1;
  if (prevLogIndex < log.firstIndex - 1) return offerSnapshot(core, peer);
  // If the window is full, send an empty append to detect lost messages (trap D7).
  const isFull = peer.state === "replicate" && peer.isWindowFull;
  const entries = isFull ? [] : log.slice(peer.nextIndex, log.lastIndex, options.maxMessageBytes);
  if (entries.length === 0 && append !== "always") return false;
  core.send.push({
    kind: "AppendEntries",
    from: core.id,
    to: peer.id,
    term: core.currentTerm,
    prevLogIndex,
    prevLogTerm: log.term(prevLogIndex),
    entries,
    leaderCommit: core.commitIndex,
  });
  peer.sentEntries(entries.length, payloadBytes(entries));
  peer.sentCommit(core.commitIndex);
  return true;
}

export function broadcastHeartbeat(core: Core, leadership: Leadership): void {
  const readPosition = leadership.reads.announce();
  for (const peer of leadership.peers) {
    if (peer.id === core.id) continue;
    // Never send a commit index beyond what the follower is known to have (trap D4).
    const leaderCommit = Math.min(peer.matchIndex, core.commitIndex);
    core.send.push({
      kind: "Heartbeat",
      from: core.id,
      to: peer.id,
      term: core.currentTerm,
      leaderCommit,
      readPosition,
    });
    peer.sentCommit(leaderCommit);
  }
}
