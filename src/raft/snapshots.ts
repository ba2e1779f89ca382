/**
 * Offers and installs snapshots (§7). The node fetches the data outside the core. Until the
 * snapshot has been received and verified, the core keeps its log, and continues to vote and follow
 * the leader.
 */

import type { Core } from "./core.ts";
import type { SnapshotMark } from "./effect.ts";
import type { LogIndex, NodeId } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import { acknowledge } from "./follower.ts";
import type { Leadership } from "./leadership.ts";
import type { InstallSnapshot } from "./message.ts";
import type { Progress } from "./progress.ts";

/** @returns true if a snapshot was offered */
export function offerSnapshot(core: Core, peer: Progress): boolean {
  // An unreachable peer would stay in the snapshot state and receive no entries later (trap E4).
  if (!peer.isActive) return false;
  // Offer the oldest index from which the log can continue. The leader's database may never reach a
  // later index, because it stores only committed entries, and committing may require this peer.
  const index = core.log.firstIndex - 1;
  if (peer.matchIndex >= index) return false;
  core.send.push({
    kind: "InstallSnapshot",
    from: core.id,
    to: peer.id,
    term: core.currentTerm,
    lastIncludedIndex: index,
    lastIncludedTerm: core.log.term(index),
  });
  peer.becomeSnapshot(index);
  return true;
}

/** Resends snapshot offers to active peers, because an offer or its response may have been lost. */
export function repeatOffers(core: Core, leadership: Leadership): void {
  for (const peer of leadership.peers) {
    if (peer.state === "snapshot" && peer.isActive) offerSnapshot(core, peer);
  }
}

export function onInstallSnapshot(core: Core, message: InstallSnapshot): void {
  const { lastIncludedIndex, lastIncludedTerm, from } = message;
  if (needsSnapshot(core, lastIncludedIndex, lastIncludedTerm)) {
    core.fetchSnapshot = { from, index: lastIncludedIndex, term: lastIncludedTerm };
  } else {
    // The leader is waiting for a response either way (trap E2).
    acknowledge(core, from, core.commitIndex);
  }
}

/**
 * Whether a snapshot is needed. If the log already has the snapshot's last entry, commits that
 * entry instead (trap E1).
 */
function needsSnapshot(core: Core, index: LogIndex, term: number): boolean {
  if (index <= core.commitIndex) return false;
  if (!core.log.matches(index, term)) return true;
  core.commitTo(index);
  return false;
}

/** Replaces the log with a fetched snapshot, unless the log has caught up in the meantime. */
export function onSnapshotReady(core: Core, mark: SnapshotMark): void {
  if (core.role !== "follower") return;
  if (needsSnapshot(core, mark.index, mark.term)) {
    core.log.restore(mark);
    core.restore(mark);
  }
  if (core.leader !== NO_NODE) acknowledge(core, core.leader, core.commitIndex);
}

/**
 * Handles the end of a peer's snapshot transfer, successful or not, by probing the peer after its
 * next response.
 */
export function onSnapshotEnded(
  leadership: Leadership,
  { peer: id, outcome }: { readonly peer: NodeId; readonly outcome: "taken" | "failed" },
): void {
  const peer = leadership.progressOf(id);
  if (peer?.state !== "snapshot") return;
  if (outcome === "failed") peer.pendingSnapshot = 0;
  peer.becomeProbe();
  peer.pause();
}
