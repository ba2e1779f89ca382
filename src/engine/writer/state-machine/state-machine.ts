/**
 * The replicated state machine, which passes each request and entry to its database, and commits
 * them in log order. leader-jobs.ts runs the requests, and writer-files.ts has the files.
 *
 * The leader executes requests in an open transaction before they are logged, using `execute` and
 * then `commit`. A follower executes log entries with `apply`. Both paths produce the same data.
 * The caller decides when to commit.
 */

import type { TrustChanges } from "../../../model/database-limits.ts";
import {
  CATALOG_ID,
  databaseNameOf,
  isStagingName,
  noSuchDatabase,
} from "../../../model/databases.ts";
import { DEFAULT_LIMITS, NO_SPACE_LIMIT } from "../../../model/limits.ts";
import type { QuarantineRequest } from "../../../model/quarantine.ts";
import {
  type ClusterSettings,
  combineSettings,
  DEFAULT_SETTINGS,
} from "../../../model/settings.ts";
import type {
  DatabaseHealth,
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  LoanReport,
  RepairJob,
  Verdict,
} from "../../../ports/engine.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../../raft/entry.ts";
import { messageOf } from "../../../std/error-message.ts";
import { fileSize } from "../../../std/files.ts";
import { invariant } from "../../../std/invariant.ts";
import { NO_BYTES } from "../../../wire/codec.ts";
import { decodeConfiguration, encodeConfiguration } from "../../../wire/configuration-codec.ts";
import type { CatalogChange, Command } from "../../../wire/generated/messages.ts";
import { commitTimeOf, decodeCommand, encodeCommand } from "../../../wire/log-codec.ts";
import { SETTING_DONE } from "../../../wire/result-codec.ts";
import type { EngineSpace, NamedUsage } from "../../shared/ipc/child-engines.ts";
import { NO_PROCEDURES } from "../../shared/ipc/procedure-code.ts";
import { CatalogDamaged, EngineFault } from "../../shared/sqlite/engine-fault.ts";
import { Catalog, databasePath } from "../../shared/tables/catalog.ts";
import { ChainJoiner, indexBefore, type WholeEntry } from "../database/chain-joiner.ts";
import { type Difference, needsOwnTransaction, unknownEntry } from "../database/commands.ts";
import type { LeaderParts, ReplicatedDatabase } from "../database/replicated-database.ts";
import { type Checkpoint, NO_WAL, type WalSize } from "../database/wal-state.ts";
import { LentFiles } from "../files/lent-files.ts";
import { LeaderJobs } from "./leader-jobs.ts";
import type { StateMachineOptions } from "./state-machine-options.ts";
import { WriterFiles } from "./writer-files.ts";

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
/** An entry that has run for this long on its leader is left to a side writer. */
const LONG_ENTRY_MS = 300;

/**
 * Throws EngineFault if the catalog or the host fails. The instance must not be used after that.
 */
export class StateMachine {
  trace: ((id: number) => void) | null = null;
  readonly #options: StateMachineOptions;
  readonly #lent: LentFiles;
  #files: WriterFiles;
  #jobs: LeaderJobs;
  #phase = IDLE;
  #chains = new ChainJoiner();
  /** The log time of the last entry in any database. */
  #timeMs = 0;
  #originIndex = 0;
  #lastIndexAtStart = Number.POSITIVE_INFINITY;
  /** The log time of the current job (see `execute`). */
  #jobMs = 0;
  #delayMs = NO_DELAY;
  /** The configuration that is stored in the catalog or will be stored by the next commit. */
  #configuration: Configuration | null = null;
  /**
   * Whether this writer produced the most recent SQL entry, in which case its engine is already
   * recorded in the log.
   */
  #isEngineLogged = false;
  #spaceLimit = NO_SPACE_LIMIT;
  #allowsChecksums = true;
  /**
   * Whether the WAL of the catalog may have old pages with the saved entries of a dropped database.
   */
  #hasDroppedInWal = false;
  /**
   * The settings of the catalog and of main, and their combination. Those of main are kept while it
   * is closed.
   */
  #settings = { catalog: DEFAULT_SETTINGS, main: DEFAULT_SETTINGS, both: DEFAULT_SETTINGS };

