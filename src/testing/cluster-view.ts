/** The conditions that a test cluster waits for. They leave out the nodes that the test has stopped, paused or cut off. */

import type { ClusterStatus, NodeStatus } from "../client/index.ts";
import type { NodeProcess } from "../server/node-process.ts";
import type { Network } from "./network.ts";
import { hasFailed, isUp } from "./test-node.ts";

export class ClusterView {
  readonly status: ClusterStatus;
  /** Null also for one that was just removed, or cut off from the majority, and has not noticed yet. */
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

  /** The leader, if all running members follow it. */
  get followedLeader(): NodeStatus | null {
    const follows = (node: NodeProcess) => this.#statusOf(node)?.leader === this.leader?.id;
    return this.#members.filter(isUp).every(follows) ? this.leader : null;
  }

  /** The same, if the leader also counts them as connected. */
  get connectedLeader(): NodeStatus | null {
    const leader = this.followedLeader;
    const isConnected = ({ id }: NodeProcess) => {
      return leader?.members.some((member) => member.id === id && member.connected);
    };
    return this.#members.filter(isUp).every(isConnected) ? leader : null;
  }

  /** Whether the members have applied the whole log. One that has crashed never has. */
  get isCaughtUp(): boolean {
    const states = this.#members.flatMap((node) => {
      const state = this.#statusOf(node);
      return state !== null || isUp(node) || hasFailed(node) ? [state] : [];
    });
    const newest = Math.max(...states.map((state) => state?.lastIndex ?? 0));
    return this.leader !== null && states.every((state) => state?.appliedIndex === newest);
  }

  /** Null: it did not answer. */
  #statusOf({ endpoint }: NodeProcess): NodeStatus | null {
    return this.status.nodes.find((node) => node.endpoint === endpoint)?.status ?? null;
  }
}

/** Returns the node that reports itself as the leader, with the highest term. */
export function leaderOf(status: ClusterStatus): NodeStatus | null {
  let leader: NodeStatus | null = null;
  for (const { status: node } of status.nodes) {
    if (node?.role === "leader" && node.term > (leader?.term ?? 0)) leader = node;
  }
  return leader;
}
