/**
 * Holds the requests that the writer has returned because of a row lock, until the lock's owner has
 * ended (docs/decisions/writes.md#row-locks).
 *
 * The locks themselves are in the writer. This class follows the writer's outcomes in order, so it
 * knows each owner before any request waits for it.
 */

import type { Failure } from "../../model/errors.ts";
import { rolledBackByStatement } from "../../model/transaction-ends.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { Logger } from "../../ports/environment.ts";
import {
  type HoldingTransaction,
  isSameSession,
  queueTimeout,
  type ReturnedStep,
  type WriteRequest,
} from "./write-request.ts";
import type { WriteScheduler } from "./write-scheduler.ts";
import type { WriterHolder } from "./writer-holder.ts";

type Whole = WriteRequest["whole"];
type Blocked = Extract<ExecuteOutcome, { kind: "blocked" }>;

export interface LockWaitsParts {
  readonly scheduler: Pick<WriteScheduler, "push" | "release" | "holders">;
  nowMs(): number;
  /** Calls `Writer.unlock`, and then lets the requeued requests run. */
  unlock(database: string, owner: number): void;
  readonly warn: Logger["warn"];
}

/** A transaction that locks rows, or another request that has been blocked. */
interface Owner {
  readonly id: number;
  readonly whole: Whole;
  readonly locksRows: boolean;
  /** The last of its requests that has had an outcome. */
  request: WriteRequest;
  readonly waiters: Set<Owner>;
  wait: { readonly by: Owner; readonly sinceMs: number } | null;
  /** The later writes of its session, which wait and run with it. */
  followers: WriteRequest[];
}

/** How many of the requests that expire together name their blocker, which takes a search. */
const EXPLAINED_MAX = 20;
const DEADLOCK_LOG_INTERVAL_MS = 1_000;

