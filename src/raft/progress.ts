/**
 * A leader's view of one follower, which determines what the leader may send next.
 *
 * - `probe`: the point at which the logs agree is unknown, so the leader sends one append at a
 *   time.
 * - `replicate`: that point is known, so the leader keeps a window of unacknowledged appends in
 *   flight.
 * - `snapshot`: the entries that the follower needs have been compacted, so the leader sends no
 *   appends.
 */

import { invariant } from "../std/invariant.ts";
import type { RaftOptions } from "./effect.ts";
import type { LogIndex, NodeId } from "./entry.ts";
import { PendingBytes } from "./pending-bytes.ts";

export type ProgressState = "probe" | "replicate" | "snapshot";

/**
 * When to send the next append. `ifEntries` sends an append only if there are entries. `commit` is
 * similar, but the commit index must follow soon. `always` sends one immediately, even without
 * entries.
 */
export type PendingAppend = "none" | "ifEntries" | "commit" | "always";

const URGENCY: { readonly [append in PendingAppend]: number } = {
  none: 0,
  ifEntries: 1,
  commit: 2,
  always: 3,
};

/** A read-only copy of a follower's progress, as shown in a node's status. */
export interface ProgressView {
  readonly id: NodeId;
  readonly state: ProgressState;
  readonly matchIndex: LogIndex;
  readonly nextIndex: LogIndex;
  readonly isLearner: boolean;
  /** True if no append may be sent right now. */
  readonly isPaused: boolean;
  /** True if the follower has responded since the last quorum check. */
  readonly isActive: boolean;
  /** True if the follower has responded in the current or the previous quorum check interval. */
  readonly isReachable: boolean;
  /** True for a learner that is close enough to the end of the log to become a voter (trap C8). */
  readonly isCaughtUp: boolean;
  /** The index of the offered snapshot, or 0 if there is none. */
  readonly pendingSnapshot: LogIndex;
  readonly inflightCount: number;
  readonly isInflightFull: boolean;
}

export class Progress {
  readonly id: NodeId;
  isLearner = false;
  state: ProgressState = "probe";
  /** Highest index known to be durable on the follower. */
  matchIndex: LogIndex = 0;
  /** First index to send; always above matchIndex. */
  nextIndex: LogIndex;
  /** True if the follower has responded since the last quorum check. */
  isActive: boolean;
  #wasActive = false;
  isCaughtUp = false;
  pendingSnapshot: LogIndex = 0;
  pendingAppend: PendingAppend = "none";
  /** Highest read position that this follower has confirmed in this term (trap B2). */
  readAck = 0;
  /** The tick at which the follower last reported that a large message was still arriving. */
  receivingAtTick: number = Number.NEGATIVE_INFINITY;
  /** See `RaftOptions.awaitsCommit`. */
  awaitsCommit = false;
  /** Unacknowledged appends. */
  readonly inflights = new PendingBytes();
  readonly #options: RaftOptions;
  /**
   * The log's last index and the tick at the start of the current catch-up round, or 0 before the
   * first round.
   */
  #roundTarget: LogIndex = 0;
  #roundSinceTick = 0;
  /** True if appends are paused until the next response, which may be a heartbeat response. */
  #flowPaused = false;
  /** The highest commit index that has been sent and that the follower could act on. */
  #sentCommit: LogIndex = 0;

  constructor(
    id: NodeId,
    start: { readonly nextIndex: LogIndex; readonly isActive: boolean },
    options: RaftOptions,
  ) {
    this.id = id;
    this.nextIndex = start.nextIndex;
    this.isActive = start.isActive;
    this.#options = options;
  }

  get isPaused(): boolean {
    return this.state === "snapshot" || this.#flowPaused;
  }

  /** Whether further appends must wait for an acknowledgement. */
  get isWindowFull(): boolean {
    const { maxInflightMessages, maxInflightBytes } = this.#options;
    return this.inflights.count >= maxInflightMessages || this.inflights.total >= maxInflightBytes;
  }

  get isReachable(): boolean {
    return this.isActive || this.#wasActive;
  }

  /** Starts a new interval between quorum checks. */
  beginInterval(): void {
    this.#wasActive = this.isActive;
    this.isActive = false;
  }

  becomeProbe(): void {
    const pending = this.state === "snapshot" ? this.pendingSnapshot : 0;
    this.#reset("probe");
    this.nextIndex = Math.max(this.matchIndex, pending) + 1;
    this.#clampSentCommit();
  }

