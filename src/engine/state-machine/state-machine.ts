/**
 * The replicated state machine, which passes each request and entry to its database, and commits them in log order.
 *
 * The leader executes requests in an open transaction before they are logged, using `execute` and then `commit`. A follower
 * executes log entries with `apply`. Both paths produce the same data. The caller decides when to commit.
 */

import { existsSync, mkdirSync } from "node:fs";
import { dirname } from "node:path";
import type { TrustChanges } from "../../model/database-limits.ts";
import { writeTimeout } from "../../model/database-tokens.ts";
import {
  CATALOG,
  databaseNameOf,
  isMain,
  isMainId,
  MAIN,
  MAIN_ID,
  noSuchDatabase,
} from "../../model/databases.ts";
import { BalsaError, type Failure, toFailure } from "../../model/errors.ts";
import type { KnownExtension } from "../../model/extension.ts";
import { DEFAULT_LIMITS, type Limits, NO_SPACE_LIMIT } from "../../model/limits.ts";
import { databaseRepairing, type QuarantineRequest } from "../../model/quarantine.ts";
import {
  type AutoVacuum,
  type ClusterSettings,
  combineSettings,
  DEFAULT_SETTINGS,
  isOfDatabase,
} from "../../model/settings.ts";
import { aborted } from "../../model/transaction-ends.ts";
import { isStep } from "../../model/write-action.ts";
import type {
  DatabaseHealth,
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  RepairJob,
  Verdict,
} from "../../ports/engine.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { fileSize, PRIVATE_DIRECTORY, syncPathNow } from "../../std/files.ts";
import { invariant } from "../../std/invariant.ts";
import { catalogChangeOf, isCatalogChange } from "../../wire/catalog-codec.ts";
import { decodeConfiguration, encodeConfiguration } from "../../wire/configuration-codec.ts";
import type { Command } from "../../wire/generated/messages.ts";
import { commitTimeOf, decodeCommand } from "../../wire/log-codec.ts";
import { SETTING_DONE } from "../../wire/result-codec.ts";
import { EngineFault, isSqliteError } from "../engine-fault.ts";
import type { EngineSpace, JobWatch, NamedUsage } from "../ipc/child-engines.ts";
import type { OpenLimit } from "../open-files.ts";
import { type LoadedProcedures, NO_PROCEDURES } from "../procedure/procedure-module.ts";
import { AHEAD } from "../quarantine/file-faults.ts";
import { Reinstatement } from "../quarantine/reinstatement.ts";
import { Catalog, catalogPath, databasePath, namedDirectory } from "./catalog.ts";
import { CatalogChanges } from "./catalog-changes.ts";
import { MoveTable } from "./move-table.ts";
import { NamedDatabases } from "./named-databases.ts";
import { Ownership } from "./ownership.ts";
import { activatesOwnDatabase, denialOf } from "./permission.ts";
import {
  type Difference,
  type LeaderParts,
  needsOwnTransaction,
  ReplicatedDatabase,
  type ReplicatedDatabaseParts,
  unknownEntry,
} from "./replicated-database.ts";
import { DEFAULT_SESSION_LIMITS, type SessionLimits } from "./sessions.ts";
import { type Checkpoint, NO_WAL, type WalSize } from "./wal-state.ts";
import type { WriterConnectionOptions } from "./writer-connection.ts";

