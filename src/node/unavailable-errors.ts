/** Errors for requests that this node cannot serve. */

import type { Failure } from "../model/errors.ts";
import { failure } from "../model/errors.ts";
import { nodeName } from "../model/problems.ts";
import type { LocalStatus } from "../ports/node-service.ts";
import type { RaftStatus } from "../raft/effect.ts";
import { type LogIndex, NO_NODE, type NodeId } from "../raft/entry.ts";
import { isSingleton } from "../raft/quorum.ts";

export function notReady(reason: string | null, status: LocalStatus): Failure {
  if (reason !== null) return failure("NOT_SERVING", reason);
  return failure("UNAVAILABLE", `the node is ${waitingText(status) ?? "starting"}`);
}

/** Describes the missing nodes that prevent an election, or returns null if there are none. */
export function waitingText(status: LocalStatus): string | null {
  const { id, address, clusterId, leader, members } = status;
  if (leader !== NO_NODE) return null;
  const isFormed = clusterId !== undefined;
  const voters = members.filter(({ role }) => role === "voter");
  if (!isFormed && voters.length === 0) {
    return `waiting to be added to a cluster: run balsa member add --id ${id} --address ${address}`;
  }
  const missing = voters.filter(({ connected }) => !connected);
  if (status.role === "blank" && missing.length === 0)
    return `waiting to be admitted by a leader, or for node ${voters[0]?.id} to found a new cluster (balsa found)`;
  if (missing.length === 0 || (isFormed && missing.length * 2 < voters.length)) return null;
  const names = missing.map(nodeName).join(" and ");
  const why = isFormed
    ? `an election requires ${Math.floor(voters.length / 2) + 1} of the ${voters.length} voters`
    : "a new cluster forms once all of its peers are running";
  return `waiting for ${names}: ${why}`;
}

export function notServing(reason: string | null, isStopping: boolean): Failure {
  return isStopping
    ? failure("CLOSED", "the node is stopping")
    : failure("NOT_SERVING", reason ?? "the node is not serving");
}

export function catchingUp(applied: LogIndex, joinIndex: LogIndex): Failure {
  const message =
    `this node is catching up: it has applied log entry ${applied}, and serves reads once it has ` +
    `applied entry ${joinIndex}. Until then, use another node`;
  return failure("NOT_SERVING", message);
}

export function notLeader(
  { id, leader }: RaftStatus,
  addressOf: (id: NodeId) => string | null,
): Failure {
  if (leader === NO_NODE || leader === id) {
    return failure("NO_LEADER", "this node currently has no known leader");
  }
  const address = addressOf(leader) ?? undefined;
  const facts = { ...(address && { leader: address }), leaderId: String(leader) };
  const message = `this node is not the leader; the leader is ${nodeName({ id: leader, address })}`;
  return failure("NOT_LEADER", message, "not-applied", facts);
}

/**
 * Returns the reason why this node cannot be vacuumed, or null if it can. No entries are applied
 * during a vacuum.
 */
export function refuseVacuum({ id, role, configuration }: RaftStatus): Failure | null {
  if (isSingleton(configuration, id)) {
    const remedy = "stop it, and run balsa vacuum --dir with its directory";
    return failure("REFUSED", `cannot vacuum a single-node cluster while it is running: ${remedy}`);
  }
  if (role !== "leader") return null;
  return failure("REFUSED", "cannot vacuum the leader: transfer leadership first (balsa transfer)");
}

/** Explains why a node that was removed from the cluster is not serving. */
export function removedText(index: LogIndex): string {
  return (
    `this node is no longer a member as of log entry ${index}: it was removed from the cluster, or its directory was ` +
    "replaced. It cannot vote or serve requests. Stop it, and then keep or delete its directory"
  );
}

export function notHandedOver(to: NodeId, end: "none" | "late"): Failure {
  const silent = to === NO_NODE ? "no other voter is responding" : `node ${to} is not responding`;
  const why = end === "none" ? silent : "no node took over in time";
  return failure("UNAVAILABLE", `${why}; this node remains the leader`);
}

export function noSpace(message: string, facts: Failure["facts"] = {}): Failure {
  return failure("NO_SPACE", message, "not-applied", facts);
}
