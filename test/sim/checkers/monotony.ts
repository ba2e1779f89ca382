/**
 * Checks that the term, vote, commit index and applied index of a running node never regress. A
 * restart may lose a term only if the node neither voted nor acknowledged an entry in it.
 */

import type { Effects } from "../../../src/raft/effect.ts";
import { type LogIndex, NO_NODE, type NodeId, type Term } from "../../../src/raft/entry.ts";
import type { Message } from "../../../src/raft/message.ts";
import type { Checker, NodeView } from "./view.ts";
import { demand } from "./violation.ts";

interface Seen {
  term: Term;
  vote: NodeId;
  commit: LogIndex;
  applied: LogIndex;
}

export class Monotony implements Checker {
  readonly #seen = new Map<NodeId, Seen>();
  readonly #attested = new Map<NodeId, Term>();

  sent({ id }: NodeView, { kind, term, ...rest }: Message): void {
    const isVote = kind === "RequestVoteResult" && "preVote" in rest && !rest.preVote;
    if (kind !== "AppendEntriesResult" && !isVote) return;
    this.#attested.set(id, Math.max(term, this.#attested.get(id) ?? 0));
  }

  started({ id }: NodeView, storedTerm: Term): void {
    const attested = this.#attested.get(id) ?? 0;
    demand(storedTerm >= attested, "attested terms are durable", () => {
      return `node ${id} answered in term ${attested} and came back with ${storedTerm}`;
    });
    this.#seen.delete(id);
  }

  damaged(id: NodeId): void {
    this.#attested.delete(id);
  }

  stepped({ id }: NodeView, { changed }: Effects): void {
    if (changed === null) return;
    const seen = this.#of(id);
    const { currentTerm, votedFor, commitIndex } = changed;
    demand(
      currentTerm >= seen.term,
      "terms never fall",
      () => `${id}: ${seen.term}, ${currentTerm}`,
    );
    const isFree = currentTerm > seen.term || seen.vote === NO_NODE || seen.vote === votedFor;
    demand(isFree, "a vote is not taken back", () => `${id}: ${seen.vote}, then ${votedFor}`);
    demand(commitIndex >= seen.commit, "commit never falls", () => {
      return `node ${id}: ${seen.commit}, then ${commitIndex}`;
    });
    seen.term = currentTerm;
    seen.vote = votedFor;
    seen.commit = commitIndex;
  }

  applied({ id }: NodeView, index: LogIndex): void {
    const seen = this.#of(id);
    demand(index >= seen.applied, "applied never falls", () => `${id}: ${seen.applied}, ${index}`);
    seen.applied = index;
  }

  /** A repaired database may be older than the diverged one. */
  exchanged({ id }: NodeView, index: LogIndex): void {
    this.#of(id).applied = index;
  }

  #of(id: NodeId): Seen {
    let found = this.#seen.get(id);
    if (found === undefined) {
      found = { term: 0, vote: NO_NODE, commit: 0, applied: 0 };
      this.#seen.set(id, found);
    }
    return found;
  }
}
