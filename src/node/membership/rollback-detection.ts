/**
 * Detects a node running on an old copy of its data directory, such as a restored VM snapshot
 * (docs/decisions/consensus.md#older-copies).
 * Every frame includes the sender's count of durable log writes, and every hello includes the
 * highest count known for each node. A crash never loses a durable write, so a node whose count is
 * lower than a member has previously seen must be a copy. Such a node leaves Raft immediately, but
 * discards its log only once the remaining nodes have shown that they have a quorum.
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
  /** Stops Raft and stops serving requests until the node is restarted. */
  withdraw(reason: string): void;
}

/** A hello message that is not acted on until its sender is known to be a member. */
interface PendingHello {
  readonly peer: PeerHello;
  /**
   * The peer's evidence that this node is running on an old copy, or null if there is no such
   * evidence.
   */
  readonly claim: string | null;
  isLogged: boolean;
}

/** A leader without a majority steps down within two election timeouts. */
const LEADING_ELECTIONS = 3;

export class RollbackDetection {
  readonly #parts: RollbackDetectionParts;
  readonly #known = new Map<NodeId, KnownLog>();
  readonly #pending = new Map<NodeId, PendingHello>();
  /**
   * The first evidence from a member that this node is running on an old copy, or null if there is
   * none.
   */
  #proof: string | null = null;
  /** The current unbroken series of heartbeats received since `#proof` was set. */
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
    // Keep the earlier claim, because this node's write count keeps growing and a later comparison
    // might miss the rollback.
    if (before?.claim && before.peer.incarnation === peer.incarnation) return;
    this.#pending.delete(peer.id);
    if (peer.clusterId !== this.#parts.log.identity.clusterId) return;
    this.#pending.set(peer.id, { peer, claim: this.#claimOf(peer), isLogged: false });
    this.sweep();
  }

  /**
   * Discards a disconnected peer's hello, unless it has a claim, which a later hello might no
   * longer prove.
   */
  forget(peer: NodeId): void {
    if (!this.#pending.get(peer)?.claim) this.#pending.delete(peer);
  }

  /**
   * Processes pending hello messages from members. Called when Raft starts, and then periodically.
   */
  sweep(): void {
    for (const { peer, claim } of this.#pending.values()) {
      if (!this.#parts.peers.isMember(peer.id, peer.incarnation)) continue;
      this.#pending.delete(peer.id);
      if (claim === null) this.#adopt(peer);
      else if (this.#proof === null) this.#withdraw(claim, peer);
    }
  }

  /**
   * Whether to drop Raft messages from an apparent non-member (possibly just added) that claims
   * this node is a copy.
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
   * Handles messages from members after this node has left Raft. A stable leader proves that the
   * others have a quorum.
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
      `${claim}. The node keeps its log until the remaining nodes have a stable leader. If it was restored, empty its ` +
        `directory. Otherwise stop node ${id} at ${address}, which may be a copy, and restart this node`,
    );
  }

  /**
   * Adopts a peer's write counts, including those for other nodes, so that the counts survive a
   * rolling restart.
   */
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
