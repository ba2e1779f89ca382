/**
 * Detects when a node from another cluster is running at a member's address.
 * If `balsa recover` created the other cluster to replace this one, this node stops serving,
 * because its writes would be lost.
 */

import { isSuccessor } from "../../model/cluster-id.ts";
import { oldNodeProblem, type Problem, problem } from "../../model/problems.ts";
import type { PeerHello } from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";

export interface OtherClustersParts {
  readonly id: NodeId;
  /** Returns null until this node's cluster has been formed. */
  clusterId(): string | null;
  isMember(id: NodeId): boolean;
  /**
   * Returns false until Raft has started. Until then, `isMember` is based on the founding members
   * and may be out of date.
   */
  knowsMembers(): boolean;
  /** Called when `unavailableReason` has changed. */
  changed(): void;
}

export class OtherClusters {
  readonly #parts: OtherClustersParts;
  /**
   * The last hello from each node of another cluster. Nodes of a successor cluster are kept even
   * after they disconnect.
   */
  readonly #foreign = new Map<NodeId, PeerHello>();
  /** The addresses of the connected nodes whose cluster has been replaced by this one. */
  readonly #old = new Map<NodeId, string>();
  /** Why this node is not serving, or null if this cluster has not been replaced. */
  unavailableReason: string | null = null;

  constructor(parts: OtherClustersParts) {
    this.#parts = parts;
  }

  /** Called for every connection. Old nodes dial this one, although they are no longer members. */
  hello(peer: PeerHello, isOutgoing: boolean): void {
    const { id, clusterId, address } = peer;
    const own = this.#parts.clusterId();
    if (own !== null && isSuccessor(own, clusterId ?? own)) this.#old.set(id, address);
    else this.#old.delete(id);
    if (isOutgoing) this.reached(peer);
  }

  /**
   * Called only for outgoing connections, so that a copy of a node on another machine cannot stop
   * the cluster.
   */
  reached(peer: PeerHello): void {
    const own = this.#parts.clusterId();
    if (own === null || peer.phase !== "formed" || peer.clusterId === own) {
      this.#foreign.delete(peer.id);
    } else this.#foreign.set(peer.id, peer);
    this.sweep();
  }

  /**
   * Discards the entries for non-members and checks for a successor cluster. Called when Raft
   * starts, and then periodically.
   */
  sweep(): void {
    const { knowsMembers, isMember } = this.#parts;
    if (!knowsMembers()) return;
    for (const id of this.#foreign.keys()) if (!isMember(id)) this.#foreign.delete(id);
    const successor = [...this.#foreign.values()].find((one) => this.#isSuccessor(one));
    const reason =
      successor === undefined
        ? null
        : `WRONG_CLUSTER: balsa recover has replaced this cluster with a new one that includes node ${successor.id} at ` +
          `${successor.address}. Stop this node, and restart its clients`;
    if (reason === this.unavailableReason) return;
    this.unavailableReason = reason;
    this.#parts.changed();
  }

  gone(peer: NodeId): void {
    this.#old.delete(peer);
    if (!this.#isSuccessor(this.#foreign.get(peer))) this.#foreign.delete(peer);
  }

  #isSuccessor(peer: PeerHello | undefined): boolean {
    const own = this.#parts.clusterId();
    const other = peer?.clusterId ?? null;
    return other !== null && own !== null && isSuccessor(other, own);
  }

  problems(): Problem[] {
    const { id, isMember } = this.#parts;
    const members = [...this.#foreign.values()].filter((peer) => isMember(peer.id));
    const foreign = members.map((peer) => {
      const message = `node ${id} found that node ${peer.id} at ${peer.address} belongs to another cluster, ${peer.clusterId}`;
      const fix = "stop the nodes of the cluster that you do not want, and empty their directories";
      return problem("TWO_CLUSTERS", message, fix);
    });
    return [...foreign, ...[...this.#old.values()].map(oldNodeProblem)];
  }
}
