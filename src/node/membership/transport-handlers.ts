/**
 * Dispatches peer messages to the components that handle them.
 * Messages from other clusters and from replaced data directories are dropped, as are those from non-members while there is a
 * leader.
 */

import type { Identity } from "../../ports/log.ts";
import type { MessageFacts, TransportEvents } from "../../ports/transport.ts";
import { type LogIndex, NO_NODE, type NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import type { Finding } from "../../wire/generated/messages.ts";
import type { Failover } from "../consensus/failover.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Formation } from "./formation.ts";
import type { OtherClusters } from "./other-clusters.ts";
import type { PeerDirectory } from "./peer-directory.ts";
import type { Revocations } from "./revocations.ts";
import type { RollbackDetection } from "./rollback-detection.ts";

export interface TransportHandlersParts {
  readonly peers: PeerDirectory;
  readonly formation: Formation;
  readonly revocations: Revocations;
  readonly others: OtherClusters;
  readonly rollbacks: Pick<RollbackDetection, "hello" | "peerReported" | "ignores">;
  readonly failover: Failover;
  readonly raft: Pick<RaftLoop, "status" | "step" | "isStarted">;
  identity(): Identity;
  /** Returns this node's id if it is the leader, the id of a leader heard from within the election timeout, or NO_NODE. */
  liveLeader(): NodeId;
  /** Called before Raft receives the messages. */
  received(from: NodeId, messages: readonly Message[], facts: MessageFacts): void;
  /** Called when another node reports the effects that it computed for a log entry. */
  finding(from: NodeId, finding: Finding): void;
  /** Called when a peer reports that this node was removed at `index`. */
  removed(index: LogIndex): void;
}

export function transportHandlers(parts: TransportHandlersParts): TransportEvents {
  const { peers, formation, failover, raft } = parts;
  // A lagging node must be able to follow a leader that is not yet in its configuration.
  const listensTo = (peer: NodeId): boolean =>
    peers.isMember(peer) || [NO_NODE, peer].includes(parts.liveLeader());
  return {
    hello: (peer, route) => {
      if (peers.hello(peer, route)) raft.step({ kind: "peerReset", peer: peer.id });
      parts.rollbacks.hello(peer);
      formation.hello(peer);
      if (route !== undefined) parts.others.reached(peer);
    },
    messages: (from, messages, facts) => {
      const identity = parts.identity();
      if (!peers.admits(from, facts.incarnation, identity)) {
        // The sender may have been admitted to the cluster even though this node never received the notification.
        if (!peers.knowsAdmission(from, facts.incarnation)) formation.ask(from);
        return;
      }
      peers.takesPart(from, facts.incarnation, identity.clusterId);
      if (!listensTo(from) || parts.rollbacks.ignores(from)) return;
      parts.rollbacks.peerReported(from, facts.incarnation, facts.logWrites ?? 0);
      parts.received(from, messages, facts);
      for (const message of messages) raft.step({ kind: "message", message });
    },
    receiving: (peer, incarnation) => {
      if (!peers.admits(peer, incarnation, parts.identity())) return;
      if (listensTo(peer) && !parts.rollbacks.ignores(peer)) raft.step({ kind: "receiving", peer });
    },
    form: (from, request) => formation.form(from, request),
    formResult: (from, answer) => {
      peers.formResult(from, answer);
      formation.formResult(from, answer);
      // Before Raft starts, this node does not know which certificates are revoked.
      if (!raft.isStarted || answer.clusterId !== parts.identity().clusterId) return;
      if (!listensTo(from)) return;
      if (answer.removedAt > 0) parts.removed(answer.removedAt);
      if (answer.current !== undefined) parts.revocations.peerReported(answer.current);
    },
    finding: (from, finding, incarnation) => {
      const isAdmitted = peers.admits(from, incarnation, parts.identity());
      if (isAdmitted && listensTo(from)) parts.finding(from, finding);
    },
    disconnected: (peer) => {
      peers.gone(peer);
      parts.others.gone(peer);
      raft.step({ kind: "unreachable", peer });
      failover.disconnected(peer);
    },
    outranks: (peer, incarnation) => peers.outranks(peer, incarnation),
    taken: (from, holder) => {
      // This report can invalidate the log, so once the node has joined a cluster, it accepts the report only from members.
      // They repeat it on every connection attempt.
      if (parts.identity().phase !== "formed" || peers.isMember(from)) formation.taken(holder);
    },
    revoked: ({ clusterId }) => {
      if (clusterId !== parts.identity().clusterId) return 0;
      formation.askAll();
      return raft.status().configuration.index;
    },
    removed: (from, index) => {
      if (raft.isStarted && listensTo(from)) parts.removed(index);
    },
    unreachable: (peer, how) => {
      if (how === "refused") failover.refused(peer);
    },
  };
}
