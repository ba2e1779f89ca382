/**
 * Detects a node that runs on an older copy of its directory, such as a restored VM snapshot (docs/decisions/membership.md).
 * Every frame carries the sender's count of durable log writes, and every hello repeats the highest known counts.
 * A crash never loses a durable write, so a node whose count is lower than one that a member has seen must be a copy.
 * Such a node leaves Raft immediately, but discards its log only after a majority has continued without it.
 */

import type { Logger } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { PeerHello } from "../../ports/transport.ts";
import type { NodeId } from "../../raft/entry.ts";
import type { Message } from "../../raft/message.ts";
import { memberIds } from "../../raft/quorum.ts";
import type { KnownLog, KnownLogs } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import type { PeerDirectory } from "./peer-directory.ts";

export interface RollbackDetectionParts {
  readonly electionMs: number;
  readonly logger: Pick<Logger, "warn">;
  readonly log: Pick<Log, "identity" | "writes" | "distrust">;
  readonly raft: Pick<RaftLoop, "status">;
  readonly peers: Pick<PeerDirectory, "isMember">;
  /** Stops Raft and all serving until the next start. */
  withdraw(reason: string): void;
}

/** A hello that has no effect until its sender is known to be a member. */
interface PendingHello {
  readonly peer: PeerHello;
  /** The peer's evidence that this node is an older copy, or null if it has none. */
  readonly claim: string | null;
  isLogged: boolean;
}

/** A leader without a majority steps down within two election timeouts. */
const LEADING_ELECTIONS = 3;

export class RollbackDetection {
  readonly #parts: RollbackDetectionParts;
  readonly #known = new Map<NodeId, KnownLog>();
  readonly #pending = new Map<NodeId, PendingHello>();
  /** The first such claim from a member, or null if there is none. */
  #proof: string | null = null;
  /** The current series of heartbeats since the proof. */
  #heartbeats = { term: 0, firstMs: 0, lastMs: 0 };

  constructor(parts: RollbackDetectionParts) {
    this.#parts = parts;
  }

  /** Returns the write counts to include in this node's hello. */
  known(): KnownLogs {
    const { identity, writes } = this.#parts.log;
    const others = this.#members().flatMap((id) => this.#known.get(id) ?? []);
    return {
      logs: [{ id: identity.nodeId, incarnation: identity.incarnation, writes }, ...others],
    };
  }

  /** Records the write count that a peer reported for its own log. */
  peerReported(id: NodeId, incarnation: string, writes: number): void {
    const known = this.#known.get(id);
    if (known?.incarnation === incarnation && known.writes >= writes) return;
    this.#known.set(id, { id, incarnation, writes });
  }

  hello(peer: PeerHello): void {
    const before = this.#pending.get(peer.id);
    // Keep the earlier claim: this node's count keeps growing, so a repeated claim might no longer be detected.
    if (before?.claim && before.peer.incarnation === peer.incarnation) return;
    this.#pending.delete(peer.id);
    if (peer.clusterId !== this.#parts.log.identity.clusterId) return;
    this.#pending.set(peer.id, { peer, claim: this.#claimOf(peer), isLogged: false });
    this.sweep();
  }

  /** Processes pending hellos from members. Called when Raft starts and the members become known, and periodically after that. */
  sweep(): void {
    for (const { peer, claim } of this.#pending.values()) {
      if (!this.#parts.peers.isMember(peer.id, peer.incarnation)) continue;
      this.#pending.delete(peer.id);
      if (claim === null) this.#adopt(peer);
      else if (this.#proof === null) this.#withdraw(claim, peer);
    }
  }

  /**
   * Whether to drop Raft messages from a non-member that claims this node is a copy. The sender may be a recently added member.
   */
  ignores(peer: NodeId): boolean {
    const pending = this.#pending.get(peer);
    if (!pending?.claim) return false;
    if (!pending.isLogged) {
      const what = `ignoring node ${peer}, which is not a known member and claims that ${pending.claim}`;
      this.#parts.logger.warn({}, `${what}. If this node was restored, empty its directory`);
    }
    pending.isLogged = true;
    return true;
  }

  /**
   * Handles messages from members after this node has withdrawn. A stable leader proves that a majority exists without this node.
   */
  received({ kind, term }: Message, nowMs: number): void {
    if (this.#proof === null || kind !== "Heartbeat") return;
    const { electionMs, log } = this.#parts;
    const before = this.#heartbeats;
    const isSeries = term === before.term && nowMs - before.lastMs < electionMs;
    const firstMs = isSeries ? before.firstMs : nowMs;
    this.#heartbeats = { term, firstMs, lastMs: nowMs };
    if (nowMs - firstMs < LEADING_ELECTIONS * electionMs) return;
    log.distrust(
      `${this.#proof}. Restart the node: it will set this log aside, and the leader will readmit it`,
    );
  }

  #claimOf(peer: PeerHello): string | null {
    const { identity, writes } = this.#parts.log;
    const { nodeId, incarnation } = identity;
    const own = peer.known?.logs.find((one) => one.id === nodeId);
    if (own?.incarnation !== incarnation || own.writes <= writes) return null;
    const why = `its log has ${writes} writes, but node ${peer.id} has seen ${own.writes}`;
    return `the directory of node ${nodeId} is an older copy: ${why}`;
  }

  #withdraw(claim: string, { id, address }: PeerHello): void {
    this.#proof = claim;
    this.#parts.withdraw(
      `${claim}. The node keeps its log until the others have a leader without it. If it was restored, empty its ` +
        `directory. Otherwise stop node ${id} at ${address}, which may be a copy, and restart this node`,
    );
  }

  /** Adopts a peer's write counts, including those for other nodes, so that the counts survive a rolling restart. */
  #adopt(peer: PeerHello): void {
    const { log, peers } = this.#parts;
    for (const { id, incarnation, writes } of peer.known?.logs ?? []) {
      if (id === log.identity.nodeId || !peers.isMember(id, incarnation)) continue;
      const isCurrent = (this.#known.get(id)?.incarnation ?? incarnation) === incarnation;
      if (id === peer.id || isCurrent) this.peerReported(id, incarnation, writes);
    }
  }

  #members(): readonly NodeId[] {
    return memberIds(this.#parts.raft.status().configuration);
  }
}
