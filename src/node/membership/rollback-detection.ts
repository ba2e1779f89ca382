/**
 * Detects a node that runs on an older copy of its directory, such as a restored VM snapshot (docs/decisions/membership.md).
 * Each frame states how many writes the sender's log has made durable, and each hello repeats the highest known numbers.
 * A crash loses no durable write, so a node with a lower number than a peer knows is a copy.
 */

import type { Log } from "../../ports/log.ts";
import type { PeerHello } from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";
import { memberIds } from "../../raft/quorum.ts";
import type { KnownLog, KnownLogs } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

export interface RollbackDetectionParts {
  readonly log: Pick<Log, "identity" | "writes" | "distrust">;
  readonly raft: Pick<RaftLoop, "status" | "stop">;
}

export class RollbackDetection {
  readonly #parts: RollbackDetectionParts;
  readonly #known = new Map<NodeId, KnownLog>();

  constructor(parts: RollbackDetectionParts) {
    this.#parts = parts;
  }

  /** For this node's hello. */
  known(): KnownLogs {
    const { identity, writes } = this.#parts.log;
    const others = this.#members().flatMap((id) => this.#known.get(id) ?? []);
    return {
      logs: [{ id: identity.nodeId, incarnation: identity.incarnation, writes }, ...others],
    };
  }

  /** A peer has stated the number of its own writes. */
  peerReported(id: NodeId, incarnation: string, writes: number): void {
    const known = this.#known.get(id);
    if (known?.incarnation === incarnation && known.writes >= writes) return;
    this.#known.set(id, { id, incarnation, writes });
  }

  hello(peer: PeerHello): void {
    const { log, raft } = this.#parts;
    const own = log.identity;
    if (peer.clusterId !== own.clusterId) return;
    for (const { id, incarnation, writes } of peer.known?.logs ?? []) {
      if (id !== own.nodeId) {
        // The numbers of third nodes are adopted too, so that they survive a rolling restart.
        const isCurrent = (this.#known.get(id)?.incarnation ?? incarnation) === incarnation;
        const isAdopted = id === peer.id || (isCurrent && this.#members().includes(id));
        if (isAdopted) this.peerReported(id, incarnation, writes);
      } else if (incarnation === own.incarnation && writes > log.writes) {
        // The log reports its failure only in the next turn, and no further Raft message may leave.
        raft.stop();
        return log.distrust(
          `the directory of node ${id} is an older copy: its log has ${log.writes} writes, but node ${peer.id} knows of ` +
            `${writes}. Start the node again: it sets this log aside, and the leader readmits it`,
        );
      }
    }
  }

  #members(): readonly NodeId[] {
    return memberIds(this.#parts.raft.status().configuration);
  }
}
