/**
 * Delays each read until this node's database is as fresh as the read requires.
 * Linearizable: a majority confirms a read index after the read arrived (Raft thesis, section 6.4); concurrent reads share
 * one round. Session: the client's highest index is applied. Stale: at once, or with a bound on the time since the last
 * confirmed read index. No clock of another node is involved.
 */

import type { Facts, Failure } from "../../model/errors.ts";
import { failure } from "../../model/errors.ts";
import type { Environment } from "../../ports/environment.ts";
import type { ReadState } from "../../raft/effect.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { QueryRequest } from "../../wire/generated/messages.ts";
import type { RaftLoop } from "../consensus/raft-loop.ts";

export interface ReadGateParts {
  readonly environment: Environment;
  readonly raft: Pick<RaftLoop, "readIndex">;
  /** The writer driver. */
  readonly driver: {
    readonly readable: LogIndex;
    /** This follower's writer is applying a long write. */
    readonly isApplyingLongWrite: boolean;
    /** Applies this index soon. */
    demand(index: LogIndex): void;
    /** Applies soon all that is committed: a round begins, and its reads will need it. */
    demandCommitted(): void;
    /** A stale read took what is applied; more may follow. */
    recordStaleRead(): void;
  };
}

/** A read that waits at the gate. */
export interface Waiter {
  /** `lagMs`: the data is at most this old; -1: unknown. */
  admit(lagMs: number): void;
  refuse(failure: Failure): void;
  /** Sends the read to the leader if that is possible, and then sets `cancelled`. */
  forward?(): void;
  readonly deadlineAtMs: number;
  cancelled: boolean;
}

interface Round {
  readonly context: number;
  readonly startedAtMs: number;
  waiters: Waiter[];
}

/** Reads that wait until an index is applied. */
interface IndexGroup {
  readonly index: LogIndex;
  readonly startedAtMs: number;
  waiters: Waiter[];
}

/** Concurrent rounds. Reads that arrive meanwhile share the next one, which costs each node a message. */
const ROUNDS_MAX = 2;
/** A round without an answer is repeated after this time: its messages may be lost. */
const ROUND_MS_MAX = 300;
/** A node confirms at least this often that its data is up to date. */
export const CONFIRM_MS = 1_000;
/** After this time without a leader reads are refused, so that the client can try another node. */
const LEADERLESS_MS_MAX = 1_500;
const SWEEP_MS = 50;

export class ReadGate {
  readonly #parts: ReadGateParts;
  #contexts = 0;
  /** Arrived since the last round began. */
  #gathering: Waiter[] = [];
  #rounds = new Map<number, Round>();
  /** Their index is known, and not applied yet. */
  #applying: IndexGroup[] = [];
  #scheduled = false;
  #sweeping = false;
  /** Start of the last round whose index is applied. */
  #confirmedAtMs = Number.NEGATIVE_INFINITY;
  #leaderlessSinceMs: number | null = null;
  #pausedWhy: Failure | null = null;

  constructor(parts: ReadGateParts) {
    this.#parts = parts;
  }

  admit(call: QueryRequest, waiter: Waiter): void {
    switch (call.consistency) {
      case "linearizable":
        return this.barrier(waiter);
      case "session":
        // The session's index does not show how fresh the node is.
        return this.#awaitIndex(call.atLeast, Number.NEGATIVE_INFINITY, [waiter]);
      case "stale":
        return this.#admitStale(call.maxStalenessMs, waiter);
    }
  }

