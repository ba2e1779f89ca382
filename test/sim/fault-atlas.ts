/**
 * Limits permanent damage to what the cluster can survive.
 *
 * A disk with lost data counts as damaged until the cluster has readmitted its node, or the node
 * has started with an intact log. Damage to half or more of the voters of any possible
 * configuration is not allowed.
 */

import type { Configuration, NodeId } from "../../src/raft/entry.ts";

export class FaultAtlas {
  readonly #lost = new Set<NodeId>();
  readonly #suspect = new Set<NodeId>();
  /** Nodes whose database was modified externally. */
  readonly #changedData = new Set<NodeId>();

  /** Returns whether the node has lost its log and has not been readmitted yet. */
  isLost(id: NodeId): boolean {
    return this.#lost.has(id);
  }

  /** Returns whether the node's disk was corrupted, which the node may not have noticed. */
  isSuspect(id: NodeId): boolean {
    return this.#suspect.has(id);
  }

  isDataChanged(id: NodeId): boolean {
    return this.#changedData.has(id);
  }

  isWhole(id: NodeId): boolean {
    return !this.#lost.has(id) && !this.#suspect.has(id) && !this.#changedData.has(id);
  }

  /**
   * Returns whether this node may be damaged as well. `configurations` holds the current and all
   * pending configurations.
   */
  allows(id: NodeId, configurations: readonly Configuration[]): boolean {
    return this.#bears([...this.#broken, id], configurations);
  }

  /** Returns whether these configurations can survive the current damage. */
  bears(configurations: readonly Configuration[]): boolean {
    return this.#bears(this.#broken, configurations);
  }

  get #broken(): NodeId[] {
    return [...this.#lost, ...this.#suspect, ...this.#changedData];
  }

  #bears(ids: readonly NodeId[], configurations: readonly Configuration[]): boolean {
    const broken = new Set(ids);
    const bears = (voters: readonly NodeId[]): boolean => {
      const count = voters.filter((voter) => broken.has(voter)).length;
      return count === 0 || count * 2 < voters.length;
    };
    return configurations.every(({ voters, outgoing }) => bears(voters) && bears(outgoing));
  }

  dataChanged(id: NodeId): void {
    this.#changedData.add(id);
  }

  /** Records that the node's database was replaced, or that the external modification was lost. */
  healed(id: NodeId): void {
    this.#changedData.delete(id);
  }

  suspect(id: NodeId): void {
    this.#suspect.add(id);
  }

  /** Records that the node has started with its old log intact. */
  foundWhole(id: NodeId): void {
    this.#suspect.delete(id);
  }

  lost(id: NodeId): void {
    this.#suspect.delete(id);
    this.#lost.add(id);
  }

  /**
   * Records that the configuration has the node's current incarnation, or no longer contains the
   * node.
   */
  takenIn(id: NodeId): void {
    this.#lost.delete(id);
  }
}
