/**
 * Manages the writer process and keeps its database in sync with the log.
 * This file handles the process's lifecycle and all state transitions. `writer-follower.ts` applies
 * committed entries, `writer-leader.ts` executes new requests, and `loans.ts` has the side writers.
 */

import type { Failure } from "../../model/errors.ts";
import type { Problem } from "../../model/problems.ts";
import type { QuarantineRequest } from "../../model/quarantine.ts";
import type { ClusterSettings } from "../../model/settings.ts";
import type {
  DatabaseHealth,
  DigestMismatch,
  Engine,
  EngineState,
  RepairJob,
  SpaceLimit,
  Writer,
  WriterEvents,
} from "../../ports/engine.ts";
import type { Configuration, EntryId, LogIndex, NodeId } from "../../raft/entry.ts";
import { toError } from "../../std/error-message.ts";
import type { LongWrite } from "../../wire/generated/messages.ts";
import type { WriterRestart } from "../node-metrics.ts";
import { Loans, type LoansParts } from "./loans.ts";
import { RestartBackoff } from "./restart-backoff.ts";
import { WriterFollower, type WriterFollowerParts } from "./writer-follower.ts";
import { WriterLeader, type WriterLeaderParts } from "./writer-leader.ts";
import { type RunningKind, WriterProgress } from "./writer-state.ts";

export interface WriterDriverParts extends WriterLeaderParts, WriterFollowerParts, LoansParts {
  readonly engine: WriterLeaderParts["engine"] & Pick<Engine, "openWriter" | "openSideWriter">;
  readonly log: WriterLeaderParts["log"];
  readonly events: WriterDriverEvents;
}

export interface WriterDriverEvents {
  /**
   * SQLite has committed all entries up to this index. `tables` lists what the new entries changed,
   * if that is known.
   */
  applied(index: LogIndex, tables: readonly string[] | null): void;
  /** See `LoansParts`. */
  loanAdvanced?(): void;
  /** All entries up to this index are durable in the databases' files. */
  checkpointed(index: LogIndex): void;
  /** Reports the cluster settings that are stored in the database. */
  settings(settings: ClusterSettings): void;
  /** A writer has opened the database. */
  opened(state: EngineState): void;
  /** The database files may be replaced until the next `opened`. */
  suspended?(): void;
  /** Reports the databases that need attention. */
  health(health: DatabaseHealth): void;
  /** The writer stopped before an entry whose effects on the catalog differ from the leader's. */
  diverged(mismatch: DigestMismatch): void;
  /** The writer stopped because another program modified the catalog. */
  externallyChanged(what: string): void;
  /** Reports the total size of the database pages in use. */
  spaceUsed(bytes: number): void;
  /** The writer process is being replaced. */
  restarted(cause: WriterRestart): void;
  /**
   * The writer is down and will be restarted after a backoff. Called again with null once the
   * writer has recovered.
   */
  paused(reason: Failure | null): void;
  /** An unrecoverable error occurred, and the node must halt. */
  broken(error: Error): void;
}

/** How long SQLite transactions stay short after a read. */
const READ_MEMORY_MS = 5_000;
/**
 * How long stale reads may be asked to wait for the entries that were deferred before reads
 * resumed.
 */
const OVERDUE_MS_MAX = 50;
/** Maximum size of the entries in one step of a recovery. */
const RECOVERY_BYTES = 4 * 1024 * 1024;

export class WriterDriver {
  /** Accepts write requests. They are queued until the writer is in the `leading` state. */
  readonly leader: WriterLeader;
  readonly #follower: WriterFollower;
  readonly #loans: Loans;
  readonly #progress = new WriterProgress();
  readonly #parts: WriterDriverParts;
  readonly #backoff: RestartBackoff;
  #onFirstReady: ((state: EngineState) => void) | null = null;
  #onStopped: (() => void) | null = null;
  /**
   * The current configuration, and the index of the configuration that is stored in the database.
   */
  #configuration: Configuration | null = null;
  #storedConfiguration: LogIndex = 0;
  #spaceLimit: SpaceLimit | null = null;
  #reportsTables = false;
  /**
   * Whether a writer has checked all files since the node started. Only a power cut can take
   * commits from them.
   */
  #isRecovered = false;
  /** The tables that the writer has reported for its next commit, or null if it has not. */
  #tablesWritten: readonly string[] | null = null;
  /**
   * The quarantines that each new writer receives, because its predecessor may not have stored
   * them.
   */
  #quarantines: readonly QuarantineRequest[] = [];
  /** Whether the previous writer crashed. */
  #isAfterCrash = false;
  /**
   * The database that the writer is using, or 0. A writer reports this only after a crash and
   * during a repair.
   */
  #using = 0;
  #overdue = { index: 0, untilMs: Number.NEGATIVE_INFINITY };

