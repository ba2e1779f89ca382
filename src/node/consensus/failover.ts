/**
 * Starts an election as soon as the leader's process dies, instead of waiting for the election
 * timeout.
 * When the kernel closes the dead process's connections, followers forget the leader and start a
 * pre-vote after a short, staggered delay. If the leader turns out to be alive, its followers
 * reject the pre-vote.
 * Partitions and hangs are handled by the election timeout.
 */

import type { Environment, Timer } from "../../ports/environment.ts";
import type { RaftStatus } from "../../raft/effect.ts";
import { NO_NODE, type NodeId } from "../../raft/entry.ts";
import type { RaftLoop } from "./raft-loop.ts";

export interface FailoverParts {
  readonly id: NodeId;
  readonly environment: Environment;
  readonly raft: Pick<RaftLoop, "status" | "step">;
  /**
   * Returns false if this node could not serve as leader, or if a node other than `dead` is a
   * better candidate.
   */
  mayLead(dead: NodeId): boolean;
}

/**
 * The delay between the campaigns of successive followers. It is longer than an election takes on a
 * local network.
 */
const STAGGER_MS = 30;
const JITTER_MS = 10;

export class Failover {
  readonly #parts: FailoverParts;
  /** The leader that is presumed dead. A refused connection confirms that its process is gone. */
  #dead: NodeId = NO_NODE;
  /** The term of the leader that is presumed dead. */
  #deadTerm = 0;
  #timer: Timer | null = null;

  constructor(parts: FailoverParts) {
    this.#parts = parts;
  }

  /** Called when a connection to or from `peer` breaks or is closed gracefully. */
  disconnected(peer: NodeId): void {
    const { raft } = this.#parts;
    const { role, leader, currentTerm } = raft.status();
    if (leader !== peer || role === "leader") return;
    this.#dead = peer;
    this.#deadTerm = currentTerm;
    raft.step({ kind: "forgetLeader" });
    this.#plan();
  }

  /**
   * Called when a connection attempt is refused because nothing is listening at the peer's address.
   */
  refused(peer: NodeId): void {
    if (peer === this.#dead && this.#parts.raft.status().leader === NO_NODE) this.#plan();
  }

  /** Cancels the campaign once a leader is known. */
  changed(status: RaftStatus): void {
    if (status.leader === NO_NODE) return;
    this.#dead = NO_NODE;
    this.stop();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#timer = null;
  }

  #plan(): void {
    const { environment, raft, mayLead } = this.#parts;
    if (this.#timer !== null || !mayLead(this.#dead)) return;
    const delayMs = this.#rank() * STAGGER_MS + environment.random() * JITTER_MS;
    this.#timer = environment.after(delayMs, () => {
      this.#timer = null;
      const { role, leader } = raft.status();
      // A pre-candidate retries, because voters that still recognized the dead leader ignored its
      // first request.
      const isWaiting = role === "follower" || role === "preCandidate";
      if (isWaiting && leader === NO_NODE && !this.#hasVotedForOther()) {
        raft.step({ kind: "campaign" });
      }
    });
  }

  /**
   * Whether this node's vote may already have elected a new leader, in which case campaigning would
   * depose that leader.
   */
  #hasVotedForOther(): boolean {
    const { currentTerm, votedFor } = this.#parts.raft.status();
    return currentTerm > this.#deadTerm && votedFor !== NO_NODE && votedFor !== this.#parts.id;
  }

  /**
   * Returns this node's position among the followers. The order rotates with the term, so that no
   * node is always first.
   */
  #rank(): number {
    const { configuration, currentTerm } = this.#parts.raft.status();
    const others = configuration.voters.filter((voter) => voter !== this.#dead);
    const position = others.indexOf(this.#parts.id);
    if (position < 0) return others.length;
    return (position + currentTerm) % others.length;
  }
}