  #admitStale(maxStalenessMs: number, waiter: Waiter): void {
    const ageMs = this.#ageMs();
    this.#parts.driver.recordStaleRead();
    if (maxStalenessMs === 0) waiter.admit(lagOf(ageMs));
    else if (ageMs <= maxStalenessMs) waiter.admit(ageMs);
    else this.barrier(waiter);
  }

  /** Admits the waiter once everything acknowledged before this call is known to be committed, and applied here. */
  barrier(waiter: Waiter): void {
    this.#gathering.push(waiter);
    this.#schedule();
  }

  /** Those that are neither admitted nor cancelled. */
  waiters(): Waiter[] {
    const groups = [...this.#rounds.values(), ...this.#applying];
    const all = [...this.#gathering, ...groups.flatMap(({ waiters }) => waiters)];
    return all.filter(({ cancelled }) => !cancelled);
  }

  /** Time since this node was confirmed to be up to date; Infinity: never. */
  #ageMs(): number {
    return this.#parts.environment.monotonicMs() - this.#confirmedAtMs;
  }

  /**
   * Confirms that the data is up to date although no read needs it now. If the majority is lost later, stale reads with a bound
   * are served from here until the data is too old.
   */
  confirm(): void {
    if (this.#rounds.size === 0) this.#startRound([]);
  }

  // --- rounds -----------------------------------------------------------------------------------------------------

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
    // The sweep retries.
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
    this.#rounds.set(context, { context, startedAtMs: environment.monotonicMs(), waiters });
    this.#sweepLater();
    return true;
  }

  /** Read indexes that a majority has confirmed. */
  readStates(states: readonly ReadState[]): void {
    for (const { context, index } of states) {
      const round = this.#rounds.get(context);
      if (round === undefined) continue;
      this.#rounds.delete(context);
      this.#awaitIndex(index, round.startedAtMs, round.waiters);
    }
    if (this.#gathering.length > 0) this.#schedule();
  }

  /** The leader was lost: the reads of these rounds join a new one. */
  readsDropped(contexts: readonly number[]): void {
    for (const context of contexts) this.#retry(context);
  }

  #retry(context: number): void {
    const round = this.#rounds.get(context);
    if (round === undefined) return;
    this.#rounds.delete(context);
    this.#gathering.push(...round.waiters);
    this.#schedule();
  }

  // --- waiting for an index ---------------------------------------------------------------------------------------

  #awaitIndex(index: LogIndex, startedAtMs: number, waiters: Waiter[]): void {
    const { environment, driver } = this.#parts;
    if (driver.readable >= index) return this.#release(startedAtMs, waiters);
    const why = this.#pausedWhy;
    if (why !== null) {
      return environment.defer(() => refuseEach(waiters, cannotApply(index, why)));
    }
    this.#applying.push({ index, startedAtMs, waiters });
    driver.demand(index);
    this.#sweepLater();
  }

  applied(index: LogIndex): void {
    if (this.#applying.length === 0) return;
    const ready = this.#applying.filter((group) => group.index <= index);
    if (ready.length === 0) return;
    this.#applying = this.#applying.filter((group) => group.index > index);
    for (const group of ready) this.#release(group.startedAtMs, group.waiters);
  }

  /**
   * Refuses reads of entries that are not applied while `why` lasts; null ends it. Another node may have applied them.
   */
  applyPaused(why: Failure | null): void {
    this.#pausedWhy = why;
    if (why === null) return;
    const groups = this.#applying;
    this.#applying = [];
    for (const { index, waiters } of groups) refuseEach(waiters, cannotApply(index, why));
  }

  #release(startedAtMs: number, waiters: readonly Waiter[]): void {
    this.#confirmedAtMs = Math.max(this.#confirmedAtMs, startedAtMs);
    const lagMs = lagOf(this.#ageMs());
    for (const waiter of waiters) if (!waiter.cancelled) waiter.admit(lagMs);
  }

  // --- deadlines --------------------------------------------------------------------------------------------------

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
      round.waiters = expire(round.waiters, nowMs, "an answer of a majority", NO_LEADER);
      if (nowMs - round.startedAtMs > ROUND_MS_MAX) this.#retry(round.context);
    }
    for (const group of this.#applying) {
      // The leader has executed the write already.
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
      refuseEach(waiters, failure("NO_LEADER", "no leader is known to this node; try another"));
    }
    if (this.#gathering.length > 0) this.#schedule();
  }

  /** Refuses all reads that wait: the node stops serving. */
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

/** The reason, in the same fact as if the client had given up. */
const NO_LEADER: Facts = { last: "NO_LEADER" };

/** Refuses the waiters whose deadline has passed. @returns the others */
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
      const message = `the deadline passed waiting for ${awaited}`;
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
  return failure("NOT_SERVING", `${text}; another node may serve the read`);
}
