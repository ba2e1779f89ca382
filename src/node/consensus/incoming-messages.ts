/**
 * Inspects peer messages before Raft receives them, to track lag, disk space and clocks and to
 * detect unusable entries.
 */

import type { NodeId } from "../../raft/entry.ts";
import { upgradeAdvice } from "../../std/upgrade-advice.ts";
import type { NodeParts } from "../config.ts";
import type { DiskSpace } from "../disk-space.ts";
import type { PeerDirectory } from "../membership/peer-directory.ts";
import type { RollbackDetection } from "../membership/rollback-detection.ts";
import type { TransportHandlersParts } from "../membership/transport-handlers.ts";
import type { ReplicaLag } from "../node-status.ts";
import type { LogClock } from "../time/log-clock.ts";
import type { WriterDriver } from "../writer-driver/writer-driver.ts";
import { conflictIndex, conflictReason } from "./history-conflict.ts";
import type { RaftLoop } from "./raft-loop.ts";

export interface IncomingMessagesParts {
  readonly raft: Pick<RaftLoop, "isStarted" | "status">;
  readonly peers: Pick<PeerDirectory, "isMember" | "reportedImages">;
  readonly rollbacks: Pick<RollbackDetection, "received">;
  readonly disk: Pick<DiskSpace, "peerReported">;
  readonly clock: Pick<LogClock, "peerReported">;
  readonly lag: Pick<ReplicaLag, "received">;
  readonly driver: Pick<WriterDriver, "applied" | "applicableIndex">;
  hasLeftRaft(): boolean;
  withdraw(reason: string): void;
}

export function incomingMessages(
  { environment, log }: Pick<NodeParts, "environment" | "log">,
  parts: IncomingMessagesParts,
): TransportHandlersParts["received"] {
  const { raft, peers, rollbacks, disk, clock, lag, driver } = parts;
  return (from: NodeId, messages, facts) => {
    const nowMs = environment.monotonicMs();
    if (parts.hasLeftRaft()) {
      if (peers.isMember(from)) for (const one of messages) rollbacks.received(one, nowMs);
      return;
    }
    disk.peerReported(from, facts);
    peers.reportedImages(from, facts.heldImages);
    clock.peerReported(from, facts.clockMs, nowMs);
    const committed = raft.isStarted ? driver.applicableIndex : 0;
    for (const one of messages) {
      const conflict = conflictIndex(one, log, committed);
      if (conflict > 0) return parts.withdraw(conflictReason(from, conflict));
      // A deposed leader's entry may never be committed, and Raft ignores its messages.
      if ("hasUnknownEntry" in one && one.term >= raft.status().currentTerm)
        return parts.withdraw(`cannot store a log entry: ${upgradeAdvice("an unknown kind")}`);
      lag.received(one, driver.applied, nowMs);
    }
  };
}
