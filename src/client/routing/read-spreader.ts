/**
 * Moves session and linearizable reads to followers while the leader is busy
 * (docs/decisions/reads.md#follower-reads).
 *
 * Each read asks its node to return it if it cannot start promptly. When the leader returns a read,
 * the client sends reads to the followers for a while. During that time it probes all nodes, and
 * uses only the followers that respond about as fast as the leader.
 */

import { type BalsaCode, type Failure, isBalsaCode } from "../../model/errors.ts";
import { isFault } from "../../model/sqlite-codes.ts";
import { clearTimeout, performance, setTimeout } from "../../std/timers.ts";
import { ReadCall } from "../call/read-call.ts";
import type { Connection } from "../connection/connection.ts";
import type { Router } from "./router.ts";

/**
 * How long a read may wait on a node before the node returns it. With 20 ms, scheduling delays made
 * short reads move.
 */
const WAIT_MS = 60;
/** While all nodes are busy, a read's waits on the leader double, up to this limit. */
const WAIT_MS_MAX = 2_000;
/**
 * How long reads prefer the followers after the leader has returned a read, in addition to twice
 * that read's next wait.
 */
const LEADER_BUSY_MS = 250;
/**
 * How long a follower is skipped after it has returned a read. This is about the amount of work
 * that it still has queued.
 */
const FOLLOWER_BUSY_MS = WAIT_MS;
/** A follower is used only if it answers a probe at most this long after the leader does. */
const NEAR_MS = 25;
/** The interval between probes. A follower that has not answered by then loses its reads. */
const PROBE_INTERVAL_MS = 200;
const PROBE_TIMEOUT_MS = 1_000;
/**
 * The fraction of its deadline that a read may spend moving between nodes. It then waits on the
 * leader.
 */
const DEADLINE_SHARE = 0.2;
/**
 * Reads with a shorter deadline stay on the leader, because they could not recover from a silent
 * follower in time.
 */
const DEADLINE_MS_MIN = 1_000;

/** Errors that are caused by the request, so that another node would return them too. */
const REQUEST_ERRORS: ReadonlySet<BalsaCode> = new Set<BalsaCode>([
  "INVALID_ARGUMENT",
  "REFUSED",
  "UNAUTHENTICATED",
  "PERMISSION_DENIED",
  "LIMIT_EXCEEDED",
  "DEADLINE_EXCEEDED",
  "CANCELLED",
]);

export class ReadSpreader {
  readonly #router: Router;
  readonly #resend: (call: ReadCall) => void;
  /** The followers that passed their last probe, and the time from which each may be used. */
  readonly #usableAt = new Map<Connection, number>();
  #leaderBusyUntil = 0;
  #isProbing = false;
  #timer: NodeJS.Timeout | null = null;
  #closed = false;

  /** @param resend dispatches a read that has been taken from its node */
  constructor(router: Router, resend: (call: ReadCall) => void) {
    this.#router = router;
    this.#resend = resend;
  }

