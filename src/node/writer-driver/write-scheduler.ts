/**
 * Chooses the next request for the writer (docs/decisions/databases.md#taking-turns).
 *
 * Each database has a queue and a lock, which an interactive transaction holds from its begin to
 * its last step.
 * The queues are served round-robin. All databases share one group commit.
 */

import { databaseOfUser } from "../../model/database-tokens.ts";
import { CATALOG, isStagingName, MAIN } from "../../model/databases.ts";
import { type Failure, failure } from "../../model/errors.ts";
import { batchBytes } from "../../model/write-action.ts";
import type { Engine } from "../../ports/engine.ts";
import type { LogIndex } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import { WaitingWrites } from "./waiting-writes.ts";
import {
  type HoldingTransaction,
  isSameSession,
  queueTimeout,
  type WriteRequest,
} from "./write-request.ts";

/** Maximum requests in flight to the writer process. This is enough to keep its pipe full. */
const EXECUTING_MAX = 256;
/** The longest that a database yields to the others after slow writes, by who has sent them. */
const YIELD_MS_MAX = { token: 2_000, user: 100 };
/**
 * A database counts as active for this long after a request, because its client may be about to
 * send the next one.
 */
const ACTIVE_MS = 100;
/**
 * How long a tenant may not write after causing a writer restart. It doubles if that recurs within
 * `REMEMBER_MS`.
 */
const SUSPEND_MS_MIN = 2_000;
const SUSPEND_MS_MAX = 60_000;
const REMEMBER_MS = 600_000;
/** How long unused queues are kept for the replays of lost transactions. */
const REPLAY_MS = 5_000;
const SUSPENDED = failure(
  "LIMIT_EXCEEDED",
  "this tenant's database accepts no writes for up to a minute, because one of its writes could not be interrupted, " +
    "crashed or used too much memory: simplify that statement, and try again later",
  "not-applied",
  { limit: "writerRestarts" },
);

class DatabaseQueue {
  readonly waiting = new WaitingWrites();
  /** The steps of open transactions that lock rows. They go first, since others wait for them. */
  readonly rowSteps = new WaitingWrites();
  holder: HoldingTransaction | null = null;
  /**
   * The holder's last request, if its later steps must wait: the writer may return it, other
   * databases need turns, or the transaction may have to move to a side writer.
   */
  early: WriteRequest | null = null;
  /** The last entry that was proposed for this database in this term, or 0. */
  lastWritten: LogIndex = 0;
  /** Whether the next COMMIT has work to do for this database. */
  isDirty = false;
  /** Whether the database must be committed before its next write or transaction. */
  mustCommit = false;
  /** Whether the queue is in one of the scheduler's lists. */
  isListed = false;
  /** While this is positive, the database is lent, and only its long write may run. */
  holds = 0;
  /** The long write whose entry is waiting for its place in the log. */
  finished: WriteRequest | null = null;
  yieldsUntilMs = 0;
  suspension: { readonly untilMs: number; readonly lengthMs: number } | null = null;
  /**
   * The transaction that was lost with the last writer. Its replay goes first, because other writes
   * could change its results.
   */
  lost: Pick<WriteRequest | HoldingTransaction, "call"> | null = null;

  /** @param isDraining whether open transactions go before administrative requests too */
  first(isDraining = false): WriteRequest | undefined {
    if (this.finished !== null) return this.finished;
    if (this.holder !== null)
      return this.early?.stage === "executing" ? undefined : this.holder.waiting.first();
    if (this.holds > 0) return undefined;
    const first = this.waiting.first();
    if (this.rowSteps.length === 0 || (first?.isUrgent && !isDraining)) return first;
    return this.rowSteps.first() ?? first;
  }

  listOf({ isRowStep }: WriteRequest): WaitingWrites {
    return isRowStep ? this.rowSteps : this.waiting;
  }
}

export interface WriteSchedulerParts {
  engine(): Pick<Engine, "untrusted" | "hasNamed">;
  nowMs(): number;
  /** Whether a long request of this database can start now. */
  hasSideWriter(database: string): boolean;
}

