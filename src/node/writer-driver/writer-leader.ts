/**
 * The leader half of the writer driver: executes requests in an open SQLite transaction and proposes the resulting entries.
 * SQLite commits the transaction only after Raft has committed those entries.
 *
 * Invariant: the open transaction matches the log up to the last proposed entry. Every violation is handled the same way: the
 * writer process is killed, and its replacement applies the whole log before it executes another request.
 */

import { DATABASE_TOKEN_MS, databaseOfUser, tokenTimeout } from "../../model/database-tokens.ts";
import { type Failure, failure, toFailure } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import { WRITER_EXITED } from "../../model/transaction-ends.ts";
import type { ExecuteOutcome } from "../../ports/engine.ts";
import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { EntryId, LogIndex } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import type { Listable } from "../listable.ts";
import type { WriterRestart } from "../node-metrics.ts";
import { CachedClock } from "../time/cached-clock.ts";
import type { LogClock } from "../time/log-clock.ts";
import type { Proposals } from "../write/proposals.ts";
import { aborted, ExclusiveWriter } from "./exclusive-writer.ts";
import { GroupCommit } from "./group-commit.ts";
import { WaitingWrites } from "./waiting-writes.ts";
import { type HoldingTransaction, queueTimeout, type WriteRequest } from "./write-request.ts";
import { LONG_WRITE_MS } from "./writer-follower.ts";
import { describeHolder, type WriterHolder } from "./writer-holder.ts";
import type { SharedState } from "./writer-state.ts";

export interface WriterLeaderParts {
  readonly log: Log;
  readonly environment: Environment;
  readonly logger: Logger;
  /** Receives the outcome of each executed request. */
  readonly proposals: Pick<Proposals, "propose" | "respond">;
  readonly clock: Pick<LogClock, "timeMs">;
  readonly writeDeadlineMs: number;
  readonly procedureDeadlineMs: number;
  /** Returns the maximum memory that the writer process may use while it executes a request. */
  memoryBytes(): number;
  /** Returns the request's ID in `balsa activity`. */
  idOf(request: Listable): string;
  readonly events: { broken(error: Error): void };
}

/** Callbacks into the writer driver. */
interface Driver {
  pump(): void;
  progressed(): void;
  replaceWriter(cause: WriterRestart, reason: string, keptBegin?: WriteRequest): void;
}

/** Before a leadership handover, the leader stops executing requests and commits those that it has executed. */
type Handover = { readonly kind: "none" | "drained" } | { readonly kind: "draining"; done(): void };

const DEADLINE_CHECK_INTERVAL_MS = 50;
/** A request is allowed to run for at least this long, even if its deadline passed while it was queued. */
const RUN_MS_MIN = 250;
/**
 * A request counts as slow only once it has used this much CPU time. Until then, it is waiting for a core or for the disk, and
 * a new writer would have to wait too, and would add to the load.
 */
const SLOW_CPU_MS_MIN = 100;
/** How long a setting change waits before preempting an open transaction. The wait is doubled for a running statement. */
const SETTING_WAIT_MS = 2_000;
/** A blocking request is logged only after this long. If it has run for less, the timeouts are due to a long queue. */
const LOG_HOLDER_AFTER_MS = 1_000;
const CANCELLED = "a write was cancelled";
const MAY_APPLY = "The write may still be applied";
const TOKEN_DEADLINE = tokenTimeout("DEADLINE_EXCEEDED", "the write was stopped");

export class WriterLeader {
  /** Requests that were sent to the writer process and have no outcome yet, in order. */
  readonly executing = new Deque<WriteRequest>();
  readonly #waiting = new WaitingWrites();
  readonly #exclusive = new ExclusiveWriter();
  readonly #group: GroupCommit;
  readonly #parts: WriterLeaderParts;
  readonly #shared: SharedState;
  readonly #driver: Driver;
  readonly #clock: CachedClock;