export interface StateMachineOptions {
  /** The path of the link main.db, which locates all files (catalog.ts). */
  readonly path: string;
  readonly limits?: Limits;
  readonly sessionLimits?: SessionLimits;
  /** This build's engine version. If it is set and differs from the cluster's version, requests are rejected. */
  readonly engineVersion?: string | undefined;
  /** A description of this build for use in restores. If set, it is logged with the first SQL after each election. */
  readonly engine?: string | undefined;
  /** The auto-vacuum mode of a new file. It defaults to "none" and may differ between nodes. */
  readonly autoVacuum?: AutoVacuum;
  /** Disk space that writes must leave free. It may differ between nodes. The default of 0 disables the check. */
  readonly minFreeBytes?: number;
  /** Maximum number of cached prepared statements. It defaults to 500 and may differ between nodes. */
  readonly preparedStatements?: number;
  /** Limits the named databases that stay open. By default, 256 do. It may differ between nodes. */
  readonly openLimit?: Partial<OpenLimit> | undefined;
  /** Extensions to load into the connection. None are loaded by default. */
  readonly extensions?: readonly KnownExtension[];
  /** Returns the procedures, which only a leader needs. There are none by default. */
  readonly procedures?: () => LoadedProcedures;
  /** Whether the previous writer crashed. Opening main.db may be the cause, so that waits for the first call to `quarantine`. */
  readonly isAfterCrash?: boolean;
  /** `FileSeal.takeStamps`. Without it, the stamps are read from the files. */
  readonly takeStamps?: () => string | null;
  /** Called after the connection to main.db has been closed. The file may then be replaced. */
  readonly mainClosed?: () => void;
  readonly applying?: ReplicatedDatabaseParts["applying"];
  /** Without this, jobs have no time limit and cannot be interrupted. */
  readonly watch?: JobWatch | undefined;
}

export interface Applied {
  /** The last committed entry. */
  readonly last: EntryId;
  readonly mismatch: DigestMismatch | null;
}

/**
 * What the writer is doing. An interactive transaction that waits for its next step does not count,
 * because it holds only its own database.
 *
 * - `idle`: nothing awaits a commit, so entries may be applied, and files repaired or checkpointed.
 * - `begun`: a request has opened an SQLite transaction, but none has produced a log entry.
 * - `proposed`: the open transactions contain requests whose entries are being replicated.
 * - `rebuilding`: an administrator's repair is running, within its own deadline.
 * - `lost`: SQLite has rolled back proposed requests. Only a new writer can apply them.
 */
type Phase =
  | { readonly kind: "idle" | "begun" | "proposed" | "rebuilding" }
  | { readonly kind: "lost"; readonly reason: string };

const IDLE: Phase = { kind: "idle" };
const PROPOSED: Phase = { kind: "proposed" };
const NO_DELAY = (): number => 0;
const INTERRUPTED: ExecuteOutcome = { kind: "interrupted" };
const ROLLED_BACK: ExecuteOutcome = { kind: "answer", result: Buffer.alloc(0), index: 0 };
const NO_TRANSACTION = {
  kind: "aborted",
  failure: aborted("its database has been closed, moved or taken out of service"),
} as const;
/** After these errors, repeating the earlier writes would probably fail too. */
const SHORTAGE = /^NO_SPACE$|NOMEM$/;

/** Throws EngineFault if the catalog or the host fails. The instance must not be used after that. */
export class StateMachine {
  trace: ((id: number) => void) | null = null;
  readonly #options: StateMachineOptions;
  #catalog: ReplicatedDatabase;
  #named: NamedDatabases;
  #ownership: Ownership;
  #reinstatement: Reinstatement;
  #phase = IDLE;
  /** The log time of the last entry in any database. */
  #timeMs = 0;
  #originIndex = 0;
  #lastIndexAtStart = Number.POSITIVE_INFINITY;
  /** The log time of the current job (see `execute`). */
  #jobMs = 0;
  #delayMs = NO_DELAY;
  /** The configuration that is stored in the file or will be stored by the next commit. */
  #configuration: Configuration | null = null;
  /** Whether this writer produced the most recent SQL entry, in which case its engine is already recorded in the log. */
  #isEngineLogged = false;
  #spaceLimit = NO_SPACE_LIMIT;
  /** Whether the WAL of the catalog may have old pages with the saved entries of a dropped database. */
  #hasDroppedInWal = false;
  /** The settings of the catalog and of main, and their combination. Those of main are kept while it is closed. */
  #settings = { catalog: DEFAULT_SETTINGS, main: DEFAULT_SETTINGS, both: DEFAULT_SETTINGS };

  readonly space: EngineSpace = {
    setLimit: (limit) => {
      this.#spaceLimit = limit;
    },
    usedBytes: () =>
      this.#named.inMain(({ space }) => space.usedBytes()) ?? fileSize(this.#options.path),
    isWalTooLarge: () =>
      this.#catalog.connection.space.isWalTooLarge() ||
      this.#named.inMain(({ space }) => space.isWalTooLarge()) === true,
  };

