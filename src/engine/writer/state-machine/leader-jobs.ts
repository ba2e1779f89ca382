/**
 * Runs the leader's jobs: chooses the database of each, checks its permission, and limits its time.
 */

import { writeTimeout } from "../../../model/database-tokens.ts";
import { CATALOG, databaseNameOf, isMain, MAIN } from "../../../model/databases.ts";
import { BalsaError, type Failure, toFailure } from "../../../model/errors.ts";
import type { Limits } from "../../../model/limits.ts";
import { databaseRepairing } from "../../../model/quarantine.ts";
import { ENGINE_VERSION, isOfDatabase } from "../../../model/settings.ts";
import { aborted } from "../../../model/transaction-ends.ts";
import { isStep } from "../../../model/write-action.ts";
import type { ExecuteJob, ExecuteOutcome, SpaceLimit } from "../../../ports/engine.ts";
import { catalogChangeOf, isCatalogChange } from "../../../wire/catalog-codec.ts";
import type { CatalogChange } from "../../../wire/generated/messages.ts";
import { EngineFault, isSqliteError } from "../../shared/sqlite/engine-fault.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { activatesOwnDatabase, denialOf } from "../database/permission.ts";
import type { ReplicatedDatabase } from "../database/replicated-database.ts";
import { AHEAD } from "../files/file-faults.ts";
import { LockHistory } from "../locks/lock-history.ts";
import { RowLocks } from "../locks/row-locks.ts";
import { AUTOMATIC_OPTIMIZE, CHECKED_BYTES_MIN } from "../request/statistics-demand.ts";
import { encodeHistory, type TransactionMark } from "../transaction/held-transaction.ts";
import type { StateMachineOptions } from "./state-machine-options.ts";
import type { WriterFiles } from "./writer-files.ts";

const NEEDS_COMMIT: ExecuteOutcome = { kind: "needsCommit" };
const ROLLED_BACK: ExecuteOutcome = { kind: "answer", result: Buffer.alloc(0), index: 0 };
const NO_TRANSACTION = {
  kind: "aborted",
  failure: aborted("its database has been closed, moved or taken out of service"),
} as const;
const NO_ROOM = aborted(
  "together with larger transactions in other databases, it exceeds --max-transaction-bytes",
);
/** The number of databases whose `LockHistory` is kept. */
const HISTORIES_MAX = 1_000;
/** After these errors, repeating the earlier writes would probably fail too. */
const SHORTAGE = /^NO_SPACE$|NOMEM$/;

export interface LeaderJobsParts extends Pick<StateMachineOptions, "engineVersion" | "watch"> {
  readonly limits: Limits;
  spaceLimit(): SpaceLimit;
  /** Whether any request has been proposed since the last commit. */
  hasProposals(): boolean;
  /** Called with the outcome of each job that has reached its database. */
  ran(database: ReplicatedDatabase, job: ExecuteJob, outcome: ExecuteOutcome): void;
  /** Called when a job's log entry is discarded before it was proposed. */
  entryDiscarded(): void;
  /** Repairs a database on request. @returns null if the request must be logged */
  rebuild(change: CatalogChange): ExecuteOutcome | null;
}

export class LeaderJobs {
  readonly #files: WriterFiles;
  readonly #parts: LeaderJobsParts;
  /** By database name, while they have an owner. */
  readonly #locks = new Map<string, RowLocks>();
  readonly #histories = new Map<string, LockHistory>();

  constructor(files: WriterFiles, parts: LeaderJobsParts) {
    this.#files = files;
    this.#parts = parts;
  }