  /**
   * Chooses between the router's connection and a follower, and sets how long the read may wait
   * there.
   */
  route(call: ReadCall, routed: Connection | null): Connection | null {
    call.maxWaitMs = undefined;
    call.isSpread = false;
    if (routed === null || !call.isMovable || call.deadlineMs < DEADLINE_MS_MIN) return routed;
    const leader = this.#router.leaderConnection;
    // The node may be a busy leader. The client has its status by the time that it returns the
    // read.
    if (leader === null && !call.wasReturned) call.maxWaitMs = WAIT_MS;
    if (routed !== leader || this.#router.isOnlyNode) return routed;
    call.maxWaitMs = WAIT_MS;
    if (!this.#isProbing) return routed;
    const now = performance.now();
    const spentMs = now - call.startedAt;
    const leftMs = call.deadlineMs * DEADLINE_SHARE - spentMs;
    const follower = leftMs > 0 && now < this.#leaderBusyUntil ? this.#leastBusy(now) : null;
    call.isSpread = follower !== null;
    if (follower !== null) return follower;
    call.maxWaitMs = spentMs < leftMs ? waitAfter(spentMs) : undefined;
    return routed;
  }

  /**
   * Resends a read that a node has returned, or that failed because of its follower. Returns false
   * for any other rejection.
   */
  refused(call: ReadCall, { code, facts }: Failure, from: string): boolean {
    const isBusy = facts["waitedFor"] === "reader";
    const isFinal = isBalsaCode(code) ? REQUEST_ERRORS.has(code) : !isFault(code);
    if (facts["waitedFor"] === undefined && (isFinal || !call.isSpread)) return false;
    const now = performance.now();
    if (call.isSpread) this.#skip(from, isBusy ? now + FOLLOWER_BUSY_MS : null);
    else if (isBusy) this.#leaderIsBusy(now, now - call.startedAt);
    // The router handles a leader that has been deposed.
    else if (from === this.#router.leaderConnection?.address) return false;
    call.wasReturned = true;
    call.restart();
    this.#resend(call);
    return true;
  }

  close(): void {
    this.#closed = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
  }

  #leaderIsBusy(now: number, spentMs: number): void {
    // The probes must outlast the read's next wait, so that it finds a follower if it is returned
    // again.
    this.#leaderBusyUntil = Math.max(
      this.#leaderBusyUntil,
      now + LEADER_BUSY_MS + 2 * waitAfter(spentMs),
    );
    if (!this.#isProbing) this.#probe();
  }

  /** Skips a follower until the given time, or with null until it passes another probe. */
  #skip(address: string, until: number | null): void {
    const follower = [...this.#usableAt.keys()].find((each) => each.address === address);
    if (follower === undefined) return;
    if (until === null) this.#usableAt.delete(follower);
    else this.#usableAt.set(follower, until);
  }

  #leastBusy(now: number): Connection | null {
    let best: Connection | null = null;
    let bestLoad = Number.POSITIVE_INFINITY;
    for (const [connection, usableAt] of this.#usableAt) {
      if (now < usableAt || !connection.isOpenForCalls) continue;
      // Break ties at random, or all clients with a single read would choose the same follower.
      const load = connection.outstanding + Math.random();
      if (load < bestLoad) [best, bestLoad] = [connection, load];
    }
    return best;
  }

  /** Probes all nodes, and repeats while the leader is busy or a follower has reads. */
  #probe(): void {
    const leader = this.#router.leaderConnection;
    const followers = this.#router.followers();
    const isNeeded =
      performance.now() < this.#leaderBusyUntil ||
      followers.some((follower) => follower.requests().some(isSpread));
    this.#isProbing = isNeeded && leader !== null;
    for (const known of this.#usableAt.keys())
      if (!this.#isProbing || !followers.includes(known)) this.#usableAt.delete(known);
    if (!isNeeded || leader === null) return;
    const silent = new Set(followers);
    let nearUntil = Number.POSITIVE_INFINITY;
    for (const follower of followers) {
      follower.probe(PROBE_TIMEOUT_MS, (_error, status) => {
        if (status === null || !silent.delete(follower)) return;
        const isServing = status.leader !== 0 && status.unavailableReason === undefined;
        if (!isServing || performance.now() > nearUntil) this.#usableAt.delete(follower);
        else if (!this.#usableAt.has(follower)) this.#usableAt.set(follower, 0);
      });
    }
    leader.probe(PROBE_TIMEOUT_MS, () => {
      if (this.#closed) return;
      nearUntil = performance.now() + NEAR_MS;
      this.#timer = setTimeout(() => {
        this.#recall([...silent]);
        silent.clear();
        this.#probe();
      }, PROBE_INTERVAL_MS).unref();
    });
  }

  /** Stops using these followers and resends their reads. */
  #recall(followers: readonly Connection[]): void {
    for (const follower of followers) this.#usableAt.delete(follower);
    for (const call of followers.flatMap((follower) => follower.requests().filter(isSpread))) {
      call.connection?.drop(call);
      call.restart();
      this.#resend(call);
    }
  }
}

/** Returns how long a read may wait on the leader after it has spent this much time. */
function waitAfter(spentMs: number): number {
  return Math.min(WAIT_MS_MAX, Math.max(WAIT_MS, Math.ceil(spentMs)));
}

function isSpread(call: object): call is ReadCall {
  return call instanceof ReadCall && call.isSpread;
}