  readonly space: EngineSpace = {
    setLimit: (limit) => {
      this.#spaceLimit = limit;
    },
    usedBytes: () =>
      this.#files.databases.inMain(({ space }) => space.usedBytes()) ??
      fileSize(this.#options.path),
    isWalTooLarge: () =>
      this.#files.catalog.connection.space.isWalTooLarge() ||
      this.#files.databases.inMain(({ space }) => space.isWalTooLarge()) === true,
  };

  readonly #leaderParts: LeaderParts = {
    procedures: () => this.#options.procedures?.() ?? NO_PROCEDURES,
    nowMs: () => Math.max(this.#timeMs, this.#jobMs + this.#delayMs()),
    elapsedMs: () => this.#options.watch?.elapsedMs() ?? 0,
    takeEngine: () => {
      if (this.#isEngineLogged) return undefined;
      this.#isEngineLogged = true;
      return this.#options.engine;
    },
  };

  /** Opens the files and takes them over from an earlier writer. */
  constructor(options: StateMachineOptions) {
    this.#options = options;
    this.#lent = new LentFiles(options.path);
    [this.#files, this.#jobs] = this.#load();
    if (options.lends === true) this.#files.inheritLoans();
    if (options.isAfterCrash !== true) this.#files.databases.openMain();
    if (this.#files.databases.quarantines.hasUnsaved) this.#commit(this.#files.catalog.applied);
  }

  get health(): DatabaseHealth {
    const { quarantines, checksums } = this.#files.databases;
    return quarantines.health(checksums.lacking);
  }

  get loans(): LoanReport {
    return this.#lent.report;
  }

  allowChecksums(isAllowed: boolean): void {
    this.#allowsChecksums = isAllowed;
  }

  get state(): EngineState {
    const { applied } = this.#files.catalog;
    return {
      appliedIndex: applied.index,
      appliedTerm: applied.term,
      floor: Math.min(applied.index, this.#files.commits.floor),
      timeMs: this.#timeMs,
      configuration: this.#configuration,
      settings: this.#storedSettings(),
      originIndex: this.#originIndex,
      ...(this.#lent.size > 0 && { hasLoans: true }),
    };
  }

  /** Returns the same object until a setting changes. */
  #storedSettings(): ClusterSettings {
    const known = this.#settings;
    const catalog = this.#files.catalog.connection.settings.stored;
    const main = this.#files.databases.main?.connection.settings.stored ?? known.main;
    if (catalog !== known.catalog || main !== known.main)
      this.#settings = { catalog, main, both: combineSettings(catalog, main) };
    return this.#settings.both;
  }

  // --- executing requests on the leader ----------------------------------------------------------

  /**
   * Executes a job on the leader, beginning a transaction if none is open.
   * @param delayMs returns the time elapsed since the job's log time, which is added to the entry's
   *   commit time
   */
  execute(job: ExecuteJob, delayMs: () => number = NO_DELAY): ExecuteOutcome {
    return this.#jobs.execute(this.#start(job, delayMs));
  }

  /** Returns the job with a log time that precedes no earlier entry. */
  #start(job: ExecuteJob, delayMs = NO_DELAY): ExecuteJob {
    this.#requireTransaction();
    this.#jobMs = job.timeMs;
    this.#delayMs = delayMs;
    return job.timeMs >= this.#timeMs ? job : { ...job, timeMs: this.#timeMs };
  }

  /** See `Writer.lend`. */
  lend(job: ExecuteJob): ExecuteOutcome {
    return this.#jobs.execute(this.#start(job), true);
  }

  /** See `Writer.adopt`. */
  adopt(given: ExecuteJob, payload: Uint8Array): ExecuteOutcome {
    const job = this.#start({ ...given, action: { kind: "commit" } });
    const failure = this.#jobs.lentRefusal(job);
    if (failure !== null) return { kind: "aborted", failure };
    const command = decodeCommand(payload);
    const id = command.database ?? CATALOG_ID;
    invariant(this.#lent.has(id), "an adopted entry belongs to a lent database");
    // Other entries have been proposed while it ran.
    this.#timeMs = Math.max(job.timeMs, commitTimeOf(command));
    const stamps = { commitMs: this.#timeMs, engine: this.#leaderParts.takeEngine() };
    if (command.untrusted === true) this.#files.distrust(id);
    this.#lent.skip(id);
    this.#phase = PROPOSED;
    return {
      kind: "proposal",
      payload: encodeCommand({ ...command, ...stamps }),
      result: NO_BYTES,
    };
  }

  /** See `Writer.reclaim`. */
  reclaim(id: number): void {
    this.#files.databases.reclaim(id);
  }

  /** See `Writer.unlock`. */
  unlock(database: string, owner: number): void {
    this.#jobs.unlock(database, owner);
  }

  /** Advances the phase and the log time after a job. */
  #ran(database: ReplicatedDatabase, job: ExecuteJob, outcome: ExecuteOutcome): void {
    if (outcome.kind === "proposal") {
      if (database.connection.requests.quota.hasTokenChangedSchema)
        this.#files.distrust(database.id);
      this.#timeMs = Math.max(this.#timeMs, database.timeMs);
      this.#phase = PROPOSED;
    } else if (outcome.kind === "broken" && outcome.scope !== "database") {
      this.#phase = { kind: "lost", reason: outcome.failure.message };
    } else if (this.#phase.kind === "idle" && job.action.kind !== "setting") {
      const isHeld = this.#files.databases.held.get(databaseNameOf(job)) === database;
      if (!isHeld) this.#phase = { kind: "begun" };
    }
  }

  /**
   * Without this, the next use of a database whose statement has ended the transaction would look
   * like a fault in its file.
   */
  #requireTransaction(): void {
    if (this.#phase.kind === "lost")
      throw new EngineFault(`the transaction was lost: ${this.#phase.reason}`);
  }

  /**
   * Repairs a database on an administrator's request. The other nodes fetch the result.
   * @returns null if the request must be logged. A repeated one is too, because the first entry may
   *   have been lost
   */
  #rebuild({ name, ignoresChecksums = false }: CatalogChange): ExecuteOutcome | null {
    if (this.#phase.kind !== "idle") return { kind: "needsOwnTransaction" };
    const catalog = new Catalog(this.#files.catalog.connection.database);
    const row = catalog.byName(name);
    if (row === undefined) throw noSuchDatabase(name);
    this.#phase = { kind: "rebuilding" };
    try {
      this.#files.reinstatement.rebuild(row, this.#files.catalog.applied, ignoresChecksums);
    } finally {
      this.#phase = IDLE;
    }
    this.#files.databases.openMain();
    this.#commit(this.#files.catalog.applied);
    const wasRebuilt = catalog.byId(row.id)?.rebuiltIndex !== 0;
    return wasRebuilt ? null : { kind: "answer", result: SETTING_DONE, index: 0 };
  }

  /**
   * Commits the leader's executed requests in SQLite. They must all be in the log, which ends at
   * `last`. An interactive transaction on top of such requests is rolled back and rerun.
   * `committed` is called in between, so that it can checkpoint.
   */
  commit(last: EntryId, committed = (): void => {}): void {
    const { catalog, databases } = this.#files;
    invariant(last.index >= catalog.applied.index, "the applied index must not decrease");
    this.#requireTransaction();
    const { held } = databases;
    const early = [...held].filter(([, database]) => database.hasProposals);
    const steps = early.map(([, database]) => database.connection.held.interrupt());
    this.#commit(last);
    this.#maintain();
    committed();
    for (const [at, [name, database]] of early.entries())
      if (steps[at] != null && held.has(name)) database.resume(steps[at]);
  }

  #commit(last: EntryId): void {
    this.#files.commit(last, this.#timeMs);
    this.#phase = IDLE;
  }

  /** Stores new quarantines and runs the waiting repairs, unless a leader's transaction is open. */
  #maintain(): void {
    const { catalog, databases, reinstatement } = this.#files;
    if (this.#phase.kind !== "idle") return;
    if (reinstatement.isDue) {
      // A repair that is interrupted relies on its stored quarantine.
      if (databases.quarantines.hasUnsaved) this.#commit(catalog.applied);
      reinstatement.run(catalog.applied);
      databases.openMain();
    }
    if (databases.quarantines.hasUnsaved || catalog.connection.database.inTransaction)
      this.#commit(catalog.applied);
  }

  quarantine(requests: readonly QuarantineRequest[], lastIndex?: LogIndex): void {
    const { databases, monitor, reinstatement } = this.#files;
    // The files of a snapshot can be ahead of the log.
    if (lastIndex !== undefined) this.#lastIndexAtStart = Math.max(lastIndex, this.#originIndex);
    for (const request of requests) {
      if (request.id === CATALOG_ID) throw new CatalogDamaged(request.reason);
      if (this.#lent.has(request.id)) {
        // Only the recovery of a new writer can save the entries that the file lacks.
        if (lastIndex === undefined) throw new EngineFault("a lent database must be quarantined");
        this.#lent.remove(request.id);
      }
      if (request.cause === "corrupt" && !databases.quarantines.has(request.id))
        monitor.checkOne(request.id);
      databases.quarantines.add(request);
      if (request.crash !== undefined) reinstatement.crashed(request.id, request.crash);
    }
    databases.openMain();
    this.#maintain();
  }

  repair(job: RepairJob): void {
    this.#files.reinstatement.jobs.push(job);
    this.#maintain();
  }

  /**
   * Returns the tables that may have changed since the last call, or null if any table may have.
   * Call it after a commit.
   */
  takeWrittenTables(isWatched = true): string[] | null {
    return this.#files.databases.takeWritten(isWatched);
  }

  takeTrustChanges(): TrustChanges | null {
    return this.#files.ownership.takeTrustChanges();
  }

  /**
   * Stores the cluster membership in the catalog, because the log entries that contain it may be
   * compacted.
   */
  configure(configuration: Configuration): void {
    this.#configuration = configuration;
    this.#files.catalog.connection.meta.configure(encodeConfiguration(configuration));
  }

  // --- applying entries --------------------------------------------------------------------------

  /**
   * Applies a verdict on a quarantined database ahead of its entry, for a restore that ends before
   * that entry.
   */
  applyVerdict(id: number, verdict: Verdict): void {
    this.#files.reinstatement.applyVerdict(id, verdict);
    this.#maintain();
  }

  /**
   * Applies entries on a follower in a single transaction. If they end inside a chain, `last`
   * precedes that chain, and the next call must continue after the last of them. See also
   * `LoanReport.isWaiting`.
   */
  apply(entries: readonly Entry[]): Applied {
    invariant(
      this.#phase.kind === "idle" && this.#files.databases.held.size === 0,
      "entries must not be applied during a leader transaction",
    );
    // Every leader starts its term by applying an entry, so the engine is logged again after each
    // election.
    this.#isEngineLogged = false;
    const applied = this.#applyTogether(this.#chains.join(entries));
    this.#maintain();
    return applied;
  }

  #applyTogether(entries: readonly WholeEntry[]): Applied {
    let last = this.#files.catalog.applied;
    for (const entry of entries) {
      if (indexBefore(entry) !== last.index) {
        throw new EngineFault(`entry ${entry.index} does not follow ${last.index}`);
      }
      const difference = entry.kind === "command" ? this.#applyEntry(entry, last) : null;
      if (difference === "waiting") {
        this.#chains = new ChainJoiner();
        this.#lent.wait();
        break;
      }
      if (difference !== null) return this.#applyBefore(entries, entry, difference.mismatch);
      last = { index: entry.index, term: entry.term };
    }
    this.#commit(last);
    return { last, mismatch: null };
  }

  /**
   * Applies the entry that follows `before`. Returns null if it had the same effects as on the
   * leader, and "waiting" if it is a verdict on a file that is lent.
   */
  #applyEntry(entry: WholeEntry, before: EntryId): Difference | "waiting" | null {
    const { catalog, databases, reinstatement } = this.#files;
    let command: Command;
    try {
      command = decodeCommand(entry.payload);
    } catch (error) {
      return unknownEntry(entry, messageOf(error));
    }
    const { index, term } = entry;
    const { action } = command;
    if (action.kind === "content" || action.kind === "part") return null;
    if (action.kind === "verdict") {
      if (command.database !== undefined) {
        if (this.#lent.has(command.database)) return "waiting";
        reinstatement.applyVerdict(command.database, { ...action.verdict, at: index });
        return null;
      }
      // Only release 0.2.0 logged verdicts on the catalog. A catalog that has followed one records
      // it.
      const { index: disputed, digest: expected } = action.verdict;
      if (catalog.settled?.index === disputed) return null;
      const detail = `a majority of the nodes found other effects for entry ${disputed}`;
      return { mismatch: { index, expected, found: 0, detail }, keep: null };
    }
    const isApart = needsOwnTransaction(command) || databases.isCommitDue(command.database);
    if (isApart && before.index > catalog.applied.index) this.#commit(before);
    const { database: id, runMs = 0 } = command;
    if (id !== undefined && runMs >= LONG_ENTRY_MS) this.#lendFor(id, entry, before);
    let difference: Difference | null = null;
    if (id === undefined) difference = catalog.apply(entry, command, action);
    else if (this.#lent.has(id)) this.#lent.skip(id);
    else difference = databases.applyEntry(id, entry, command, action);
    if (difference !== null) return difference;
    if (command.untrusted === true) this.#files.distrust(command.database);
    this.#timeMs = Math.max(this.#timeMs, commitTimeOf(command));
    // The commit ends the loan of a database that this entry has dropped or replaced.
    const mayEndLoan = action.kind === "catalog" && this.#lent.size > 0;
    const endsTransaction =
      command.writeOptions?.foreignKeys === false || this.#files.changes.isPublishing || mayEndLoan;
    if (endsTransaction) this.#commit({ index, term });
    return null;
  }

  /** Lends a file for a long entry, unless no other database could be delayed. */
  #lendFor(id: number, { index }: Entry, before: EntryId): void {
    if (this.#options.lends !== true || this.#lent.has(id)) return;
    const { databases } = this.#files;
    const catalog = new Catalog(this.#files.catalog.connection.database);
    if (catalog.count() === 0 || isStagingName(catalog.byId(id)?.name ?? "")) return;
    if (index <= (databases.byId(id)?.applied.index ?? index)) return;
    this.#commit(before);
    databases.lend(id);
  }

  /**
   * Undoes an entry that diverged. It cannot be undone in isolation, so the whole transaction is
   * rolled back, the connection is replaced, and the preceding entries are reapplied.
   */
  #applyBefore(
    entries: readonly WholeEntry[],
    differing: Entry,
    mismatch: DigestMismatch,
  ): Applied {
    this.#chains = new ChainJoiner();
    this.#reopen();
    // Some entries may already be committed, such as those that precede a setting.
    const { index: from } = this.#files.catalog.applied;
    const before = entries.filter(({ index }) => index > from && index < differing.index);
    if (before.length === 0) return { last: this.#files.catalog.applied, mismatch };
    const { last, mismatch: earlier } = this.#applyTogether(before);
    return { last, mismatch: earlier ?? mismatch };
  }

  /**
   * Restores the commits that a power cut has taken from the databases. Call it before `apply` and
   * `execute`: first without entries, and then with the entries from the returned index on, up to
   * the applied index.
   *
   * @returns the index of the next entry that is needed, or null when all files are complete
   */
  recover(entries: readonly Entry[]): LogIndex | null {
    const next = this.#files.recovery.recover(entries, this.#files.catalog.applied.index);
    if (next === null) this.#files.reinstatement.confirmAll();
    this.#maintain();
    return next;
  }

  // --- the files ---------------------------------------------------------------------------------

  /** The path of main's current file. */
  get mainFile(): string {
    return databasePath(this.#options.path, this.#files.databases.mainId);
  }

  /**
   * Returns the size of main's WAL, or 0 while a transaction is open. SQLite checkpoints the other
   * files by itself.
   */
  walSize(): WalSize {
    const size = this.#files.databases.inMain(({ database, wal }) =>
      database.inTransaction ? NO_WAL : wal.size(),
    );
    return size ?? NO_WAL;
  }

  /**
   * Syncs the databases, and copies as much of the WALs of main and the catalog into their files as
   * readers allow. Returns null if requests await their commit. During an interactive transaction
   * in main, its WAL is only synced.
   */
  checkpoint(): Checkpoint | null {
    const { catalog, databases, commits, changes } = this.#files;
    const { connection } = catalog;
    if (this.#phase.kind !== "idle") return null;
    if (connection.database.inTransaction || commits.hasTransaction) return null;
    const isMainCopied =
      databases.main?.isHeld === true || databases.inMain((main) => main.checkpoint()) !== false;
    // On a full disk, even this commit could fail, so the floor rises only with the next entry.
    if (commits.sync() && connection.space.isAmple()) this.#commit(catalog.applied);
    this.#maintain();
    if (!connection.checkpoint()) return { complete: false };
    changes.removeImages(catalog.applied.index);
    if (changes.removeUnlisted()) this.#hasDroppedInWal = true;
    if (this.#hasDroppedInWal && connection.wal.truncateUnlessRead()) this.#hasDroppedInWal = false;
    return { complete: isMainCopied };
  }

  /**
   * Does nothing while a transaction is open.
   * @throws FileChanged if another program has written to the catalog
   */
  detectChange(): void {
    this.#files.detectChange();
    this.#maintain();
  }

  get heldCount(): number {
    return this.#files.databases.held.size;
  }

  get hasUnsynced(): boolean {
    return this.#files.commits.hasUnsynced;
  }

  namedUsage(): NamedUsage | undefined {
    const { catalog, commits, monitor } = this.#files;
    const usage = monitor.usage(commits.grown);
    if (usage === undefined || !catalog.connection.space.isLow()) return usage;
    return { ...usage, largest: monitor.largest(3) };
  }

  /**
   * Rolls back, closes and syncs the databases, and empties the catalog's WAL. Returns false if a
   * reader has prevented that.
   */
  shutDown(): boolean {
    return this.#files.shutDown();
  }

  /** Rolls back an open transaction, checkpoints, and closes the files. */
  close(): void {
    this.#files.close();
  }

  /** Rolls back, and replaces the connection. */
  #reopen(): void {
    const [{ quarantined }, { jobs }] = [this.health, this.#files.reinstatement];
    this.#files.databases.close();
    this.#files.catalog.rollback();
    this.#files.catalog.detectChange();
    // Preserve the configuration, which may not have been stored yet and will not be sent again.
    const configuration = this.#configuration;
    this.close();
    [this.#files, this.#jobs] = this.#load();
    for (const request of quarantined) this.#files.databases.quarantines.add(request);
    for (const id of this.#lent.ids) this.#files.databases.discard(id);
    this.#files.databases.openMain();
    this.#files.reinstatement.jobs.push(...jobs);
    if (configuration !== null) this.configure(configuration);
  }

  /** Opens the files, and takes over the committed state of the catalog. */
  #load(): [WriterFiles, LeaderJobs] {
    const { engineVersion, watch, applying, limits = DEFAULT_LIMITS } = this.#options;
    const files = new WriterFiles(this.#options, {
      leader: this.#leaderParts,
      lent: this.#lent,
      spaceLimit: () => this.#spaceLimit,
      applying: () => (this.#phase.kind === "rebuilding" ? undefined : applying),
      lastIndexAtStart: () => this.#lastIndexAtStart,
      configuration: () => this.#configuration,
      allowsChecksums: () => this.#allowsChecksums,
      trace: (id) => this.trace?.(id),
    });
    const { configuration, originIndex, timeMs } = files.stored;
    this.#originIndex = originIndex;
    this.#configuration = configuration === null ? null : decodeConfiguration(configuration);
    this.#timeMs = timeMs;
    const jobs = new LeaderJobs(files, {
      engineVersion,
      watch,
      limits,
      spaceLimit: () => this.#spaceLimit,
      hasProposals: () => this.#phase.kind === "proposed",
      ran: (database, job, outcome) => this.#ran(database, job, outcome),
      entryDiscarded: () => {
        this.#isEngineLogged = false;
      },
      rebuild: (change) => this.#rebuild(change),
    });
    return [files, jobs];
  }
}
