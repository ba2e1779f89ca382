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
import { type HoldingTransaction, NO_OWNER, queueTimeout, WriteRequest } from "./write-request.ts";
import type { WriteScheduler } from "./write-scheduler.ts";
import type { WriterHolder } from "./writer-holder.ts";

type Whole = WriteRequest["whole"];

export interface LockWaitsParts {
  readonly scheduler: Pick<WriteScheduler, "unblock" | "release" | "holders">;
  nowMs(): number;
  /** Sends a request to the writer at once. */
  execute(request: WriteRequest): void;
}

/** A transaction that locks rows, or another request that has been blocked. */
interface Owner {
  readonly id: number;
  readonly whole: Whole;
  readonly locksRows: boolean;
  readonly waiters: Set<Owner>;
  wait: { readonly request: WriteRequest; readonly by: Owner; readonly sinceMs: number } | null;
}

/** How many of the requests that expire together name their blocker, which takes a search. */
const EXPLAINED_MAX = 20;
const NO_SINK = { done() {}, failed() {} };

export class LockWaits {
  readonly #parts: LockWaitsParts;
  readonly #owners = new Map<number, Owner>();
  readonly #byWhole = new Map<Whole, Owner>();
  /** The number of blocked requests, by database. */
  readonly #blocked = new Map<string, number>();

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
    return [...this.#owners.values()].flatMap(({ wait }) => wait?.request ?? []);
  }

  /** Lists the open transactions that lock rows. */
  transactions(): HoldingTransaction[] {
    return [...this.#owners.values()].flatMap(({ whole, locksRows }) =>
      locksRows && "openedAtMs" in whole && whole.openedAtMs !== null ? whole : [],
    );
  }

  blockerOf(whole: Whole): Whole | null {
    return this.#byWhole.get(whole)?.wait?.by.whole ?? null;
  }

  /**
   * Describes the open transactions, apart from those in `described`.
   * @param busy the transactions that have a pending request
   */
  holders(busy: ReadonlySet<Whole>, described: ReadonlySet<Whole | null>): WriterHolder[] {
    const nowMs = this.#parts.nowMs();
    return this.transactions().flatMap((request) => {
      const [first] = this.#byWhole.get(request)?.waiters ?? [];
      const heldMs = nowMs - (first?.wait?.sinceMs ?? nowMs);
      const state = busy.has(request) ? "waiting" : "idle";
      return described.has(request) ? [] : { request, heldMs, state, locksRows: true };
    });
  }

  /** Call this with each outcome, before the request is answered. */
  executed(request: WriteRequest, outcome: ExecuteOutcome): void {
    const { rowOwner, transaction, call } = request;
    if (rowOwner === null && outcome.kind !== "blocked" && this.isEmpty) return;
    const id = rowOwner?.id ?? request.id;
    if (outcome.kind === "proposal" || outcome.kind === "answer") return this.#remove(id);
    if (call.action.kind === "unlock" || (rowOwner === null && outcome.kind !== "blocked")) return;
    const owner = this.#owners.get(id) ?? this.#add(id, request);
    if (outcome.kind === "blocked") {
      if (transaction !== null) this.#parts.scheduler.release(transaction);
      for (const other of outcome.wake) this.#unblock(this.#owners.get(other));
    }
    if (owner.whole.isOver || (rowOwner === null && request.isOver)) this.unlock(id);
    else if (outcome.kind === "blocked") this.#block(owner, request, outcome.by);
    else if (outcome.kind === "broken" && endsWithStatement(request, outcome.failure))
      request.fail(rolledBackByStatement(outcome.failure));
  }

  #add(id: number, request: WriteRequest): Owner {
    const { whole, rowOwner } = request;
    const owner: Owner = {
      id,
      whole,
      locksRows: rowOwner !== null,
      waiters: new Set(),
      wait: null,
    };
    this.#owners.set(id, owner);
    this.#byWhole.set(whole, owner);
    if (rowOwner === null) request.onAnswered = () => this.unlock(id);
    return owner;
  }

  #block(owner: Owner, request: WriteRequest, blocker: number): void {
    if (request.isOver) return;
    const by = this.#owners.get(blocker);
    // The blocker's `unlock` is already on its way to the writer.
    if (by === undefined) return this.#parts.scheduler.unblock(request);
    request.stage = "blocked";
    owner.wait = { request, by, sinceMs: this.#parts.nowMs() };
    by.waiters.add(owner);
    this.#blocked.set(request.database, (this.#blocked.get(request.database) ?? 0) + 1);
  }

  /** Ends an owner's wait, and requeues its request unless that has been answered. */
  #unblock(owner: Owner | undefined): void {
    if (owner?.wait == null) return;
    const { request, by } = owner.wait;
    owner.wait = null;
    by.waiters.delete(owner);
    const left = (this.#blocked.get(request.database) ?? 0) - 1;
    if (left > 0) this.#blocked.set(request.database, left);
    else this.#blocked.delete(request.database);
    if (!request.isOver) this.#parts.scheduler.unblock(request);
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
    const { user, writeOptions } = whole.call;
    const numbers = { session: 0, sequence: 0, acknowledgedThrough: 0, timeoutMs: 0 };
    const call = { ...numbers, action: { kind: "unlock" }, user, writeOptions } as const;
    // The writer identifies the owner by the id of the job.
    this.#parts.execute(new WriteRequest(id, call, Number.POSITIVE_INFINITY, NO_SINK, NO_OWNER));
    this.#remove(id);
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
