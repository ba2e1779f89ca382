/**
 * Tracks linearizable reads that are waiting for a read index (thesis §6.4).
 *
 * A quorum confirms positions assigned by the leader, rather than the callers' contexts. A late
 * response to an earlier round of heartbeats therefore never confirms a later read (traps B2, B3).
 */

import { invariant } from "../std/invariant.ts";
import type { LogIndex, NodeId } from "./entry.ts";

/**
 * A read request. `from` is either this node or a follower that forwarded the read with its own
 * context.
 */
export interface ReadRequest {
  readonly from: NodeId;
  readonly context: number;
}

/** A read with its read index. */
export interface IndexedRead extends ReadRequest {
  readonly index: LogIndex;
}

interface PositionedRead extends IndexedRead {
  readonly position: number;
}

/** The pending reads of a leader during one term. */
export class LeaderReads {
  /** The lowest read index of a new read. See the input `revealed`. */
  revealed: LogIndex = 0;
  readonly #limit: number;
  /** Reads that arrived before this leader had committed an entry from its term (trap B1). */
  #deferred: ReadRequest[] = [];
  #waiting: PositionedRead[] = [];
  /** Confirmed reads whose index is not committed yet. */
  #uncommitted: IndexedRead[] = [];
  /** The last position assigned to a read. */
  #assigned = 0;
  /** The last position sent in heartbeats. */
  #announced = 0;

  constructor(limit: number) {
    this.#limit = limit;
  }

  get isFull(): boolean {
    return this.#deferred.length + this.#waiting.length + this.#uncommitted.length >= this.#limit;
  }

  get announced(): number {
    return this.#announced;
  }

  /** Whether any reads need a new round of heartbeats. */
  get needsRound(): boolean {
    return this.#assigned > this.#announced;
  }

  /** Holds a read until this leader has committed an entry from its term. */
  defer(read: ReadRequest): void {
    invariant(!this.isFull, "a read was deferred although the queue is full");
    this.#deferred.push(read);
  }

  takeDeferred(): readonly ReadRequest[] {
    const deferred = this.#deferred;
    this.#deferred = [];
    return deferred;
  }

  /** Registers a read for the next round of heartbeats. */
  register({ from, context, index }: IndexedRead): void {
    if (this.#assigned === this.#announced) this.#assigned++;
    this.#waiting.push({ from, context, position: this.#assigned, index });
  }

  /**
   * Starts a round.
   * @returns the position that its heartbeats carry, or 0 if no reads are pending
   */
  announce(): number {
    if (this.#waiting.length === 0) return 0;
    this.#announced = this.#assigned;
    return this.#announced;
  }

  /** Removes and returns the reads that a quorum has confirmed with `position`. */
  confirm(position: number): readonly PositionedRead[] {
    invariant(position <= this.#announced, `position ${position} was never announced`);
    let count = 0;
    while ((this.#waiting[count]?.position ?? Number.POSITIVE_INFINITY) <= position) count++;
    return count === 0 ? [] : this.#waiting.splice(0, count);
  }

  /** Holds a confirmed read until its index is committed. */
  awaitCommit(read: IndexedRead): void {
    this.#uncommitted.push(read);
  }

  takeUncommitted(): readonly IndexedRead[] {
    const uncommitted = this.#uncommitted;
    this.#uncommitted = [];
    return uncommitted;
  }

  takeAll(): readonly ReadRequest[] {
    const all = [...this.#deferred, ...this.#waiting, ...this.takeUncommitted()];
    this.#deferred = [];
    this.#waiting = [];
    return all;
  }
}

interface ForwardedRead {
  readonly context: number;
  readonly expiresAtTick: number;
}

/** Reads that a follower has forwarded to its leader. */
export class ForwardedReads {
  readonly #limit: number;
  /** Reads keyed by the context sent in the message, oldest first. */
  readonly #reads = new Map<number, ForwardedRead>();
  #nextWireContext: number;

  constructor(limit: number, firstWireContext: number) {
    this.#limit = limit;
    this.#nextWireContext = firstWireContext;
  }

  get isFull(): boolean {
    return this.#reads.size >= this.#limit;
  }

  /** @returns the context to send */
  add(context: number, expiresAtTick: number): number {
    const wireContext = this.#nextWireContext++;
    this.#reads.set(wireContext, { context, expiresAtTick });
    return wireContext;
  }

  /** @returns the caller's context; null if the read has expired or was dropped */
  take(wireContext: number): number | null {
    const read = this.#reads.get(wireContext);
    if (read === undefined) return null;
    this.#reads.delete(wireContext);
    return read.context;
  }

  takeExpired(tick: number): readonly number[] {
    const expired: number[] = [];
    for (const [wireContext, read] of this.#reads) {
      if (read.expiresAtTick > tick) break;
      expired.push(read.context);
      this.#reads.delete(wireContext);
    }
    return expired;
  }

  takeAll(): readonly number[] {
    const contexts = [...this.#reads.values()].map((read) => read.context);
    this.#reads.clear();
    return contexts;
  }
}
