/**
 * Dispatches peer messages to the components that handle them.
 * Messages from other clusters, from replaced data directories and from untrusted ids are dropped.
 */

import type { Identity } from "../../ports/log.ts";
import type { MessageFacts, TransportEvents } from "../../ports/transport.ts";
import type { LogIndex, NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import type { ContentReport, Finding } from "../../wire/generated/messages.ts";
import type { Failover } from "../consensus/failover.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { Formation } from "./formation.ts";
import type { OtherClusters } from "./other-clusters.ts";
import type { PeerDirectory } from "./peer-directory.ts";
import type { PeerTrust } from "./peer-trust.ts";
import type { RollbackDetection } from "./rollback-detection.ts";

export interface TransportHandlersParts {
  readonly peers: PeerDirectory;
  readonly formation: Formation;
  readonly trust: PeerTrust;
  readonly others: OtherClusters;
  readonly rollbacks: Pick<RollbackDetection, "hello" | "peerReported" | "ignores" | "forget">;
  readonly failover: Failover;
  readonly raft: Pick<RaftLoop, "status" | "step" | "isStarted">;
  identity(): Identity;
  /** Called before Raft receives the messages. */
  received(from: NodeId, messages: readonly Message[], facts: MessageFacts): void;
  /** Called when another node reports the effects that it computed for a log entry. */
  finding(from: NodeId, finding: Finding): void;
  /** Called when another node reports the digests of its databases in a content check. */
  contentReport(from: NodeId, report: ContentReport): void;
  /** Called when a peer reports that this node was removed at `index`. */
  removed(index: LogIndex): void;
  /** Called when a peer reports that it has found this node at a new address. */
  moved(address: string): void;
}

export function transportHandlers(parts: TransportHandlersParts): TransportEvents {
  const { peers, trust, formation, failover, raft } = parts;
  const isFormed = () => parts.identity().phase === "formed";
  return {
    hello: (peer, route) => {
      if (peers.hello(peer, route)) raft.step({ kind: "peerReset", peer: peer.id });
      parts.rollbacks.hello(peer);
      formation.hello(peer);
      parts.others.hello(peer, route !== undefined);
      // Asking now means that the answer has arrived before an election needs it.
      if (peer.phase === "formed" && !peers.isMember(peer.id)) trust.ask();
    },
    messages: (from, messages, facts) => {
      const identity = parts.identity();
      if (!peers.admits(from, facts.incarnation, identity)) {
        // This node may have missed the notification that the sender was admitted.
        if (!peers.knowsAdmission(from, facts.incarnation)) formation.ask(from);
        return;
      }
      peers.takesPart(from, facts.incarnation, identity.clusterId);
      if (!trust.accepts(from) || parts.rollbacks.ignores(from)) return;
      parts.rollbacks.peerReported(from, facts.incarnation, facts.logWrites ?? 0);
      parts.received(from, messages, facts);
      for (const message of messages) raft.step({ kind: "message", message });
    },
    trusts: (peer) => trust.trusts(peer),
    receiving: (peer, incarnation) => {
      if (!peers.admits(peer, incarnation, parts.identity())) return;
      if (trust.trusts(peer) && !parts.rollbacks.ignores(peer))
        raft.step({ kind: "receiving", peer });
    },
    form: (from, request) => {
      // A member only answers. Any other node joins the cluster that the request describes.
      if (isFormed()) return formation.form(from, request);
      if (!trust.accepts(from)) return;
      // The admitted node must follow a leader that is not in its log's first configuration.
      if (request.admission !== undefined) trust.vouch([from]);
      formation.form(from, request);
    },
    formResult: (from, answer) => {
      peers.formResult(from, answer);
      trust.peerReported(from, answer);
      formation.formResult(from, answer);
      const isOwn = raft.isStarted && answer.clusterId === parts.identity().clusterId;
      if (isOwn && answer.removedAt > 0 && trust.accepts(from)) parts.removed(answer.removedAt);
      if (isOwn && answer.movedTo !== undefined && trust.trusts(from)) parts.moved(answer.movedTo);
    },
    finding: (from, finding, incarnation) => {
      const isAdmitted = peers.admits(from, incarnation, parts.identity());
      if (isAdmitted && trust.trusts(from)) parts.finding(from, finding);
    },
    contentReport: (from, report, incarnation) => {
      const isAdmitted = peers.admits(from, incarnation, parts.identity());
      if (isAdmitted && trust.trusts(from)) parts.contentReport(from, report);
    },
    disconnected: (peer) => {
      peers.gone(peer);
      parts.others.gone(peer);
      if (!trust.trusts(peer))
        for (const part of [peers, formation, parts.rollbacks]) part.forget(peer);
      raft.step({ kind: "unreachable", peer });
      failover.disconnected(peer);
    },
    outranks: (peer, incarnation) => peers.outranks(peer, incarnation),
    taken: (from, holder) => {
      // This report can invalidate the log, so a member accepts it only from other members, which
      // repeat it on every connection attempt.
      if (trust.trusts(from) && (!isFormed() || peers.isMember(from))) formation.taken(holder);
    },
    revoked: ({ id, clusterId }) => {
      if (clusterId !== parts.identity().clusterId) return 0;
      // The id may have been added again. If no member can be asked, the status offers that
      // decision to the operator.
      if (!trust.ask()) trust.accepts(id);
      return raft.status().configuration.index;
    },
    removed: (from, index) => {
      if (raft.isStarted && trust.accepts(from)) parts.removed(index);
    },
    unreachable: (peer, how) => {
      if (how === "refused") failover.refused(peer);
    },
  };
}
