/**
 * The advisory locks of one database, and the requests that wait for them.
 *
 * A blocked request waits for one other owner, and asks again when that owner has ended. The waits
 * therefore form trees, whose roots are running. A wait that would close a cycle is a deadlock.
 * One request in the cycle then goes ahead without its lock, which is safe because isolation
 * depends only on the checksums in row-transaction.ts.
 */

import type { ExecuteOutcome } from "../../../ports/engine.ts";
import type { LockHistory } from "./lock-history.ts";
import { NO_RISK, PRIORITY, precedes, type QueuePlace, riskOf } from "./lock-order.ts";
import { combined, type LockNeeds, LockSet } from "./lock-set.ts";

export type Blocked = Extract<ExecuteOutcome, { kind: "blocked" }>;

/** A request has gone ahead of a lock's holder, which was waiting for it. */
export interface Deadlock {
  readonly owners: readonly [requester: number, holder: number];
  /** See `Lock.table`. */
  readonly table: string;
  /** See `riskOf`. */
  readonly risk: number;
}

export interface LockTableParts {
  readonly history: Pick<LockHistory, "writeRate" | "upgraded" | "released">;
  deadlocked(deadlock: Deadlock): void;
}

/** A transaction that locks rows, or any other request that has had to wait. */
class Owner {
  readonly id: number;
  /** The number of its last reserved rowid among all reservations, or 0. */
  reservation = 0;
  /** The conflict that it waits for, or null if it is running or has been woken. */
  wait: Conflict | null = null;
  readonly waiters = new Set<Owner>();

  constructor(id: number) {
    this.id = id;
  }

  waitFor(conflict: Conflict | null): void {
    this.wait?.other.waiters.delete(this);
    this.wait = conflict;
    conflict?.other.waiters.add(this);
  }
}

/** Another owner that holds a needed lock, or is ahead in its queue. */
interface Conflict {
  readonly other: Owner;
  readonly table: string;
  readonly risk: number;
  /** The other owner's place if it is ahead in a queue, and otherwise null. */
  readonly ahead: QueuePlace | null;
}

export class LockTable {
  readonly #parts: LockTableParts;
  readonly #owners = new Map<number, Owner>();
  readonly #held = new LockSet<Owner>();
  /** The locks that blocked requests need. Later requests queue behind these claims. */
  readonly #claimed = new LockSet<Owner>();
  /** The places of the owners that have claims. */
  readonly #places = new Map<Owner, QueuePlace>();
  #arrivals = 0;
  #reservations = 0;
  /** The leader's time, which the simulator controls. Set it before each job. */
  timeMs = 0;

  constructor(parts: LockTableParts) {
    this.#parts = parts;
  }

  get isEmpty(): boolean {
    return this.#owners.size === 0;
  }

  /** Whether requests are waiting while at most one transaction runs. */
  get isSerial(): boolean {
    return this.#places.size > 0 && this.#owners.size - this.#places.size <= 1;
  }

  isHeld(key: string): boolean {
    return this.#held.isUsed(key);
  }

  isHeldByOther(id: number, key: string): boolean {
    return this.#held.conflicts(this.#owners.get(id), key, "row").length > 0;
  }

  /**
   * Gives a transaction either all of these locks, until `release`, or none of them.
   * @returns null if it has the locks
   */
  acquire(id: number, needs: LockNeeds): Blocked | null {
    const owner = this.#ownerOf(id);
    for (const [key, { table, writes }] of needs) {
      const own = writes ? this.#held.get(owner, key) : undefined;
      if (own?.writes === false && own.mode !== "intent") this.#parts.history.upgraded(key, table);
    }
    const priority = this.#held.hasAny(owner) ? PRIORITY.holder : PRIORITY.newcomer;
    const blocked = this.#request(owner, needs, priority);
    if (blocked !== null) return blocked;
    for (const [key, lock] of needs) this.#held.add(owner, key, lock);
    return null;
  }

