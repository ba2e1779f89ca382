/**
 * Notices that a node of another cluster runs at the address of a member.
 * If `balsa recover` made that cluster from this one, this node stops serving: its writes would be lost.
 */

import { isSuccessor } from "../../model/cluster-id.ts";
import { type Problem, problem } from "../../model/problems.ts";
import type { PeerHello } from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";

export interface OtherClustersParts {
  readonly id: NodeId;
  /** Returns null until this node's cluster is formed. */
  clusterId(): string | null;
  isMember(id: NodeId): boolean;
  /** False before Raft has started: until then `isMember` names the founders, which may have been removed. */
  knowsMembers(): boolean;
  /** Called when `unavailableReason` has changed. */
  changed(): void;
}

export class OtherClusters {
  readonly #parts: OtherClustersParts;
  /** The last hello of each. A successor stays after it disconnects, because it may still take writes. */
  readonly #foreign = new Map<NodeId, PeerHello>();
  /** Null unless this cluster has a successor. */
  unavailableReason: string | null = null;

  constructor(parts: OtherClustersParts) {
    this.#parts = parts;
  }

  /** Only for connections that this node has opened: a copy of a node on another machine must not stop the cluster. */
  reached(peer: PeerHello): void {
    const own = this.#parts.clusterId();
    if (own === null || peer.phase !== "formed" || peer.clusterId === own) {
      this.#foreign.delete(peer.id);
    } else this.#foreign.set(peer.id, peer);
    this.sweep();
  }

  /** Called when Raft starts, and regularly: only current members count. */
  sweep(): void {
    const { knowsMembers, isMember } = this.#parts;
    if (!knowsMembers()) return;
    for (const id of this.#foreign.keys()) if (!isMember(id)) this.#foreign.delete(id);
    const successor = [...this.#foreign.values()].find((one) => this.#isSuccessor(one));
    const reason =
      successor === undefined
        ? null
        : `WRONG_CLUSTER: balsa recover has replaced this cluster by the one of node ${successor.id} at ` +
          `${successor.address}. Stop this node, and restart its clients`;
    if (reason === this.unavailableReason) return;
    this.unavailableReason = reason;
    this.#parts.changed();
  }

  gone(peer: NodeId): void {
    if (!this.#isSuccessor(this.#foreign.get(peer))) this.#foreign.delete(peer);
  }

  #isSuccessor(peer: PeerHello | undefined): boolean {
    const own = this.#parts.clusterId();
    return peer !== undefined && own !== null && isSuccessor(peer.clusterId, own);
  }

  problems(): Problem[] {
    const { id, isMember } = this.#parts;
    const members = [...this.#foreign.values()].filter((peer) => isMember(peer.id));
    return members.map((peer) => {
      const message = `node ${id} finds node ${peer.id} at ${peer.address} in another cluster, ${peer.clusterId}`;
      const fix = "stop the nodes of the cluster that you do not want, and empty their directories";
      return problem("TWO_CLUSTERS", message, fix);
    });
  }
}