  /** The first entry of this node's term, or null if this node is not the Raft leader. */
  #noop: EntryId | null = null;
  #handover: Handover = { kind: "none" };
  #lastProposed: EntryId = { index: 0, term: 0 };
  /** The last write that this leader proposed. Other entries, such as configuration changes, do not modify the data. */
  #lastWritten: LogIndex = 0;
  /** The log time of the last request. It never decreases. */
  #timeMs = 0;
  /** When the first request in `executing` started to run. */
  #headSinceMs = 0;
  #deadlineCheck: Timer | null = null;
  /** The setting change at the front of the queue, and the time at which it reached the front. */
  #nextSetting: { readonly id: number; readonly sinceMs: number } | null = null;
  #loggedHolderId: string | null = null;
  /** Whether the writer has loaded its procedures. The time that this takes does not count against the first call. */
  #hasProcedures = false;
  /** The call that waited for the import. */
  #firstCall: WriteRequest | undefined;
  /** The call that had exceeded its time limit at the last check. */
  #overdueCall: WriteRequest | null = null;
  /** The write that had exceeded `DATABASE_TOKEN_MS` at the last check. */
  #overdueWrite: WriteRequest | null = null;

  constructor(parts: WriterLeaderParts, shared: SharedState, driver: Driver) {
    this.#parts = parts;
    this.#shared = shared;
    this.#driver = driver;
    this.#group = new GroupCommit(shared);
    this.#clock = new CachedClock(parts.environment);
  }

  get isElected(): boolean {
    return this.#noop !== null;
  }

