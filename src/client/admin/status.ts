/** The status of individual nodes and of the whole cluster. */

import { isSuccessor } from "../../model/cluster-id.ts";
import { BalsaError } from "../../model/errors.ts";
import { oldNodeProblem } from "../../model/problems.ts";
import type { StatusResponse } from "../../wire/generated/messages.ts";
import { type Health, healthOf } from "./health.ts";

/**
 * One node's view of itself and of the cluster. `role` is `leader`, `follower`, `candidate`,
 * `forming`, `blank` or `halted`; `leader` is 0 if unknown; `unavailableReason` is absent if the
 * node is serving.
 */
export type NodeStatus = StatusResponse;

/** An endpoint's status, or the error that explains why it did not respond. */
export type EndpointStatus = {
  readonly endpoint: string;
  /**
   * The load balancer through which the node was queried. Absent if it was queried directly at
   * `endpoint`.
   */
  readonly via?: string;
} & (
  | { readonly status: NodeStatus; readonly error: null }
  | { readonly status: null; readonly error: BalsaError }
);

/** `problems` and `canLose` cover all members, unless the client has `discover: false`. */
export interface ClusterStatus extends Health {
  /** The node with the highest term among those that report being the leader, if any. */
  readonly leader: { readonly id: number; readonly address: string } | null;
  /**
   * The endpoints in the order given to `connect`, then discovered nodes. Each node is listed once.
   */
  readonly nodes: readonly EndpointStatus[];
}

export interface SeenCluster {
  readonly id: string;
  /** The address of one of the cluster's nodes. */
  readonly address: string;
}

export function twoClusters(one: SeenCluster, other: SeenCluster): BalsaError {
  const message =
    `the endpoints belong to two clusters: ${one.address} to ${one.id}, and ${other.address} to ${other.id}; ` +
    "use the endpoints of one cluster only";
  return new BalsaError("WRONG_CLUSTER", message, { facts: { endpoint: other.address } });
}

/**
 * Filters out discovered nodes of other clusters, because a former member's address may have been
 * reassigned.
 *
 * @throws BalsaError WRONG_CLUSTER if the endpoints belong to two clusters
 */
export function ofOneCluster(
  nodes: readonly EndpointStatus[],
  endpoints: readonly string[],
): readonly EndpointStatus[] {
  const mixed = nodes.find(
    ({ endpoint, error }) => error?.code === "WRONG_CLUSTER" && endpoints.includes(endpoint),
  );
  if (mixed?.error != null) throw mixed.error;
  const seen = nodes.flatMap(({ endpoint, status }) => {
    const id = status?.clusterId;
    return id !== undefined && endpoints.includes(endpoint) ? [{ id, address: endpoint }] : [];
  });
  const [own] = seen;
  if (own === undefined) return nodes;
  const other = seen.find(({ id }) => id !== own.id);
  if (other !== undefined) throw twoClusters(own, other);
  return nodes.filter(({ status }) => (status?.clusterId ?? own.id) === own.id);
}

/**
 * The error for an address that used to belong to the client's cluster and now belongs to another.
 */
export function replacedCluster(endpoint: string): BalsaError {
  const message = `${endpoint} now belongs to a different cluster, perhaps after a restore: restart this client`;
  return new BalsaError("WRONG_CLUSTER", message, { facts: { endpoint } });
}

/**
 * The error for a node that `balsa recover` has turned into a new cluster, which replaces the
 * client's cluster.
 */
export function recoveredCluster(endpoint: string): BalsaError {
  const message = `balsa recover has replaced this client's cluster with the one at ${endpoint}: restart this client`;
  return new BalsaError("WRONG_CLUSTER", message, { facts: { endpoint } });
}

/**
 * The error for a node of the cluster that `balsa recover` has replaced with the client's. Clients
 * treat it like a node that is down.
 */
export function oldNode(endpoint: string, address = endpoint): BalsaError {
  const facts = { endpoint, oldNode: address };
  return new BalsaError("UNAVAILABLE", oldNodeProblem(address).message, { facts });
}

/** Discards the status of the nodes whose cluster has a successor at one of the endpoints. */
function withoutOldNodes(answers: readonly EndpointStatus[], endpoints: readonly string[]) {
  const given = answers.filter(({ endpoint }) => endpoints.includes(endpoint));
  const ids = given.flatMap(({ status }) => status?.clusterId ?? []);
  return answers.map((answer): EndpointStatus => {
    const { endpoint, status } = answer;
    if (!ids.some((id) => isSuccessor(id, status?.clusterId ?? id))) return answer;
    return { ...answer, status: null, error: oldNode(endpoint, status?.address) };
  });
}

/**
 * Combines the nodes' responses. `endpoints` are the addresses passed to `connect`; the other
 * addresses were discovered and may be aliases of the same nodes.
 */
export function summarize(
  responses: readonly EndpointStatus[],
  endpoints: readonly string[],
): ClusterStatus {
  const answers = withoutOldNodes(responses, endpoints);
  const answered = new Map<string, number>();
  const idOf = new Map<string | undefined, number>();
  for (const { endpoint, status } of answers) {
    if (status === null) continue;
    if (endpoints.includes(endpoint)) answered.set(endpoint, status.id);
    for (const { id, address } of [...status.members, status]) idOf.set(address, id);
  }
  const shown = new Set(answered.values());
  const nodes = answers.filter((answer) => {
    const { endpoint } = answer;
    // Two load balancers may have chosen the same node.
    if (answer.status !== null && answers.find((one) => isSameProcess(one, answer)) !== answer)
      return false;
    return endpoints.includes(endpoint) || !shown.has(idOf.get(endpoint) ?? 0);
  });
  let leader: ClusterStatus["leader"] = null;
  let term = -1;
  for (const { endpoint, status } of nodes) {
    if (status?.role !== "leader" || status.term <= term) continue;
    term = status.term;
    leader = { id: status.id, address: status.address || endpoint };
  }
  const statuses = nodes.flatMap(({ status }) => status ?? []);
  const silences = nodes.filter((node) => node.error !== null);
  return { leader, nodes, ...healthOf(statuses, [...silences, ...misdirected(answers)]) };
}

function isSameProcess(
  { status: one }: EndpointStatus,
  { status: other }: EndpointStatus,
): boolean {
  const keys = ["clusterId", "id", "address", "pid"] as const;
  return keys.every((key) => one?.[key] === other?.[key]);
}

/**
 * Returns the members whose state is unknown because a different node responded at their address.
 */
function misdirected(answers: readonly EndpointStatus[]) {
  const members = answers.flatMap(({ status }) => status?.members ?? []);
  const unheard = members.filter(({ id }) => !answers.some(({ status }) => status?.id === id));
  return answers.flatMap(({ endpoint, status }) => {
    if (status === null || !unheard.some(({ address }) => address === endpoint)) return [];
    const message = `node ${status.id} responded at that address; give each node its own --advertise`;
    return { endpoint, error: new BalsaError("UNAVAILABLE", message) };
  });
}