  readonly #leaderParts: LeaderParts = {
    procedures: () => this.#options.procedures?.() ?? NO_PROCEDURES,
    nowMs: () => Math.max(this.#timeMs, this.#jobMs + this.#delayMs()),
    takeEngine: () => {
      if (this.#isEngineLogged) return undefined;
      this.#isEngineLogged = true;
      return this.#options.engine;
    },
  };

  /** Opens the file and takes it over from an earlier writer. */
  constructor(options: StateMachineOptions) {
    this.#options = options;
    this.#catalog = this.#connectCatalog();
    [this.#named, this.#ownership, this.#reinstatement] = this.#load();
    if (options.isAfterCrash !== true) this.#named.openMain();
    if (this.#named.quarantines.hasUnsaved) this.#commit(this.#catalog.applied);
  }

  get health(): DatabaseHealth {
    return this.#named.quarantines.health;
  }

  get state(): EngineState {
    const { applied } = this.#catalog;
    return {
      appliedIndex: applied.index,
      appliedTerm: applied.term,
      floor: Math.min(applied.index, this.#named.floor),
      timeMs: this.#timeMs,
      configuration: this.#configuration,
      settings: this.#storedSettings(),
      originIndex: this.#originIndex,
    };
  }

  /** Returns the same object until a setting changes. */
  #storedSettings(): ClusterSettings {
    const known = this.#settings;
    const catalog = this.#catalog.connection.settings.stored;
    const main = this.#named.main?.connection.settings.stored ?? known.main;
    if (catalog !== known.catalog || main !== known.main)
      this.#settings = { catalog, main, both: combineSettings(catalog, main) };
    return this.#settings.both;
  }

  // --- executing requests on the leader -----------------------------------------------------------------------

  /**
   * Executes a job on the leader, beginning a transaction if none is open.
   * @param delayMs returns the time elapsed since the job's log time, which is added to the entry's commit time
   */
  execute(job: ExecuteJob, delayMs: () => number = NO_DELAY): ExecuteOutcome {
    this.#requireTransaction();
    const catalog = this.#catalog;
    this.#jobMs = job.timeMs;
    this.#delayMs = delayMs;
    // Log time never goes backward.
    const context = job.timeMs >= this.#timeMs ? job : { ...job, timeMs: this.#timeMs };
    if (isStep(job.action)) return this.#step(context);
    const refusal = this.#refusal(job);
    if (refusal !== null) return { kind: "failure", failure: refusal };
    let database: ReplicatedDatabase;
    try {
      database = this.#databaseOf(context);
      const change =
        job.action.kind === "batch" && database === catalog
          ? catalogChangeOf(job.action.batch)
          : null;
      const unlogged = change?.verb === "repair" ? this.#rebuild(change.name) : null;
      if (unlogged !== null) return unlogged;
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      return { kind: "failure", failure: toFailure(error) };
    }
    if (job.isEarly === true && this.#named.mustClose(database)) return { kind: "needsCommit" };
    return this.#run(database, context);
  }

  #refusal(job: ExecuteJob): Failure | null {
    const own = job.action.kind === "setting" ? null : this.#options.engineVersion || null;
    return denialOf(job, this.#catalog) ?? this.#catalog.connection.settings.otherEngine(own);
  }

  /** Continues an interactive transaction, unless it has lost its database or its permission since its last step. */
  #step(job: ExecuteJob): ExecuteOutcome {
    const name = databaseNameOf(job);
    const database = name === CATALOG ? this.#catalog : this.#named.held.get(name);
    const isRollback = job.action.kind === "rollback";
    // A client can roll back a transaction before it learns that its begin was rejected.
    if (database?.isHeld !== true) return isRollback ? ROLLED_BACK : NO_TRANSACTION;
    if (database.id !== undefined) this.#named.touch(database.id);
    const refusal = isRollback ? null : (this.#refusal(job) ?? this.#stepRefusal(job, database));
    if (refusal === null) return this.#run(database, job);
    // The client may replay the transaction, so the rollback must not end its turn in the session.
    const outcome = this.#run(database, { ...job, session: 0, action: { kind: "rollback" } });
    return outcome.kind === "answer" ? { kind: "aborted", failure: refusal } : outcome;
  }

  #stepRefusal(job: ExecuteJob, database: ReplicatedDatabase): Failure | null {
    const isOut = this.#named.quarantines.has(database.id ?? 0);
    if (isOut || this.#ownership.isFrozen(databaseNameOf(job), job.timeMs))
      return NO_TRANSACTION.failure;
    const limitMs = this.#writeMsOf(job);
    return job.action.kind === "run" && (database.runMs ?? 0) >= limitMs
      ? { ...writeTimeout(limitMs), code: "TRANSACTION_TIMEOUT" }
      : null;
  }

  #writeMsOf(job: ExecuteJob): number {
    return this.#ownership.limitsOf(job).writeMs ?? Number.POSITIVE_INFINITY;
  }

  #run(database: ReplicatedDatabase, job: ExecuteJob): ExecuteOutcome {
    const outcome =
      database === this.#catalog ? database.execute(job, false) : this.#runWatched(database, job);
    if (outcome.kind === "proposal") {
      if (database.connection.requests.quota.hasTokenChangedSchema) this.#distrust(database.id);
      this.#timeMs = Math.max(this.#timeMs, database.timeMs);
      this.#phase = PROPOSED;
    } else if (outcome.kind === "broken" && outcome.scope !== "database") {
      this.#phase = { kind: "lost", reason: outcome.failure.message };
    } else if (this.#phase.kind === "idle" && job.action.kind !== "setting") {
      const isHeld = this.#named.held.get(databaseNameOf(job)) === database;
      if (!isHeld) this.#phase = { kind: "begun" };
    }
    return outcome;
  }

  #distrust(id = 0): void {
    this.#catalog.begin();
    this.#ownership.distrust(id);
  }

  /** Executes a job that can be interrupted. If it loses its database's SQLite transaction, only that database is restored. */
  #runWatched(database: ReplicatedDatabase, job: ExecuteJob): ExecuteOutcome {
    const { watch } = this.#options;
    const { length: proposed } = database.proposals;
    const { runMs = 0, isHeld: wasHeld } = database;
    const { handle } = database.connection.functions.hooks;
    const limitMs = this.#writeMsOf(job);
    // A step on top of uncommitted writes runs again after their commit, so half of the time is reserved for that.
    const runsTwice = proposed > 0 && (job.action.kind === "begin" || job.action.kind === "run");
    watch?.start(
      job.id,
      handle,
      limitMs,
      runsTwice && limitMs < Infinity ? runMs + limitMs / 2 : runMs,
    );
    let outcome: ExecuteOutcome;
    try {
      database.connection.requests.quota.set(this.#ownership.limitsOf(job), job.user);
      outcome = database.execute(job, job.isEarly === true && this.#phase.kind === "proposed");
    } catch (error) {
      if (watch?.finish() !== true) return this.#failed(database, job, error);
      return this.#restore(database, job, proposed, INTERRUPTED);
    }
    // The interrupt may have hit any statement, including one whose error is ignored.
    if (watch?.finish() === true) return this.#restore(database, job, proposed, INTERRUPTED);
    if (outcome.kind === "broken") {
      if (outcome.scope === "writer" || SHORTAGE.test(outcome.failure.code)) return outcome;
      return this.#restore(database, job, proposed, { ...outcome, scope: "database" });
    }
    if (database.isHeld) this.#named.held.set(databaseNameOf(job), database);
    else if (wasHeld) this.#named.held.delete(databaseNameOf(job));
    database.runMs = database.isHeld && watch ? runMs + watch.elapsedMs() : undefined;
    return outcome;
  }

  /** Replaces a database's connection, and repeats the first `count` of its uncommitted writes. @returns `outcome` */
  #restore(
    database: ReplicatedDatabase,
    job: ExecuteJob,
    count: number,
    outcome: ExecuteOutcome,
  ): ExecuteOutcome {
    if (database.proposals.length > count) this.#isEngineLogged = false;
    let reopened: ReplicatedDatabase;
    try {
      reopened = this.#named.reopen(database.id ?? 0);
    } catch (error) {
      return this.#failed(database, job, error);
    }
    reopened.reexecute(database.proposals.slice(0, count));
    return outcome;
  }

  /** Without this, the next use of a database whose statement has ended the transaction would look like a fault in its file. */
  #requireTransaction(): void {
    if (this.#phase.kind === "lost")
      throw new EngineFault(`the transaction was lost: ${this.#phase.reason}`);
  }

  /** Quarantines a database if a request has found a fault in it. Any other error is due to the request. */
  #failed(
    database: ReplicatedDatabase,
    { action, writeOptions }: ExecuteJob,
    error: unknown,
  ): ExecuteOutcome {
    if (!(error instanceof EngineFault || isSqliteError(error))) throw error;
    const id = database.id ?? 0;
    this.#named.fail(id, this.#named.faultOf(error));
    const name = writeOptions?.database ?? MAIN;
    const why = toFailure(databaseRepairing(name, this.#named.quarantines.get(id)));
    // Only a new writer can save the proposals.
    if (database.hasProposals) return { kind: "broken", failure: why };
    if (isStep(action)) return { kind: "broken", failure: why, scope: "database" };
    return { kind: "failure", failure: why };
  }

  /**
   * Repairs a database on an administrator's request. The other nodes fetch the result.
   * @returns null if the request must be logged. A repeated one is too, because the first entry may have been lost
   */
  #rebuild(name: string): ExecuteOutcome | null {
    if (this.#phase.kind !== "idle") return { kind: "needsOwnTransaction" };
    const catalog = new Catalog(this.#catalog.connection.database);
    const row = catalog.byName(name);
    if (row === undefined) throw noSuchDatabase(name);
    this.#phase = { kind: "rebuilding" };
    try {
      this.#reinstatement.rebuild(row, this.#catalog.applied);
    } finally {
      this.#phase = IDLE;
    }
    this.#named.openMain();
    this.#commit(this.#catalog.applied);
    const wasRebuilt = catalog.byId(row.id)?.rebuiltIndex !== 0;
    return wasRebuilt ? null : { kind: "answer", result: SETTING_DONE, index: 0 };
  }

  #databaseOf(job: ExecuteJob): ReplicatedDatabase {
    const { action, writeOptions, timeMs } = job;
    const ofToken =
      action.kind === "setting" ? this.#catalog.tokens.databaseOf(action.setting) : undefined;
    if (ofToken !== undefined) this.#ownership.requireUnmoved(ofToken, timeMs);
    if (isForCatalog(job)) return this.#catalog;
    const name = writeOptions?.database ?? MAIN;
    this.#ownership.requireThawed(name, timeMs);
    const database = this.#named.byName(name);
    // A leader has applied its whole log. A file that is still ahead would not commit its writes.
    if (database.applied.index <= this.#catalog.applied.index) return database;
    this.#named.fail(database.id ?? 0, AHEAD);
    throw databaseRepairing(name);
  }

  /**
   * Commits the leader's executed requests in SQLite. They must all be in the log, which ends at `last`. An interactive
   * transaction on top of such requests is rolled back and rerun. `committed` is called in between, so that it can checkpoint.
   */
  commit(last: EntryId, committed = (): void => {}): void {
    invariant(last.index >= this.#catalog.applied.index, "the applied index must not decrease");
    this.#requireTransaction();
    const { held } = this.#named;
    const early = [...held].filter(([, database]) => database.hasProposals);
    const steps = early.map(([, database]) => database.connection.transactions.interrupt());
    this.#commit(last);
    this.#maintain();
    committed();
    for (const [at, [name, database]] of early.entries())
      if (steps[at] != null && held.has(name)) database.resume(steps[at]);
  }

  /** Commits the catalog last, so that no file lacks an entry up to its index unless the power fails. */
  #commit(last: EntryId): void {
    const catalog = this.#catalog;
    catalog.begin();
    this.#named.commit(last, catalog.applied.index);
    catalog.timeMs = this.#timeMs;
    catalog.commit(last);
    this.#phase = IDLE;
    this.#named.catalogCommitted();
  }

  /** Stores new quarantines and runs the waiting repairs, unless a leader's transaction is open. */
  #maintain(): void {
    if (this.#phase.kind !== "idle") return;
    const catalog = this.#catalog;
    if (this.#reinstatement.isDue) {
      this.#reinstatement.run(catalog.applied);
      this.#named.openMain();
    }
    if (this.#named.quarantines.hasUnsaved || catalog.connection.database.inTransaction)
      this.#commit(catalog.applied);
  }

  quarantine(requests: readonly QuarantineRequest[], lastIndex?: LogIndex): void {
    // The files of a snapshot can be ahead of the log.
    if (lastIndex !== undefined) this.#lastIndexAtStart = Math.max(lastIndex, this.#originIndex);
    for (const request of requests) {
      this.#named.quarantines.add(request);
      if (request.crash !== undefined) this.#reinstatement.crashed(request.id, request.crash);
    }
    this.#named.openMain();
    this.#maintain();
  }

  repair(job: RepairJob): void {
    this.#reinstatement.jobs.push(job);
    this.#maintain();
  }

  /** Returns the tables that may have changed since the last call, or null if any table may have. Call it after a commit. */
  takeWrittenTables(isWatched = true): string[] | null {
    return this.#named.takeWritten(isWatched);
  }

  takeTrustChanges(): TrustChanges | null {
    return this.#ownership.takeTrustChanges();
  }

  /** Stores the cluster membership in the file, because the log entries that contain it may be compacted. */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#catalog.connection.meta.configure(encodeConfiguration(configuration));
  }

  // --- applying entries ---------------------------------------------------------------------------------------

  /** Applies a verdict on a quarantined database ahead of its entry, for a restore that ends before that entry. */
  applyVerdict(id: number, verdict: Verdict): void {
    this.#reinstatement.applyVerdict(id, verdict);
    this.#maintain();
  }

  /** Applies entries on a follower in a single transaction. */
  apply(entries: readonly Entry[]): Applied {
    invariant(
      this.#phase.kind === "idle" && this.#named.held.size === 0,
      "entries must not be applied during a leader transaction",
    );
    // Every leader starts its term by applying an entry, so the engine is logged again after each election.
    this.#isEngineLogged = false;
    const applied = this.#applyTogether(entries);
    this.#maintain();
    return applied;
  }

  #applyTogether(entries: readonly Entry[]): Applied {
    let last = this.#catalog.applied;
    for (const entry of entries) {
      if (entry.index !== last.index + 1) {
        throw new EngineFault(`entry ${entry.index} does not follow ${last.index}`);
      }
      const difference = entry.kind === "command" ? this.#applyEntry(entry, last) : null;
      if (difference !== null) return this.#applyBefore(entries, entry, difference.mismatch);
      last = { index: entry.index, term: entry.term };
    }
    this.#commit(last);
    return { last, mismatch: null };
  }

  /** Applies the entry that follows `before`. Returns null if it had the same effects as on the leader. */
  #applyEntry(entry: Entry, before: EntryId): Difference | null {
    let command: Command;
    try {
      command = decodeCommand(entry.payload);
    } catch (error) {
      return unknownEntry(entry, messageOf(error));
    }
    const { index, term } = entry;
    const { action } = command;
    if (action.kind === "content") return null;
    if (action.kind === "verdict") {
      if (command.database !== undefined) {
        this.#reinstatement.applyVerdict(command.database, { ...action.verdict, at: index });
        return null;
      }
      // Only release 0.2.0 logged verdicts on the catalog. A catalog that has followed one records it.
      const { index: disputed, digest: expected } = action.verdict;
      if (this.#catalog.settled?.index === disputed) return null;
      const detail = `a majority of the nodes found other effects for entry ${disputed}`;
      return { mismatch: { index, expected, found: 0, detail }, keep: null };
    }
    const isApart = needsOwnTransaction(command) || this.#named.isCommitDue(command.database);
    if (isApart && before.index > this.#catalog.applied.index) this.#commit(before);
    const difference =
      command.database === undefined
        ? this.#catalog.apply(entry, command, action)
        : this.#named.applyEntry(command.database, entry, command, action);
    if (difference !== null) return difference;
    if (command.untrusted === true) this.#distrust(command.database);
    this.#timeMs = Math.max(this.#timeMs, commitTimeOf(command));
    if (command.writeOptions?.foreignKeys === false) this.#commit({ index, term });
    return null;
  }

  /**
   * Undoes an entry that diverged. It cannot be undone in isolation, so the whole transaction is rolled back, the connection is
   * replaced, and the preceding entries are reapplied.
   */
  #applyBefore(entries: readonly Entry[], differing: Entry, mismatch: DigestMismatch): Applied {
    this.#reopen();
    // Some entries may already be committed, such as those that precede a setting.
    const { index: from } = this.#catalog.applied;
    const before = entries.filter(({ index }) => index > from && index < differing.index);
    if (before.length === 0) return { last: this.#catalog.applied, mismatch };
    const { last, mismatch: earlier } = this.#applyTogether(before);
    return { last, mismatch: earlier ?? mismatch };
  }

  /**
   * Restores the commits that a power cut has taken from the databases. Call it before `apply` and `execute`: first without
   * entries, and then with the entries from the returned index on, up to the applied index.
   *
   * @returns the index of the next entry that is needed, or null when all files are complete
   */
  recover(entries: readonly Entry[]): LogIndex | null {
    const next = this.#named.recover(entries, this.#catalog.applied.index);
    if (next === null) this.#reinstatement.confirmAll();
    this.#maintain();
    return next;
  }

  // --- the files ----------------------------------------------------------------------------------------------

  /** The path of main's current file. */
  get mainFile(): string {
    return databasePath(this.#options.path, this.#named.mainId);
  }

  /** Returns the size of main's WAL, or 0 while a transaction is open. SQLite checkpoints the other files by itself. */
  walSize(): WalSize {
    const size = this.#named.inMain(({ database, wal }) =>
      database.inTransaction ? NO_WAL : wal.size(),
    );
    return size ?? NO_WAL;
  }

  /**
   * Syncs the databases, and copies as much of the WALs of main and the catalog into their files as readers allow.
   * Returns null if requests await their commit. During an interactive transaction in main, its WAL is only synced.
   */
  checkpoint(): Checkpoint | null {
    const { connection } = this.#catalog;
    if (this.#phase.kind !== "idle") return null;
    if (connection.database.inTransaction || this.#named.hasTransaction) return null;
    const isMainCopied =
      this.#named.main?.isHeld === true ||
      this.#named.inMain((main) => main.checkpoint()) !== false;
    // On a full disk, even this commit could fail, so the floor rises only with the next entry.
    if (this.#named.sync() && connection.space.isAmple()) this.#commit(this.#catalog.applied);
    this.#maintain();
    if (!connection.checkpoint()) return { complete: false };
    if (this.#named.removeUnlisted()) this.#hasDroppedInWal = true;
    if (this.#hasDroppedInWal && connection.wal.truncateUnlessRead()) this.#hasDroppedInWal = false;
    return { complete: isMainCopied };
  }

  /** Does nothing while a transaction is open. @throws FileChanged if another program has written to the catalog */
  detectChange(): void {
    this.#catalog.detectChange();
    this.#named.detectChange();
    this.#maintain();
  }

  get heldCount(): number {
    return this.#named.held.size;
  }

  get hasUnsynced(): boolean {
    return this.#named.hasUnsynced;
  }

  namedUsage(): NamedUsage | undefined {
    const usage = this.#named.usage();
    if (usage === undefined || !this.#catalog.connection.space.isLow()) return usage;
    return { ...usage, largest: this.#named.largest(3) };
  }

  /** Rolls back any open transaction and copies the whole WAL into the file. Returns false if a reader blocked it. */
  emptyWal(): boolean {
    const { database, wal, space } = this.#catalog.connection;
    this.#catalog.rollback();
    this.#named.shutDown();
    const record = database.transaction(() => {
      this.#named.recordSynced();
      this.#named.quarantines.save();
    });
    if (space.isAmple()) record();
    return wal.empty();
  }

  /** Rolls back an open transaction, checkpoints, and closes the file. */
  close(): void {
    this.#named.close();
    this.#catalog.close();
  }

  /** Rolls back, and replaces the connection. */
  #reopen(): void {
    const [{ quarantined }, { jobs }] = [this.health, this.#reinstatement];
    this.#named.close();
    this.#catalog.rollback();
    this.#catalog.detectChange();
    // Preserve the configuration, which may not have been stored yet and will not be sent again.
    const configuration = this.#configuration;
    this.close();
    this.#catalog = this.#connectCatalog();
    [this.#named, this.#ownership, this.#reinstatement] = this.#load();
    for (const request of quarantined) this.#named.quarantines.add(request);
    this.#named.openMain();
    this.#reinstatement.jobs.push(...jobs);
    if (configuration !== null) this.configure(configuration);
  }

  #connectionOptions(path: string, isResident = false): WriterConnectionOptions {
    const { limits = DEFAULT_LIMITS, sessionLimits = DEFAULT_SESSION_LIMITS } = this.#options;
    const spaceLimit = () => this.#spaceLimit;
    const mainPath = this.#options.path;
    return { ...this.#options, path, mainPath, isResident, limits, sessionLimits, spaceLimit };
  }

  #connect(path: string, id: number): ReplicatedDatabase {
    const applying = this.#phase.kind === "rebuilding" ? undefined : this.#options.applying;
    const parts = { leader: this.#leaderParts, id, applying };
    return new ReplicatedDatabase(this.#connectionOptions(path, isMainId(id)), parts);
  }

  #connectCatalog(): ReplicatedDatabase {
    const mainPath = this.#options.path;
    const path = catalogPath(mainPath);
    if (!existsSync(dirname(path))) mkdirSync(dirname(path), PRIVATE_DIRECTORY);
    const options = {
      ...this.#connectionOptions(path),
      extensions: [],
      autoVacuum: "none",
    } as const;
    const file = new ReplicatedDatabase(options, {
      leader: this.#leaderParts,
      named: () => this.#ownership,
    });
    const catalog = new Catalog(file.connection.database);
    if (catalog.exists) return file;
    mkdirSync(namedDirectory(mainPath), { recursive: true, mode: PRIVATE_DIRECTORY });
    // Closing the only connection moves everything into the file, and syncs it.
    this.#connect(databasePath(mainPath, MAIN_ID), MAIN_ID).close();
    for (const dir of [namedDirectory(mainPath), dirname(mainPath)]) syncPathNow(dir);
    catalog.create();
    return file;
  }

  /** Reads the committed state of the catalog. @returns its databases */
  #load(): [NamedDatabases, Ownership, Reinstatement] {
    const { configuration, originIndex, timeMs } = this.#catalog.load();
    const { meta, database } = this.#catalog.connection;
    meta.claim(database);
    this.#originIndex = originIndex;
    this.#configuration = configuration === null ? null : decodeConfiguration(configuration);
    this.#timeMs = timeMs;
    const { path: mainPath, openLimit } = this.#options;
    const { takeStamps, mainClosed } = this.#options;
    const connect = (path: string, id: number) => this.#connect(path, id);
    const { tokens } = this.#catalog;
    const tables = { catalog: new Catalog(database), moves: new MoveTable(database), tokens };
    const { space } = this.#catalog.connection;
    const begin = () => this.#catalog.begin();
    const trace = (id: number) => this.trace?.(id);
    const named = new NamedDatabases({
      ...tables,
      mainPath,
      openLimit,
      connect,
      space,
      takeStamps,
      mainClosed,
      begin,
      trace,
      lastIndexAtStart: () => this.#lastIndexAtStart,
    });
    const { extensions = [] } = this.#options;
    const changes = new CatalogChanges({
      catalog: tables.catalog,
      mainPath,
      connect,
      named,
      space,
    });
    return [
      named,
      new Ownership({ ...tables, named, changes }),
      new Reinstatement({ catalog: tables.catalog, mainPath, extensions, named, begin }),
    ];
  }
}

function isForCatalog(job: ExecuteJob): boolean {
  const { action, session, writeOptions } = job;
  const name = writeOptions?.database;
  if (name === CATALOG) return true;
  if (!isMain(name)) return activatesOwnDatabase(job);
  if (action.kind === "setting") return !isOfDatabase(action.setting.name);
  // A session belongs to the database that has opened it.
  return session === 0 && action.kind === "batch" && isCatalogChange(action.batch);
}
