/** Leadership transfer (thesis §3.10). Proposals are refused during a transfer (trap D12). */

import type { Core } from "./core.ts";
import type { NodeId } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import type { Leadership } from "./leadership.ts";
import type { Progress } from "./progress.ts";
import { isVoter } from "./quorum.ts";
import { flush } from "./replication.ts";
import { becomeFollower } from "./roles.ts";

/**
 * Starts a transfer, replacing any earlier transfer to another node. The transfer is aborted after
 * one election timeout.
 */
export function startTransfer(core: Core, leadership: Leadership, to: NodeId): void {
  const peer = leadership.progressOf(to);
  if (peer === undefined || !isVoter(core.configuration, to)) return;
  if (leadership.transferee === to) return;
  abortTransfer(leadership);
  if (to === core.id) return;
  leadership.transferee = to;
  core.electionElapsed = 0;
  if (peer.matchIndex === core.log.lastIndex) sendTimeoutNow(core, to);
  else peer.pendingAppend = "always";
}

export function abortTransfer(leadership: Leadership): void {
  leadership.transferee = NO_NODE;
}

/** Tells the target to take over once its log has caught up. */
export function continueTransfer(core: Core, leadership: Leadership, peer: Progress): void {
  if (leadership.transferee !== peer.id || peer.matchIndex !== core.log.lastIndex) return;
  sendTimeoutNow(core, peer.id);
}

function sendTimeoutNow(core: Core, to: NodeId): void {
  core.send.push({ kind: "TimeoutNow", from: core.id, to, term: core.currentTerm });
}

/**
 * Steps down to follower, after sending the commit index and asking the voter with the longest log
 * to take over.
 */
export function stepDown(core: Core, leadership: Leadership): void {
  flush(core, leadership);
  let best = null;
  for (const peer of leadership.peers) {
    if (peer.id === core.id || !isVoter(core.configuration, peer.id) || !peer.isReachable) continue;
    if (best === null || peer.matchIndex > best.matchIndex) best = peer;
  }
  if (best !== null) sendTimeoutNow(core, best.id);
  becomeFollower(core, core.currentTerm, NO_NODE);
}