  /**
   * Checks the locks for a request that will not hold any. It delays no other request, so it queues
   * only if a lock is held. Its claims then last until `release`.
   *
   * @returns null if the request may run now
   */
  check(id: number, needs: LockNeeds): Blocked | null {
    const owner = this.#owners.get(id);
    owner?.waitFor(null);
    for (const [key, { mode }] of needs)
      if (this.#held.conflicts(owner, key, mode).length > 0)
        return this.#request(this.#ownerOf(id), needs, PRIORITY.write);
    return null;
  }

  /** Adds the lock on a new rowid, which no other owner holds. */
  reserve(id: number, key: string, table: string): void {
    const owner = this.#ownerOf(id);
    owner.reservation = ++this.#reservations;
    this.#held.add(owner, key, { mode: "row", table, writes: true });
  }

  release(id: number): void {
    const owner = this.#owners.get(id);
    if (owner === undefined) return;
    this.#owners.delete(id);
    for (const [key, lock] of this.#held.of(owner)) this.#parts.history.released(key, lock);
    this.#held.removeAll(owner);
    this.#leaveQueues(owner);
    for (const waiter of owner.waiters) waiter.waitFor(null);
  }

  /** Makes an owner wait, unless it may run now. */
  #request(owner: Owner, needs: LockNeeds, priority: QueuePlace["priority"]): Blocked | null {
    const place = this.#places.get(owner) ?? {
      arrival: ++this.#arrivals,
      sinceMs: this.timeMs,
      priority,
      needsWhole: [...needs.values()].some(({ mode }) => mode === "whole"),
    };
    this.#leaveQueues(owner);
    const conflicts = this.#conflictsOf(owner, needs, place);
    if (conflicts.length === 0) return null;
    const { conflict, woken } = chooseWait(owner, conflicts);
    if (conflict === undefined) {
      for (const { other, table, risk } of conflicts)
        if (risk > NO_RISK) this.#parts.deadlocked({ owners: [owner.id, other.id], table, risk });
      return null;
    }
    woken?.waitFor(null);
    owner.waitFor(conflict);
    this.#places.set(owner, place);
    for (const [key, lock] of needs) this.#claimed.add(owner, key, lock);
    return { kind: "blocked", by: conflict.other.id, wake: woken?.id };
  }

  /** Lists the other owners that a request conflicts with, each with its highest risk. */
  #conflictsOf(owner: Owner, needs: LockNeeds, place: QueuePlace): Conflict[] {
    const found = new Map<Owner, Conflict>();
    const missing = [...needs].filter(([key, lock]) => {
      const own = this.#held.get(owner, key);
      return combined(own, lock) !== own;
    });
    for (const [key, lock] of missing)
      for (const [other, held] of this.#held.conflicts(owner, key, lock.mode)) {
        const writeRate = this.#parts.history.writeRate(key, lock.table);
        const risk = riskOf(lock, held, writeRate, other.reservation > owner.reservation);
        if (risk > (found.get(other)?.risk ?? NO_RISK))
          found.set(other, { other, table: lock.table, risk, ahead: null });
      }
    for (const [key, { mode, table }] of missing)
      for (const [other] of this.#claimed.conflicts(owner, key, mode)) {
        const ahead = this.#places.get(other) as QueuePlace;
        // The queue for a lock is waiting for its holders, so they do not join it.
        const queues = found.has(other) || this.#held.get(owner, key) === undefined;
        if (queues && precedes(ahead, place))
          found.set(other, { other, table, risk: NO_RISK, ...found.get(other), ahead });
      }
    return [...found.values()];
  }

  #leaveQueues(owner: Owner): void {
    owner.waitFor(null);
    if (this.#places.delete(owner)) this.#claimed.removeAll(owner);
  }

  #ownerOf(id: number): Owner {
    let owner = this.#owners.get(id);
    if (owner === undefined) {
      owner = new Owner(id);
      this.#owners.set(id, owner);
    }
    return owner;
  }
}

/**
 * Chooses the conflict that an owner waits for, or none if it goes ahead.
 *
 * If every conflict would close a cycle, the cycle is broken at its lowest-risk wait. If that wait
 * belongs to another owner, that owner is returned as `woken` and retries its request. This
 * terminates, because each round replaces a wait with a higher-risk one, and risks are bounded.
 */
function chooseWait(owner: Owner, conflicts: Conflict[]): { conflict?: Conflict; woken?: Owner } {
  const behind = waitersOf(owner);
  const acyclic = conflicts.filter(({ other }) => !behind.has(other));
  if (acyclic.length > 0) return { conflict: acyclic.reduce(lastToEnd) };
  const weakestOf = ({ other }: Conflict) => behind.get(other) as Owner;
  const [conflict] = conflicts
    .filter((each) => riskOfWait(weakestOf(each)) < each.risk)
    .sort((one, other) => other.risk - one.risk || other.other.reservation - one.other.reservation);
  return conflict === undefined ? {} : { conflict, woken: weakestOf(conflict) };
}

/** Prefers the last request in a queue, so that each end wakes one, and then the newest holder. */
function lastToEnd(one: Conflict, next: Conflict): Conflict {
  if (one.ahead === null) return next;
  return next.ahead !== null && precedes(one.ahead, next.ahead) ? next : one;
}

/**
 * Finds the owners that wait for this one, directly or not. It maps each to the owner on its path
 * whose wait has the lowest risk.
 */
function waitersOf(root: Owner): Map<Owner, Owner> {
  const found = new Map([...root.waiters].map((waiter) => [waiter, waiter]));
  // The iteration includes the entries that it adds.
  for (const [each, weakest] of found)
    for (const waiter of each.waiters)
      found.set(waiter, riskOfWait(waiter) <= riskOfWait(weakest) ? waiter : weakest);
  return found;
}

function riskOfWait({ wait }: Owner): number {
  return wait?.risk ?? NO_RISK;
}
