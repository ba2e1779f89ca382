/**
 * The leader half of the writer driver: executes requests in an open SQLite transaction and
 * proposes the resulting entries. SQLite commits the transaction only after Raft has committed
 * those entries.
 *
 * Invariant: the open transactions match the log up to the last proposed entry. If a request
 * violates it, the writer restores that database. Failing that, the process is killed, and its
 * replacement applies the whole log before it executes a request.
 */

import { databaseOfUser, writeTimeout } from "../../model/database-tokens.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { limitExceeded, wasSmall } from "../../model/limits.ts";
import { type StatementSample, totalMsOf } from "../../model/statement-sample.ts";
import { aborted, rolledBackByStatement, WRITER_EXITED } from "../../model/transaction-ends.ts";
import { TURN_MS } from "../../model/write-action.ts";
import type { Engine, ExecuteOutcome } from "../../ports/engine.ts";
import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import type { Listable } from "../listable.ts";
import type { WriterRestart } from "../node-metrics.ts";
import { CachedClock } from "../time/cached-clock.ts";
import type { LogClock } from "../time/log-clock.ts";
import type { Chain } from "../write/chain.ts";
import { type Proposals, UNCOMMITTED } from "../write/proposals.ts";
import { BlockingMeter } from "./blocking-meter.ts";
import { GroupCommit } from "./group-commit.ts";
import { LockWaits } from "./lock-waits.ts";
import {
  describeLimit,
  INTERRUPT_CPU_MS_MAX,
  INTERRUPT_MS_MAX,
  RUN_MS_MIN,
  SETTING_WAIT_MS,
  SLOW_CPU_MS_MIN,
  STOP_REASONS,
  type Stop,
} from "./run-limits.ts";
import { CANCELLED } from "./waiting-writes.ts";
import {
  type HoldingTransaction,
  isSameSession,
  queueTimeout,
  type WriteRequest,
} from "./write-request.ts";
import { WriteScheduler } from "./write-scheduler.ts";
import { LONG_WRITE_MS } from "./writer-follower.ts";
import { describeHolder, type WriterHolder } from "./writer-holder.ts";
import type { WriterProgress } from "./writer-state.ts";

export interface WriterLeaderParts {
  readonly log: Log;
  readonly engine: Pick<Engine, "untrusted">;
  readonly environment: Environment;
  readonly logger: Logger;
  /** Receives the outcome of each executed request. */
  readonly proposals: Pick<Proposals, "propose" | "chain" | "await" | "respond">;
  readonly clock: Pick<LogClock, "timeMs">;
  readonly writeDeadlineMs: number;
  readonly procedureDeadlineMs: number;
  /** Returns the maximum memory that the writer process may use while it executes a request. */
  memoryBytes(): number;
  /** Returns the request's ID in `balsa activity`. */
  idOf(request: Listable): string;
  /** Queues a write that the writer has asked for. */
  followUp?(database: string, batch: Uint8Array): void;
  /** Schedules a check of the database's planner statistics. */
  checkStatistics?(database: string, batch: Uint8Array): void;
  readonly events: { broken(error: Error): void };
}

/** Callbacks into the writer driver. */
interface Driver {
  pump(): void;
  progressed(): void;
  replaceWriter(cause: WriterRestart, reason: string): void;
}

/** Before a leadership handover, the leader only finishes the work that it has begun. */
type Handover = { readonly kind: "none" | "drained" } | { readonly kind: "draining"; done(): void };

type Proposal = Extract<ExecuteOutcome, { kind: "proposal" }>;

const DEADLINE_CHECK_INTERVAL_MS = 50;
/**
 * A blocking request is logged only after this long. If it has run for less, the timeouts are due
 * to a long queue.
 */
const LOG_HOLDER_AFTER_MS = 1_000;
const NODE_FAULTS = new Set<Failure["code"]>(["NO_SPACE", "DATABASE_REPAIRING"]);
const TOO_MUCH_MEMORY = "a write used too much memory";
const MAY_APPLY = "The write may still be applied";