  /** Whether this node is the Raft leader and its database contains the whole log, so that it can execute requests. */
  get isCaughtUp(): boolean {
    const { applied } = this.#shared;
    if (this.#noop === null || applied < this.#noop.index) return false;
    // Entries proposed in this turn of the event loop may not have reached the log yet.
    return applied === Math.max(this.#parts.log.lastIndex(), this.#lastProposed.index);
  }

  /** Whether a request is executing, or a transaction is open. */
  get isBusy(): boolean {
    return this.executing.length > 0 || this.#exclusive.isHeld;
  }

  /** Whether every executed request is covered by a COMMIT. */
  get isClean(): boolean {
    return !this.#group.isOpen && this.executing.length === 0;
  }

  /** The highest index whose effects are visible to reads. Reads need not wait for a COMMIT that contains no writes. */
  get readable(): LogIndex {
    const { applied } = this.#shared;
    return this.#lastWritten <= applied ? Math.max(applied, this.#lastProposed.index) : applied;
  }

  get #isLeading(): boolean {
    return this.#shared.state.kind === "leading";
  }

  /** Lists the queued and executing requests. For a transaction step, the transaction itself is listed. */
  requests(): Listable[] {
    const all = [...this.executing.toArray(), ...this.#waiting.toArray()];
    return all.map((request) => request.transaction ?? request).filter(({ isOver }) => !isOver);
  }

  /** Returns the request or transaction that blocks all other writes, or null if there is none. */
  holder(): WriterHolder | null {
    const head = this.executing.first();
    const request = head === undefined ? this.#exclusive.holder : (head.transaction ?? head);
    if (request === null || !this.#isLeading) return null;
    const openedAtMs = "openedAtMs" in request ? request.openedAtMs : null;
    const heldMs = this.#parts.environment.monotonicMs() - (openedAtMs ?? this.#headSinceMs);
    return { request, heldMs, isIdle: head === undefined && !this.#exclusive.isBlocked };
  }

  // --- requests -----------------------------------------------------------------------------------------------------

  submit(request: WriteRequest): void {
    this.#waiting.push(request);
    if (request.isReplay) this.#exclusive.supersede(request);
    this.#scheduleDeadlineCheck();
    this.#driver.pump();
  }

  /** Rejects the requests that have not started. */
  rejectWaiting(error: Failure): void {
    for (const request of this.#waiting.drain()) request.fail(error);
  }

  /** Signals that the open transaction has queued another step. */
  stepQueued(): void {
    if (this.#exclusive.isHeld) this.#driver.pump();
  }

  /** Rolls back an aborted transaction if it still holds the writer. */
  abandon(transaction: HoldingTransaction, rollback: WriteRequest): void {
    if (!this.#exclusive.release(transaction)) return rollback.done(new Uint8Array(0), 0);
    this.#execute(rollback);
    this.#driver.pump();
  }

  /**
   * Cancels a queued or executing request.
   * Without `error`, the caller has gone away, and an executing request is stopped only if it runs for a long time.
   * With `error`, the request fails immediately. Earlier requests still complete before the writer is replaced.
   */
  cancel(request: WriteRequest, error?: Failure): void {
    if (request.stage === "waiting") return this.#waiting.withdraw(request, error);
    if (request.stage !== "executing") return;
    request.deadlineAtMs = 0;
    if (error === undefined) return;
    request.isDiscarded = true;
    request.fail(error);
  }

  /** Stops executing requests before a handover, and calls `done` once all executed requests are committed. */
  drain(done: () => void): void {
    this.#exclusive.abort("the node is transferring leadership");
    this.#handover = { kind: "draining", done };
    this.#driver.pump();
  }

  /** Resumes executing requests after a failed handover. */
  resumeExecuting(): void {
    this.#handover = { kind: "none" };
    this.#driver.pump();
  }

  // --- called by the driver -----------------------------------------------------------------------------------------

  elected(noop: EntryId): void {
    this.#noop = noop;
    this.#lastWritten = 0;
    this.#lastProposed = noop;
    this.#handover = { kind: "none" };
  }

  /** Steps down as leader. Returns the requests to reject, and whether the writer can continue as a follower. */
  stepDown(keepWaiting: boolean): { wasClean: boolean; rejected: WriteRequest[] } {
    this.#noop = null;
    if (this.#isLeading && this.#canCommit()) this.#commit();
    // An interactive transaction keeps SQLite's transaction open, even if all earlier writes are committed.
    const wasClean = !this.#exclusive.isHeld && this.isClean;
    this.#exclusive.lose("the node is no longer the leader");
    const rejected = [...this.executing.drain(), ...(keepWaiting ? [] : this.#waiting.drain())];
    return { wasClean, rejected };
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

  advanceTime(timeMs: number): void {
    this.#timeMs = Math.max(this.#timeMs, timeMs);
  }

  /** Requeues the executing requests for the next writer. Aborts all transactions except the one started by `keptBegin`. */
  requeue(keptBegin?: WriteRequest): void {
    this.#hasProcedures = false;
    this.#exclusive.lose(WRITER_EXITED);
    const requests = this.executing.drain().filter((request) => {
      if (request === keptBegin) return true;
      if (request.transaction === null) return request.stage !== "answered";
      const error = aborted(WRITER_EXITED);
      request.transaction.fail(error);
      // The rollback of an aborted transaction counts as pending until it is answered.
      request.fail(error);
      return false;
    });
    for (const request of requests) request.stage = "waiting";
    this.#waiting.unshift(requests);
    this.#group.end();
  }

  // --- execution and commit -----------------------------------------------------------------------------------------

  /** Sends queued requests to the writer, and sends a COMMIT when one is possible and due. */
  pump(): void {
    for (;;) {
      const isPaused = this.#mustPause();
      while (!isPaused && this.#waiting.canSendNext(this.executing)) {
        const request = this.#exclusive.next(this.#waiting, {
          isClean: this.isClean,
          isCommitDue: this.#isCommitDue(),
          last: this.executing.last(),
        });
        if (request === undefined) break;
        if (request.stage !== "answered") this.#execute(request);
      }
      this.#includeOtherEntries();
      if (this.#handover.kind === "draining" && this.isClean) {
        this.#parts.environment.defer(this.#handover.done);
        this.#handover = { kind: "drained" };
      }
      if (!this.#canCommit() || this.#delayCommit()) return;
      this.#commit();
    }
  }

  /** Whether the open transaction contains only entries that Raft has committed and that are durable in this node's log. */
  #canCommit(): boolean {
    if (!this.#group.isOpen || this.executing.length > 0) return false;
    if (this.#exclusive.isHeld && !this.#exclusive.hasUncommittedPrefix) return false;
    return this.#shared.applicable >= this.#lastProposed.index;
  }

  #commit(): void {
    this.#shared.state.writer?.commit(this.#lastProposed);
    this.#shared.committing = this.#lastProposed.index;
    this.#group.end();
    this.#exclusive.committed();
  }

  /** Delays the COMMIT so that it can include more writes, unless something is waiting for it. Returns true if delayed. */
  #delayCommit(): boolean {
    const { isHeld, isBlocked } = this.#exclusive;
    const { demanded, committing } = this.#shared;
    if (this.#handover.kind !== "none" || isBlocked || demanded > committing) return false;
    // Without requests, there is no sequential client whose next write could share the COMMIT.
    if (this.#group.isEmpty) return false;
    if (!isHeld && this.#waiting.length > 0) return false;
    return this.#group.delay(this.#parts.environment, isHeld, this.#driver.pump);
  }

  /** Includes committed entries that have no associated request, such as configuration changes, in the next COMMIT. */
  #includeOtherEntries(): void {
    const { applicable } = this.#shared;
    if (this.#noop === null || applicable <= this.#lastProposed.index) return;
    this.#lastProposed = { index: applicable, term: this.#noop.term };
    this.#group.open(this.#clock.nowMs());
  }

  /** Whether execution must pause for a handover or until the next COMMIT. */
  #mustPause(): boolean {
    if (this.#handover.kind !== "none") return true;
    const { isHeld, hasUncommittedPrefix } = this.#exclusive;
    // A transaction that started early pauses only if the COMMIT can be sent right away.
    const isPossible = hasUncommittedPrefix && this.#shared.applicable >= this.#lastProposed.index;
    return (!isHeld || isPossible) && this.#isCommitDue();
  }

  #isCommitDue(): boolean {
    if (!this.#group.isOpen) return false;
    const { demanded, committing } = this.#shared;
    return demanded > committing || this.#group.isDue(this.#clock.nowMs());
  }

  #execute(request: WriteRequest): void {
    const nowMs = this.#clock.nowMs();
    this.#group.open(nowMs);
    this.#group.add();
    if (this.executing.length === 0) this.#headSinceMs = nowMs;
    request.stage = "executing";
    this.executing.push(request);
    this.advanceTime(this.#parts.clock.timeMs(nowMs));
    const isEarly = this.#exclusive.hasUncommittedPrefix;
    const job = request.toJob(this.#timeMs, this.#parts.environment.seed(), isEarly);
    this.#shared.state.writer?.execute(job);
    this.#scheduleDeadlineCheck();
  }

  /** Handles the writer's outcome for the oldest executing request. */
  executed(id: number, outcome: ExecuteOutcome): void {
    const { proposals, events, logger } = this.#parts;
    const request = this.executing.shift();
    if (request === undefined || request.id !== id) {
      return events.broken(new Error(`the writer answered request ${id} out of order`));
    }
    if (request.isDiscarded) return this.#restartWriter("cancel", CANCELLED);
    this.#driver.progressed();
    this.#headSinceMs = this.#clock.nowMs();
    if (outcome.kind === "proposal") {
      const entry = proposals.propose(request, outcome.payload, outcome.result);
      if (entry === null) return this.#driver.replaceWriter("leadership", "a proposal was refused");
      this.#lastProposed = entry;
      if (outcome.warning !== undefined) logger.warn({ index: entry.index }, outcome.warning);
      this.#lastWritten = entry.index;
    } else if (outcome.kind === "needsOwnTransaction") {
      request.needsOwnTransaction = true;
      this.#waiting.putBack(request);
    } else if (outcome.kind === "needsCommit") this.#retryAfterCommit(request);
    else if (outcome.kind === "provisional") request.done(outcome.result, this.#lastProposed.index);
    else {
      proposals.respond(request, outcome, this.#lastProposed);
      if (outcome.kind !== "answer") this.#exclusive.failed(request, outcome);
      if (outcome.kind === "broken")
        return this.#restartWriter("rollback", "a statement ended the open transaction");
    }
    this.#driver.pump();
  }

  /** Requeues a request that must wait for a COMMIT. A `begin` releases the writer if earlier writes were requeued too. */
  #retryAfterCommit(request: WriteRequest): void {
    const { transaction, call, id } = request;
    const isBehind = call.action.kind === "begin" && (this.#waiting.first()?.id ?? id) < id;
    if (transaction === null || (isBehind && this.#exclusive.release(transaction)))
      this.#waiting.putBack(request);
    else this.#exclusive.block(request);
  }

  /** Replaces the writer. A transaction whose `begin` has not run yet keeps its place in the queue instead of being aborted. */
  #restartWriter(cause: WriterRestart, reason: string): void {
    const begin = this.executing
      .toArray()
      .filter(({ call, stage }) => call.action.kind === "begin" && stage !== "answered")
      .at(-1);
    const isKept = begin?.transaction != null && this.#exclusive.release(begin.transaction);
    this.#driver.replaceWriter(cause, reason, isKept ? begin : undefined);
  }

  // --- deadlines and memory -----------------------------------------------------------------------------------------

  #scheduleDeadlineCheck(): void {
    if (this.#deadlineCheck !== null) return;
    this.#deadlineCheck = this.#parts.environment.after(DEADLINE_CHECK_INTERVAL_MS, () => {
      this.#deadlineCheck = null;
      this.#checkDeadlines();
      const isWaiting = this.#waiting.length > 0 || this.#exclusive.isBlocked;
      if (this.executing.length > 0 || isWaiting) this.#scheduleDeadlineCheck();
    });
  }

  #checkDeadlines(): void {
    const { environment, writeDeadlineMs, procedureDeadlineMs } = this.#parts;
    const nowMs = environment.monotonicMs();
    this.#waiting.expire(nowMs, () => this.#explainTimeout());
    this.#exclusive.expire(nowMs);
    this.#preemptForSetting(nowMs);
    const head = this.executing.first();
    if (head === undefined || !this.#isLeading) return;
    if (head.isDiscarded) return this.#restartWriter("cancel", CANCELLED);
    const ranMs = nowMs - this.#headSinceMs;
    // A call gets one more interval, because its outcome may be waiting in the pipe if this process has been paused.
    const isRunaway = this.#overdueCall === head;
    const isOverdue = head.isCall && this.#hasProcedures && ranMs >= procedureDeadlineMs;
    this.#overdueCall = isOverdue ? head : null;
    const [what, limitMs] =
      isRunaway && isOverdue ? ["procedure", procedureDeadlineMs] : ["write", writeDeadlineMs];
    const isImporting = head.isCall && !this.#hasProcedures;
    let isExpired = nowMs >= head.deadlineAtMs && ranMs >= RUN_MS_MIN;
    // Replacing the writer would discard the import, so callers with short deadlines could prevent it from ever completing.
    if (isExpired && (isImporting || head === this.#firstCall)) {
      const message = `the call timed out because the leader had to import its procedures. ${MAY_APPLY}`;
      if (!head.isOver) head.fail(failure("DEADLINE_EXCEEDED", message, "unknown"));
      isExpired = false;
    }
    const isOverToken =
      ranMs >= DATABASE_TOKEN_MS && !isImporting && databaseOfUser(head.call.user) !== null;
    const isStopped = isOverToken && this.#overdueWrite === head;
    this.#overdueWrite = isOverToken ? head : null;
    const isSlow = (this.#shared.state.writer?.busyMs ?? 0) >= SLOW_CPU_MS_MIN;
    if (ranMs >= limitMs || (isSlow && (isExpired || isStopped))) {
      const limit = `the node's limit is ${limitMs} ms (${what}DeadlineMs, balsa serve --${what}-deadline-ms)`;
      const subject = isImporting ? "import of the procedures" : what;
      const message = `the ${subject} was stopped after ${Math.round(ranMs)} ms; ${limit}`;
      head.fail(isOverToken ? TOKEN_DEADLINE : failure("DEADLINE_EXCEEDED", message));
      this.executing.shift();
      return this.#restartWriter("deadline", "a write exceeded its deadline");
    }
    // Reads cannot see earlier writes until SQLite commits them, and SQLite cannot commit while `head` is running.
    // A new writer applies those writes first and then re-executes `head`.
    const blocksCommit = this.#lastWritten > this.#shared.committing && head.transaction === null;
    if (isSlow && ranMs >= LONG_WRITE_MS && blocksCommit) {
      this.#restartWriter("long_write", "a long write delayed the commit of earlier writes");
    }
    if (ranMs >= RUN_MS_MIN) this.#expireBehind(head, nowMs);
  }

  /** Fails expired requests that are queued in the writer process behind `head`. Plain writes may still be executed. */
  #expireBehind(head: WriteRequest, nowMs: number): void {
    const holder = head.transaction ?? head;
    for (const request of this.executing.toArray()) {
      const { transaction, isOver, deadlineAtMs } = request;
      if (isOver || deadlineAtMs > nowMs || (transaction ?? request) === holder) continue;
      const error = this.#explainTimeout();
      if (transaction !== null) transaction.abort(error);
      else
        request.fail({ ...error, message: `${error.message}. ${MAY_APPLY}`, outcome: "unknown" });
    }
  }

  /** Builds the error for a write that timed out in the queue, naming the request that blocked it. */
  #explainTimeout(): Failure {
    const error = queueTimeout();
    const holder = this.holder();
    if (holder === null) return error;
    const id = this.#parts.idOf(holder.request);
    const held = describeHolder(id, holder);
    // Log the user and client once, because `balsa activity` shows them only while the request is running.
    if (holder.heldMs >= LOG_HOLDER_AFTER_MS && id !== this.#loggedHolderId) {
      this.#loggedHolderId = id;
      const { user, clientAddress: client } = holder.request.describe().sender;
      this.#parts.logger.warn({ activity: id, user, client }, `writes are timing out: ${held}`);
    }
    const message = `${error.message}: ${held}; see balsa activity`;
    return { ...error, message, facts: { blockedBy: id } };
  }

  /** Frees the writer for a setting change that has waited too long, so that a user cannot block their own removal. */
  #preemptForSetting(nowMs: number): void {
    const next = this.#waiting.first();
    if (!this.#isLeading || !next?.isSetting) return;
    if (this.#nextSetting?.id !== next.id) this.#nextSetting = { id: next.id, sinceMs: nowMs };
    const waitedMs = nowMs - this.#nextSetting.sinceMs;
    if (waitedMs < SETTING_WAIT_MS) return;
    const reason = "an administrative call needed the writer";
    const isBusy = this.executing.first()?.isSetting === false;
    // Interrupted statements are re-executed after the setting has been changed.
    if (isBusy && waitedMs >= 2 * SETTING_WAIT_MS) this.#driver.replaceWriter("deadline", reason);
    else this.#exclusive.abort(reason);
  }

  /** Replaces the writer if it exceeds the memory limit while it executes a request. */
  checkMemory(bytes: number): void {
    const head = this.executing.first();
    const limitBytes = this.#parts.memoryBytes();
    if (!this.#isLeading || head === undefined || bytes <= limitBytes) return;
    head.crashes += 1;
    // Earlier requests may account for the memory use, so retry once in a new process. Transaction steps cannot be retried.
    if (head.crashes > 1 || head.transaction !== null) {
      const subject = `the process that executed the write (${bytes} bytes of memory)`;
      const error = toFailure(limitExceeded("memoryBytes", limitBytes, subject, "split the write"));
      head.transaction?.fail(error);
      head.fail(error);
    }
    this.#restartWriter("memory", "a write used too much memory");
  }
}
