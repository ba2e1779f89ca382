/**
 * The follower's part of the leader's lease: after it has confirmed a round of reads, none of its
 * votes counts for a while (docs/decisions/reads.md#leases). To Raft, that is only a slow disk.
 */

import { VOTE_DELAY_MS } from "../../model/read-lease.ts";
import type { Environment } from "../../ports/environment.ts";
import type { Message } from "../../raft/message.ts";

export class VoteDelay {
  readonly #environment: Pick<Environment, "after" | "monotonicMs">;
  #untilMs = 0;
  /** Each action keeps its own time, so that later rounds cannot postpone it for ever. */
  readonly #queue: { readonly atMs: number; readonly run: () => void }[] = [];

  constructor(environment: Pick<Environment, "after" | "monotonicMs">) {
    this.#environment = environment;
    this.#allowForRestart();
  }

  /** The previous process may have confirmed a round just before it ended. */
  #allowForRestart(): void {
    this.#extend();
  }

  /** Call this before Raft receives the message. */
  received(message: Message): void {
    if (message.kind === "Heartbeat" && message.readPosition > 0) this.#extend();
  }

  #extend(): void {
    this.#untilMs = this.#environment.monotonicMs() + VOTE_DELAY_MS;
  }

  /** Runs an action that makes a vote count, once the current delay has passed. */
  vote(run: () => void): void {
    this.#queue.push({ atMs: this.#untilMs, run });
    if (this.#queue.length === 1) this.#runDue();
  }

  /** Runs an action as soon as all earlier ones have run. */
  inOrder(run: () => void): void {
    if (this.#queue.length === 0) run();
    else this.#queue.push({ atMs: 0, run });
  }

  #runDue(): void {
    for (let first = this.#queue[0]; first !== undefined; first = this.#queue[0]) {
      // A timer can fire early, so the clock decides.
      const leftMs = first.atMs - this.#environment.monotonicMs();
      if (leftMs > 0) return void this.#environment.after(Math.ceil(leftMs), () => this.#runDue());
      first.run();
      this.#queue.shift();
    }
  }
}

/** Whether the message gives this node's vote to a candidate. */
export function isVote(message: Message): boolean {
  return message.kind === "RequestVoteResult" && !message.preVote && !message.rejected;
}
