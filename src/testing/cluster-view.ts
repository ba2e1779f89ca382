/**
 * The conditions that a test cluster waits for. They ignore nodes that the test has stopped, paused
 * or partitioned.
 */

import { isMissingImage } from "../client/admin/health.ts";
import type { ClusterStatus, NodeStatus } from "../client/index.ts";
import type { NodeProcess } from "../server/node-process.ts";
import type { Network } from "./network.ts";
import { hasFailed, isUp } from "./test-node.ts";

export class ClusterView {
  readonly status: ClusterStatus;
  /**
   * The leader, or null. A node that has been removed or cut off from the majority but has not
   * noticed yet does not count.
   */
  readonly leader: NodeStatus | null = null;
  /** The members that are not cut off from the leader. */
  readonly #members: readonly NodeProcess[] = [];

  constructor(status: ClusterStatus, nodes: readonly NodeProcess[], network: Network | null) {
    this.status = status;
    const leader = leaderOf(status);
    if (leader === null) return;
    const isVoter = ({ role }: { readonly role: string }) => role !== "learner";
    const reached = leader.members.filter(({ id }) => network?.connects(leader.id, id) ?? true);
    const ids = reached.map(({ id }) => id);
    const hasMajority = reached.filter(isVoter).length * 2 > leader.members.filter(isVoter).length;
    if (!hasMajority || !ids.includes(leader.id)) return;
    this.leader = leader;
    this.#members = nodes.filter(({ id }) => ids.includes(id));
  }

  /** The leader, if all running members are following it. */
  get followedLeader(): NodeStatus | null {
    const follows = (node: NodeProcess) => this.#statusOf(node)?.leader === this.leader?.id;
    return this.#members.filter(isUp).every(follows) ? this.leader : null;
  }

  /** The leader, if all running members are following it and it reports them as connected. */
  get connectedLeader(): NodeStatus | null {
    const leader = this.followedLeader;
    const isConnected = ({ id }: NodeProcess) => {
      return leader?.members.some((member) => member.id === id && member.connected);
    };
    return this.#members.filter(isUp).every(isConnected) ? leader : null;
  }

  /** Whether a node is fetching a database that was copied without it. */
  get isFetchingImage(): boolean {
    return this.status.problems.some(isMissingImage);
  }

  /** Whether the members have applied the whole log. A crashed member never counts as caught up. */
  get isCaughtUp(): boolean {
    const states = this.#members.flatMap((node) => {
      const state = this.#statusOf(node);
      return state !== null || isUp(node) || hasFailed(node) ? [state] : [];
    });
    const newest = Math.max(...states.map((state) => state?.lastIndex ?? 0));
    const hasAll = states.every((state) => state?.appliedIndex === newest && !state.longWrite);
    return this.leader !== null && hasAll && !this.isFetchingImage;
  }

  /** Returns the node's status, or null if it did not respond. */
  #statusOf({ endpoint }: NodeProcess): NodeStatus | null {
    return this.status.nodes.find((node) => node.endpoint === endpoint)?.status ?? null;
  }
}

/**
 * Returns the node with the highest term among those that report being the leader. Returns null if
 * there is none.
 *
 * @example
 * const term = leaderOf(await cluster.status())?.term;
 */
export function leaderOf(status: ClusterStatus): NodeStatus | null {
  let leader: NodeStatus | null = null;
  for (const { status: node } of status.nodes) {
    if (node?.role === "leader" && node.term > (leader?.term ?? 0)) leader = node;
  }
  return leader;
}
