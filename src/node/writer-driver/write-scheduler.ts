/**
 * Chooses the next request for the writer (docs/decisions/tenant-isolation.md).
 *
 * Each database has a queue and a lock, which an interactive transaction holds from its begin to its last step.
 * The queues are served round-robin. All databases share one group commit.
 */

import { CATALOG } from "../../model/databases.ts";
import type { Failure } from "../../model/errors.ts";
import { batchBytes } from "../../model/write-action.ts";
import { Deque } from "../../std/deque.ts";
import { WaitingWrites } from "./waiting-writes.ts";
import { type HoldingTransaction, queueTimeout, type WriteRequest } from "./write-request.ts";

/** Maximum requests in flight to the writer process. This is enough to keep its pipe full. */
const EXECUTING_MAX = 256;
/** The longest that a database yields to the others after a slow write. */
export const YIELD_MS_MAX = 2_000;
/** A database yields only if another one has received a request within this time. */
const ACTIVE_MS = 5_000;

class DatabaseQueue {
  readonly waiting = new WaitingWrites();
  holder: HoldingTransaction | null = null;
  /** The holder's last request, if the writer may still return it to wait for a COMMIT. Later steps must not overtake it. */
  early: WriteRequest | null = null;
  /** Whether the next COMMIT has work to do for this database. */
  isDirty = false;
  /** Whether the database must be committed before its next write or transaction. */
  mustCommit = false;
  /** Whether the queue is in one of the scheduler's lists. */
  isListed = false;
  yieldsUntilMs = 0;

  first(): WriteRequest | undefined {
    if (this.holder === null) return this.waiting.first();
    return this.early?.stage === "executing" ? undefined : this.holder.waiting.first();
  }
}

