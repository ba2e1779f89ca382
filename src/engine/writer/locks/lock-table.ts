/**
 * The advisory locks of one database, and the graph of the requests that wait for them.
 *
 * The locks only decide which request waits. Isolation depends on the checksums in
 * row-transaction.ts, so a request may go ahead whenever its wait would never end.
 */

import type { ExecuteOutcome } from "../../../ports/engine.ts";

/**
 * A `row` lock is exclusive, and so is a `whole` lock on a table or the database. A `shared` lock
 * on a table or the database accompanies each lock on a part of it.
 */
export type LockMode = "row" | "whole" | "shared";

/** The locks that a request needs, by key. */
export type LockNeeds = ReadonlyMap<string, LockMode>;

export type Blocked = Extract<ExecuteOutcome, { kind: "blocked" }>;

/**
 * Why one owner waits for another, from the weakest reason to the strongest: the other is ahead in
 * a queue, holds a table or a part of it, or holds a row.
 */
const [QUEUE, TABLE, ROW] = [0, 1, 2] as const;
type Reason = typeof QUEUE | typeof TABLE | typeof ROW;

/**
 * A transaction that already holds locks queues for a row as if it had come this many tickets
 * earlier, because others may be waiting for it. Every millisecond uses up a ticket, so it cannot
 * overtake a request that has waited for half a second. The half ticket prevents ties.
 * See Tian et al., "Contention-Aware Lock Scheduling for Transactional Databases".
 */
const HEAD_START = 499.5;

/** A transaction that locks rows, or any other request that has had to wait. */
class Owner {
  readonly id: number;
  /** The position in the queues. It is infinite unless the owner is waiting. */
  ticket = Number.POSITIVE_INFINITY;
  /** The position of its last reserved rowid among all reservations, or 0. */
  reservedAt = 0;
  /** The owners that this one waits for. The graph of these edges has no cycles. */
  readonly waitsFor = new Map<Owner, Reason>();
  readonly awaitedBy = new Set<Owner>();

  constructor(id: number) {
    this.id = id;
  }

  stopWaitingFor(other: Owner): void {
    this.waitsFor.delete(other);
    other.awaitedBy.delete(this);
  }

  stopWaiting(): void {
    for (const other of this.waitsFor.keys()) this.stopWaitingFor(other);
  }
}

/** A set of locks, indexed by key and by owner. */
class Locks {
  readonly #shared = new Map<string, Set<Owner>>();
  readonly #exclusive = new Map<string, Set<Owner>>();
  readonly #keys = new Map<Owner, Set<string>>();