  /** @param isLong see `Writer.lend` */
  execute(job: ExecuteJob, isLong = false): ExecuteOutcome {
    const isPlain = job.lockOwner === undefined;
    if (isPlain && this.#locks.size === 0) return this.#execute(job, isLong);
    const name = databaseNameOf(job);
    const locks = this.#locks.get(name) ?? (isPlain ? null : this.#createLocks(name));
    if (locks === null) return this.#execute(job, isLong);
    const outcome = locks.execute(job, () => this.#execute(job, isLong));
    if (locks.isEmpty) this.#locks.delete(name);
    return outcome;
  }

  unlock(name: string, owner: number): void {
    const locks = this.#locks.get(name);
    locks?.unlock(owner);
    if (locks?.isEmpty === true) this.#locks.delete(name);
  }

  #createLocks(name: string): RowLocks {
    const history = this.#histories.get(name) ?? new LockHistory();
    if (this.#histories.size > HISTORIES_MAX) this.#histories.clear();
    this.#histories.set(name, history);
    const locks = new RowLocks(history);
    this.#locks.set(name, locks);
    return locks;
  }

  #execute(job: ExecuteJob, isLong: boolean): ExecuteOutcome {
    if (isStep(job.action)) return isLong ? this.#lendForStep(job) : this.#step(job);
    const refusal = this.#refusal(job);
    if (refusal !== null) return { kind: "failure", failure: refusal };
    const { lent } = this.#files.databases;
    // The node sent this job before it knew of the loan, and will hold it back.
    if (lent.size > 0 && lent.idOf(databaseNameOf(job)) !== undefined && !isForCatalog(job))
      return NEEDS_COMMIT;
    if (this.#files.changes.isPublishing) return NEEDS_COMMIT;
    let database: ReplicatedDatabase;
    try {
      database = this.#databaseOf(job);
      const change =
        job.action.kind === "batch" && database === this.#files.catalog
          ? catalogChangeOf(job.action.batch)
          : null;
      const unlogged = change?.verb === "repair" ? this.#parts.rebuild(change) : null;
      if (unlogged !== null) return unlogged;
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      const isOpen =
        job.lockOwner !== undefined && !(job.action.kind === "rows" && job.action.step === "begin");
      return { kind: "failure", failure: isOpen ? NO_TRANSACTION.failure : toFailure(error) };
    }
    if (isLong && database !== this.#files.catalog) return this.#lend(database, job);
    if (job.isEarly === true && this.#files.databases.mustClose(database)) return NEEDS_COMMIT;
    const outcome = this.#run(database, job);
    if (outcome.kind !== "proposal" || database !== this.#files.catalog) return outcome;
    const isLarge = this.#importedBytes(job) >= CHECKED_BYTES_MIN;
    return isLarge ? { ...outcome, statisticsCheck: AUTOMATIC_OPTIMIZE } : outcome;
  }

  /** Gives up a file, once it has all earlier writes and no transaction has locked its rows. */
  #lend(database: ReplicatedDatabase, job: ExecuteJob): ExecuteOutcome {
    const name = databaseNameOf(job);
    const locks = isStep(job.action) ? undefined : this.#locks.get(name);
    if (locks !== undefined && job.action.kind === "rows")
      return locks.withdraw(job) as ExecuteOutcome;
    const blocked = locks?.admitHolder(job.id);
    if (blocked) return blocked;
    if (database.hasProposals) return NEEDS_COMMIT;
    const { id = 0, applied } = database;
    if (this.#files.databases.lend(id)) return this.#lent(id, applied.index, job);
    const failure = toFailure(databaseRepairing(name, this.#files.databases.quarantines.get(id)));
    return isStep(job.action) ? NO_TRANSACTION : { kind: "failure", failure };
  }

  /** Admits a step of a transaction that is moving to a side writer, or has moved. */
  #lendForStep(job: ExecuteJob): ExecuteOutcome {
    const failure = job.action.kind === "rollback" ? null : this.lentRefusal(job);
    if (failure !== null) return { kind: "aborted", failure };
    const { databases } = this.#files;
    const id = databases.lent.idOf(databaseNameOf(job));
    if (id !== undefined) return this.#lent(id, 0, job);
    try {
      return this.#lend(databases.byName(databaseNameOf(job)), job);
    } catch (error) {
      if (!(error instanceof BalsaError)) throw error;
      return NO_TRANSACTION;
    }
  }

  #lent(id: number, atLeast: number, job: ExecuteJob): ExecuteOutcome {
    const [limits, spaceLimit] = [this.#files.ownership.limitsOf(job), this.#parts.spaceLimit()];
    const terms = { id, name: databaseNameOf(job), atLeast, limits, spaceLimit };
    return { kind: "lent", terms, timeMs: job.timeMs };
  }

  /** Returns why a side writer's work must end, as after a revocation, or null if it may go on. */
  lentRefusal(job: ExecuteJob): Failure | null {
    const isFrozen = this.#files.ownership.isFrozen(databaseNameOf(job), job.timeMs);
    return this.#refusal(job) ?? (isFrozen ? NO_TRANSACTION.failure : null);
  }

  /**
   * Returns the size of the database that a job of the catalog has imported, or 0. The first engine
   * version stands for the import of main, because a cluster may begin with a file.
   */
  #importedBytes({ action }: ExecuteJob): number {
    if (action.kind === "setting" && action.setting.name === ENGINE_VERSION)
      return this.#files.databases.inMain(({ space }) => space.usedBytes()) ?? 0;
    const change = action.kind === "batch" ? catalogChangeOf(action.batch) : null;
    return change?.move === undefined ? (change?.bytes ?? 0) : 0;
  }

  #refusal(job: ExecuteJob): Failure | null {
    const own = job.action.kind === "setting" ? null : this.#parts.engineVersion || null;
    return (
      denialOf(job, this.#files.catalog) ?? this.#files.catalog.connection.settings.otherEngine(own)
    );
  }

  #databaseOf(job: ExecuteJob): ReplicatedDatabase {
    const { action, writeOptions, timeMs } = job;
    const ofToken =
      action.kind === "setting" ? this.#files.catalog.tokens.databaseOf(action.setting) : undefined;
    if (ofToken !== undefined) this.#files.ownership.requireUnmoved(ofToken, timeMs);
    if (isForCatalog(job)) return this.#files.catalog;
    const name = writeOptions?.database ?? MAIN;
    this.#files.ownership.requireThawed(name, timeMs);
    const database = this.#files.databases.byName(name);
    // A leader has applied its whole log. A file that is still ahead would not commit its writes.
    if (database.applied.index <= this.#files.catalog.applied.index) return database;
    this.#files.databases.fail(database.id ?? 0, AHEAD);
    throw databaseRepairing(name);
  }

  /**
   * Continues an interactive transaction, unless it has lost its database or its permission since
   * its last step.
   */
  #step(job: ExecuteJob): ExecuteOutcome {
    const name = databaseNameOf(job);
    const database = name === CATALOG ? this.#files.catalog : this.#files.databases.held.get(name);
    const isRollback = job.action.kind === "rollback";
    // A client can roll back a transaction before it learns that its begin was rejected.
    if (database?.isHeld !== true) return isRollback ? ROLLED_BACK : NO_TRANSACTION;
    if (database.id !== undefined) this.#files.databases.touch(database.id);
    const refusal = isRollback ? null : (this.#refusal(job) ?? this.#stepRefusal(job, database));
    if (refusal === null) return this.#run(database, job);
    // The client may replay the transaction, so the rollback must not end its turn in the session.
    const outcome = this.#run(database, { ...job, session: 0, action: { kind: "rollback" } });
    return outcome.kind === "answer" ? { kind: "aborted", failure: refusal } : outcome;
  }

  #stepRefusal(job: ExecuteJob, database: ReplicatedDatabase): Failure | null {
    const isOut = this.#files.databases.quarantines.has(database.id ?? 0);
    if (isOut || this.#files.ownership.isFrozen(databaseNameOf(job), job.timeMs))
      return NO_TRANSACTION.failure;
    if (job.action.kind !== "run") return null;
    if (this.#mustMakeRoom(database)) return NO_ROOM;
    return transactionTimeout(job, database.runMs ?? 0, this.#writeMsOf(job));
  }

  /**
   * The transactions that exceed the size of a request share the memory for one transaction. If it
   * is used up, only the largest continues.
   */
  #mustMakeRoom({ connection }: ReplicatedDatabase): boolean {
    const { requestBytes, transactionBytes } = this.#parts.limits;
    const own = connection.held.bytes;
    if (own <= requestBytes) return false;
    let [total, largest] = [0, 0];
    for (const database of this.#files.databases.held.values()) {
      const { bytes } = database.connection.held;
      if (bytes > requestBytes) total += bytes;
      largest = Math.max(largest, bytes);
    }
    return total > transactionBytes && own < largest;
  }

  #writeMsOf(job: ExecuteJob): number {
    return this.#files.ownership.limitsOf(job).writeMs ?? Number.POSITIVE_INFINITY;
  }

  #run(database: ReplicatedDatabase, job: ExecuteJob): ExecuteOutcome {
    const outcome =
      database === this.#files.catalog
        ? database.execute(job, false)
        : this.#runWatched(database, job);
    this.#parts.ran(database, job, outcome);
    return outcome;
  }

  /**
   * Executes a job that can be interrupted. If it loses its database's SQLite transaction, only
   * that database is restored.
   */
  #runWatched(database: ReplicatedDatabase, job: ExecuteJob): ExecuteOutcome {
    const { watch } = this.#parts;
    const { length: proposed } = database.proposals;
    const { runMs = 0, isHeld: wasHeld } = database;
    const mark = wasHeld ? database.connection.held.mark() : null;
    const { handle } = database.connection.functions.hooks;
    const limitMs = this.#writeMsOf(job);
    // A step on top of uncommitted writes runs again after their commit, so half of the time is
    // reserved for that.
    const runsTwice = proposed > 0 && (job.action.kind === "begin" || job.action.kind === "run");
    watch?.start(
      job.id,
      handle,
      limitMs,
      runsTwice && limitMs < Infinity ? runMs + limitMs / 2 : runMs,
    );
    let outcome: ExecuteOutcome;
    try {
      database.connection.requests.quota.set(this.#files.ownership.limitsOf(job), job.user);
      const locks = this.#locks.size === 0 ? undefined : this.#locks.get(databaseNameOf(job));
      outcome = database.execute(job, job.isEarly === true && this.#parts.hasProposals(), locks);
    } catch (error) {
      if (watch?.finish() !== true) return this.#failed(database, job, error);
      return this.#restore(database, job, proposed, interruptedAt(mark));
    }
    // The interrupt may have hit any statement, including one whose error is ignored.
    if (watch?.finish() === true)
      return this.#restore(database, job, proposed, interruptedAt(mark));
    if (outcome.kind === "broken") {
      if (outcome.scope === "writer" || SHORTAGE.test(outcome.failure.code)) return outcome;
      return this.#restore(database, job, proposed, { ...outcome, scope: "database" });
    }
    if (database.isHeld) this.#files.databases.held.set(databaseNameOf(job), database);
    else if (wasHeld) this.#files.databases.held.delete(databaseNameOf(job));
    database.runMs = database.isHeld && watch ? runMs + watch.elapsedMs() : undefined;
    return outcome;
  }

  /**
   * Replaces a database's connection, and repeats the first `count` of its uncommitted writes.
   * @returns `outcome`
   */
  #restore(
    database: ReplicatedDatabase,
    job: ExecuteJob,
    count: number,
    outcome: ExecuteOutcome,
  ): ExecuteOutcome {
    if (database.proposals.length > count) this.#parts.entryDiscarded();
    let reopened: ReplicatedDatabase;
    try {
      reopened = this.#files.databases.reopen(database.id ?? 0);
    } catch (error) {
      return this.#failed(database, job, error);
    }
    statementMeter.ignore(() => reopened.reexecute(database.proposals.slice(0, count)));
    return outcome;
  }

  /**
   * Quarantines a database if a request has found a fault in it. Any other error is due to the
   * request.
   */
  #failed(
    database: ReplicatedDatabase,
    { action, writeOptions }: ExecuteJob,
    error: unknown,
  ): ExecuteOutcome {
    if (!(error instanceof EngineFault || isSqliteError(error))) throw error;
    const id = database.id ?? 0;
    this.#files.databases.fail(id, this.#files.databases.faultOf(error));
    const name = writeOptions?.database ?? MAIN;
    const why = toFailure(databaseRepairing(name, this.#files.databases.quarantines.get(id)));
    // Only a new writer can save the proposals.
    if (database.hasProposals) return { kind: "broken", failure: why };
    if (isStep(action)) return { kind: "broken", failure: why, scope: "database" };
    return { kind: "failure", failure: why };
  }
}

function interruptedAt(mark: TransactionMark | null): ExecuteOutcome {
  return { kind: "interrupted", ...(mark !== null && { history: encodeHistory(mark) }) };
}

/** Returns the error for a statement of a transaction that has used up its time, or null. */
export function transactionTimeout(
  job: ExecuteJob,
  runMs: number,
  limitMs: number,
): Failure | null {
  if (job.action.kind !== "run" || runMs < limitMs) return null;
  return { ...writeTimeout(limitMs), code: "TRANSACTION_TIMEOUT" };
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
