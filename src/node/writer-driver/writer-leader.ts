/**
 * The leader half of the writer driver: executes requests in an open SQLite transaction and
 * proposes the resulting entries. SQLite commits the transaction only after Raft has committed
 * those entries.
 *
 * Invariant: the open transactions match the log up to the last proposed entry. If a request
 * violates it, the writer restores that database. Failing that, the process is killed, and its
 * replacement applies the whole log before it executes a request.
 */

import { databaseOfUser } from "../../model/database-tokens.ts";
import { CATALOG, isStagingName } from "../../model/databases.ts";
import type { Failure } from "../../model/errors.ts";
import { wasSmall } from "../../model/limits.ts";
import type { StatementSample } from "../../model/statement-sample.ts";
import { aborted, rolledBackByStatement, WRITER_EXITED } from "../../model/transaction-ends.ts";
import { ANONYMOUS, includesRole, roleOf, type Users, userOfToken } from "../../model/users.ts";
import { isStep, MOVABLE_BYTES_MAX, TURN_MS } from "../../model/write-action.ts";
import type { Engine, ExecuteOutcome, Writer } from "../../ports/engine.ts";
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
import { Execution, type ExecutionLimits, MAY_APPLY, tooMuchMemory } from "./execution.ts";
import { GroupCommit } from "./group-commit.ts";
import type { Loans } from "./loans.ts";
import { LockWaits } from "./lock-waits.ts";
import { LongWrites, type Proposal } from "./long-writes.ts";
import {
  INTERRUPT_CPU_MS_MAX,
  INTERRUPT_MS_MAX,
  RUN_MS_MIN,
  SETTING_WAIT_MS,
  STOP_REASONS,
  type StopReason,
} from "./run-limits.ts";
import { CANCELLED } from "./waiting-writes.ts";
import { type HoldingTransaction, isSameSession, type WriteRequest } from "./write-request.ts";
import { WriteScheduler } from "./write-scheduler.ts";
import { WriterActivity } from "./writer-activity.ts";
import type { WriterProgress } from "./writer-state.ts";

export interface WriterLeaderParts extends ExecutionLimits {
  readonly log: Log;
  readonly engine: Pick<Engine, "untrusted" | "hasNamed" | "readCommitTime">;
  readonly environment: Environment;
  readonly logger: Logger;
  /** Receives the outcome of each executed request. */
  readonly proposals: Pick<Proposals, "propose" | "chain" | "await" | "respond">;
  readonly clock: Pick<LogClock, "timeMs">;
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
  readonly loans: Pick<Loans, "borrow" | "adopted" | "discard" | "longWriteIn">;
  pump(): void;
  progressed(): void;
  replaceWriter(cause: WriterRestart, reason: string): void;
}

/** Before a leadership handover, the leader only finishes the work that it has begun. */
type Handover = { readonly kind: "none" | "drained" } | { readonly kind: "draining"; done(): void };

/** A running request that the writer has been asked to interrupt. */
interface Stop {
  readonly why: StopReason;
  /** The monotonic time and the writer's `busyMs` at which the process is killed instead. */
  readonly killAtMs: number;
  readonly killAtBusyMs: number;
}

const DEADLINE_CHECK_INTERVAL_MS = 50;
const NODE_FAULTS = new Set<Failure["code"]>(["NO_SPACE", "DATABASE_REPAIRING"]);
const TOO_MUCH_MEMORY = "a write used too much memory";

