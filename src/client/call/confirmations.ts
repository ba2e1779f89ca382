/**
 * Decides which of a leader's answers are linearizable, from the terms that the other voters report
 * (docs/decisions/reads.md#confirmation-by-the-client). It has no clock and no I/O, so the
 * simulator runs it too.
 */

import type { ReadQuorum, TermResponse } from "../../wire/generated/messages.ts";

/** What a batch of reads waits for. */
export interface ProbeTicket {
  readonly confirmations: Confirmations;
  /** The number of the first probe that is sent after the reads began. */
  readonly probe: number;
}

/** The probes for one term and configuration of a leader. They are numbered from 1. */
export class Confirmations {
  readonly quorum: ReadQuorum;
  /** The last probe that each node has confirmed. */
  readonly #lastOf = new Map<number, number>();
  #started = 0;
  #confirmed = 0;
  #ticket: ProbeTicket | null = null;

  constructor(quorum: ReadQuorum) {
    this.quorum = quorum;
    if (this.isMajority(() => false)) this.#confirmed = Number.POSITIVE_INFINITY;
  }

  /** Returns the ticket for a read that has begun, and is about to be sent to the leader. */
  ticket(): ProbeTicket {
    this.#ticket ??= { confirmations: this, probe: this.#started + 1 };
    return this.#ticket;
  }

  /** Whether a ticket is waiting for a probe that has not been started. */
  get needsProbe(): boolean {
    return this.#ticket !== null;
  }

  /** The number of the last probe. */
  get started(): number {
    return this.#started;
  }

  /** Returns the number of a new probe. Call this before sending it to any node. */
  startProbe(): number {
    this.#ticket = null;
    this.#started += 1;
    return this.#started;
  }

  /** Counts a node's response to a probe. @returns whether it confirms the leader's term */
  count(probe: number, { cluster, node, term }: TermResponse): boolean {
    if (cluster !== this.quorum.cluster || term !== this.quorum.term) return false;
    if (!this.hasConfirmed(node, probe)) this.#lastOf.set(node, probe);
    if (probe > this.#confirmed && this.isMajority((id) => this.hasConfirmed(id, probe)))
      this.#confirmed = probe;
    return true;
  }

  /** Whether this node has confirmed this probe or a later one. */
  hasConfirmed(node: number, probe: number): boolean {
    return (this.#lastOf.get(node) ?? 0) >= probe;
  }

  /** Whether the leader's answers to the reads that wait for this probe may be used. */
  isConfirmed(probe: number): boolean {
    return probe <= this.#confirmed;
  }

  /** Whether the leader and the included nodes are a majority of both halves of the voters. */
  isMajority(includes: (node: number) => boolean): boolean {
    const { leader, voters, outgoing } = this.quorum;
    const counts = (node: number): boolean => node === leader || includes(node);
    return (
      isMajorityOf(voters, counts) && (outgoing.length === 0 || isMajorityOf(outgoing, counts))
    );
  }
}

function isMajorityOf(voters: readonly number[], counts: (node: number) => boolean): boolean {
  let count = 0;
  for (const voter of voters) if (counts(voter)) count += 1;
  return 2 * count > voters.length;
}