export class WriterLeader {
  /** Requests that were sent to the writer process and have no outcome yet, in order. */
  readonly executing = new Deque<WriteRequest>();
  readonly #scheduler = new WriteScheduler(
    () => this.#clock.nowMs(),
    (database) => this.#parts.engine.untrusted?.has(database) === true,
  );
  readonly rowLocks = new LockWaits({
    scheduler: this.#scheduler,
    nowMs: () => this.#clock.nowMs(),
    unlock: (database, owner) => {
      if (this.#isLeading) this.#progress.state.writer?.unlock(database, owner);
      this.#scheduleDeadlineCheck();
      this.#parts.environment.defer(() => this.#driver.pump());
    },
    warn: (facts, message) => this.#parts.logger.warn(facts, message),
  });
  readonly blocking = new BlockingMeter({
    scheduler: this.#scheduler,
    rowLocks: this.rowLocks,
    executing: this.executing,
    nowMs: () => this.#clock.nowMs(),
  });
  readonly #group: GroupCommit;
  readonly #parts: WriterLeaderParts;
  readonly #progress: WriterProgress;
  readonly #driver: Driver;
  readonly #clock: CachedClock;

  /** The first entry of this node's term, or null if this node is not the Raft leader. */
  #noop: EntryId | null = null;
  #handover: Handover = { kind: "none" };
  #lastProposed: EntryId = { index: 0, term: 0 };
  /**
   * The last write that this leader proposed. Other entries, such as configuration changes, do not
   * modify the data.
   */
  #lastWritten: LogIndex = 0;
  /** The log time of the last request. It never decreases. */
  #timeMs = 0;
  /** When the first request in `executing` started to run. */
  #headSinceMs = 0;
  #deadlineCheck: Timer | null = null;
  /** When each administrative request was first seen waiting. */
  readonly #urgentSinceMs = new WeakMap<WriteRequest, number>();
  #stop: Stop | null = null;
  #loggedHolderId: string | null = null;
  /**
   * Whether the writer has loaded its procedures. The time that this takes does not count against
   * the first call.
   */
  #hasProcedures = false;
  /** The call that waited for the import. */
  #firstCall: WriteRequest | undefined;
  /** The call that had exceeded its time limit at the last check. */
  #overdueCall: WriteRequest | null = null;
  /**
   * The large transaction whose entries are being proposed. It outlasts its writer, so only another
   * entry can leave a chain unfinished.
   */
  #large: { request: WriteRequest; outcome: Proposal; chain: Chain } | null = null;
  /** The outcomes that have arrived since. Their requests stay in `executing`. */
  readonly #postponed = new Deque<Parameters<WriterLeader["executed"]>>();

  constructor(parts: WriterLeaderParts, progress: WriterProgress, driver: Driver) {
    this.#parts = parts;
    this.#progress = progress;
    this.#driver = driver;
    this.#group = new GroupCommit(progress);
    this.#clock = new CachedClock(parts.environment);
  }

  get isElected(): boolean {
    return this.#noop !== null;
  }

  /**
   * Whether this node is the Raft leader and its database contains the whole log, so that it can
   * execute requests.
   */
  get isCaughtUp(): boolean {
    const { applied } = this.#progress;
    if (this.#noop === null || applied < this.#noop.index || this.#large !== null) return false;
    // Entries proposed in this turn of the event loop may not have reached the log yet.
    return applied === Math.max(this.#parts.log.lastIndex(), this.#lastProposed.index);
  }

  /** Whether a request is executing, or a transaction is open. */
  get isBusy(): boolean {
    return this.executing.length > 0 || this.#isHeld;
  }

  get #isHeld(): boolean {
    return this.#scheduler.holders.size > 0;
  }

  /** Whether every executed request is covered by a COMMIT. */
  get isClean(): boolean {
    return !this.#group.isOpen && this.executing.length === 0;
  }

  /**
   * The highest index whose effects are visible to reads. Reads need not wait for a COMMIT that
   * contains no writes.
   */
  get readable(): LogIndex {
    const { applied } = this.#progress;
    return this.#lastWritten <= applied ? Math.max(applied, this.#lastProposed.index) : applied;
  }

  /** See `WriteScheduler.revealed`. */
  get revealed(): LogIndex {
    return this.#scheduler.revealed;
  }

  get #isLeading(): boolean {
    return this.#progress.state.kind === "leading";
  }

  /** Whether a transaction holds the lock of this database, or writes wait for its rows. */
  isLocked(database: string): boolean {
    if (this.rowLocks.hasWaiters(database)) return true;
    return this.#isHeld && this.#scheduler.holderOf(database) !== null;
  }

  /**
   * Lists the queued and executing requests. For a transaction step, the transaction itself is
   * listed.
   */
  requests(): (WriteRequest | HoldingTransaction)[] {
    const all = [
      ...this.executing.toArray(),
      ...this.#scheduler.waiting(),
      ...this.rowLocks.waiting(),
    ];
    if (this.#large !== null) all.unshift(this.#large.request);
    return all.map(({ whole }) => whole).filter(({ isOver }) => !isOver);
  }

  /** Lists the running request and the open transactions. */
  holders(): WriterHolder[] {
    if (!this.#isLeading) return [];
    const all = new Set([this.#running, ...this.#scheduler.holders]);
    const sent = new Set(this.executing.toArray().map(({ transaction }) => transaction));
    const found = [...all].flatMap((each) => (each === null ? [] : this.#describe(each, sent)));
    return [...found, ...this.rowLocks.holders(new Set(this.requests()), all)];
  }

  /**
   * Returns what a request is waiting for: the transaction in its database, or else the running
   * request.
   */
  blockerOf(request: WriteRequest | HoldingTransaction): WriterHolder["request"] | null {
    const holder = this.#scheduler.holderOf(request.database);
    const isBehind = holder !== null && holder !== request && holder.openedAtMs !== null;
    const blocker = this.rowLocks.blockerOf(request) ?? (isBehind ? holder : this.#running);
    return this.#isLeading && blocker !== request ? blocker : null;
  }

  /** Adds the time of a request that has failed while the writer is still executing it. */
  measureRunning({ cost, whole }: WriteRequest): void {
    if (this.executing.first()?.cost !== cost) return;
    cost.unmeasuredMs = this.#clock.nowMs() - this.#headSinceMs;
    cost.blockingMs += this.blocking.blockingMs(whole, cost.unmeasuredMs, true);
  }

  get #running(): WriterHolder["request"] | null {
    const head = this.#large?.request ?? this.executing.first();
    return head?.whole ?? null;
  }

  /** @param sent the transactions that have a step in the writer */
  #describe(request: WriterHolder["request"], sent: ReadonlySet<unknown>): WriterHolder {
    const nowMs = this.#parts.environment.monotonicMs();
    const isHolder = "openedAtMs" in request && !this.rowLocks.has(request);
    const transaction = isHolder ? request : null;
    const isRunning = request === this.#running;
    const heldMs = nowMs - (transaction?.openedAtMs ?? (isRunning ? this.#headSinceMs : nowMs));
    if (isRunning) return { request, heldMs, state: "running" };
    const isIdle = transaction?.waiting.length === 0 && !sent.has(request);
    return { request, heldMs, state: isIdle ? "idle" : "waiting" };
  }

  /** The last entry that this node has proposed, in the term in which it led. */
  get lastProposed(): EntryId {
    return this.#lastProposed;
  }

  // --- requests ----------------------------------------------------------------------------------

  submit(request: WriteRequest): void {
    this.#scheduler.push(request);
    if (request.isReplay) this.supersede(request);
    this.#scheduleDeadlineCheck();
    this.#driver.pump();
  }

  /**
   * Aborts an earlier attempt of a replayed transaction. The node may not have noticed that its
   * connection is lost.
   */
  supersede({ call, database, transaction }: WriteRequest): void {
    for (const other of [this.#scheduler.holderOf(database), ...this.rowLocks.transactions()])
      if (other?.call.sequence === call.sequence && other !== transaction)
        if (isSameSession(other.call, call)) other.abort(aborted("its client has begun it again"));
  }

  /** Rejects the requests that have not started. */
  rejectWaiting(error: Failure): void {
    this.rowLocks.unblockAll();
    for (const request of this.#scheduler.drain()) request.fail(error);
  }

  /** Signals that an open transaction has queued another step. */
  stepQueued(transaction: HoldingTransaction): void {
    this.#scheduler.wake(transaction);
    this.#scheduleDeadlineCheck();
    this.#driver.pump();
  }

  /** Rolls back an aborted transaction if it still has its lock. */
  abandon(transaction: HoldingTransaction, rollback: WriteRequest): void {
    if (!this.#scheduler.release(transaction)) return rollback.done(new Uint8Array(0), 0);
    this.#execute(rollback);
    this.#driver.pump();
  }

  /**
   * Cancels a queued or executing request.
   * Without `error`, the caller has gone away, and an executing request is stopped only if it runs
   * for a long time. With `error`, the request fails immediately. Earlier requests still complete
   * before it is stopped.
   */
  cancel(request: WriteRequest, error?: Failure): void {
    if (request.stage === "waiting") return this.#scheduler.withdraw(request, error);
    if (request.stage === "blocked") return request.fail(error ?? CANCELLED);
    if (request.stage !== "executing") return;
    request.deadlineAtMs = 0;
    if (error === undefined) return;
    request.isDiscarded = true;
    request.fail(error);
  }

  /** Cancels a request whose connection is lost, unless it is running and can be resent. */
  disconnected(request: WriteRequest): void {
    if (request !== this.joinable) this.cancel(request);
  }

  /** The running request, if a resent copy of it would share its outcome. */
  get joinable(): WriteRequest | null {
    const head = this.executing.first();
    return head?.isJoinable === true && this.#stop?.cause !== "deadline" ? head : null;
  }

  /**
   * Holds back new requests before a handover. Calls `done` once the open transactions have ended
   * and all executed requests are committed.
   */
  drain(done: () => void): void {
    this.#handover = { kind: "draining", done };
    this.#driver.pump();
  }

  /** Aborts the open transactions, because a handover cannot wait for them any longer. */
  abortTransactions(): void {
    for (const holder of [...this.#scheduler.holders, ...this.rowLocks.transactions()])
      holder.abort(aborted("the node is transferring leadership"));
  }

  /** Resumes executing requests after a failed handover. */
  resumeExecuting(): void {
    this.#handover = { kind: "none" };
    this.#scheduler.resume();
    this.#driver.pump();
  }

  // --- called by the driver ----------------------------------------------------------------------

  elected(noop: EntryId): void {
    this.#noop = noop;
    this.#lastWritten = 0;
    this.#lastProposed = noop;
    this.#handover = { kind: "none" };
    this.#scheduler.elected();
  }

  /**
   * Steps down as leader. Returns the requests to reject, and whether the writer can continue as a
   * follower.
   */
  stepDown(keepWaiting: boolean): { wasClean: boolean; rejected: WriteRequest[] } {
    this.#noop = null;
    if (this.#isLeading && this.#canCommit()) this.#commit();
    // An interactive transaction keeps SQLite's transaction open, even if all earlier writes are
    // committed.
    const wasClean = !this.#isHeld && this.isClean && this.rowLocks.isEmpty;
    this.#loseTransactions("the node is no longer the leader");
    const rejected = [...this.executing.drain(), ...(keepWaiting ? [] : this.#scheduler.drain())];
    if (this.#large !== null) rejected.unshift(this.#large.request);
    this.#large = null;
    this.#postponed.drain();
    return { wasClean, rejected };
  }

  /**
   * Fails the open transactions without a rollback, because the writer has exited or is about to be
   * replaced.
   */
  #loseTransactions(reason: string): void {
    this.rowLocks.lose(aborted(reason));
    for (const holder of [...this.#scheduler.holders])
      if (this.#scheduler.release(holder)) holder.fail(aborted(reason));
  }

  stop(): void {
    this.#deadlineCheck?.cancel();
    this.#noop = null;
  }

  proceduresLoaded(): void {
    this.#hasProcedures = true;
    this.#firstCall = this.executing.first();
    this.#headSinceMs = this.#clock.nowMs();
  }

  /** Keeps the commit of a large write from counting against the request that waits for it. */
  committing(): void {
    this.#stop = null;
    this.#headSinceMs = this.#clock.nowMs();
  }

  advanceTime(timeMs: number): void {
    this.#timeMs = Math.max(this.#timeMs, timeMs);
  }

  /**
   * Requeues the executing requests for the next writer, and aborts the open transactions.
   * @param keepsBegins whether a transaction whose `begin` has no outcome keeps its place in the
   *   queue
   */
  requeue(keepsBegins = false): void {
    this.#hasProcedures = false;
    this.#stop = null;
    if (this.#large !== null) this.#large.chain.mayRestart = false;
    this.#postponed.drain();
    this.rowLocks.lose(aborted(WRITER_EXITED));
    for (const holder of this.#scheduler.holders) this.#scheduler.expectReplay(holder);
    for (const request of this.executing.drain()) {
      if (request.crashes > 1 && request.isOver) this.#scheduler.suspend(request);
      if (request.call.action.kind === "commit") this.#scheduler.expectReplay(request);
      const { transaction, call, isOver } = request;
      if (transaction === null || (keepsBegins && call.action.kind === "begin" && !isOver)) {
        this.#scheduler.putBack(request);
        continue;
      }
      transaction.fail(aborted(WRITER_EXITED));
      // The rollback of an aborted transaction counts as pending until it is answered.
      request.fail(aborted(WRITER_EXITED));
    }
    this.#loseTransactions(WRITER_EXITED);
    this.#scheduler.committed();
    this.#group.end();
  }

  // --- execution and commit ----------------------------------------------------------------------

  /** Sends queued requests to the writer, and sends a COMMIT when one is possible and due. */
  pump(): void {
    while (this.#large === null) {
      const isDue = this.#hasUncommitted && this.#isCommitDue();
      // Open transactions continue until the COMMIT can be sent.
      const isPaused = isDue && this.#isReplicated;
      const isDraining = this.#handover.kind === "draining";
      const onlySteps = isDue || this.#handover.kind !== "none";
      if (isDraining) this.rowLocks.withdrawClaims();
      while (!isPaused) {
        const request = this.#scheduler.next(this.executing, onlySteps, isDraining);
        if (request === undefined) break;
        this.#execute(request);
      }
      this.#includeOtherEntries();
      const isDone = isDraining && this.isClean && !this.#isHeld;
      if (this.#handover.kind === "draining" && isDone && !this.rowLocks.transactions().length) {
        this.#parts.environment.defer(this.#handover.done);
        this.#handover = { kind: "drained" };
      }
      if (!this.#canCommit() || this.#delayCommit()) return;
      this.#commit();
    }
  }

  /** Whether a COMMIT has anything to do. It leaves out the steps of open transactions. */
  get #hasUncommitted(): boolean {
    const { isDirty, isLocked } = this.#scheduler;
    const hasEntries = this.#lastProposed.index > this.#progress.committing;
    return !isLocked && (isDirty || (this.#group.isOpen && (hasEntries || !this.#isHeld)));
  }

  /** Whether Raft has committed all proposed entries, and they are durable in this node's log. */
  get #isReplicated(): boolean {
    return this.#progress.applicable >= this.#lastProposed.index;
  }

  #canCommit(): boolean {
    const isIdle = this.executing.length === 0 && this.#large === null;
    return isIdle && this.#hasUncommitted && this.#isReplicated;
  }

  #commit(): void {
    this.#progress.state.writer?.commit(this.#lastProposed);
    this.#progress.committing = this.#lastProposed.index;
    this.#group.end();
    this.#scheduler.committed();
  }

  /**
   * Delays the COMMIT so that it can include more writes, unless something is waiting for it.
   * Returns true if delayed.
   */
  #delayCommit(): boolean {
    const { demanded, committing } = this.#progress;
    if (this.#handover.kind !== "none" || demanded > committing) return false;
    // Without requests, there is no sequential client whose next write could share the COMMIT.
    if (this.#group.isEmpty) return false;
    if (this.#scheduler.hasRunnable) return false;
    return this.#group.delay(
      this.#parts.environment,
      this.#scheduler.hasEarlyHolder,
      this.#driver.pump,
    );
  }

  /**
   * Includes committed entries that have no associated request, such as configuration changes, in
   * the next COMMIT.
   */
  #includeOtherEntries(): void {
    const { applicable } = this.#progress;
    if (this.#noop === null || applicable <= this.#lastProposed.index) return;
    this.#lastProposed = { index: applicable, term: this.#noop.term };
    this.#group.open(this.#clock.nowMs());
  }

  #isCommitDue(): boolean {
    if (this.#scheduler.needsCommit) return true;
    const { demanded, committing } = this.#progress;
    return demanded > committing || this.#group.isDue(this.#clock.nowMs());
  }

  #execute(request: WriteRequest): void {
    const nowMs = this.#clock.nowMs();
    this.#group.open(nowMs);
    this.#group.add();
    if (this.executing.length === 0) this.#headSinceMs = nowMs;
    request.stage = "executing";
    request.cost.retried();
    this.executing.push(request);
    this.advanceTime(this.#parts.clock.timeMs(nowMs));
    const isEarly = request.isProvisional && this.#scheduler.isDirty;
    const job = request.toJob(this.#timeMs, this.#parts.environment.seed(), isEarly);
    this.#progress.state.writer?.execute(job);
    this.#scheduleDeadlineCheck();
  }

  /** Handles the writer's outcome for the oldest executing request. */
  executed(id: number, received: ExecuteOutcome, samples?: StatementSample[]): void {
    if (this.#large !== null) return this.#postponed.push([id, received, samples]);
    const { proposals, events } = this.#parts;
    const request = this.executing.shift();
    if (request === undefined || request.id !== id) {
      return events.broken(new Error(`the writer answered request ${id} out of order`));
    }
    if (samples !== undefined) {
      request.cost.executed(samples);
      request.cost.blockingMs += this.blocking.blockingMs(request.whole, totalMsOf(samples), true);
    }
    const stop = this.#stop;
    this.#stop = null;
    if (request.isDiscarded && received.kind === "proposal")
      return this.#driver.replaceWriter("cancel", STOP_REASONS.cancel);
    this.#scheduler.executed(request);
    this.#driver.progressed();
    this.#headSinceMs = this.#clock.nowMs();
    const outcome = this.rowLocks.executed(request, received);
    if (outcome === null) return this.#driver.pump();
    if (outcome.kind === "proposal" && outcome.parts !== undefined) {
      request.stage = "proposed";
      const chain = proposals.chain([...outcome.parts, outcome.payload]);
      this.#large = { request, outcome, chain };
    } else if (outcome.kind === "proposal") {
      const entry = proposals.propose(request, outcome.payload, outcome.result);
      if (entry === null) return this.#driver.replaceWriter("leadership", "a proposal was refused");
      this.#proposed(request, outcome, entry);
    } else if (outcome.kind === "needsOwnTransaction") {
      request.needsOwnTransaction = true;
      this.#scheduler.putBack(request);
    } else if (outcome.kind === "needsCommit") {
      if (request.transaction !== null) request.needsCleanWriter = true;
      this.#scheduler.putBack(request);
    } else if (outcome.kind === "turnOver") {
      this.#scheduler.charge(request, TURN_MS);
      this.#scheduler.putBack(request);
    } else if (outcome.kind === "provisional") request.done(outcome.result, UNCOMMITTED);
    else if (outcome.kind === "interrupted") this.#interrupted(request, stop?.error ?? null);
    else if (outcome.kind === "aborted") this.#endTransaction(request, outcome.failure);
    else {
      proposals.respond(request, outcome, this.#lastProposed);
      if (outcome.kind === "broken") return this.#broken(request, outcome);
      if (outcome.kind === "failure" && request.call.action.kind === "begin")
        this.#endTransaction(request, null);
    }
    this.#driver.pump();
  }

  #proposed(request: WriteRequest, outcome: Proposal, entry: EntryId): void {
    const { followUp, statisticsCheck: check } = outcome;
    this.#scheduler.proposed(request, entry.index);
    this.#lastProposed = entry;
    this.#lastWritten = entry.index;
    if (followUp !== undefined) this.#parts.followUp?.(request.database, followUp);
    if (check !== undefined) this.#parts.checkStatistics?.(request.database, check);
  }

  /** Proposes more of a large transaction, if there is one, in any state of the writer. */
  advanceChain(): void {
    if (this.#large === null) return;
    const { request, outcome, chain } = this.#large;
    const end = chain.advance(this.#progress.applicable);
    this.#lastProposed = chain.last ?? this.#lastProposed;
    if (end === "waiting") return this.#scheduleDeadlineCheck();
    this.#large = null;
    if (end === "interrupted") return request.fail(aborted(WRITER_EXITED));
    this.#parts.proposals.await(request, end, outcome.result);
    this.#headSinceMs = this.#clock.nowMs();
    this.#proposed(request, outcome, end);
    while (this.#large === null && this.#postponed.length > 0)
      this.executed(...(this.#postponed.shift() as Parameters<WriterLeader["executed"]>));
  }

  #broken(request: WriteRequest, outcome: Extract<ExecuteOutcome, { kind: "broken" }>): void {
    if (request.isProvisional)
      this.#endTransaction(request, rolledBackByStatement(outcome.failure));
    if (outcome.scope === "database") return this.#driver.pump();
    this.#scheduler.charge(request, Number.POSITIVE_INFINITY);
    if (!NODE_FAULTS.has(outcome.failure.code)) this.#scheduler.suspend(request);
    this.#driver.replaceWriter("rollback", "a statement ended the open transaction");
  }

  #interrupted(request: WriteRequest, error: Failure | null): void {
    if (error !== null) request.fail(error);
    if (request.transaction !== null)
      this.#endTransaction(request, error ?? aborted(WRITER_EXITED));
    else this.#scheduler.putBack(request);
  }

  /** Releases the lock of a transaction that the writer no longer has. */
  #endTransaction({ transaction }: WriteRequest, error: Failure | null): void {
    if (transaction === null) return;
    this.#scheduler.release(transaction);
    if (error !== null) transaction.fail(error);
  }

  // --- deadlines and memory ----------------------------------------------------------------------

  #scheduleDeadlineCheck(): void {
    if (this.#deadlineCheck !== null) return;
    this.#deadlineCheck = this.#parts.environment.after(DEADLINE_CHECK_INTERVAL_MS, () => {
      this.#deadlineCheck = null;
      const nowMs = this.#parts.environment.monotonicMs();
      for (const holder of [...this.#scheduler.holders, ...this.rowLocks.transactions()])
        this.blocking.observe(holder, false);
      if (this.#running !== null) this.blocking.observe(this.#running, true);
      const explain = (request: WriteRequest) => this.#explainTimeout(request);
      const isBlocked = this.rowLocks.sweep(nowMs, explain);
      const isWaiting = this.#scheduler.sweep(nowMs, explain) || isBlocked;
      if (this.executing.length > 0 || isWaiting) this.#scheduleDeadlineCheck();
      if (this.#large !== null) return this.#driver.pump();
      for (const request of this.#scheduler.urgent()) this.#preemptFor(request, nowMs);
      const head = this.executing.first();
      if (head !== undefined && this.#isLeading) this.#checkRunning(head, nowMs);
      if (isWaiting) this.#driver.pump();
    });
  }

  #checkRunning(head: WriteRequest, nowMs: number): void {
    const { writer } = this.#progress.state;
    const busyMs = writer?.busyMs ?? 0;
    const ranMs = nowMs - this.#headSinceMs;
    const isSlow = busyMs >= SLOW_CPU_MS_MIN && ranMs >= SLOW_CPU_MS_MIN;
    if (isSlow) this.#scheduler.charge(head, ranMs);
    const why = this.#stop === null ? this.#reasonToStop(head, nowMs, isSlow) : null;
    if (why !== null) {
      const [killAtMs, killAtBusyMs] = [nowMs + INTERRUPT_MS_MAX, busyMs + INTERRUPT_CPU_MS_MAX];
      this.#stop = { ...why, killAtMs, killAtBusyMs };
      head.needsCleanWriter = true;
    }
    const stop = this.#stop;
    if (stop === null) return ranMs >= RUN_MS_MIN ? this.#expireBehind(head, nowMs) : undefined;
    if (writer?.interrupt !== undefined && nowMs < stop.killAtMs && busyMs <= stop.killAtBusyMs)
      return writer.interrupt(head.id);
    if (stop.error !== null) this.#interrupted(head, stop.error);
    // A stalled disk is not the fault of the request.
    if (isSlow && stop.cause === "deadline") this.#scheduler.suspend(head);
    this.#driver.replaceWriter(stop.cause, STOP_REASONS[stop.cause]);
  }

  #reasonToStop(
    head: WriteRequest,
    nowMs: number,
    isSlow: boolean,
  ): Pick<Stop, "cause" | "error"> | null {
    if (head.isDiscarded) return { cause: "cancel", error: null };
    const { procedureDeadlineMs } = this.#parts;
    const writeDeadlineMs = head.isLongRunning ? Infinity : this.#parts.writeDeadlineMs;
    const ranMs = nowMs - this.#headSinceMs;
    // A call gets one more interval, because its outcome may be waiting in the pipe if this process
    // has been paused.
    const isRunaway = this.#overdueCall === head;
    const isOverdue = head.isCall && this.#hasProcedures && ranMs >= procedureDeadlineMs;
    this.#overdueCall = isOverdue ? head : null;
    const [what, limitMs] =
      isRunaway && isOverdue ? ["procedure", procedureDeadlineMs] : ["write", writeDeadlineMs];
    const isImporting = head.isCall && !this.#hasProcedures;
    let isExpired = nowMs >= head.deadlineAtMs && ranMs >= RUN_MS_MIN;
    // Replacing the writer would discard the import, so callers with short deadlines could prevent
    // it from ever completing.
    if (isExpired && (isImporting || head === this.#firstCall)) {
      const message = `the call timed out because the leader had to import its procedures. ${MAY_APPLY}`;
      if (!head.isOver) head.fail(failure("DEADLINE_EXCEEDED", message, "unknown"));
      isExpired = false;
    }
    const own = this.#progress.state.writer?.timeLimit;
    if (isSlow && own !== undefined && own.usedMs >= own.limitMs)
      return {
        cause: "deadline",
        error: writeTimeout(own.limitMs, this.#parts.engine.untrusted?.has(head.database)),
      };
    if (ranMs >= limitMs || (isSlow && isExpired)) {
      const subject = isImporting ? "import of the procedures" : what;
      const message = `the ${subject} was stopped after ${Math.round(ranMs)} ms; ${describeLimit(what, limitMs)}`;
      return { cause: "deadline", error: failure("DEADLINE_EXCEEDED", message) };
    }
    // Waiting for a write with a short limit costs less than running it twice.
    if (own !== undefined && own.limitMs <= 2 * LONG_WRITE_MS) return null;
    // Reads cannot see earlier writes until SQLite commits them, and SQLite cannot commit while
    // `head` is running.
    const blocksCommit = this.#lastWritten > this.#progress.committing && head.transaction === null;
    return isSlow && ranMs >= LONG_WRITE_MS && blocksCommit
      ? { cause: "long_write", error: null }
      : null;
  }

  /**
   * Fails expired requests that are queued in the writer process behind `head`. Plain writes may
   * still be executed.
   */
  #expireBehind(head: WriteRequest, nowMs: number): void {
    const holder = head.transaction ?? head;
    for (const request of this.executing.toArray()) {
      const { transaction, isOver, deadlineAtMs } = request;
      if (isOver || deadlineAtMs > nowMs || (transaction ?? request) === holder) continue;
      const error = this.#explainTimeout(request);
      if (transaction !== null) transaction.abort(error);
      else
        request.fail({ ...error, message: `${error.message}. ${MAY_APPLY}`, outcome: "unknown" });
    }
  }

  /**
   * Builds the error for a write that timed out in the queue, naming the request that blocked it.
   */
  #explainTimeout(request: WriteRequest): Failure {
    const error = queueTimeout();
    const blocker = this.blockerOf(request.whole);
    const holder = this.holders().find((each) => each.request === blocker);
    if (holder === undefined) return error;
    const id = this.#parts.idOf(holder.request);
    const held = describeHolder(id, holder);
    // Log the user and client once, because `balsa activity` shows them only while the request is
    // running.
    if (holder.heldMs >= LOG_HOLDER_AFTER_MS && id !== this.#loggedHolderId) {
      this.#loggedHolderId = id;
      const { user, clientAddress: client } = holder.request.describe().sender;
      this.#parts.logger.warn({ activity: id, user, client }, `writes are timing out: ${held}`);
    }
    const message = `${error.message}: ${held}; see balsa activity`;
    return { ...error, message, facts: { blockedBy: id } };
  }

  /**
   * Makes way for an administrative request that has waited too long. A long-running request yields
   * only to a revocation, so that no user can block their own removal.
   */
  #preemptFor(request: WriteRequest, nowMs: number): void {
    if (!this.#isLeading) return;
    const sinceMs = this.#urgentSinceMs.get(request) ?? nowMs;
    this.#urgentSinceMs.set(request, sinceMs);
    if (nowMs - sinceMs < SETTING_WAIT_MS) return;
    const reason = "an administrative call needed the writer";
    const holder = this.#scheduler.holderOf(request.database);
    const head = this.executing.first();
    const isLongRunning = head?.isLongRunning || holder?.call.writeOptions?.longRunning;
    if (isLongRunning === true && !request.isRevocation) return;
    const isBusy = request.isSetting && head?.isSetting === false;
    // Interrupted statements are re-executed after the setting has been changed.
    if (isBusy && nowMs - sinceMs >= 2 * SETTING_WAIT_MS)
      this.#driver.replaceWriter("deadline", reason);
    else if (holder !== null && (request.isSetting || databaseOfUser(holder.call.user) !== null))
      holder.abort(aborted(reason));
  }

  /** Replaces the writer if it exceeds the memory limit while it executes a request. */
  checkMemory(bytes: number): void {
    const head = this.executing.first();
    const limitBytes = this.#parts.memoryBytes();
    if (!this.#isLeading || head === undefined) return;
    head.leastMemoryBytes = Math.min(head.leastMemoryBytes, bytes);
    if (bytes <= limitBytes) return;
    // `head` has finished already, so it is not to blame.
    if (this.#postponed.length > 0) return this.#driver.replaceWriter("memory", TOO_MUCH_MEMORY);
    head.crashes += 1;
    // Earlier requests may account for the memory use, so retry once in a new process, unless
    // this one began about as small as a new one.
    // Only its client can retry a transaction, which is worthwhile if another open transaction may
    // have the memory.
    const { transaction } = head;
    const isShared = [...this.#scheduler.holders].some((holder) => holder !== transaction);
    const isReplay = (transaction ?? head.rowOwner?.transaction)?.call.isReplay === true;
    const isOwnUse = head.crashes > 1 || wasSmall(head.leastMemoryBytes, limitBytes);
    if (isOwnUse || isReplay || (transaction !== null && !isShared)) {
      const subject = `the process that executed the write (${bytes} bytes of memory)`;
      const error = toFailure(limitExceeded("memoryBytes", limitBytes, subject, "split the write"));
      head.transaction?.fail(error);
      head.fail(error);
      this.#scheduler.suspend(head);
    }
    this.#scheduler.charge(head, Number.POSITIVE_INFINITY);
    this.#driver.replaceWriter("memory", TOO_MUCH_MEMORY);
  }
}