  becomeReplicate(): void {
    this.#reset("replicate");
    this.nextIndex = this.matchIndex + 1;
  }

  becomeSnapshot(index: LogIndex): void {
    this.#reset("snapshot");
    this.pendingSnapshot = index;
    this.nextIndex = index + 1;
    this.#sentCommit = index;
  }

  /**
   * Records that the follower has stored everything up to `index`.
   * @returns false if that was already known
   */
  advance(index: LogIndex): boolean {
    if (index <= this.matchIndex) return false;
    this.matchIndex = index;
    this.nextIndex = Math.max(this.nextIndex, index + 1);
    this.#flowPaused = false;
    return true;
  }

  /**
   * Updates `isCaughtUp` using rounds, as in §4.2.1 of the thesis. In each round, the follower
   * receives the entries that the log held when the round began. It has caught up if a round takes
   * at most `ticksMax`, an election timeout.
   */
  measureRound(nowTick: number, lastIndex: LogIndex, ticksMax: number): void {
    if (this.matchIndex < this.#roundTarget) return;
    const isShort = this.#roundTarget > 0 && nowTick - this.#roundSinceTick <= ticksMax;
    this.isCaughtUp = isShort || this.matchIndex >= lastIndex;
    this.#roundTarget = lastIndex;
    this.#roundSinceTick = nowTick;
  }

  /**
   * Handles the rejection of an append whose prevLogIndex was `rejected`. The logs may agree up to
   * `hint`.
   *
   * @returns false if the rejection is out of date (trap D7)
   */
  retreat(rejected: LogIndex, hint: LogIndex): boolean {
    if (this.state === "replicate") {
      if (rejected <= this.matchIndex) return false;
      this.nextIndex = this.matchIndex + 1;
      this.#clampSentCommit();
      return true;
    }
    if (this.nextIndex - 1 !== rejected) return false;
    this.nextIndex = Math.max(Math.min(rejected, hint + 1), this.matchIndex + 1);
    this.#clampSentCommit();
    this.#flowPaused = false;
    return true;
  }

  sentEntries(count: number, bytes: number): void {
    invariant(this.state !== "snapshot", "no appends while a snapshot is pending");
    if (this.state === "probe") {
      if (count > 0) this.#flowPaused = true;
      return;
    }
    if (count > 0) {
      this.nextIndex += count;
      this.inflights.add(this.nextIndex - 1, bytes);
    }
    this.#flowPaused = this.isWindowFull;
  }

  sentCommit(index: LogIndex): void {
    this.#sentCommit = index;
  }

  requestAppend(append: PendingAppend): void {
    if (URGENCY[append] > URGENCY[this.pendingAppend]) this.pendingAppend = append;
  }

  /** Whether the follower could commit more entries if it received `commitIndex`. */
  canBumpCommit(commitIndex: LogIndex): boolean {
    return commitIndex > this.#sentCommit && this.#sentCommit < this.nextIndex - 1;
  }

  /** Discards all progress, because another node has taken over this id. */
  forget(): void {
    this.matchIndex = 0;
    this.readAck = 0;
    this.isActive = false;
    this.#wasActive = false;
    this.isCaughtUp = false;
    this.#sentCommit = 0;
    this.#roundTarget = 0;
    this.#reset("probe");
  }

  /** Pauses appends until the next response. */
  pause(): void {
    this.#flowPaused = true;
  }

  /** Allows one more append, which will be empty if the window is still full (trap D7). */
  resume(): void {
    this.#flowPaused = false;
  }

  view(): ProgressView {
    return {
      id: this.id,
      state: this.state,
      matchIndex: this.matchIndex,
      nextIndex: this.nextIndex,
      isLearner: this.isLearner,
      isPaused: this.isPaused,
      isActive: this.isActive,
      isReachable: this.isReachable,
      isCaughtUp: this.isCaughtUp,
      pendingSnapshot: this.pendingSnapshot,
      inflightCount: this.inflights.count,
      isInflightFull: this.inflights.count > 0 && this.isWindowFull,
    };
  }

  #reset(state: ProgressState): void {
    this.state = state;
    this.#flowPaused = false;
    this.pendingSnapshot = 0;
    this.inflights.clear();
  }

  #clampSentCommit(): void {
    this.#sentCommit = Math.min(this.#sentCommit, this.nextIndex - 1);
  }
}
