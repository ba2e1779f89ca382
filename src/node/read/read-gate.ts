/**
 * Delays each read until this node's database is as fresh as the read requires.
 * - A linearizable read waits for a majority to confirm a read index (Raft thesis, section 6.4).
 *   Concurrent reads share a round. The leader skips it if the client asks the majority itself, or
 *   names a valid lease.
 * - A session read waits until the highest index that the client has seen is applied.
 * - A stale read runs immediately, unless the last confirmed read index is older than its staleness
 *   bound.
 */

import type { Facts, Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type { RaftStatus, ReadState } from "../../raft/effect.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { alignedDelayMs } from "../../std/aligned-interval.ts";
import type { QueryRequest, ReadQuorum } from "../../wire/generated/messages.ts";
import type { NodeConfig } from "../config.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";
import { LeaderLease, type LeaseRound } from "./leader-lease.ts";
import { LeaderQuorum } from "./read-quorum.ts";

export interface ReadGateParts {
  readonly environment: Environment;
  readonly config: Pick<NodeConfig, "electionMs" | "readLease">;
  readonly raft: Pick<RaftLoop, "readIndex" | "status">;
  clusterId(): string | null;
  /** The writer driver. */
  readonly driver: {
    readonly readable: LogIndex;
    /** The last entry that a linearizable read must see even if it is not committed yet. */
    readonly revealed: LogIndex;
    /** Whether this follower's writer is applying a long write. */
    readonly isApplyingLongWrite: boolean;
    /** The index up to which a database has all entries, or Infinity if it lacks none. */
    completeThrough(database: string): LogIndex;
    /** Requests that the entries up to `index` be applied promptly. */
    demand(index: LogIndex): void;
    /**
     * Requests that all committed entries be applied promptly, because the reads of a new round
     * will need them.
     */
    demandCommitted(): void;
    /**
     * Records a read, since more are likely to follow. Returns an index that is overdue and about
     * to be applied, or 0.
     */
    recordRead(isStale: boolean): LogIndex;
  };
}

/** A read that is waiting at the gate. */
export interface Waiter {
  /** Lets the read proceed. `lagMs` is the maximum age of the data, or -1 if it is unknown. */
  admit(lagMs: number): void;
  refuse(failure: Failure): void;
  /** Forwards the read to the leader if possible, and sets `cancelled` if it was forwarded. */
  forward?(): void;
  /** Called before `admit` if the read's round has renewed this leader's lease. */
  grant?(lease: number): void;
  /** Called before `admit` if the read's round has confirmed a leader that uses no lease. */
  offer?(quorum: ReadQuorum): void;
  /** The database that the read needs, which can lag behind the others during a long write. */
  readonly database?: string | undefined;
  readonly deadlineAtMs: number;
  cancelled: boolean;
}

/** When a round began, by both clocks. */
interface Start {
  readonly startedAtMs: number;
  readonly startedAtWallMs: number;
}

/** For reads that prove nothing about the age of the data. */
const NEVER: Start = {
  startedAtMs: Number.NEGATIVE_INFINITY,
  startedAtWallMs: Number.NEGATIVE_INFINITY,
};

interface Round extends LeaseRound, Start {
  readonly context: number;
  waiters: Waiter[];
}

/** Reads that are waiting for an index to be applied. */
interface IndexGroup {
  readonly index: LogIndex;
  readonly start: Start;
  /** Whether the next sweep admits the reads even if the index has not been applied. */
  readonly isOptional?: true;
  waiters: Waiter[];
}

/**
 * Maximum concurrent read index rounds. Each costs a message per node, so additional reads wait and
 * share the next round.
 */
const ROUNDS_MAX = 2;
/**
 * An unanswered round is retried in case its messages were lost. The timeout adapts to slow links
 * within these limits, or up to two election timeouts if that is longer.
 */
const RETRY_MS_MIN = 300;
const RETRY_MS_MAX = 1_200;
/** How often a node confirms that its data is up to date, even without reads. */
export const CONFIRM_MS = 1_000;
/** Reads are rejected after this long without a leader, so that the client can try another node. */
const LEADERLESS_MS_MAX = 1_500;
const SWEEP_MS = 50;

export class ReadGate {
  readonly #parts: ReadGateParts;
  readonly #lease = new LeaderLease();
  readonly #quorum = new LeaderQuorum();
  #contexts = 0;
  #retryMs = RETRY_MS_MIN;
  /** Reads that have arrived since the last round began. */
  #gathering: Waiter[] = [];
  #rounds = new Map<number, Round>();
  /** Reads whose index is known but not yet applied. */
  #applying: IndexGroup[] = [];
  #scheduled = false;
  #sweeping = false;
  #confirmTimer: Timer | null = null;
  /** The start time of the last round whose index has been applied. */
  #confirmed = NEVER;
  #leaderlessSinceMs: number | null = null;
  #pausedWhy: Failure | null = null;

  constructor(parts: ReadGateParts) {
    this.#parts = parts;
  }

  get isOnLeader(): boolean {
    return this.#parts.raft.status().role === "leader";
  }

  admit(
    call: Pick<QueryRequest, "consistency" | "atLeast" | "maxStalenessMs">,
    waiter: Waiter,
  ): void {
    const overdue = this.#parts.driver.recordRead(call.consistency === "stale");
    switch (call.consistency) {
      case "linearizable":
        return this.barrier(waiter);
      case "session":
        // The session's index says nothing about how up to date the node is.
        return this.#awaitIndex(call.atLeast, NEVER, [waiter]);
      case "stale":
        return this.#admitStale(call.maxStalenessMs, overdue, waiter);
    }
  }

  /**
   * Admits a linearizable read without a round, if the lease that its client names is valid.
   * @returns false if the read must be passed to `admit`
   */
  admitLeased(lease: number, waiter: Waiter): boolean {
    const { environment, raft } = this.#parts;
    const status = raft.status();
    if (!this.#lease.isValid(lease, status, environment.monotonicMs())) return false;
    return this.#admitWithoutRound(status, waiter);
  }

  /**
   * Admits a linearizable read without a round, if its client is asking this leader's quorum.
   * @returns false if the read must be passed to `admit`
   */
  admitProbed(term: number, index: LogIndex, waiter: Waiter): boolean {
    const status = this.#parts.raft.status();
    return this.#quorum.isCurrent(term, index, status) && this.#admitWithoutRound(status, waiter);
  }

  #admitWithoutRound(status: RaftStatus, waiter: Waiter): boolean {
    const { driver } = this.#parts;
    // A round waits for that commit, and starts again if this node loses its leadership.
    if (driver.revealed > status.commitIndex) return false;
    driver.recordRead(false);
    // Only rounds bound the age of the data, because this node may have been deposed.
    this.#awaitIndex(status.commitIndex, NEVER, [waiter]);
    return true;
  }

  #admitStale(maxStalenessMs: number, overdue: LogIndex, waiter: Waiter): void {
    const ageMs = this.#completeThrough(waiter) === Infinity ? this.ageMs() : Infinity;
    if (maxStalenessMs === 0 && overdue > this.#parts.driver.readable) {
      this.#applying.push({ index: overdue, start: NEVER, isOptional: true, waiters: [waiter] });
      this.#sweepLater();
    } else if (maxStalenessMs === 0) waiter.admit(lagOf(ageMs));
    else if (ageMs <= maxStalenessMs) waiter.admit(ageMs);
    else this.barrier(waiter);
  }

  /**
   * Admits the waiter once all previously acknowledged writes are known to be committed and have
   * been applied locally.
   */
  barrier(waiter: Waiter): void {
    this.#gathering.push(waiter);
    this.#schedule();
  }

  /** Returns the waiters that have been neither admitted nor cancelled. */
  waiters(): Waiter[] {
    const groups = [...this.#rounds.values(), ...this.#applying];
    const all = [...this.#gathering, ...groups.flatMap(({ waiters }) => waiters)];
    return all.filter(({ cancelled }) => !cancelled);
  }

  /**
   * Returns the time since this node was last confirmed to be up to date, or Infinity if it never
   * was. The monotonic clock can stop during a suspend, and the wall clock can be set back.
   */
  ageMs(): number {
    const { environment } = this.#parts;
    const { startedAtMs, startedAtWallMs } = this.#confirmed;
    // The wall clock has whole milliseconds, so it can be one ahead.
    const wallAgeMs = environment.wallMs() - startedAtWallMs - 1;
    return Math.max(environment.monotonicMs() - startedAtMs, wallAgeMs);
  }

  /**
   * Confirms periodically that the data is up to date, even though no read is waiting. If quorum is
   * lost later, this lets the node serve bounded-staleness reads until its data is too old.
   */
  start(): void {
    const { environment } = this.#parts;
    this.#confirmTimer = environment.after(alignedDelayMs(environment.wallMs(), CONFIRM_MS), () => {
      this.start();
      this.confirm();
    });
  }

  confirm(): void {
    this.#sweep();
    if (this.#rounds.size === 0) this.#startRound([]);
  }

  stop(): void {
    this.#confirmTimer?.cancel();
  }

  // --- rounds ------------------------------------------------------------------------------------

  #schedule(): void {
    this.#sweepLater();
    if (this.#scheduled) return;
    this.#scheduled = true;
    this.#parts.environment.defer(() => {
      this.#scheduled = false;
      this.#begin();
    });
  }

  #begin(): void {
    if (this.#rounds.size >= ROUNDS_MAX) return;
    const waiters = this.#gathering.filter((waiter) => !waiter.cancelled);
    this.#gathering = [];
    if (waiters.length === 0) return;
    if (this.#startRound(waiters)) {
      this.#leaderlessSinceMs = null;
      return;
    }
    // The next sweep will retry.
    this.#gathering = waiters;
    this.#leaderlessSinceMs ??= this.#parts.environment.monotonicMs();
  }

  /** @returns false if there is no leader at the moment */
  #startRound(waiters: Waiter[]): boolean {
    const { environment, raft, driver } = this.#parts;
    this.#contexts += 1;
    const context = this.#contexts;
    if (raft.readIndex(context) === "refused") return false;
    driver.demandCommitted();
    const start = { startedAtMs: environment.monotonicMs(), startedAtWallMs: environment.wallMs() };
    this.#rounds.set(context, { context, status: raft.status(), ...start, waiters });
    if (waiters.length > 0) this.#sweepLater();
    return true;
  }

  /** Handles read indexes that a majority has confirmed. */
  readStates(states: readonly ReadState[]): void {
    for (const { context, index } of states) {
      const round = this.#rounds.get(context);
      if (round === undefined) continue;
      this.#rounds.delete(context);
      this.#expectRoundOf(this.#parts.environment.monotonicMs() - round.startedAtMs);
      if (this.#parts.config.readLease) this.#renewLease(round, index);
      else this.#offerQuorum(round);
      this.#awaitIndex(index, round, round.waiters);
    }
    if (this.#gathering.length > 0) this.#schedule();
  }

  #renewLease(round: Round, index: LogIndex): void {
    const lease = this.#lease.confirmed(round, index, this.#parts.raft.status());
    if (lease !== undefined) for (const waiter of round.waiters) waiter.grant?.(lease);
  }

  #offerQuorum(round: Round): void {
    const { raft, clusterId } = this.#parts;
    const quorum = this.#quorum.confirmed(round.status, raft.status(), clusterId() ?? "");
    if (quorum !== undefined) for (const waiter of round.waiters) waiter.offer?.(quorum);
  }

  /** Moves the reads from these rounds into a new round after the leader has been lost. */
  readsDropped(contexts: readonly number[]): void {
    for (const context of contexts) this.#retry(context);
  }

  #expectRoundOf(durationMs: number): void {
    const maxMs = Math.max(RETRY_MS_MAX, 2 * this.#parts.config.electionMs);
    this.#retryMs = Math.min(Math.max(2 * durationMs, RETRY_MS_MIN), maxMs);
  }

  #retry(context: number): void {
    const round = this.#rounds.get(context);
    if (round === undefined) return;
    this.#rounds.delete(context);
    this.#gathering.push(...round.waiters);
    this.#schedule();
  }

  // --- waiting for an index ----------------------------------------------------------------------

  #awaitIndex(index: LogIndex, start: Start, waiters: Waiter[]): void {
    const { environment, driver } = this.#parts;
    if (driver.readable >= index) return this.#release(index, start, waiters);
    const why = this.#pausedWhy;
    if (why !== null) {
      return environment.defer(() => refuseEach(waiters, cannotApply(index, why)));
    }
    this.#applying.push({ index, start, waiters });
    driver.demand(index);
    this.#sweepLater();
  }

  applied(index: LogIndex): void {
    if (this.#applying.length === 0) return;
    const ready = this.#applying.filter((group) => group.index <= index);
    if (ready.length === 0) return;
    this.#applying = this.#applying.filter((group) => group.index > index);
    for (const { index, start, waiters, isOptional } of ready)
      this.#release(isOptional ? 0 : index, start, waiters);
  }

  /**
   * While entries are not being applied, rejects the reads that need them, since another node may
   * be able to serve those reads. Passing null ends the pause.
   */
  applyPaused(why: Failure | null): void {
    this.#pausedWhy = why;
    if (why === null) return;
    const groups = this.#applying;
    this.#applying = [];
    for (const { index, waiters } of groups) refuseEach(waiters, cannotApply(index, why));
  }

  /** Admits the reads whose databases have the entries up to `index`, which is readable. */
  #release(index: LogIndex, start: Start, waiters: readonly Waiter[]): void {
    if (start.startedAtMs > this.#confirmed.startedAtMs) this.#confirmed = start;
    const lagMs = lagOf(this.ageMs());
    for (const waiter of waiters) {
      if (waiter.cancelled) continue;
      const complete = this.#completeThrough(waiter);
      if (complete >= index) waiter.admit(complete === Infinity ? lagMs : -1);
      else this.#awaitSideWriter(index, waiter);
    }
  }

  #completeThrough({ database }: Waiter): LogIndex {
    return database === undefined ? Infinity : this.#parts.driver.completeThrough(database);
  }

  #awaitSideWriter(index: LogIndex, waiter: Waiter): void {
    // The leader has already executed the write.
    waiter.forward?.();
    if (waiter.cancelled) return;
    this.#applying.push({ index, start: NEVER, waiters: [waiter] });
    this.#sweepLater();
  }

  // --- deadlines ---------------------------------------------------------------------------------

  #sweepLater(): void {
    if (this.#sweeping) return;
    this.#sweeping = true;
    this.#parts.environment.after(SWEEP_MS, () => {
      this.#sweeping = false;
      this.#sweep();
      const busy = this.#gathering.length + this.#rounds.size + this.#applying.length > 0;
      if (busy) this.#sweepLater();
    });
  }

  #sweep(): void {
    const { environment, driver } = this.#parts;
    const nowMs = environment.monotonicMs();
    // Entries without effects can be readable before they are applied.
    this.applied(driver.readable);
    for (const round of [...this.#rounds.values()]) {
      round.waiters = expire(round.waiters, nowMs, "a response from a majority", NO_LEADER);
      if (nowMs - round.startedAtMs <= this.#retryMs) continue;
      this.#expectRoundOf(this.#retryMs);
      this.#retry(round.context);
    }
    for (const group of this.#applying) {
      if (group.isOptional) this.#release(0, group.start, group.waiters.splice(0));
      // Forward the reads to the leader, which has already executed the write.
      if (driver.isApplyingLongWrite) {
        for (const waiter of group.waiters) if (!waiter.cancelled) waiter.forward?.();
      }
      group.waiters = expire(group.waiters, nowMs, `log index ${group.index} to be applied`);
    }
    this.#applying = this.#applying.filter((group) => group.waiters.length > 0);
    this.#gathering = expire(this.#gathering, nowMs, "a leader", NO_LEADER);
    const sinceMs = this.#leaderlessSinceMs;
    if (sinceMs !== null && nowMs - sinceMs > LEADERLESS_MS_MAX) {
      const waiters = this.#gathering;
      this.#gathering = [];
      this.#leaderlessSinceMs = null;
      refuseEach(waiters, failure("NO_LEADER", "this node has no known leader; try another node"));
    }
    if (this.#gathering.length > 0) this.#schedule();
  }

  /** Rejects all waiting reads when the node stops serving. */
  abandon(why: Failure): void {
    const groups = [...this.#rounds.values(), ...this.#applying];
    const waiters = [...this.#gathering, ...groups.flatMap((group) => group.waiters)];
    this.#gathering = [];
    this.#rounds.clear();
    this.#applying = [];
    refuseEach(waiters, why);
  }
}

function lagOf(ageMs: number): number {
  return Number.isFinite(ageMs) ? ageMs : -1;
}

/** Reports the cause in `facts.last`, the same field that a client sets when it stops retrying. */
const NO_LEADER: Facts = { last: "NO_LEADER" };

/** Rejects the waiters whose deadline has passed and returns the rest. */
function expire(
  waiters: readonly Waiter[],
  nowMs: number,
  awaited: string,
  facts: Facts = {},
): Waiter[] {
  const kept: Waiter[] = [];
  for (const waiter of waiters) {
    if (waiter.cancelled) continue;
    if (waiter.deadlineAtMs > nowMs) kept.push(waiter);
    else {
      const message = `the deadline passed while waiting for ${awaited}`;
      waiter.refuse(failure("DEADLINE_EXCEEDED", message, "not-applied", facts));
    }
  }
  return kept;
}

function refuseEach(waiters: readonly Waiter[], why: Failure): void {
  for (const waiter of waiters) if (!waiter.cancelled) waiter.refuse(why);
}

function cannotApply(index: LogIndex, why: Failure): Failure {
  const text = `log entry ${index} cannot be applied on this node now: ${why.message}`;
  return failure("NOT_SERVING", `${text}; another node may be able to serve the read`);
}