export class WriteScheduler {
  readonly #nowMs: () => number;
  /** By database name. `sweep` removes those that are unused. */
  readonly #queues = new Map<string, DatabaseQueue>();
  readonly #catalog = new DatabaseQueue();
  readonly #ready = new Deque<DatabaseQueue>();
  /** The queues whose next request needs a COMMIT first. They go first afterward. */
  #blocked: DatabaseQueue[] = [];
  /** The queues that had their turn while a COMMIT was due. */
  #paused: DatabaseQueue[] = [];
  #dirty: DatabaseQueue[] = [];
  readonly #holders = new Set<HoldingTransaction>();
  /** Whether a setting has been changed since the last COMMIT. No write may delay that COMMIT. */
  #hasSetting = false;
  #turns = 0;
  /** The database that has received the latest request, and when it and any other database last received one. */
  readonly #active = {
    database: "",
    atMs: Number.NEGATIVE_INFINITY,
    otherAtMs: Number.NEGATIVE_INFINITY,
  };

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
    this.#queues.set(CATALOG, this.#catalog);
  }

  get holders(): ReadonlySet<HoldingTransaction> {
    return this.#holders;
  }

  /** Whether there may be writes that SQLite has not committed, apart from the steps of open transactions. */
  get isDirty(): boolean {
    return this.#dirty.length > 0;
  }

  /** Whether a COMMIT would make the writer rerun an open transaction. */
  get hasEarlyHolder(): boolean {
    return this.#holders.size > 0 && this.#dirty.some(({ holder }) => holder !== null);
  }

  /** Whether a transaction on the catalog has paused all writes and COMMITs, as a content check does. */
  get isLocked(): boolean {
    return this.#catalog.holder !== null;
  }

  /** Whether a request cannot run before the next COMMIT. */
  get needsCommit(): boolean {
    return this.#blocked.length > 0;
  }

  /** Whether any request would run after a COMMIT. */
  get hasRunnable(): boolean {
    return this.#ready.length + this.#blocked.length + this.#paused.length > 0;
  }

  holderOf(database: string): HoldingTransaction | null {
    return this.#queues.get(database)?.holder ?? null;
  }

  /** Lists the waiting requests, without the steps of open transactions. */
  waiting(): WriteRequest[] {
    return [...this.#queues.values()].flatMap(({ waiting }) => waiting.toArray());
  }

  /** Lists the administrative requests that are at the front of their queues. */
  urgent(): WriteRequest[] {
    const fronts = [...this.#queues.values()].flatMap(({ waiting }) => waiting.first() ?? []);
    return fronts.filter(({ isUrgent }) => isUrgent);
  }

  // --- adding and removing requests ---------------------------------------------------------------------------------

  push(request: WriteRequest): void {
    const active = this.#active;
    if (active.database !== request.database) active.otherAtMs = active.atMs;
    active.database = request.database;
    active.atMs = this.#nowMs();
    const queue = this.#queueOf(request);
    queue.waiting.push(request);
    this.#list(queue);
  }

  /** Call this when an open transaction has queued a step. */
  wake(transaction: HoldingTransaction): void {
    this.#list(this.#queueOf(transaction));
  }

  /** Requeues a request that the writer has returned. It runs again after the next COMMIT. */
  putBack(request: WriteRequest): void {
    const queue = this.#queueOf(request);
    const { transaction } = request;
    this.#markDirty(queue);
    if (request.isOver) return;
    request.stage = "waiting";
    if (transaction !== null && request.call.action.kind !== "begin") {
      transaction.waiting.unshift([request]);
    } else {
      if (transaction !== null) this.release(transaction);
      queue.mustCommit = true;
      queue.waiting.putBack(request);
    }
    this.#list(queue);
  }

  withdraw(request: WriteRequest, error?: Failure): void {
    this.#queueOf(request).waiting.withdraw(request, error);
  }

  /** Removes and returns all waiting requests. */
  drain(): WriteRequest[] {
    return [...this.#queues.values()].flatMap(({ waiting }) => waiting.drain());
  }

  /** Releases a transaction's lock. Returns false if it did not hold it. */
  release(transaction: HoldingTransaction): boolean {
    if (!this.#holders.delete(transaction)) return false;
    const queue = this.#queueOf(transaction);
    queue.holder = null;
    queue.early = null;
    this.#markDirty(queue);
    // SQLite can enable foreign keys again only outside a transaction.
    if (transaction.call.writeOptions?.foreignKeys === false) queue.mustCommit = true;
    this.#list(queue);
    return true;
  }

  /** Makes a request's database yield to the others for as long as the request has occupied the writer. */
  charge(request: WriteRequest, usedMs: number): void {
    const queue = this.#queueOf(request);
    const untilMs = this.#nowMs() + Math.min(usedMs, YIELD_MS_MAX);
    queue.yieldsUntilMs = Math.max(queue.yieldsUntilMs, untilMs);
  }

  /** Call this when a COMMIT has been sent, or the writer has been replaced. */
  committed(): void {
    for (const queue of this.#dirty) queue.isDirty = queue.mustCommit = false;
    this.#dirty = [];
    this.#hasSetting = false;
    if (this.#blocked.length + this.#paused.length === 0) return;
    this.#ready.unshift([...this.#blocked, ...this.#paused]);
    [this.#blocked, this.#paused] = [[], []];
  }

  /** Fails expired requests, and resumes the databases that have yielded. @returns whether any request waits */
  sweep(nowMs: number, explain: (request: WriteRequest) => Failure): boolean {
    let isWaiting = false;
    for (const [name, queue] of this.#queues) {
      queue.waiting.expire(nowMs, explain);
      const step = queue.holder?.waiting.first();
      if (step !== undefined && step.deadlineAtMs <= nowMs) queue.holder?.abort(queueTimeout());
      if (queue.yieldsUntilMs <= nowMs) queue.yieldsUntilMs = 0;
      this.#list(queue);
      isWaiting ||= step !== undefined || queue.waiting.length > 0;
      const isUsed = queue.isListed || queue.isDirty || queue.holder !== null;
      if (!isUsed && queue.yieldsUntilMs === 0 && name !== CATALOG) this.#queues.delete(name);
    }
    return isWaiting;
  }

  // --- choosing -----------------------------------------------------------------------------------------------------

  /**
   * Dequeues the next request to execute, or returns undefined if the writer has to wait.
   * @param isCommitDue if true, only the steps of open transactions run
   */
  next(executing: Deque<WriteRequest>, isCommitDue: boolean): WriteRequest | undefined {
    if (this.#hasSetting || executing.length >= EXECUTING_MAX) return undefined;
    for (let queue = this.#ready.first(); queue !== undefined; queue = this.#ready.first()) {
      const request = queue.first();
      const head = executing.first();
      // A suspect in a crash runs alone. A setting stays in its queue, from where it can preempt a slow request.
      const waits = request !== undefined && (request.crashes > 0 || request.isSetting);
      if (head !== undefined && (head.crashes > 0 || waits)) return undefined;
      this.#ready.shift();
      if (request === undefined || this.#yields(queue, request)) queue.isListed = false;
      else if (this.#isBlocked(queue, request)) this.#blocked.push(queue);
      else if (this.isLocked ? queue !== this.#catalog : isCommitDue && queue.holder === null)
        this.#paused.push(queue);
      else return this.#take(queue, request);
    }
    return undefined;
  }

  #yields({ yieldsUntilMs, holder }: DatabaseQueue, request: WriteRequest): boolean {
    if (yieldsUntilMs === 0 || holder !== null || request.isUrgent) return false;
    const nowMs = this.#nowMs();
    const { database, atMs, otherAtMs } = this.#active;
    const idleMs = nowMs - (database === request.database ? otherAtMs : atMs);
    return nowMs < yieldsUntilMs && idleMs < ACTIVE_MS;
  }

  #isBlocked(queue: DatabaseQueue, request: WriteRequest): boolean {
    if (!this.isDirty) return false;
    if (request.needsCleanWriter || (request.isUrgent && request.needsOwnTransaction)) return true;
    if (queue.holder !== null) return false;
    const { action } = request.call;
    if (action.kind === "begin" && queue === this.#catalog) return true;
    // A transaction can start on top of uncommitted writes only with a first step.
    const startsLate = action.kind === "begin" && (request.isReplay || batchBytes(action) === 0);
    return queue.isDirty && (queue.mustCommit || request.needsOwnTransaction || startsLate);
  }

  #take(queue: DatabaseQueue, request: WriteRequest): WriteRequest {
    const { transaction } = request;
    (queue.holder ?? queue).waiting.shift();
    request.stage = "executing";
    request.turn = Math.min(request.turn, ++this.#turns);
    if (transaction === null) {
      this.#markDirty(queue);
      queue.mustCommit = request.needsOwnTransaction;
      this.#hasSetting = request.isSetting;
    } else if (request.isProvisional) {
      queue.holder = transaction;
      queue.early = this.isDirty ? request : null;
      this.#holders.add(transaction);
    } else this.release(transaction);
    queue.isListed = false;
    this.#list(queue);
    return request;
  }

  /** Call this when the writer has executed a request of a transaction. */
  executed(request: WriteRequest): void {
    const queue = this.#queueOf(request);
    if (queue.early === request) queue.early = null;
    this.#list(queue);
  }

  #list(queue: DatabaseQueue): void {
    if (queue.isListed || queue.first() === undefined) return;
    queue.isListed = true;
    if (queue.first()?.isSetting === true) this.#ready.unshift([queue]);
    else this.#ready.push(queue);
  }

  #markDirty(queue: DatabaseQueue): void {
    if (!queue.isDirty) this.#dirty.push(queue);
    queue.isDirty = true;
  }

  #queueOf({ database }: { readonly database: string }): DatabaseQueue {
    let queue = this.#queues.get(database);
    if (queue === undefined) {
      queue = new DatabaseQueue();
      this.#queues.set(database, queue);
    }
    return queue;
  }
}