export class LockWaits {
  readonly #parts: LockWaitsParts;
  readonly #owners = new Map<number, Owner>();
  readonly #byWhole = new Map<Whole, Owner>();
  /** The number of blocked requests, by database. */
  readonly #blocked = new Map<string, number>();
  /** The blocked write that each follower waits behind. */
  readonly #heads = new WeakMap<Whole, Owner>();
  #deadlockLoggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(parts: LockWaitsParts) {
    this.#parts = parts;
  }

  get isEmpty(): boolean {
    return this.#owners.size === 0;
  }

  has(whole: Whole): boolean {
    return this.#byWhole.has(whole);
  }

  hasWaiters(database: string): boolean {
    return this.#blocked.size > 0 && this.#blocked.has(database);
  }

  waiting(): WriteRequest[] {
    return [...this.#owners.values()].flatMap(({ wait, request, followers }) =>
      wait === null ? [] : [request, ...followers],
    );
  }

  /** Lists the open transactions that lock rows. */
  transactions(): HoldingTransaction[] {
    return [...this.#owners.values()].flatMap(({ whole, locksRows }) =>
      locksRows && "openedAtMs" in whole && whole.openedAtMs !== null ? whole : [],
    );
  }

  /** Returns since when a request has waited for an owner, or Infinity if none does. */
  waitedSinceMs(whole: Whole): number {
    if (this.#blocked.size === 0) return Infinity;
    const [first] = this.#byWhole.get(whole)?.waiters ?? [];
    return first?.wait?.sinceMs ?? Infinity;
  }

  blockerOf(whole: Whole): Whole | null {
    return (this.#byWhole.get(whole) ?? this.#heads.get(whole))?.wait?.by.whole ?? null;
  }

  /**
   * Describes the open transactions, apart from those in `described`.
   * @param busy the transactions that have a pending request
   */
  holders(busy: ReadonlySet<Whole>, described: ReadonlySet<Whole | null>): WriterHolder[] {
    const nowMs = this.#parts.nowMs();
    return this.transactions().flatMap((request) => {
      const heldMs = Math.max(0, nowMs - this.waitedSinceMs(request));
      const state = busy.has(request) ? "waiting" : "idle";
      return described.has(request) ? [] : { request, heldMs, state, locksRows: true };
    });
  }

  /**
   * Call this with each outcome, before the request is answered.
   * @returns the outcome, or null if it needs no further handling
   */
  executed(
    request: WriteRequest,
    outcome: ExecuteOutcome,
  ): Exclude<ExecuteOutcome, Blocked | ReturnedStep> | null {
    const { rowOwner } = request;
    switch (outcome.kind) {
      case "proposal":
      case "answer":
      case "lent":
        if (!this.isEmpty) this.#remove(rowOwner?.id ?? request.id);
        return outcome;
      case "blocked":
        this.#block(request, outcome);
        return null;
      case "stepFailed":
      case "needsDatabase":
        this.#track(request);
        if ("reason" in outcome && outcome.reason === "fallback") this.#wakeNew(request.database);
        rowOwner?.returned(request, outcome);
        return null;
      case "failure":
        if (outcome.failure.code === "OUT_OF_ORDER" && this.#follow(request)) return null;
        if (outcome.statements !== undefined) this.#logDeadlock(request, outcome);
        break;
      default:
    }
    const isOpen = rowOwner !== null && this.#track(request) !== null;
    if (isOpen && outcome.kind === "broken" && endsWithStatement(request, outcome.failure))
      request.fail(rolledBackByStatement(outcome.failure));
    return outcome;
  }

  /** Returns the request's owner, or unlocks the owner and returns null if it has already ended. */
  #track(request: WriteRequest): Owner | null {
    const { whole, rowOwner } = request;
    const id = rowOwner?.id ?? request.id;
    let owner = this.#owners.get(id);
    if (owner === undefined) {
      const locksRows = rowOwner !== null;
      owner = { id, whole, locksRows, request, waiters: new Set(), wait: null, followers: [] };
      this.#owners.set(id, owner);
      this.#byWhole.set(whole, owner);
      if (!locksRows) request.onAnswered = () => this.unlock(id);
    }
    owner.request = request;
    if (!whole.isOver && (owner.locksRows || !request.isOver)) return owner;
    this.unlock(id);
    return null;
  }

  #block(request: WriteRequest, outcome: Blocked): void {
    const { transaction, database } = request;
    if (transaction !== null) this.#parts.scheduler.release(transaction);
    if (outcome.wake !== undefined) this.#unblock(this.#owners.get(outcome.wake));
    const owner = this.#track(request);
    if (owner === null || request.isOver) return;
    const by = this.#owners.get(outcome.by);
    // The blocker's `unlock` is already on its way to the writer.
    if (by === undefined) return this.#parts.scheduler.push(request);
    request.stage = "blocked";
    owner.wait = { by, sinceMs: this.#parts.nowMs() };
    by.waiters.add(owner);
    this.#blocked.set(database, (this.#blocked.get(database) ?? 0) + 1);
  }

  /**
   * Keeps a write that was refused because an earlier one of its session is blocked. Its client
   * would resend it only after that one has finished, and it would join the end of the queue.
   *
   * @returns false if there is no such write
   */
  #follow(request: WriteRequest): boolean {
    const head = this.#headOf(request);
    if (head === null || request.isOver) return false;
    if (request.transaction !== null) this.#parts.scheduler.release(request.transaction);
    // It may have queued for a lock before, and the earlier write may be waiting behind it.
    this.unlock(request.id);
    if (head.wait === null) this.#parts.scheduler.push(request);
    else {
      request.stage = "blocked";
      head.followers.push(request);
      this.#heads.set(request.whole, head);
    }
    return true;
  }

  #headOf({ call, turn }: WriteRequest): Owner | null {
    for (const owner of this.#owners.values()) {
      const { request } = owner;
      const isEarlier = request.call.sequence < call.sequence && request.turn < turn;
      if (isEarlier && !owner.locksRows && isSameSession(request.call, call)) return owner;
    }
    return null;
  }

  /** Lets the blocked transactions that have not opened fall back too, ahead of later ones. */
  #wakeNew(database: string): void {
    if (!this.hasWaiters(database)) return;
    for (const owner of this.#owners.values()) {
      const { rowOwner, isRowStep } = owner.request;
      const isNew = rowOwner !== null && !isRowStep && rowOwner.transaction.call.isReplay !== true;
      if (isNew && owner.whole.database === database) this.#unblock(owner);
    }
  }

  /** Ends an owner's wait, and requeues its requests unless they have been answered. */
  #unblock(owner: Owner | undefined): void {
    if (owner?.wait == null) return;
    const { request, followers } = owner;
    owner.wait.by.waiters.delete(owner);
    owner.wait = null;
    owner.followers = [];
    const left = (this.#blocked.get(request.database) ?? 0) - 1;
    if (left > 0) this.#blocked.set(request.database, left);
    else this.#blocked.delete(request.database);
    // In this order, the scheduler finds each position at once.
    for (const each of [request, ...followers].reverse())
      if (!each.isOver) this.#parts.scheduler.push(each);
  }

  #remove(id: number): void {
    const owner = this.#owners.get(id);
    if (owner === undefined) return;
    this.#owners.delete(id);
    this.#byWhole.delete(owner.whole);
    for (const each of [owner, ...owner.waiters]) this.#unblock(each);
  }

  /** Releases the locks and claims of an owner, unless the writer has already done so. */
  unlock(id: number): void {
    const whole = this.#owners.get(id)?.whole;
    if (whole === undefined) return;
    this.#parts.unlock(whole.database, id);
    this.#remove(id);
  }

  /**
   * Takes all requests out of the lock queues, apart from the steps of open transactions. A
   * handover holds those requests back, so a step behind one would never run.
   */
  withdrawClaims(): void {
    for (const { id, request } of this.#owners.values())
      if (!request.isRowStep && (request.stage === "blocked" || request.stage === "waiting"))
        this.unlock(id);
  }

  #logDeadlock({ database }: WriteRequest, outcome: ExecuteOutcome & { kind: "failure" }): void {
    const nowMs = this.#parts.nowMs();
    if (nowMs < this.#deadlockLoggedAtMs + DEADLOCK_LOG_INTERVAL_MS) return;
    this.#deadlockLoggedAtMs = nowMs;
    const facts = {
      database,
      table: outcome.failure.facts["table"],
      ...outcome.statements,
    };
    this.#parts.warn(facts, "a deadlock between two statements has aborted a transaction");
  }

  /** Fails the expired requests. @returns whether any request was waiting */
  sweep(nowMs: number, explain: (request: WriteRequest) => Failure): boolean {
    if (this.#blocked.size === 0) return false;
    const expired = this.waiting().filter(({ deadlineAtMs }) => deadlineAtMs <= nowMs);
    // Each failure would release a lock, and so change the explanation of the next.
    const errors = expired.slice(0, EXPLAINED_MAX).map(explain);
    for (const [at, request] of expired.entries())
      if (request.stage === "blocked") request.fail(errors[at] ?? queueTimeout());
    return true;
  }

  unblockAll(): void {
    for (const owner of this.#owners.values()) this.#unblock(owner);
  }

  /** Aborts the transactions and requeues the other requests, after the loss of the writer. */
  lose(error: Failure): void {
    const open = this.transactions();
    this.unblockAll();
    this.#owners.clear();
    this.#byWhole.clear();
    // One that is taking the database's lock is lost with the other holders of such locks.
    for (const each of open) if (!this.#parts.scheduler.holders.has(each)) each.abort(error);
  }
}

/** Whether a statement has rolled back the whole transaction, as INSERT OR ROLLBACK does. */
function endsWithStatement({ call: { action } }: WriteRequest, { code }: Failure): boolean {
  return action.kind === "rows" && action.step !== "commit" && code !== "TRANSACTION_ABORTED";
}
