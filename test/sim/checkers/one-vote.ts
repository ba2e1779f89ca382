/**
 * Checks that a node votes at most once per term, even across restarts (§5.2). A node that lost its
 * disk counts as new.
 */

import type { Effects } from "../../../src/raft/effect.ts";
import type { NodeId } from "../../../src/raft/entry.ts";
import type { Message } from "../../../src/raft/message.ts";
import type { Checker, NodeView } from "./view.ts";
import { demand } from "./violation.ts";

export class OneVote implements Checker {
  /** The candidate that received each vote, keyed by "voter/incarnation/term". */
  readonly #votes = new Map<string, NodeId>();

  /**
   * A candidate may lose its own vote before it is stored, so that vote is recorded only once it
   * becomes the leader.
   */
  stepped({ id, incarnation }: NodeView, { changed }: Effects): void {
    if (changed === null || changed.role !== "leader") return;
    this.#vote(`${id}/${incarnation}/${changed.currentTerm}`, id);
  }

  sent({ id, incarnation }: NodeView, message: Message): void {
    if (message.kind !== "RequestVoteResult" || message.preVote || message.rejected) return;
    this.#vote(`${id}/${incarnation}/${message.term}`, message.to);
  }

  #vote(key: string, candidate: NodeId): void {
    const known = this.#votes.get(key) ?? candidate;
    demand(known === candidate, "one vote a term", () => `${key} voted for ${known}, ${candidate}`);
    this.#votes.set(key, candidate);
  }
}