  has(owner: Owner, key: string, mode: LockMode): boolean {
    if (this.#exclusive.get(key)?.has(owner) === true) return true;
    return mode === "shared" && this.#shared.get(key)?.has(owner) === true;
  }

  /** Lists the other owners whose locks exclude this one. */
  conflicts(id: number, key: string, mode: LockMode): Owner[] {
    const shared = mode === "shared" ? undefined : this.#shared.get(key);
    return [...(shared ?? []), ...(this.#exclusive.get(key) ?? [])].filter((one) => one.id !== id);
  }

  hasAny(owner: Owner): boolean {
    return this.#keys.has(owner);
  }

  isUsed(key: string): boolean {
    return this.#shared.has(key) || this.#exclusive.has(key);
  }

  add(owner: Owner, key: string, mode: LockMode): void {
    addTo(mode === "shared" ? this.#shared : this.#exclusive, key, owner);
    addTo(this.#keys, owner, key);
  }

  removeAll(owner: Owner): void {
    for (const key of this.#keys.get(owner) ?? []) {
      removeFrom(this.#shared, key, owner);
      removeFrom(this.#exclusive, key, owner);
    }
    this.#keys.delete(owner);
  }
}

export class LockTable {
  readonly #owners = new Map<number, Owner>();
  readonly #held = new Locks();
  /** The locks that waiting owners need. Later transactions queue behind these claims. */
  readonly #claimed = new Locks();
  #tickets = 0;
  #timeMs: number | null = null;

  get isEmpty(): boolean {
    return this.#owners.size === 0;
  }

  isHeld(key: string): boolean {
    return this.#held.isUsed(key);
  }

  isHeldByOther(id: number, key: string): boolean {
    return this.#held.conflicts(id, key, "row").length > 0;
  }

  /** Ages the waiting requests. It takes the leader's time, which the simulator controls. */
  advanceTo(timeMs: number): void {
    this.#timeMs ??= timeMs;
    if (timeMs <= this.#timeMs) return;
    this.#tickets += Math.ceil(timeMs - this.#timeMs);
    this.#timeMs = timeMs;
  }

  /**
   * Gives a transaction either all of these locks, until `release`, or none of them.
   * @returns null if it has the locks
   */
  acquire(id: number, needs: LockNeeds): Blocked | "deadlock" | null {
    const owner = this.#ownerOf(id);
    owner.stopWaiting();
    this.#claimed.removeAll(owner);
    const missing = new Map([...needs].filter(([key, mode]) => !this.#held.has(owner, key, mode)));
    const refusal = this.#wait(owner, missing, true);
    if (refusal !== null) return refusal;
    owner.ticket = Number.POSITIVE_INFINITY;
    for (const [key, mode] of missing) this.#held.add(owner, key, mode);
    return null;
  }

  /**
   * Checks the locks for a request that will not hold any. It delays no waiting request, so it does
   * not queue behind them. If it has to wait, its claims last until `release`.
   *
   * @returns null if the request may run now
   */
  check(id: number, needs: LockNeeds): Blocked | null {
    this.#owners.get(id)?.stopWaiting();
    if (![...needs].some(([key, mode]) => this.#held.conflicts(id, key, mode).length > 0))
      return null;
    // An owner that holds rows checks only the lock on the database, so it cannot be deadlocked.
    return this.#wait(this.#ownerOf(id), needs, false) as Blocked | null;
  }

  /** Adds the lock on a new rowid, which no other owner holds. */
  hold(id: number, key: string): void {
    const owner = this.#ownerOf(id);
    owner.reservedAt = ++this.#tickets;
    this.#held.add(owner, key, "row");
  }

  release(id: number): void {
    const owner = this.#owners.get(id);
    if (owner === undefined) return;
    this.#owners.delete(id);
    this.#held.removeAll(owner);
    this.#claimed.removeAll(owner);
    owner.stopWaiting();
    for (const waiter of owner.awaitedBy) waiter.stopWaitingFor(owner);
  }

  /**
   * Records what an owner has to wait for. Only a cycle of row locks is a deadlock. In any other
   * cycle the statements may not really conflict, so one of them goes ahead.
   */
  #wait(owner: Owner, needs: LockNeeds, queues: boolean): Blocked | "deadlock" | null {
    const behind = waitersOf(owner, QUEUE);
    const edges = new Map<Owner, Reason>();
    const isWhole = [...needs.values()].includes("whole");
    const isUrgent = this.#held.hasAny(owner) && !isWhole;
    const ticket = Math.min(owner.ticket, this.#tickets + 1 + (isUrgent ? 0 : HEAD_START));
    let ahead: Owner | null = null;
    for (const [key, mode] of needs) {
      for (const holder of this.#held.conflicts(owner.id, key, mode))
        if (mode === "row") edges.set(holder, ROW);
        else if (!edges.has(holder) && !(behind.has(holder) && overtakes(owner, holder)))
          edges.set(holder, TABLE);
      for (const other of queues ? this.#claimed.conflicts(owner.id, key, mode) : [])
        if (other.ticket < ticket && other.ticket > (ahead?.ticket ?? 0) && !behind.has(other))
          ahead = other;
    }
    if (ahead !== null && !edges.has(ahead)) edges.set(ahead, QUEUE);
    // Waiting for the last in the queue wakes one request at a time.
    const by = ahead ?? [...edges.keys()].at(-1);
    if (by === undefined) return null;
    const cyclic = [...edges.keys()].filter((other) => behind.has(other));
    const deadlocked = cyclic.length === 0 ? null : waitersOf(owner, ROW);
    if (cyclic.some((other) => deadlocked?.has(other))) return "deadlock";
    const wake = [...breakCycles(owner, cyclic, QUEUE), ...breakCycles(owner, cyclic, TABLE)];
    for (const [other, reason] of edges) {
      owner.waitsFor.set(other, reason);
      other.awaitedBy.add(owner);
    }
    owner.ticket = ticket;
    // No head start reaches past a request for a whole table, which could otherwise starve.
    this.#tickets = Math.max(this.#tickets + 1, isWhole ? Math.ceil(ticket) : 0);
    for (const [key, mode] of needs) this.#claimed.add(owner, key, mode);
    return { kind: "blocked", by: by.id, wake };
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

/** Returns the owners that wait for this one, directly or not, for at least this reason. */
function waitersOf(owner: Owner, reason: Reason): Set<Owner> {
  const found = new Set([owner]);
  // The iteration includes the items that it adds.
  for (const each of found)
    for (const waiter of each.awaitedBy)
      if ((waiter.waitsFor.get(each) ?? QUEUE) >= reason) found.add(waiter);
  return found;
}

/** Whether an owner ignores the table lock of a holder that is waiting for it. */
function overtakes(owner: Owner, holder: Owner): boolean {
  // If the holder is only queueing, it can leave the queue instead.
  if (!waitersOf(owner, TABLE).has(holder)) return false;
  // SQLite continues after the highest rowid that it sees, so that one's owner must insert first.
  const yields = holder.reservedAt > owner.reservedAt && holder.waitsFor.get(owner) === TABLE;
  return !yields || waitersOf(owner, ROW).has(holder);
}

/**
 * Removes the waits with this reason that lead from `holders` back to `owner`.
 * @returns the owners that must check their locks again
 */
function breakCycles(owner: Owner, holders: readonly Owner[], reason: Reason): number[] {
  if (holders.length === 0) return [];
  const behind = waitersOf(owner, QUEUE);
  const woken = new Set<number>();
  const path = new Set(holders);
  for (const each of path)
    for (const [next, why] of each.waitsFor) {
      if (!behind.has(next)) continue;
      if (why > reason && next !== owner) path.add(next);
      if (why > reason) continue;
      each.stopWaitingFor(next);
      woken.add(each.id);
    }
  return [...woken];
}

function addTo<K, V>(sets: Map<K, Set<V>>, key: K, value: V): void {
  if (sets.get(key)?.add(value) === undefined) sets.set(key, new Set([value]));
}

function removeFrom<K, V>(sets: Map<K, Set<V>>, key: K, value: V): void {
  const set = sets.get(key);
  if (set?.delete(value) === true && set.size === 0) sets.delete(key);
}