export class WriteScheduler {
  readonly #parts: WriteSchedulerParts;
  /** Whether a named database has had a request. The engine reports a new one only later. */
  #hasNamedRequest = false;
  /** By database name. `sweep` removes those that are unused. */
  readonly #queues = new Map<string, DatabaseQueue>();
  readonly #catalog = new DatabaseQueue();
  readonly #ready = new Deque<DatabaseQueue>();
  /** The queues whose next request needs a COMMIT first. They go first afterward. */
  #blocked: DatabaseQueue[] = [];
  /** The queues that had their turn while only open transactions could run. */
  #paused: DatabaseQueue[] = [];
  #dirty: DatabaseQueue[] = [];
  readonly #holders = new Set<HoldingTransaction>();
  /** Whether a setting has been changed since the last COMMIT. No write may delay that COMMIT. */
  #hasSetting = false;
  #turns = 0;
  #replaysUntilMs = 0;
  /** The database that was active last, and when it and any other database were. */
  readonly #active = {
    database: "",
    atMs: Number.NEGATIVE_INFINITY,
    otherAtMs: Number.NEGATIVE_INFINITY,
  };

  constructor(parts: WriteSchedulerParts) {
    this.#parts = parts;
    this.#queues.set(CATALOG, this.#catalog);
  }

  /** Whether there are named databases. Otherwise a write can delay no other database. */
  get isShared(): boolean {
    return this.#hasNamedRequest || this.#parts.engine().hasNamed === true;
  }

  get holders(): ReadonlySet<HoldingTransaction> {
    return this.#holders;
  }

  /**
   * Whether there may be writes that SQLite has not committed, apart from the steps of open
   * transactions.
   */
  get isDirty(): boolean {
    return this.#dirty.length > 0;
  }

  /**
   * The last entry that a transaction with a database's lock may have seen, or 0. Such a
   * transaction starts while earlier writes are still replicating, and its application may rely on
   * the lock to protect a read on another connection, which must therefore see those writes too.
   */
  get revealed(): LogIndex {
    let index = 0;
    for (const holder of this.#holders) index = Math.max(index, this.#queueOf(holder).lastWritten);
    return index;
  }

  /** Whether a COMMIT would make the writer rerun an open transaction. */
  get hasEarlyHolder(): boolean {
    return this.#holders.size > 0 && this.#dirty.some(({ holder }) => holder !== null);
  }

  /**
   * Whether a transaction on the catalog has paused all writes and COMMITs, as a content check
   * does.
   */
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

  /** Returns the first request that waits for a database, apart from the steps of transactions. */
  firstWaitingIn(database: string): WriteRequest | undefined {
    return this.#queues.get(database)?.waiting.first();
  }

  /** Lists the next request of each database that waits only for the writer. */
  fronts(): WriteRequest[] {
    return [...this.#queues.values()].flatMap((queue) => queue.first() ?? []);
  }

  /** Lists the waiting requests, without the steps of open transactions. */
  waiting(): WriteRequest[] {
    return [...this.#queues.values()].flatMap(({ waiting, rowSteps }) => [
      ...rowSteps.toArray(),
      ...waiting.toArray(),
    ]);
  }

  /** Lists the administrative requests at the front of their queues, and all revocations. */
  urgent(): WriteRequest[] {
    const fronts = [...this.#queues.values()].flatMap(({ waiting }) => waiting.first() ?? []);
    const revocations = this.#catalog.waiting.toArray().filter(({ isRevocation }) => isRevocation);
    return [...fronts.filter(({ isUrgent }) => isUrgent), ...revocations];
  }

  // --- adding and removing requests --------------------------------------------------------------

  /** Queues a request. One that has had a turn already returns to its earlier position. */
  push(request: WriteRequest): void {
    const { database } = request;
    this.#hasNamedRequest ||= database !== MAIN && database !== CATALOG && !isStagingName(database);
    this.#noteActivity(request);
    const queue = this.#queueOf(request);
    const { lost } = queue;
    if (request.isReplay && lost !== null && isSameSession(lost.call, request.call)) {
      queue.lost = null;
      request.turn = 0;
    }
    request.stage = "waiting";
    if (request.turn === Number.POSITIVE_INFINITY) queue.listOf(request).push(request);
    else queue.listOf(request).putBack(request);
    // The queue may have been paused for another request.
    if (request.isRowStep && this.#paused.includes(queue)) this.resume();
    this.#list(queue);
  }

  /** Keeps the requests of a lent database in their queue, until the result is called. */
  hold(database: string): () => void {
    const queue = this.#queueOf({ database });
    queue.holds += 1;
    return () => {
      queue.holds -= 1;
      this.#list(queue);
    };
  }

  isHeld(database: string): boolean {
    return (this.#queues.get(database)?.holds ?? 0) > 0;
  }

  /** Queues the long write of a lent database, once its entry is ready. Null removes it. */
  setFinished(database: string, request: WriteRequest | null): void {
    const queue = this.#queueOf({ database });
    queue.finished = request;
    this.#list(queue);
  }

  /** Whether a running step has its database's lock, and is the last one that has been sent. */
  isAlone(step: WriteRequest): boolean {
    const { holder, early } = this.#queueOf(step);
    return holder === step.transaction && early === step;
  }

  expectReplay(lost: WriteRequest | HoldingTransaction): void {
    this.#queueOf(lost).lost = lost;
    this.#replaysUntilMs = this.#parts.nowMs() + REPLAY_MS;
  }

  #noteActivity({ database }: WriteRequest): void {
    const active = this.#active;
    if (active.database !== database) active.otherAtMs = active.atMs;
    active.database = database;
    active.atMs = this.#parts.nowMs();
  }

  /** Whether another database needs the writer. The request's own queue must not be in a list. */
  #isContended(request: WriteRequest): boolean {
    return this.wasContended(request, this.#parts.nowMs()) || this.hasRunnable;
  }

  /** Whether another database has been active since this time. */
  wasContended(request: WriteRequest, sinceMs: number): boolean {
    const { database, atMs, otherAtMs } = this.#active;
    return sinceMs - (database === request.database ? otherAtMs : atMs) < ACTIVE_MS;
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
      queue.listOf(request).putBack(request);
    }
    this.#list(queue);
  }

  withdraw(request: WriteRequest, error?: Failure): void {
    this.#queueOf(request).listOf(request).withdraw(request, error);
  }

  /** Removes and returns all waiting requests. */
  drain(): WriteRequest[] {
    return [...this.#queues.values()].flatMap(({ waiting, rowSteps }) => [
      ...rowSteps.drain(),
      ...waiting.drain(),
    ]);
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

  /**
   * Makes a request's database yield to the others for as long as the request has occupied the
   * writer.
   */
  charge(request: WriteRequest, usedMs: number): void {
    const queue = this.#queueOf(request);
    const untilMs =
      this.#parts.nowMs() +
      Math.min(usedMs, YIELD_MS_MAX[this.#isTenant(request) ? "token" : "user"]);
    queue.yieldsUntilMs = Math.max(queue.yieldsUntilMs, untilMs);
  }

  /** Rejects a tenant's writes for a while, if this request is one of them. */
  suspend(request: WriteRequest): void {
    const queue = this.#queueOf(request);
    if (!this.#isTenant(request) || this.#isSuspended(queue, request)) return;
    const doubledMs = 2 * (queue.suspension?.lengthMs ?? 0);
    const lengthMs = Math.min(SUSPEND_MS_MAX, Math.max(SUSPEND_MS_MIN, doubledMs));
    queue.suspension = { untilMs: this.#parts.nowMs() + lengthMs, lengthMs };
  }

  #isSuspended({ suspension }: DatabaseQueue, request: WriteRequest): boolean {
    return (
      suspension !== null && this.#isTenant(request) && this.#parts.nowMs() < suspension.untilMs
    );
  }

  /** Call this when a COMMIT has been sent, or the writer has been replaced. */
  committed(): void {
    for (const queue of this.#dirty) queue.isDirty = queue.mustCommit = false;
    this.#dirty = [];
    this.#hasSetting = false;
    this.resume();
  }

  /** Call this when a request's entry has been proposed. */
  proposed(request: WriteRequest, index: LogIndex): void {
    this.#queueOf(request).lastWritten = index;
  }

  /** Forgets the entries of an earlier term, which may have been removed from the log. */
  elected(): void {
    for (const queue of this.#queues.values()) queue.lastWritten = 0;
    this.resume();
  }

  /** Gives the queues that have been held back another turn. */
  resume(): void {
    if (this.#blocked.length + this.#paused.length === 0) return;
    this.#ready.unshift([...this.#blocked, ...this.#paused]);
    [this.#blocked, this.#paused] = [[], []];
  }

  /**
   * Fails expired requests, and resumes the databases that have yielded.
   * @returns whether any request waits
   */
  sweep(nowMs: number, explain: (request: WriteRequest) => Failure): boolean {
    let isWaiting = false;
    for (const [name, queue] of this.#queues) {
      queue.waiting.expire(nowMs, explain);
      queue.rowSteps.expire(nowMs, explain);
      if (queue.suspension !== null)
        for (const list of [queue.waiting, queue.rowSteps])
          for (const request of list.removeWhere((each) => this.#isSuspended(queue, each)))
            request.fail(SUSPENDED);
      const step = queue.holder?.waiting.first();
      if (step !== undefined && step.deadlineAtMs <= nowMs) queue.holder?.abort(queueTimeout());
      if (queue.yieldsUntilMs <= nowMs) queue.yieldsUntilMs = 0;
      this.#list(queue);
      isWaiting ||= step !== undefined || queue.waiting.length + queue.rowSteps.length > 0;
      if (nowMs > (queue.suspension?.untilMs ?? 0) + REMEMBER_MS) queue.suspension = null;
      const isUsed = queue.isListed || queue.isDirty || queue.holder !== null || queue.holds > 0;
      const isPenalized = queue.yieldsUntilMs > 0 || queue.suspension !== null;
      if (!isUsed && !isPenalized && nowMs >= this.#replaysUntilMs && name !== CATALOG)
        this.#queues.delete(name);
    }
    return isWaiting;
  }

  // --- choosing ----------------------------------------------------------------------------------

  /**
   * Dequeues the next request to execute, or returns undefined if the writer has to wait.
   * @param onlySteps if true, only the steps of open transactions run
   * @param isDraining whether that includes the transactions that lock rows
   */
  next(
    executing: Deque<WriteRequest>,
    onlySteps: boolean,
    isDraining = false,
  ): WriteRequest | undefined {
    if (this.#hasSetting || executing.length >= EXECUTING_MAX) return undefined;
    for (let queue = this.#ready.first(); queue !== undefined; queue = this.#ready.first()) {
      const request = queue.first(isDraining);
      const head = executing.first();
      // A suspect in a crash runs alone. A setting stays in its queue, from where it can preempt a
      // slow request.
      const waits = request !== undefined && (request.crashes > 0 || request.isSetting);
      if (head !== undefined && (head.crashes > 0 || waits)) return undefined;
      this.#ready.shift();
      if (request === undefined || this.#yields(queue, request)) queue.isListed = false;
      else if (this.#isBlocked(queue, request)) this.#blocked.push(queue);
      else if (this.isLocked && queue !== this.#catalog) this.#paused.push(queue);
      else if (onlySteps && !this.#isBegun(queue) && !(isDraining && request.isRowStep))
        this.#paused.push(queue);
      else return this.#take(queue, request);
    }
    return undefined;
  }

  /** Whether the queue's next request continues a transaction or a long write. */
  #isBegun({ holder, finished }: DatabaseQueue): boolean {
    return holder !== null || finished !== null;
  }

  #yields(queue: DatabaseQueue, request: WriteRequest): boolean {
    const { yieldsUntilMs } = queue;
    if (request.isLong && !this.#parts.hasSideWriter(request.database)) return true;
    if (this.#isBegun(queue) || request.isUrgent) return false;
    // The next sweep rejects it.
    if (this.#isSuspended(queue, request)) return true;
    if (request.isLong || yieldsUntilMs === 0 || this.#parts.nowMs() >= yieldsUntilMs) return false;
    // Otherwise each step of an open transaction could wait for a slow write.
    return this.#holders.size > 0 || this.#isContended(request);
  }

  #isBlocked(queue: DatabaseQueue, request: WriteRequest): boolean {
    if (!this.isDirty || queue.finished !== null) return false;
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
    const isFinished = queue.finished === request;
    if (isFinished) queue.finished = null;
    else (queue.holder?.waiting ?? queue.listOf(request)).shift();
    if (!request.isOver) request.stage = "executing";
    this.#noteActivity(request);
    request.turn = Math.min(request.turn, ++this.#turns);
    if (transaction === null) {
      this.#markDirty(queue);
      queue.mustCommit = request.needsOwnTransaction;
      this.#hasSetting = request.isSetting;
    } else if (request.isProvisional || (!isFinished && this.#mayBeLong(request))) {
      queue.holder = transaction;
      queue.early = this.isShared || this.isDirty ? request : null;
      this.#holders.add(transaction);
    } else if (!this.release(transaction)) this.#markDirty(queue);
    queue.isListed = false;
    this.#list(queue);
    return request;
  }

  /**
   * Whether the final step of a transaction checks all foreign keys, and so may have to move to a
   * side writer. The transaction then keeps its lock until the step has an outcome.
   */
  #mayBeLong({ call }: WriteRequest): boolean {
    return (
      this.isShared && call.action.kind === "commit" && call.writeOptions?.foreignKeys === false
    );
  }

  /** Call this when the writer has executed a request. */
  executed(request: WriteRequest): void {
    this.#noteActivity(request);
    if (request.transaction === null) return;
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

  /**
   * Whether a request may run a tenant's SQL. An administrator must still be able to drop its
   * database.
   */
  #isTenant({ call, database, isUrgent }: WriteRequest): boolean {
    return (
      databaseOfUser(call.user) !== null ||
      (!isUrgent && this.#parts.engine().untrusted?.has(database) === true)
    );
  }
}