export class WriterLeader {
  /** Requests that were sent to the writer process and have no outcome yet, in order. */
  readonly executing = new Deque<WriteRequest>();
  readonly #scheduler = new WriteScheduler({
    engine: () => this.#parts.engine,
    nowMs: () => this.#clock.nowMs(),
    hasSideWriter: (database) => this.#long.mayStart(database),
  });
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
  readonly activity: WriterActivity;
  readonly #execution: Execution;
  readonly #long: LongWrites;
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
  #deadlineCheck: Timer | null = null;
  /** When each administrative request was first seen waiting. */
  readonly #urgentSinceMs = new WeakMap<WriteRequest, number>();
  #stop: Stop | null = null;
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
    this.#execution = new Execution(parts, this.executing);
    this.#long = new LongWrites({
      limits: parts,
      engine: parts.engine,
      loans: driver.loans,
      scheduler: this.#scheduler,
      nowMs: () => this.#clock.nowMs(),
      memoryBytes: parts.memoryBytes,
      measured: (request, samples) => this.activity.measured(request, samples, false),
      stopping: (request) => this.activity.measureRunning(request),
      executed: (request, outcome) => {
        this.#scheduler.executed(request);
        this.#handle(
          request,
          outcome.kind === "broken" ? { ...outcome, scope: "database" } : outcome,
        );
      },
      lost: (...lost) => this.#lostAside(...lost),
      pump: driver.pump,
    });
    this.activity = new WriterActivity({
      environment: parts.environment,
      logger: parts.logger,
      idOf: parts.idOf,
      scheduler: this.#scheduler,
      rowLocks: this.rowLocks,
      execution: this.#execution,
      long: this.#long,
      loans: driver.loans,
      nowMs: () => this.#clock.nowMs(),
      isLeading: () => this.#isLeading,
      large: () => this.#large?.request,
    });
  }

  /** See `WriteScheduler.hold`. */
  hold(database: string): () => void {
    return this.#scheduler.hold(database);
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

  /** Whether a transaction or a long write holds this database, or writes wait for its rows. */
  isLocked(database: string): boolean {
    if (this.rowLocks.hasWaiters(database) || this.#scheduler.isHeld(database)) return true;
    return this.#isHeld && this.#scheduler.holderOf(database) !== null;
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
    // A side writer rolls back when it ends.
    if (this.#long.in(transaction.database) === transaction) rollback.done(new Uint8Array(0), 0);
    else this.#execute(rollback);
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
    this.#long.sweep();
  }

  /** Cancels a request whose connection is lost, unless it is running and can be resent. */
  disconnected(request: WriteRequest): void {
    if (request !== this.joinableIn(request.database)) this.cancel(request);
  }

  /** Returns the running request, if a resent copy of it would share its outcome. */
  joinableIn(database: string): WriteRequest | null {
    const aside = this.#long.runningIn(database);
    const head = aside ?? this.executing.first();
    const isStopping = aside === undefined && this.#stop?.why.cause === "deadline";
    return head?.isJoinable === true && !isStopping ? head : null;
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
    const rejected = [...this.#long.end(false), ...this.executing.drain()];
    if (!keepWaiting) rejected.push(...this.#scheduler.drain());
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

  /** Makes the writer check again the long writes whose users may have lost their access. */
  usersChanged(users: Users): void {
    this.#long.retryWhere(({ user, token }) => {
      if (user === ANONYMOUS || databaseOfUser(user) !== null) return false;
      const hasToken = token === undefined || userOfToken(users, token, this.#timeMs) === user;
      return !hasToken || !includesRole(roleOf(users, user) ?? "read", "write");
    });
  }

  proceduresLoaded(): void {
    this.#execution.proceduresLoaded(this.#clock.nowMs());
  }

  /** Keeps the commit of a large write from counting against the request that waits for it. */
  committing(): void {
    this.#stop = null;
    this.#execution.headSinceMs = this.#clock.nowMs();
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
    this.#stop = null;
    if (this.#large !== null) this.#large.chain.mayRestart = false;
    this.#postponed.drain();
    this.rowLocks.lose(aborted(WRITER_EXITED));
    for (const holder of this.#scheduler.holders) this.#scheduler.expectReplay(holder);
    for (const request of [...this.#long.end(true), ...this.#execution.lose()]) {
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
    this.#long.sweep();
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
      const isDone = isDraining && this.isClean && !this.#isHeld && this.#long.size === 0;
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
    request.stage = "executing";
    this.#execution.sent(request, nowMs);
    this.advanceTime(this.#parts.clock.timeMs(nowMs));
    const isEarly = request.isProvisional && this.#scheduler.isDirty;
    const job = request.toJob(this.#timeMs, this.#parts.environment.seed(), isEarly);
    const { writer } = this.#progress.state;
    const payload = this.#long.takes(request) ? this.#long.sent(request, job) : undefined;
    if (payload == null) request.cost.retried();
    if (payload === undefined) writer?.execute(job);
    else if (payload === null) writer?.lend?.(job);
    else writer?.adopt?.(job, payload);
    this.#scheduleDeadlineCheck();
  }

  /** Handles the writer's outcome for the oldest executing request. */
  executed(id: number, received: ExecuteOutcome, samples?: StatementSample[]): void {
    if (this.#large !== null) return this.#postponed.push([id, received, samples]);
    const request = this.executing.shift();
    if (request === undefined || request.id !== id) {
      return this.#parts.events.broken(new Error(`the writer answered request ${id} out of order`));
    }
    if (samples !== undefined) this.activity.measured(request, samples, true);
    const stop = this.#stop;
    this.#stop = null;
    if (request.isDiscarded && received.kind === "proposal")
      return this.#driver.replaceWriter("cancel", STOP_REASONS.cancel);
    // Unless the interrupt has reached a step, its transaction is still open in the writer.
    const hasMissed = stop?.why.cause === "long_write" && received.kind !== "interrupted";
    if (hasMissed && request.history === null && isStep(request.call.action))
      request.isLong = false;
    if (received.kind !== "lent") this.#scheduler.executed(request);
    this.#driver.progressed();
    this.#execution.headSinceMs = this.#clock.nowMs();
    this.#handle(request, this.#long.received(request, received), stop?.why);
  }

  /** Acts on an outcome of the writer or of a side writer. */
  #handle(request: WriteRequest, received: ExecuteOutcome, stopped?: StopReason): void {
    const { proposals } = this.#parts;
    const outcome = this.rowLocks.executed(request, received);
    if (outcome === null || outcome.kind === "lent") return this.#driver.pump();
    const isFinal = !request.isProvisional && outcome.kind !== "needsCommit";
    if (isFinal && outcome.kind !== "interrupted") this.#endTransaction(request, null);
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
    else if (outcome.kind === "interrupted") this.#interrupted(request, stopped, outcome.history);
    else if (outcome.kind === "aborted") {
      this.#endTransaction(request, outcome.failure);
      request.fail(outcome.failure);
    } else {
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
    this.#execution.headSinceMs = this.#clock.nowMs();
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

  #interrupted(request: WriteRequest, why?: StopReason, history?: Uint8Array): void {
    const error = why?.cause === "deadline" ? why.error : null;
    if (error !== null) request.fail(error);
    request.history = history === undefined || !request.isLong ? null : Buffer.from(history);
    const canMove = request.history !== null || request.call.action.kind === "begin";
    if (request.transaction === null || (request.isLong && canMove && !request.isOver))
      this.#scheduler.putBack(request);
    else this.#endTransaction(request, error ?? aborted(WRITER_EXITED));
  }

  /** See `LongWritesParts.lost`. */
  #lostAside(
    whole: WriteRequest["whole"],
    request: WriteRequest | undefined,
    error: Failure | null,
  ): void {
    if (error !== null) request?.fail(error);
    if ("openedAtMs" in whole) {
      if (error === null) this.#scheduler.expectReplay(whole);
      this.#scheduler.release(whole);
      whole.fail(error ?? aborted(WRITER_EXITED));
    } else this.#scheduler.putBack(whole);
    this.#driver.pump();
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
      this.activity.observe();
      const explain = (request: WriteRequest) => this.activity.explainTimeout(request);
      const isBlocked = this.rowLocks.sweep(nowMs, explain);
      const isWaiting = this.#scheduler.sweep(nowMs, explain) || isBlocked;
      const hasLong = this.#long.check(nowMs);
      if (this.executing.length > 0 || isWaiting || hasLong) this.#scheduleDeadlineCheck();
      if (this.#large !== null) return this.#driver.pump();
      for (const request of this.#scheduler.urgent()) this.#preemptFor(request, nowMs);
      const head = this.executing.first();
      const { kind, writer } = this.#progress.state;
      if (head !== undefined && kind === "leading") this.#checkRunning(head, writer, nowMs);
      if (isWaiting) this.#driver.pump();
    });
  }

  #checkRunning(head: WriteRequest, writer: Writer, nowMs: number): void {
    const { busyMs } = writer;
    const ranMs = nowMs - this.#execution.headSinceMs;
    const isSlow = this.#execution.isSlow(writer, nowMs);
    if (isSlow) this.#scheduler.charge(head, ranMs);
    if (this.#stop === null || this.#stop.killAtMs === Infinity)
      this.#decideStop(head, writer, nowMs);
    const stop = this.#stop;
    if (stop === null || stop.killAtMs === Infinity)
      if (ranMs >= RUN_MS_MIN) this.#expireBehind(head, nowMs);
    if (stop === null) return;
    if (writer.interrupt !== undefined && nowMs < stop.killAtMs && busyMs <= stop.killAtBusyMs)
      return writer.interrupt(head.id);
    const { why } = stop;
    if (why.cause === "deadline") this.#interrupted(head, why);
    // A stalled disk is not the fault of the request.
    if (isSlow && why.cause === "deadline") this.#scheduler.suspend(head);
    this.#driver.replaceWriter(why.cause, STOP_REASONS[why.cause]);
  }

  #decideStop(head: WriteRequest, writer: Writer, nowMs: number): void {
    const why = this.#execution.check(writer, nowMs, {
      isMovable: writer.lend !== undefined && this.#isMovable(head),
      hasSideWriter: this.#long.mayStart(head.database),
      isContended: this.#scheduler.wasContended(head, this.#execution.headSinceMs),
      blocksCommit: this.#lastWritten > this.#progress.committing && head.transaction === null,
    });
    if (why === null) return;
    const moves = why.cause === "long_write" && why.moves;
    head.isLong ||= moves;
    head.needsCleanWriter = !moves;
    // Killing the writer would lose the earlier steps, and would be the rule for a slow procedure.
    const mustWait = moves && (head.isCall || head.isRowStep || isStep(head.call.action));
    const graceMs = mustWait ? Infinity : 0;
    const killAtMs = nowMs + INTERRUPT_MS_MAX + graceMs;
    this.#stop = { why, killAtMs, killAtBusyMs: writer.busyMs + INTERRUPT_CPU_MS_MAX + graceMs };
  }

  /** Whether a running request could delay other databases, and a side writer could take it. */
  #isMovable(request: WriteRequest): boolean {
    const { database, transaction, call } = request;
    const isOfCatalog = request.isUrgent || database === CATALOG || isStagingName(database);
    if (!this.#scheduler.isShared || isOfCatalog || this.#long.in(database) !== null) return false;
    if (transaction === null) return call.action.kind === "batch" || call.action.kind === "rows";
    const isSmall = transaction.bytes <= MOVABLE_BYTES_MAX;
    return isSmall && request.rowOwner === null && this.#scheduler.isAlone(request);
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
      const error = this.activity.explainTimeout(request);
      if (transaction !== null) transaction.abort(error);
      else
        request.fail({ ...error, message: `${error.message}. ${MAY_APPLY}`, outcome: "unknown" });
    }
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
    const head = this.#scheduler.isHeld(request.database) ? undefined : this.executing.first();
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
      const error = tooMuchMemory(bytes, limitBytes);
      head.transaction?.fail(error);
      head.fail(error);
      this.#scheduler.suspend(head);
    }
    this.#scheduler.charge(head, Number.POSITIVE_INFINITY);
    this.#driver.replaceWriter("memory", TOO_MUCH_MEMORY);
  }
}