  constructor(parts: WriterDriverParts) {
    const pump = () => this.#pump();
    this.#parts = parts;
    if (parts.isReadLocally) this.#progress.readUntilMs = Number.POSITIVE_INFINITY;
    this.#backoff = new RestartBackoff(parts.environment, parts.events.paused);
    this.#follower = new WriterFollower(parts, this.#progress, pump);
    this.#loans = new Loans(parts, this.#progress, {
      pump,
      quarantine: (request) => this.quarantine(request),
      hold: (database) => this.leader.hold(database),
    });
    this.leader = new WriterLeader(parts, this.#progress, {
      loans: this.#loans,
      pump,
      progressed: () => this.#backoff.reset(),
      replaceWriter: (cause, reason) => this.#replace(cause, reason),
    });
  }

  get applied(): LogIndex {
    return this.#progress.applied;
  }

  get applicableIndex(): LogIndex {
    return this.#progress.applicable;
  }

  /** The highest index whose effects are visible to reads. */
  get readable(): LogIndex {
    return this.#progress.state.kind === "leading" ? this.leader.readable : this.applied;
  }

  /** See `WriteScheduler.revealed`. */
  get revealed(): LogIndex {
    return this.leader.revealed;
  }

  get isApplyingLongWrite(): boolean {
    return this.#follower.isApplyingLongWrite || this.#loans.isWaiting;
  }

  /** See `Loans.completeThrough`. */
  completeThrough(database: string): LogIndex {
    return this.#loans.completeThrough(database);
  }

  /** Returns the index that a read of a database, or of the catalog, must see if it begins now. */
  appliedIn(database: string | undefined): LogIndex {
    const { applied } = this.#progress;
    return database === undefined
      ? applied
      : Math.min(applied, this.#loans.lowestIndexOf(database));
  }

  /** See `Loans.behind`. */
  get behind(): string[] {
    return this.#loans.behind;
  }

  /** The long write that a side writer is applying. */
  get longWriteAside(): LongWrite | undefined {
    return this.#loans.longWriteIn();
  }

  get longWrite(): LongWrite | undefined {
    return this.#follower.longWrite;
  }

  problems(id: NodeId): Problem[] {
    return this.#backoff.problems(id);
  }

  start(onReady: (state: EngineState) => void): void {
    this.#onFirstReady = onReady;
    this.#open();
  }

  /** Shuts the writer down, and calls `done` once the process has exited. */
  stop(done: () => void): void {
    this.#follower.cancelThrottle();
    this.leader.stop();
    this.#backoff.cancel();
    const { kind, writer } = this.#progress.state;
    if (writer === null && kind !== "suspended")
      return this.#loans.end(() => this.#parts.environment.defer(done));
    this.#onStopped = done;
    const mustKill = kind === "leading" && !this.leader.isClean;
    this.#enter("halted");
    // The writer records the state of all files, so no side writer may change one afterward.
    this.#loans.end(() => (mustKill ? writer?.kill() : writer?.close()));
  }

  /** Kills the writer permanently, without closing the database. */
  kill(): void {
    this.suspend();
    this.#progress.state = { kind: "closed", writer: null };
  }

  /** Kills the writer so that the files can be replaced. `resume` starts a new writer. */
  suspend(): void {
    const { writer } = this.#progress.state;
    this.#progress.state = { kind: "suspended", writer: null };
    this.#parts.events.suspended?.();
    this.#backoff.cancel();
    this.#requeue();
    writer?.kill();
  }

  /**
   * Starts a writer after `suspend`. If the new database is at an earlier index (`stored`), reads
   * wait for it to catch up.
   */
  resume(stored = this.applied): void {
    this.#progress.applied = Math.min(this.applied, stored);
    this.#backoff.forgetCrashes();
    this.#quarantines = [];
    if (this.#onStopped !== null) return this.#onStopped();
    this.#open();
  }

  /**
   * Replaces a working writer to load new procedures. In any other state, the writer executes no
   * requests.
   */
  reload(): void {
    const { kind } = this.#progress.state;
    const isWorking = kind === "starting" || kind === "following" || kind === "leading";
    if (isWorking) this.#replace("reload", "the procedures have changed");
  }

  /**
   * Replaces a leading writer, so that an entry which the node has just proposed is applied before
   * any further request.
   */
  reapply(reason: string): void {
    if (this.#progress.state.kind === "leading") this.#replace("rollback", reason);
  }

  /** Takes a database out of service. */
  quarantine(request: QuarantineRequest): void {
    const isLent = this.#loans.has(request.id);
    if (this.#quarantines.some(({ id }) => id === request.id)) {
      if (!isLent) return;
    } else this.#quarantines = [...this.#quarantines, request];
    const { kind, writer } = this.#progress.state;
    // Only the recovery of a new writer can save the entries that the file lacks.
    if (isLent) this.#replace("rollback", "a lent database must be quarantined");
    else if (kind !== "starting") writer?.quarantine?.([request]);
  }

  /** @returns false if no writer can take the job now */
  repair(job: RepairJob): boolean {
    const { kind, writer } = this.#progress.state;
    if (kind !== "following" && kind !== "leading") return false;
    writer.repair?.(job);
    return true;
  }

  /**
   * Stores the configuration in the database. Must be called before the corresponding log entry is
   * applied.
   */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#storeConfiguration();
  }

  /** Sets the database size limit for all subsequent requests. */
  limitSpace(limit: SpaceLimit): void {
    this.#spaceLimit = limit;
    const { kind, writer } = this.#progress.state;
    if (kind !== "starting") writer?.limitSpace(limit);
  }

  /** Sets whether the writer determines which tables each commit changes. */
  reportTables(isOn: boolean): void {
    if (isOn === this.#reportsTables) return;
    this.#reportsTables = isOn;
    const { kind, writer } = this.#progress.state;
    if (kind !== "starting") writer?.reportTables?.(isOn);
  }

  // --- Raft events -------------------------------------------------------------------------------

  /** Reports that all entries up to `index` are committed and are durable in this node's log. */
  applicable(index: LogIndex): void {
    this.#progress.applicable = index;
    this.#pump();
  }

  /**
   * Reports that this node was elected. Requests are executed once `noop`, the first entry of its
   * term, is applied.
   */
  lead(noop: EntryId): void {
    this.leader.elected(noop);
    this.#pump();
  }

  /**
   * Steps down to follower and rejects the requests that have not been proposed.
   * With `keepWaiting`, requests that have not started stay queued until the next leader is known.
   */
  follow(error: Failure, keepWaiting = false): void {
    if (!this.leader.isElected) return this.leader.rejectWaiting(error);
    const { wasClean, rejected } = this.leader.stepDown(keepWaiting);
    if (this.#progress.state.kind === "leading") {
      if (wasClean) this.#enter("following");
      else this.#replace("leadership", "leadership was lost");
    }
    for (const request of rejected) request.fail(error);
    this.#pump();
  }

  // --- reads -------------------------------------------------------------------------------------

  /** Expedites the SQLite commit of `index`, because a read is waiting for it. */
  demand(index: LogIndex): void {
    if (index <= this.#progress.demanded) return;
    this.#progress.demanded = index;
    this.#pump();
  }

  /**
   * On the leader, expedites the commit of all Raft-committed entries, because reads awaiting
   * confirmation will need them.
   */
  demandCommitted(): void {
    if (this.leader.isElected) this.demand(this.#progress.applicable);
  }

  /**
   * Keeps SQLite transactions short, since more reads are likely to follow.
   * @returns the last entry that was deferred for longer because there were no reads, or 0 if a
   *   stale read should not wait for it
   */
  recordRead(isStale: boolean): LogIndex {
    const shared = this.#progress;
    const nowMs = this.#parts.environment.monotonicMs();
    const wasUnread = nowMs >= shared.readUntilMs;
    shared.readUntilMs = Math.max(shared.readUntilMs, nowMs + READ_MEMORY_MS);
    if (isStale) this.#follower.recordStaleRead(nowMs);
    if (wasUnread) {
      this.#overdue = { index: shared.applicable, untilMs: nowMs + OVERDUE_MS_MAX };
      this.expedite();
    }
    return nowMs < this.#overdue.untilMs ? this.#overdue.index : 0;
  }

  /** Commits all deferred entries in SQLite as soon as possible. */
  expedite(): void {
    this.#follower.cancelThrottle();
    this.demand(this.#progress.applicable);
  }

  // --- state transitions -------------------------------------------------------------------------

  /** Sends the writer whatever work is due in the current state. */
  #pump(): void {
    this.leader.advanceChain();
    switch (this.#progress.state.kind) {
      case "leading":
        this.#loans.pump();
        return this.leader.pump();
      case "following":
        this.#loans.pump();
        if (!this.#follower.catchUp(this.leader.isElected, this.#loans.holdsEntries)) return;
        this.#backoff.recovered();
        if (!this.leader.isCaughtUp) return;
        this.#enter("leading");
        return this.#pump();
    }
  }

  /** Changes the state of the current writer process, if there is one. */
  #enter(kind: RunningKind): void {
    const { writer } = this.#progress.state;
    if (writer !== null) this.#progress.state = { kind, writer };
    if (kind === "halted") this.#loans.end();
  }

  /** Ends the work of a writer that is gone, and of its side writers. */
  #requeue(keepsBegins = false): void {
    this.#loans.end();
    this.leader.requeue(keepsBegins);
  }

  #open(): void {
    const { log, engine, events } = this.#parts;
    // If the data directory is gone, a writer would create an empty database in its place.
    if (!log.checkFiles()) return this.kill();
    // A killed writer can still send events, which must be ignored.
    const ifCurrent =
      <A extends unknown[]>(handle: (...args: A) => void) =>
      (...args: A): void => {
        if (this.#progress.state.writer === writer) handle(...args);
      };
    const ifWorking = <A extends unknown[]>(handle: (...args: A) => void) =>
      ifCurrent((...args: A) => {
        if (this.#progress.state.kind !== "halted") handle(...args);
      });
    let opened: EngineState | null = null;
    this.#using = 0;
    const writerEvents: WriterEvents = {
      ready: ifCurrent((state) => {
        opened = state;
        this.#opened(writer, state);
      }),
      health: ifCurrent((health) => {
        this.#quarantines = health.quarantined;
        events.health(health);
      }),
      using: ifCurrent((id) => {
        this.#using = id;
      }),
      loans: ifWorking((report) => this.#loans.reported(report)),
      reclaimed: ifWorking((id) => this.#loans.reclaimed(id)),
      recovered: ifCurrent((next) => this.#recover(opened as EngineState, next)),
      executed: ifCurrent((id, outcome, samples) => this.leader.executed(id, outcome, samples)),
      applied: ifCurrent((last, mismatch) => this.#batchApplied(last, mismatch)),
      committed: ifCurrent((last) => this.#advance(last.index)),
      tablesWritten: ifCurrent((tables) => {
        this.#tablesWritten = tables;
      }),
      settings: ifCurrent((settings) => {
        events.settings(settings);
        this.leader.usersChanged(settings.users);
      }),
      checkpointed: ifCurrent((index) => events.checkpointed(index)),
      changed: ifCurrent((what) => {
        if (this.#progress.state.kind === "starting" && opened !== null)
          return this.#ready({ ...opened, changed: what });
        this.#enter("halted");
        events.externallyChanged(what);
      }),
      memoryUsed: ifCurrent((bytes) => this.leader.checkMemory(bytes)),
      applying: ifCurrent((index, leaderMs) => this.#follower.applying(index, leaderMs)),
      committing: ifCurrent(() => this.leader.committing()),
      spaceUsed: ifCurrent((bytes) => events.spaceUsed(bytes)),
      proceduresLoaded: ifCurrent(() => this.leader.proceduresLoaded()),
      exited: ifCurrent((reason) => this.#exited(reason)),
    };
    const writer: Writer = engine.openWriter(writerEvents, this.#isAfterCrash);
    this.#progress.state = { kind: "starting", writer };
  }

  /**
   * Tells a new writer what is quarantined, and starts the recovery if its files may have lost
   * commits.
   */
  #opened(writer: Writer, state: EngineState): void {
    if (this.#isAfterCrash) writer.trace?.();
    this.#isAfterCrash = false;
    writer.quarantine?.(this.#quarantines, this.#parts.log.lastIndex());
    const mayLackEntries = (state.floor ?? state.appliedIndex) < state.appliedIndex;
    if (state.hasLoans !== true) this.#loans.reported({ behind: [], isWaiting: false });
    const isComplete = state.hasLoans !== true && (this.#isRecovered || !mayLackEntries);
    if (isComplete || state.changed !== undefined) this.#ready(state);
    else writer.recover?.([]);
  }

  /**
   * Sends the entries that a power cut has taken from databases. The node does not start until they
   * are complete.
   */
  #recover(opened: EngineState, next: LogIndex | null): void {
    const { kind, writer } = this.#progress.state;
    if (kind !== "starting") return;
    if (next === null) return this.#ready(opened);
    try {
      writer.recover?.(this.#parts.log.entries(next, opened.appliedIndex + 1, RECOVERY_BYTES));
    } catch (error) {
      this.#parts.events.broken(toError(error));
    }
  }

  #ready(database: EngineState): void {
    const { events } = this.#parts;
    const shared = this.#progress;
    // Update the indexes first, because the events below can cause entries to be sent to the
    // writer.
    this.#follower.writerOpened();
    const hasAdvanced = database.appliedIndex > shared.applied;
    shared.applied = database.appliedIndex;
    shared.committing = database.appliedIndex;
    shared.applicable = Math.max(shared.applicable, database.appliedIndex);
    this.leader.advanceTime(database.timeMs);
    this.#isRecovered = database.changed === undefined;
    this.#enter(database.changed === undefined ? "following" : "halted");
    this.#storedConfiguration = database.configuration?.index ?? 0;
    this.#storeConfiguration();
    if (this.#spaceLimit !== null) this.limitSpace(this.#spaceLimit);
    this.#tablesWritten = null;
    if (this.#reportsTables) shared.state.writer?.reportTables?.(true);
    events.settings(database.settings);
    events.opened(database);
    const onFirstReady = this.#onFirstReady;
    this.#onFirstReady = null;
    if (onFirstReady !== null) onFirstReady(database);
    else if (hasAdvanced) events.applied(shared.applied, null);
    this.#pump();
  }

  #storeConfiguration(): void {
    const configuration = this.#configuration;
    const { kind, writer } = this.#progress.state;
    if (kind === "starting" || writer === null) return;
    if (configuration === null || configuration.index <= this.#storedConfiguration) return;
    this.#storedConfiguration = configuration.index;
    writer.configure(configuration);
  }

  #batchApplied(last: EntryId, mismatch: DigestMismatch | null): void {
    if (this.#loans.isWaiting) this.#follower.resend();
    this.#follower.endBatch(last.index);
    if (mismatch !== null) this.#enter("halted");
    // Parts are no progress, because the entry that ends their chain may crash every writer.
    else if (last.index <= this.applied) return this.#pump();
    this.#advance(last.index);
    if (mismatch !== null) this.#parts.events.diverged(mismatch);
  }

  #advance(index: LogIndex): void {
    const shared = this.#progress;
    const tables = this.#tablesWritten;
    this.#tablesWritten = null;
    this.#backoff.reset();
    if (index > shared.applied) {
      shared.applied = index;
      shared.committing = Math.max(shared.committing, index);
      this.#parts.events.applied(index, tables);
    }
    this.#pump();
  }

  /**
   * Kills the writer and starts a new one, which re-executes the requests that were not proposed.
   */
  #replace(cause: WriterRestart, reason: string): void {
    const level = cause === "reload" ? "info" : "warn";
    this.#parts.logger[level]({ reason, applied: this.applied }, "replacing the writer process");
    this.#parts.events.restarted(cause);
    const { writer } = this.#progress.state;
    // A caller whose transaction fails now may send its next request at once, which must not reach
    // the old writer.
    this.#enter("starting");
    this.#requeue(cause !== "crash");
    this.#open();
    writer?.kill();
  }

  /** Makes the next writer quarantine a database that has crashed this one. */
  #blame(id: number, crash: string): void {
    const known = this.#quarantines.find((each) => each.id === id);
    const others = this.#quarantines.filter((each) => each !== known);
    this.#quarantines = [...others, { id, cause: "failed", reason: crash, ...known, crash }];
  }

  #exited(reason: string): void {
    const { events, logger, isLowOnSpace } = this.#parts;
    this.#progress.state = { kind: "exited", writer: null };
    if (this.#onStopped !== null) return this.#onStopped();
    this.#isAfterCrash = true;
    const action = this.#backoff.exited({
      reason,
      executing: this.leader.executing.toArray(),
      isInDatabase: this.#using !== 0,
      isRepairing: this.#quarantines.some(({ id }) => id === this.#using),
      isLowOnSpace: isLowOnSpace(),
      nextIndex: this.#onFirstReady === null ? this.applied + 1 : null,
    });
    if (action === "halt")
      return events.broken(new Error(`the writer process keeps exiting: ${reason}`));
    if (action === "quarantine") this.#blame(this.#using, `it crashed the writer: ${reason}`);
    if (action === "restart" || action === "quarantine") {
      this.#follower.writerCrashed();
      return this.#replace("crash", `it exited: ${reason}`);
    }
    logger.warn({ reason, applied: this.applied }, action.message);
    events.restarted("crash");
    this.#requeue();
    this.leader.rejectWaiting(action);
    this.#backoff.schedule(action, () => this.#open());
  }
}
