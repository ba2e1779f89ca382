/**
 * Controls the one writer process, and keeps its database in step with the log.
 * A follower's writer applies committed entries. A leader's writer executes requests in an open SQLite transaction; the
 * resulting entries are proposed to Raft, and SQLite commits them after Raft has.
 * Invariant on a leader: the open transaction equals the log up to the last proposal. Whatever breaks it has one remedy:
 * the process is killed, and the next one applies the whole log before it executes anything.
 */

import type { Failure } from "../../model/errors.ts";
import type { ClusterSettings } from "../../model/settings.ts";
import type {
  DigestMismatch,
  Engine,
  EngineState,
  ExecuteOutcome,
  SpaceLimit,
  Verdict,
  Writer,
  WriterEvents,
} from "../../ports/engine.ts";
import type { Environment, Logger, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { Deque } from "../../std/deque.ts";
import type { Listable } from "../listable.ts";
import type { WriterRestart } from "../node-metrics.ts";
import { CachedClock } from "../time/cached-clock.ts";
import type { LogClock } from "../time/log-clock.ts";
import type { Proposals } from "../write/proposals.ts";
import { ApplyThrottle } from "./apply-throttle.ts";
import { aborted, ExclusiveWriter } from "./exclusive-writer.ts";
import { GroupCommit } from "./group-commit.ts";
import { RestartBackoff } from "./restart-backoff.ts";
import { WaitingWrites } from "./waiting-writes.ts";
import {
  type HoldingTransaction,
  jobOf,
  outgrown,
  stoppedAfter,
  type WriteRequest,
} from "./write-request.ts";
import { LateWrites, type WriterHolder } from "./writer-holder.ts";

export interface WriterDriverParts {
  readonly engine: Pick<Engine, "openWriter">;
  readonly log: Log;
  readonly environment: Environment;
  readonly logger: Logger;
  /** Receives the outcome of each executed request. */
  readonly proposals: Pick<Proposals, "propose" | "respond">;
  readonly clock: Pick<LogClock, "timeMs">;
  readonly writeDeadlineMs: number;
  /** The app reads this node's file itself. */
  readonly isReadLocally: boolean;
  /** @returns how many of these committed entries may be applied now; after the others `applicable` is called again */
  admit(entries: readonly Entry[]): number;
  isLowOnSpace(): boolean;
  /** Memory that the writer process may use while it executes a request. */
  memoryBytes(): number;
  /** The id under which `balsa activity` shows a request. */
  idOf(request: Listable): string;
  readonly events: WriterDriverEvents;
}

export interface WriterDriverEvents {
  /** SQLite has committed up to this index. */
  applied(index: LogIndex): void;
  /** The database file alone holds everything up to this index, durably. */
  checkpointed(index: LogIndex): void;
  /** The cluster's settings as of the database. */
  settings(settings: ClusterSettings): void;
  /** A writer has opened the database. */
  opened(state: EngineState): void;
  /** The writer has stopped before this entry: its effects differ. */
  diverged(mismatch: DigestMismatch): void;
  /** Another program wrote to the database: the writer has stopped. */
  externallyChanged(what: string): void;
  /** Bytes of the database's pages that hold data. */
  spaceUsed(bytes: number): void;
  /** The writer process is being replaced. */
  restarted(cause: WriterRestart): void;
  /** The writer cannot work for this reason, and is restarted later; null: it works again. */
  paused(why: Failure | null): void;
  /** The node must halt. */
  broken(error: Error): void;
}

/** Most payload bytes that a follower applies in one SQLite transaction. */
const APPLY_BYTES_MAX = 4 * 1024 * 1024;
/** Interval at which deadlines are checked. */
const DEADLINE_CHECK_MS = 50;
/** A request may run at least this long, even if its deadline passed while it waited. */
const RUN_MS_MIN = 250;
/** A setting waits this long for an open transaction, and twice as long for statements: well within the default deadline. */
const SETTING_WAIT_MS = 2_000;
/** Reads do not wait for a write that runs longer than this (docs/decisions/execute-then-replicate.md). */
const LONG_WRITE_MS = 500;
const CANCELLED = "a write was cancelled";
const MAY_APPLY = "The write may still be applied";

type Mode = "closed" | "suspended" | "starting" | "following" | "leading";

export class WriterDriver {
  readonly #parts: WriterDriverParts;
  readonly #environment: Environment;
  readonly #events: WriterDriverEvents;
  readonly #clock: CachedClock;

  #mode: Mode = "closed";
  #writer: Writer | null = null;
  #onFirstReady: ((state: EngineState) => void) | null = null;
  readonly #backoff: RestartBackoff;
  #stopping: (() => void) | null = null;

  /** Committed in SQLite. */
  #applied: LogIndex = 0;
  /** Committed by Raft, and durable in this node's log. */
  #applicable: LogIndex = 0;
  /** Highest index that a read waits for. */
  #demanded: LogIndex = 0;
  #applying = false;
  #applyingSinceMs = 0;
  readonly #throttle: ApplyThrottle;

  /** The first entry of this node's term; null while it does not lead. */
  #leadership: EntryId | null = null;
  #lastProposed: EntryId = { index: 0, term: 0 };
  readonly #waiting = new WaitingWrites();
  readonly #executing = new Deque<WriteRequest>();
  readonly #exclusive = new ExclusiveWriter();
  readonly #late: LateWrites;
  readonly #group = new GroupCommit();
  /** Last index for which a COMMIT was sent or done. */
  #committing: LogIndex = 0;
  /** The last entry with a request that this leader proposed. Other entries, such as configurations, have no effects. */
  #lastWritten: LogIndex = 0;
  /** Log time of the last request: it never decreases. */
  #timeMs = 0;
  /** Since when the first request of `#executing` runs. */
  #headSinceMs = 0;
  #deadlineCheck: Timer | null = null;
  /** The setting that is next in the queue. */
  #nextSetting: { readonly id: number; readonly sinceMs: number } | null = null;
  /** Before a handover: nothing new is executed, and this runs once everything executed is committed. */
  #drained: (() => void) | null = null;
  #draining = false;

  /** The configuration in force, and the index of the one that the database file holds. */
  #configuration: Configuration | null = null;
  #storedConfiguration: LogIndex = 0;
  #spaceLimit: SpaceLimit | null = null;

  constructor(parts: WriterDriverParts) {
    const { environment, isReadLocally, events } = parts;
    this.#parts = parts;
    this.#environment = environment;
    this.#events = events;
    this.#clock = new CachedClock(environment);
    this.#backoff = new RestartBackoff(environment, events.paused);
    this.#late = new LateWrites(parts.idOf, parts.logger);
    this.#throttle = new ApplyThrottle(environment, isReadLocally, () => this.#pump());
  }

  get applied(): LogIndex {
    return this.#applied;
  }

  /** Reads see the effects of all entries up to here. */
  get readable(): LogIndex {
    // A transaction or a long write delays the COMMIT. Reads need not wait for it if it covers only entries without effects.
    const isComplete = this.#mode === "leading" && this.#lastWritten <= this.#applied;
    return isComplete ? Math.max(this.#applied, this.#lastProposed.index) : this.#applied;
  }

  get isApplyingLongWrite(): boolean {
    return (
      this.#applying && this.#environment.monotonicMs() - this.#applyingSinceMs >= LONG_WRITE_MS
    );
  }

  get applicableIndex(): LogIndex {
    return this.#applicable;
  }

  /** Requests that wait for the writer or are in it. */
  get pending(): number {
    return this.#waiting.length + this.#executing.length;
  }

  /** The same requests, or their transactions. */
  requests(): Listable[] {
    const all = [...this.#executing.toArray(), ...this.#waiting.toArray()];
    return all.map((request) => request.transaction ?? request).filter(({ isOver }) => !isOver);
  }

  /** The request for which all other writes wait; null: there is none. */
  holder(): WriterHolder | null {
    const head = this.#executing.first();
    const request = head === undefined ? this.#exclusive.holder : (head.transaction ?? head);
    if (request === null || this.#mode !== "leading") return null;
    const openedAtMs = "openedAtMs" in request ? request.openedAtMs : null;
    const heldMs = this.#environment.monotonicMs() - (openedAtMs ?? this.#headSinceMs);
    return { request, heldMs, isIdle: head === undefined && !this.#exclusive.isBlocked };
  }

  start(onReady: (state: EngineState) => void): void {
    this.#onFirstReady = onReady;
    this.#open();
  }

  /** Answers no more requests; `done` runs when the process has ended. */
  stop(done: () => void): void {
    this.#throttle.cancel();
    this.#deadlineCheck?.cancel();
    this.#backoff.cancel();
    this.#leadership = null;
    const isSuspended = this.#mode === "suspended";
    if (this.#writer === null && !isSuspended) return this.#environment.defer(done);
    this.#stopping = done;
    if (this.#writer === null) return;
    if (this.#mode === "leading" && !this.#isClean()) this.#writer.kill();
    else this.#writer.close();
    this.#mode = "closed";
  }

  /** Ends the writer for good, without closing the database. */
  kill(): void {
    this.suspend();
    this.#mode = "closed";
  }

  /** Stores the configuration with the database. Called before its entry is applied. */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#storeConfiguration();
  }

  /** Applies to the requests that are executed from now on. */
  limitSpace(limit: SpaceLimit): void {
    this.#spaceLimit = limit;
    if (this.#mode !== "starting") this.#writer?.limitSpace(limit);
  }

  #storeConfiguration(): void {
    const configuration = this.#configuration;
    const isReady = this.#mode !== "starting" && this.#writer !== null;
    if (!isReady || configuration === null || configuration.index <= this.#storedConfiguration) {
      return;
    }
    this.#storedConfiguration = configuration.index;
    this.#writer?.configure(configuration);
  }

  // --- called by Raft's events --------------------------------------------------------------------------------------

  /** Entries up to `index` are committed, and durable in this node's log. */
  applicable(index: LogIndex): void {
    this.#applicable = index;
    this.#pump();
  }

  /** `noop`: the first entry of this node's term. Execution starts once it is applied. */
  lead(noop: EntryId): void {
    this.#leadership = noop;
    this.#lastWritten = 0;
    this.#lastProposed = noop;
    this.#draining = false;
    this.#pump();
  }

  /**
   * This node does not lead, or no more: fails requests that were not proposed. `keepsWaiting`: those that have not started
   * wait for the next leader to be known.
   */
  follow(answer: Failure, keepsWaiting = false): void {
    if (this.#leadership === null) return this.refuseWaiting(answer);
    this.#leadership = null;
    if (this.#mode === "leading" && this.#isWhole()) this.#commit();
    // SQLite's transaction is open, even if everything before it is committed.
    const wasClean = !this.#exclusive.isHeld && this.#isClean();
    this.#exclusive.lose("the node no longer leads");
    const orphans = [...this.#executing.drain(), ...(keepsWaiting ? [] : this.#waiting.drain())];
    if (this.#mode === "leading") {
      if (wasClean) this.#mode = "following";
      else this.#replace("leadership", "leadership was lost");
    }
    for (const request of orphans) request.fail(answer);
    this.#pump();
  }

  // --- requests -----------------------------------------------------------------------------------------------------

  submit(request: WriteRequest): void {
    this.#waiting.push(request);
    this.#checkDeadlinesLater();
    this.#pump();
  }

  /** Fails the requests that have not started. */
  refuseWaiting(why: Failure): void {
    for (const request of this.#waiting.drain()) request.fail(why);
  }

  /** The open transaction has a new step. */
  stepped(): void {
    if (this.#exclusive.isHeld) this.#pump();
  }

  /** Rolls back the open transaction; its steps are answered no more. */
  abandon(transaction: HoldingTransaction, rollback: WriteRequest): void {
    if (!this.#exclusive.release(transaction)) return rollback.done(new Uint8Array(0), 0);
    this.#execute(rollback);
    this.#pump();
  }

  /**
   * Withdraws a waiting request. Without `why` its caller gave up, and an executing one is stopped if it takes long.
   * With `why` it fails at once, and the writer is replaced when it gets there: the requests before it are not disturbed.
   */
  cancel(request: WriteRequest, why?: Failure): void {
    if (request.stage === "waiting") return this.#waiting.withdraw(request, why);
    if (request.stage !== "executing") return;
    request.deadlineAtMs = 0;
    if (why === undefined) return;
    request.isDiscarded = true;
    request.fail(why);
  }

  /** Before a handover: executes nothing new. `done` runs once everything executed is committed. */
  drain(done: () => void): void {
    this.#exclusive.abort("the node hands the leadership over");
    this.#draining = true;
    this.#drained = done;
    this.#pump();
  }

  /** The handover failed. */
  resumeExecuting(): void {
    this.#draining = false;
    this.#drained = null;
    this.#pump();
  }

  // --- reads --------------------------------------------------------------------------------------------------------

  /** A read waits until this index is in SQLite. */
  demand(index: LogIndex): void {
    if (index <= this.#demanded) return;
    this.#demanded = index;
    this.#pump();
  }

  /** Reads are being confirmed, and will wait for everything that is committed now. */
  demandCommitted(): void {
    if (this.#leadership !== null) this.demand(this.#applicable);
  }

  /** A read took what is in SQLite. */
  readStale(): void {
    this.#throttle.readStale();
  }

  // --- the process --------------------------------------------------------------------------------------------------

  #open(): void {
    // A writer would create a new database where the data directory was.
    if (!this.#parts.log.checkFiles()) return this.kill();
    this.#mode = "starting";
    const events: WriterEvents = {
      ready: (state) => this.#ready(state),
      executed: (id, outcome) => this.#executed(id, outcome),
      applied: (last, mismatch) => this.#followed(last, mismatch),
      committed: (last) => this.#advance(last.index),
      settings: (settings) => this.#events.settings(settings),
      checkpointed: (index) => this.#events.checkpointed(index),
      changed: (what) => {
        this.#mode = "closed";
        this.#events.externallyChanged(what);
      },
      memoryUsed: (bytes) => this.#checkMemory(bytes),
      spaceUsed: (bytes) => this.#events.spaceUsed(bytes),
      exited: (reason) => this.#exited(reason),
    };
    // A killed writer may still send events.
    const isCurrent = () => this.#writer === writer;
    const writer: Writer = this.#parts.engine.openWriter(onlyWhile(isCurrent, events));
    this.#writer = writer;
  }

  #ready(state: EngineState): void {
    this.#mode = state.changed === undefined ? "following" : "closed";
    this.#storedConfiguration = state.configuration?.index ?? 0;
    this.#storeConfiguration();
    if (this.#spaceLimit !== null) this.limitSpace(this.#spaceLimit);
    this.#events.settings(state.settings);
    this.#events.opened(state);
    this.#applying = false;
    const grown = state.appliedIndex > this.#applied;
    this.#applied = state.appliedIndex;
    this.#committing = state.appliedIndex;
    this.#timeMs = Math.max(this.#timeMs, state.timeMs);
    const first = this.#onFirstReady;
    this.#onFirstReady = null;
    this.#applicable = Math.max(this.#applicable, state.appliedIndex);
    if (first !== null) first(state);
    else if (grown) this.#events.applied(this.#applied);
    this.#pump();
  }

  /** Kills the writer because the database file is about to be replaced; `resume` opens the next one. */
  suspend(): void {
    const old = this.#writer;
    this.#writer = null;
    this.#mode = "suspended";
    this.#backoff.cancel();
    this.#requeue();
    old?.kill();
  }

  /** `stored`: the last entry in the database, if that was replaced. Reads of later entries must wait until these are applied. */
  resume(stored = this.#applied): void {
    this.#applied = Math.min(this.#applied, stored);
    if (this.#stopping !== null) return this.#stopping();
    this.#open();
  }

  /** Kills the writer and starts another one, which executes again what was not proposed. */
  #replace(cause: WriterRestart, reason: string, keptBegin: WriteRequest | null = null): void {
    const { logger } = this.#parts;
    logger.warn({ reason, applied: this.#applied }, "replacing the writer process");
    this.#events.restarted(cause);
    const old = this.#writer;
    this.#requeue(keptBegin);
    this.#open();
    old?.kill();
  }

  /** `keptBegin`: its transaction begins again instead of being rolled back. */
  #requeue(keptBegin: WriteRequest | null = null): void {
    this.#exclusive.lose("its writer process ended");
    const requests = this.#executing.drain().filter((request) => {
      if (request === keptBegin) return true;
      if (request.transaction === null) return request.stage !== "answered";
      const why = aborted("its writer process ended");
      request.transaction.lost(why);
      // The rollback of an aborted transaction counts as pending until it has an answer.
      request.fail(why);
      return false;
    });
    for (const request of requests) request.stage = "waiting";
    this.#waiting.unshift(requests);
    this.#group.end();
  }

  #exited(reason: string): void {
    this.#writer = null;
    if (this.#stopping !== null) return this.#stopping();
    const next = this.#backoff.exited({
      reason,
      executing: this.#executing.toArray(),
      isLow: this.#parts.isLowOnSpace(),
      nextIndex: this.#onFirstReady === null ? this.#applied + 1 : null,
    });
    if (next === "halt") {
      return this.#events.broken(new Error(`the writer process ends repeatedly: ${reason}`));
    }
    if (next === "restart") {
      this.#throttle.failed();
      return this.#replace("crash", `it ended: ${reason}`);
    }
    this.#parts.logger.warn({ reason, applied: this.#applied }, next.message);
    this.#events.restarted("crash");
    this.#requeue();
    this.#mode = "starting";
    this.refuseWaiting(next);
    this.#backoff.begin(next, () => this.#open());
  }

  // --- what to do next ----------------------------------------------------------------------------------------------

  #pump(): void {
    if (this.#mode === "following") this.#pumpFollowing();
    if (this.#mode === "leading") this.#pumpLeading();
  }

  #pumpFollowing(): void {
    // A COMMIT of the leadership that has just ended may still be under way.
    if (this.#applying || this.#committing > this.#applied) return;
    if (this.#applied < this.#applicable) {
      const isUrgent = this.#leadership !== null || this.#demanded > this.#applied;
      if (isUrgent || !this.#throttle.isActive) this.#applyNext(isUrgent);
      return;
    }
    this.#backoff.end();
    const noop = this.#leadership;
    if (noop === null || this.#applied < noop.index) return;
    // What was proposed in this turn may not have reached the log yet.
    const last = Math.max(this.#parts.log.lastIndex(), this.#lastProposed.index);
    if (this.#applied === last) this.#mode = "leading";
  }

  #applyNext(isUrgent: boolean): void {
    const from = this.#applied + 1;
    const to = this.#throttle.endOf(from, this.#applicable);
    const { log, admit } = this.#parts;
    try {
      const entries = log.entries(from, to, APPLY_BYTES_MAX);
      const count = admit(entries);
      if (count === 0) return;
      this.#applying = true;
      this.#applyingSinceMs = this.#environment.monotonicMs();
      this.#writer?.apply(count < entries.length ? entries.slice(0, count) : entries);
    } catch (error) {
      return this.#events.broken(error instanceof Error ? error : new Error(String(error)));
    }
    if (!isUrgent) this.#throttle.begin();
  }

  #followed(last: EntryId, mismatch: DigestMismatch | null): void {
    this.#applying = false;
    if (mismatch !== null) this.#mode = "closed";
    this.#advance(last.index);
    if (mismatch !== null) this.#events.diverged(mismatch);
  }

  /** Applies the entries that this verdict covers by the majority's digest. */
  settle(verdict: Verdict): void {
    this.#writer?.settle(verdict);
    if (this.#mode === "closed") this.#mode = "following";
    this.#pump();
  }

  #advance(index: LogIndex): void {
    this.#backoff.progressed();
    if (index > this.#applied) {
      this.#applied = index;
      this.#committing = Math.max(this.#committing, index);
      this.#events.applied(index);
    }
    this.#pump();
  }

  #pumpLeading(): void {
    for (;;) {
      const isPausing = this.#mustPause();
      while (!isPausing && this.#waiting.mayFollow(this.#executing)) {
        const request = this.#exclusive.next(this.#waiting, {
          isClean: this.#isClean(),
          isDue: this.#isCommitDue(),
          last: this.#executing.last(),
        });
        if (request === undefined) break;
        if (request.stage !== "answered") this.#execute(request);
      }
      this.#skipOtherEntries();
      if (this.#draining && this.#isClean()) this.#reportDrained();
      if (!this.#isWhole() || this.#mayDelayCommit()) return;
      this.#commit();
    }
  }

  /** The open transaction holds exactly what Raft has committed, and all of that is durable here. */
  #isWhole(): boolean {
    if (!this.#group.isOpen || this.#executing.length > 0) return false;
    if (this.#exclusive.isHeld && !this.#exclusive.mayCommitBefore) return false;
    return this.#applicable >= this.#lastProposed.index;
  }

  #commit(): void {
    this.#writer?.commit(this.#lastProposed);
    this.#committing = this.#lastProposed.index;
    this.#group.end();
    this.#exclusive.committed();
  }

  /** No request or read waits for the COMMIT, so that it can take in more writes. */
  #mayDelayCommit(): boolean {
    const { isHeld, isBlocked } = this.#exclusive;
    if (this.#draining || isBlocked || this.#demanded > this.#committing) return false;
    // The writer has no open transaction, so none can begin early.
    if (this.#group.isEmpty) return false;
    if (!isHeld && this.#waiting.length > 0) return false;
    return this.#group.delays(this.#environment, isHeld, () => this.#pump());
  }

  /** Entries without a request, such as configurations: a COMMIT covers them. */
  #skipOtherEntries(): void {
    const noop = this.#leadership;
    if (noop === null || this.#applicable <= this.#lastProposed.index) return;
    this.#lastProposed = { index: this.#applicable, term: noop.term };
    this.#group.open(this.#clock.nowMs());
  }

  /** The COMMIT must come before anything else is executed. */
  #mustPause(): boolean {
    if (this.#draining) return true;
    const { isHeld, mayCommitBefore } = this.#exclusive;
    // The steps of an early transaction pause only when the COMMIT is possible.
    const isPossible = mayCommitBefore && this.#applicable >= this.#lastProposed.index;
    return (!isHeld || isPossible) && this.#isCommitDue();
  }

  #isCommitDue(): boolean {
    if (!this.#group.isOpen) return false;
    return this.#demanded > this.#committing || this.#group.isDue(this.#clock.nowMs());
  }

  #reportDrained(): void {
    const done = this.#drained;
    this.#drained = null;
    if (done !== null) this.#environment.defer(done);
  }

  /** SQLite has committed everything that was executed. */
  #isClean(): boolean {
    return !this.#group.isOpen && this.#executing.length === 0;
  }

  #execute(request: WriteRequest): void {
    const nowMs = this.#clock.nowMs();
    this.#group.open(nowMs);
    this.#group.add();
    if (this.#executing.length === 0) this.#headSinceMs = nowMs;
    request.stage = "executing";
    this.#executing.push(request);
    this.#timeMs = Math.max(this.#timeMs, this.#parts.clock.timeMs(nowMs));
    this.#writer?.execute(jobOf(request, this.#timeMs, this.#environment));
    this.#checkDeadlinesLater();
  }

  #executed(id: number, outcome: ExecuteOutcome): void {
    const request = this.#executing.shift();
    if (request === undefined || request.id !== id) {
      return this.#events.broken(new Error(`the writer answered request ${id} out of turn`));
    }
    if (request.isDiscarded) return this.#replace("cancel", CANCELLED, this.#releaseBegin());
    this.#backoff.progressed();
    this.#headSinceMs = this.#clock.nowMs();
    const { proposals } = this.#parts;
    if (outcome.kind === "proposal") {
      const at = proposals.propose(request, outcome.payload, outcome.result);
      if (at === null) return this.#replace("leadership", "a proposal was refused");
      this.#lastProposed = at;
      if (outcome.warning !== undefined) {
        this.#parts.logger.warn({ index: at.index }, outcome.warning);
      }
      this.#lastWritten = at.index;
    } else if (outcome.kind === "needsOwnTransaction") this.#waiting.putBack(request.setApart());
    else if (outcome.kind === "needsCommit") this.#awaitCommit(request);
    else if (outcome.kind === "provisional") {
      request.done(outcome.result, this.#lastProposed.index);
    } else {
      proposals.respond(request, outcome, this.#lastProposed);
      if (outcome.kind !== "answer") this.#exclusive.failed(request, outcome);
      if (outcome.kind === "broken") {
        const reason = "a statement ended the open transaction";
        return this.#replace("rollback", reason, this.#releaseBegin());
      }
    }
    this.#pump();
  }

  /** The writer has handed a request back. A begin gives up the writer if earlier writes were handed back too. */
  #awaitCommit(request: WriteRequest): void {
    const { transaction, call, id } = request;
    const isBehind = call.action.kind === "begin" && (this.#waiting.first()?.id ?? id) < id;
    if (transaction === null || (isBehind && this.#exclusive.release(transaction)))
      this.#waiting.putBack(request);
    else this.#exclusive.block(request);
  }

  // --- deadlines and memory -----------------------------------------------------------------------------------------

  #checkDeadlinesLater(): void {
    if (this.#deadlineCheck !== null) return;
    this.#deadlineCheck = this.#environment.after(DEADLINE_CHECK_MS, () => {
      this.#deadlineCheck = null;
      this.#checkDeadlines();
      const isWaiting = this.#waiting.length > 0 || this.#exclusive.isBlocked;
      if (this.#executing.length > 0 || isWaiting) this.#checkDeadlinesLater();
    });
  }

  #checkDeadlines(): void {
    const nowMs = this.#environment.monotonicMs();
    this.#waiting.expire(nowMs, () => this.#late.explain(this.holder()));
    this.#exclusive.expire(nowMs);
    this.#preemptForSetting(nowMs);
    const head = this.#executing.first();
    if (head === undefined || this.#mode !== "leading") return;
    const { writeDeadlineMs } = this.#parts;
    const ranMs = nowMs - this.#headSinceMs;
    const isOverdue = nowMs >= head.deadlineAtMs && ranMs >= RUN_MS_MIN;
    if (head.isDiscarded) return this.#replace("cancel", CANCELLED, this.#releaseBegin());
    if (ranMs < writeDeadlineMs && !isOverdue) {
      this.#restartIfLong(head, ranMs);
      if (ranMs >= RUN_MS_MIN) this.#expireBehind(head, nowMs);
      return;
    }
    head.fail(stoppedAfter(ranMs, writeDeadlineMs));
    this.#executing.shift();
    this.#replace("deadline", "a write passed its deadline", this.#releaseBegin());
  }

  /** Fails late requests that wait inside the writer process behind a long one. It may still execute the plain writes. */
  #expireBehind(head: WriteRequest, nowMs: number): void {
    const holder = head.transaction ?? head;
    for (const request of this.#executing.toArray()) {
      const { transaction, isOver, deadlineAtMs } = request;
      if (isOver || deadlineAtMs > nowMs || (transaction ?? request) === holder) continue;
      const why = this.#late.explain(this.holder());
      if (transaction !== null) transaction.abort(why);
      else request.fail({ ...why, message: `${why.message}. ${MAY_APPLY}`, outcome: "unknown" });
    }
  }

  /**
   * Reads cannot see the writes before `head` until SQLite commits them, and SQLite cannot while `head` runs.
   * The next writer applies those writes first, and then executes `head` again.
   */
  #restartIfLong(head: WriteRequest, ranMs: number): void {
    if (ranMs < LONG_WRITE_MS || this.#lastWritten <= this.#committing || head.transaction !== null)
      return;
    const reason = "a long write delayed the commit of earlier writes";
    this.#replace("long_write", reason, this.#releaseBegin());
  }

  /** A transaction whose begin waits behind the request that ends the writer has executed nothing, so it can keep its place. */
  #releaseBegin(): WriteRequest | null {
    const begin = this.#executing
      .toArray()
      .filter(({ call, stage }) => call.action.kind === "begin" && stage !== "answered")
      .at(-1);
    return begin?.transaction != null && this.#exclusive.release(begin.transaction) ? begin : null;
  }

  /** Frees the writer for a setting that has waited too long, so that no user can prevent its own removal. */
  #preemptForSetting(nowMs: number): void {
    const next = this.#waiting.first();
    if (this.#mode !== "leading" || !next?.isSetting) return;
    if (this.#nextSetting?.id !== next.id) this.#nextSetting = { id: next.id, sinceMs: nowMs };
    const waitedMs = nowMs - this.#nextSetting.sinceMs;
    if (waitedMs < SETTING_WAIT_MS) return;
    const reason = "an administrative call needed the writer";
    const isBusy = this.#executing.first()?.isSetting === false;
    // Interrupted statements are executed again after the setting.
    if (isBusy && waitedMs >= 2 * SETTING_WAIT_MS) this.#replace("deadline", reason);
    else this.#exclusive.abort(reason);
  }

  #checkMemory(bytes: number): void {
    const head = this.#executing.first();
    const limitBytes = this.#parts.memoryBytes();
    if (this.#mode !== "leading" || head === undefined || bytes <= limitBytes) return;
    outgrown(head, bytes, limitBytes);
    this.#replace("memory", "a write took too much memory", this.#releaseBegin());
  }
}

/** Passes events on while `isCurrent`, and drops later ones. */
function onlyWhile(isCurrent: () => boolean, events: WriterEvents): WriterEvents {
  const guard =
    <A extends unknown[]>(handle: (...facts: A) => void) =>
    (...facts: A): void => {
      if (isCurrent()) handle(...facts);
    };
  return {
    ready: guard(events.ready),
    executed: guard(events.executed),
    applied: guard(events.applied),
    committed: guard(events.committed),
    settings: guard(events.settings),
    checkpointed: guard(events.checkpointed),
    changed: guard(events.changed),
    memoryUsed: guard(events.memoryUsed),
    spaceUsed: guard(events.spaceUsed),
    exited: guard(events.exited),
  };
}
