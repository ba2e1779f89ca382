/**
 * Executes one request atomically inside the open transaction.
 *
 * The result is byte-for-byte identical on the leader and on followers. state-machine.ts is
 * responsible for beginning and committing the transaction, for sessions, and for the log.
 */

import type { Database, Statement } from "better-sqlite3";
import { FEED_PRAGMAS, isFeedPragma, refusalOfCapture } from "../../../model/changes.ts";
import { BalsaError, toFailure } from "../../../model/errors.ts";
import type { Limits } from "../../../model/limits.ts";
import { CHECK_ORPHANS, type Pragma } from "../../../model/pragma.ts";
import { ANONYMOUS } from "../../../model/users.ts";
import { BatchResultWriter } from "../../../wire/result-codec.ts";
import type { BoundBatch } from "../../../wire/statement-codec.ts";
import type { WriteTracker } from "../../shared/history/write-tracker.ts";
import {
  isViolation,
  toExhaustion,
  toSchemaFailure,
  toStatementFailure,
} from "../../shared/sqlite/engine-fault.ts";
import { fileLimits } from "../../shared/sqlite/file-limits.ts";
import { MaxRowidGuard } from "../../shared/sqlite/max-rowid.ts";
import {
  type ColumnChange,
  columnChangeOf,
  rebuildStatements,
} from "../../shared/statement/alter-column.ts";
import { isShort } from "../../shared/statement/bytecode.ts";
import type { UndeclaredNames } from "../../shared/statement/nondeterministic-names.ts";
import {
  bindArguments,
  type ClassifiedStatement,
  type FastPlan,
  type PreparedStatement,
  StatementCache,
} from "../../shared/statement/prepared-statement.ts";
import { SHOWN_SCHEMA } from "../../shared/statement/read-only-statement.ts";
import { checkRequest } from "../../shared/statement/request-limits.ts";
import { type SchemaFacts, SchemaReader } from "../../shared/statement/schema-facts.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import {
  addsNoData,
  changesSchema,
  countsChanges,
  isRead,
  isWithoutEffect,
  onlyDefines,
  sendsFtsCommand,
  walksSchema,
} from "../../shared/statement/statement-rules.ts";
import { SCHEMA_VERBS } from "../../shared/statement/statement-shape.ts";
import { WrittenTables } from "../../shared/statement/statement-tables.ts";
import { ChangeCapture } from "../changes/change-capture.ts";
import { needsUpgrade, runFeedPragma } from "../changes/feed-pragmas.ts";
import { ConnectionValues } from "../determinism/connection-values.ts";
import type { DeterministicFunctions } from "../determinism/deterministic-functions.ts";
import { Fts5Counter } from "../determinism/fts5-counter.ts";
import { RELOAD_SCHEMA, ViewCacheReset } from "../determinism/view-cache-reset.ts";
import { mayRollBack, refusalOfFail } from "../request/conflict-fail.ts";
import { Fts5Merges } from "../request/fts5-merges.ts";
import { INSERTION, Quota, writeKindsOf } from "../request/quota.ts";
import {
  type Broken,
  changesSchemaInProcedure,
  type Done,
  digestOfEffects,
  endStep,
  type Failed,
  isSqlite,
  NEEDS_COMMIT,
  NEEDS_OWN_TRANSACTION,
  NEEDS_STEPS,
  NOTHING_DONE,
  type RequestBounds,
  type RequestOutcome,
  type RequestProgress,
  resultTooLarge,
  startProgress,
  type TransactionProgress,
  withValues,
} from "../request/request-outcome.ts";
import { NO_ARGS, needsKeysOn, type RequestStep, stepsOf } from "../request/request-steps.ts";
import type { SpaceGuard } from "../request/space-guard.ts";
import { StatementRunner } from "../request/statement-runner.ts";
import {
  deletesStatistics,
  optimizeKindOf,
  StatisticsDemand,
} from "../request/statistics-demand.ts";
import type { WithCommitted } from "./carried-rows.ts";
import { DroppedTables, droppedTable, reshapedTable } from "./drop-table.ts";
import {
  deferralOf,
  ForeignKeys,
  isForeignKeyError,
  type KeySettings,
  keysNeededOff,
  mayBeCausedByKeys,
} from "./foreign-keys.ts";
import { isLegacyRename, markLegacyAlters, withLegacyAlter } from "./legacy-alter.ts";
import {
  editsSchema,
  InvalidSchemaEdit,
  rewriteSchema,
  SchemaEditor,
  schemaNotWritable,
} from "./schema-editor.ts";
import { libsqlKeysOf, markKeys, needsKeysSuspended, switchesKeys } from "./script-keys.ts";
import { SingleWriteFastPath } from "./single-write-fast-path.ts";
import { WriteValidator } from "./write-validator.ts";

/**
 * Thrown when a fast-path write must be rolled back. Its transaction must be retried without the
 * fast path.
 */
export class NeedsSavepoint extends Error {}

export interface ExecutorParts {
  readonly functions: DeterministicFunctions;
  /** Writes pending in-memory session changes to the transaction. */
  readonly flush: () => void;
  readonly preparedStatements: number;
  readonly settings: KeySettings;
  readonly space: SpaceGuard;
  readonly undeclared: UndeclaredNames | null;
  readonly withCommitted: WithCommitted;
  /** Whether no member is too old to record changes. */
  readonly mayFollow: () => boolean;
}

export class RequestExecutor {
  readonly keys: ForeignKeys;
  readonly written: WrittenTables;
  readonly quota: Quota;
  readonly merges: Fts5Merges;
  readonly capture: ChangeCapture;
  readonly statistics = new StatisticsDemand();
  /** Observes each statement, but only in the replay of an undo. */
  tracker: WriteTracker | null = null;
  readonly #dropped: DroppedTables;
  readonly #fts5: Fts5Counter;
  readonly #database: Database;
  readonly #functions: DeterministicFunctions;
  readonly #flush: () => void;
  readonly #mayFollow: () => boolean;
  readonly #space: SpaceGuard;
  readonly #cache: StatementCache;
  readonly #schema: SchemaReader;
  readonly #views: ViewCacheReset;
  readonly #editor: SchemaEditor;
  readonly #values: ConnectionValues;
  readonly #writer = new BatchResultWriter();
  readonly #savepoint: Statement;
  readonly #release: Statement;
  readonly #rollbackTo: Statement;
  readonly #maxRowid: MaxRowidGuard;
  readonly #runner: StatementRunner;
  readonly #fastPath: SingleWriteFastPath;
  /** Null while a log entry is executed. */
  #validator: WriteValidator | null = null;
  /** Whether the validated request runs on top of writes that SQLite has not committed. */
  #followsUncommitted = false;
  /** Whether the request is a client's, rather than a log entry or a refresh of the statistics. */
  #isFromClient = true;
  #isOpen = false;
  /** Index of the statement that is currently being checked. */
  #current = 0;

  constructor(database: Database, parts: ExecutorParts) {
    this.#database = database;
    this.#functions = parts.functions;
    this.#flush = parts.flush;
    this.#mayFollow = parts.mayFollow;
    this.#space = parts.space;
    // The feed has limits of its own, and must not keep a tenant from changing its rows.
    const usedBytes = () => parts.space.usedBytes() - this.capture.bytes;
    this.quota = new Quota({ usedBytes, room: () => parts.space.room() });
    const { hooks } = parts.functions;
    this.#values = new ConnectionValues(database, hooks);
    database.exec(SHOWN_SCHEMA);
    this.#cache = new StatementCache(database, "write", {
      size: parts.preparedStatements,
      undeclared: parts.undeclared,
      hooks,
      epoch: () => this.keys.epoch,
    });
    this.#schema = new SchemaReader(database);
    this.#views = new ViewCacheReset(database);
    this.#editor = new SchemaEditor(database, {
      ...parts,
      schema: this.#schema,
      quota: this.quota,
    });
    this.#maxRowid = new MaxRowidGuard(hooks);
    this.#runner = new StatementRunner(database, {
      hooks,
      values: this.#values,
      maxRowid: this.#maxRowid,
      writer: this.#writer,
      touchSavepoint: () => this.touchSavepoint(),
    });
    this.keys = new ForeignKeys(database, parts.settings, parts.withCommitted);
    this.#dropped = new DroppedTables(database);
    this.merges = new Fts5Merges(database, () => this.#schema.facts);
    this.#fts5 = new Fts5Counter(database);
    this.written = new WrittenTables(database, () => this.keys.epoch);
    this.capture = new ChangeCapture(database, {
      values: this.#values,
      nowMs: () => this.#functions.nowMs,
      appended: () => this.written.addFeed(),
    });
    this.#savepoint = database.prepare("SAVEPOINT balsa_request");
    this.#release = database.prepare("RELEASE balsa_request");
    this.#rollbackTo = database.prepare("ROLLBACK TO balsa_request");
    this.#fastPath = new SingleWriteFastPath(database, this.#cache, this.keys, this.capture);
    this.validateFor(ANONYMOUS);
  }

  /** Call this before a new request or transaction, which only the leader executes. */
  validateFor(user: string, followsUncommitted = false): void {
    this.#followsUncommitted = followsUncommitted;
    if (this.#validator?.user !== user) {
      const parts = { database: this.#database, keys: this.keys, values: this.#values };
      this.#validator = new WriteValidator(parts, user);
    }
    this.#isFromClient = true;
    this.#cache.setMode("write");
  }

  /** Call this before a log entry. Its leader has validated it, possibly by other rules. */
  skipValidation(): void {
    this.#validator = null;
    this.#followsUncommitted = false;
    this.quota.clear();
    this.allowStatisticsWrites();
  }

  /** Lets Balsa's own statements write to sqlite_stat1, until the next `validateFor`. */
  allowStatisticsWrites(): void {
    this.#isFromClient = false;
    this.#cache.setMode("apply");
  }

  get statements(): Pick<StatementCache, "count" | "compileMs"> {
    return this.#cache;
  }

  get facts(): SchemaFacts {
    return this.#schema.facts;
  }

  /** Classifies the statements of a batch without running them. @throws BalsaError or SqlError */
  stepsOf(
    batch: BoundBatch,
    limits: Limits,
    known: (text: string) => ClassifiedStatement | undefined,
  ): RequestStep[] {
    const cache = this.#cache;
    const find = (text: string) => known(text) ?? cache.find(text);
    return stepsOf(batch, limits, { find, classify: (split) => cache.classify(split) }, () => {});
  }

  /**
   * True if the transaction is known to be open because a request just ran in it. This is faster
   * than querying SQLite.
   */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** Call this before the first step of a transaction. */
  begin(): void {
    this.keys.begin();
    this.capture.beginTransaction();
  }

  /** Call this after committing or rolling back the transaction. */
  transactionEnded(): void {
    this.quota.transactionEnded();
    this.capture.beginTransaction();
    this.#isOpen = false;
  }

  /**
   * Executes a single write on the fast path. Returns null without changing anything if the full
   * path must execute it.
   *
   * @throws NeedsSavepoint if the caller must roll back the enclosing transaction
   */
  runFast(
    batch: Uint8Array,
    limits: Limits,
    resultBytesMax: number,
    transaction: TransactionProgress | null = null,
  ): RequestOutcome | null {
    if (this.tracker !== null) return null;
    const { known: facts } = this.#schema;
    const prepared = this.#fastPath.find(batch, limits, resultBytesMax, facts);
    if (prepared === null || facts === null || !this.#space.isAmple()) return null;
    if (!this.quota.isAmple()) return null;
    const { connection } = this.#fastPath;
    // The full path decides whether such a step needs a transaction with foreign keys off.
    if (transaction !== null && connection?.keys === "off" && this.keys.areOn) return null;
    // An insert into a parent table adjusts a nonzero count of deferred violations differently
    // without its RETURNING clause.
    if (transaction !== null && this.keys.wasDeferrable) return null;
    this.#isOpen = false;
    const number = transaction?.statement ?? 0;
    if (number > 0) this.#functions.beginStatement(number);
    this.written.add(prepared);
    statementMeter.start(prepared.shape.text);
    statementMeter.compiled();
    try {
      let outcome: Done;
      // The two calls into the extension would add a tenth to the cost of a small insert.
      const { needsClock, hasEvents } = prepared.fastPlan as FastPlan;
      if (needsClock) this.#functions.fixClock();
      try {
        this.quota.limitFiles(true);
        outcome = this.#fastPath.run(prepared, resultBytesMax, transaction);
        fileLimits.lift();
      } finally {
        if (needsClock) this.#functions.releaseClock();
        else if (hasEvents || this.#fastPath.hasLargeRowid) this.#functions.hooks.collect();
      }
      this.#maxRowid.check();
      this.#space.check(prepared.shape.verb === "delete");
      if (prepared.shape.verb !== "delete") this.quota.check(INSERTION, outcome.result.length);
      if (transaction !== null) transaction.statement += 1;
      statementMeter.succeeded();
      this.statistics.changedRows += this.#fastPath.changes;
      this.#isOpen = true;
      return outcome;
    } catch (error) {
      const outcome =
        liftFileLimits(0) ?? this.#undo(error, { index: 0, changedSchema: false }, false);
      if (outcome.kind === "broken") {
        const values = { rowid: null, ...transaction, changes: 0 };
        return connection === null ? outcome : withValues(outcome, values);
      }
      if (!this.#fastPath.hasWritten) {
        // Nothing has changed, so the full path can repeat the statement and report the error.
        this.#functions.beginStatement(number);
        statementMeter.retryStatement();
        return null;
      }
      // Balsa rejected a row that SQLite had already written. Without a savepoint, only a new
      // connection can discard it.
      if (transaction !== null) throw new NeedsSavepoint();
      return { ...outcome, kind: "broken", exhausted: false };
    }
  }

  /**
   * Whether the encoded balsa.v1.Batch may run before earlier writes are committed: it is a single
   * cached statement that runs quickly, and cannot end the transaction, whose error would not wait
   * for those writes.
   */
  mayRunEarly(batch: Uint8Array): boolean {
    const prepared = this.#fastPath.known(batch);
    if (prepared === null || !isShort(this.#database, prepared)) return false;
    const isAmple = this.#space.isAmple() && this.quota.isAmple();
    this.quota.isEarly = isAmple && !mayRollBack(this.#database, prepared, this.#schema.facts);
    return this.quota.isEarly;
  }

  /**
   * Executes a request. The caller must first pass the request's time and random seed to the
   * deterministic functions.
   */
  run(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    transaction: TransactionProgress | null = null,
  ): RequestOutcome {
    let steps: RequestStep[];
    let clearsStatistics: boolean;
    this.#current = 0;
    try {
      checkRequest(batch, batchBytes, bounds.limits);
      steps = stepsOf(batch, bounds.limits, this.#cache, (index) => {
        this.#current = index;
      });
      if (transaction?.kind === "procedure" && steps.some(hasSchemaVerb))
        throw changesSchemaInProcedure();
      steps = markLegacyAlters(steps, batch.connection);
      if (transaction === null && steps.some(switchesKeys)) steps = this.#withKeys(batch, steps);
      const libsqlKeys = transaction === null ? libsqlKeysOf(batch, steps) : null;
      if (libsqlKeys !== null) return { ...NOTHING_DONE, libsqlKeys };
      // The errors of this check carry their own statement index.
      this.#current = 0;
      if (needsKeysSuspended(this.keys, batch, steps, transaction)) return NEEDS_OWN_TRANSACTION;
      clearsStatistics = this.#isFromClient && deletesStatistics(batch, steps, transaction);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, this.#current), guarded: false };
    }
    const needsKeys = steps.some(needsKeysOn);
    const isMixed = needsKeys && steps.some(({ keys }) => keys === "off");
    // Its orphans are compared with those at the last commit.
    if (this.#followsUncommitted && (isMixed || (transaction === null && this.#dropsParent(steps))))
      return NEEDS_COMMIT;
    if (clearsStatistics && transaction === null)
      return batch.connection?.keys === "off" && this.keys.areOn
        ? NEEDS_OWN_TRANSACTION
        : NEEDS_STEPS;
    if (clearsStatistics && transaction !== null) transaction.hasDeletedStatistics = true;
    if (clearsStatistics || steps.some(({ classified }) => walksSchema(classified))) {
      if (transaction?.kind === "repeated") {
        transaction.changedSchema = true;
        return NEEDS_OWN_TRANSACTION;
      }
      this.#normalizeSchema();
      if (transaction !== null) transaction.changedSchema = true;
    }
    const { facts } = this.#schema;
    const { connection } = batch;
    const progress = startProgress(transaction, connection, bounds);
    progress.changedSchema = clearsStatistics;
    // SQLite does not roll back every failed statement (see `isAtomic` in bytecode.ts).
    const guarded =
      facts.needsSavepoint ||
      !steps.every(({ classified }) => isRead(classified) && deferralOf(classified) === null);
    // Virtual tables flush their buffers at a savepoint, and those writes count as changes.
    if (guarded) this.#savepoint.run();
    if (transaction === null) this.begin();
    this.#validator?.beforeStep(connection, isMixed);
    let outcome: RequestOutcome;
    this.#functions.fixClock();
    try {
      outcome = this.#runSteps({ batch, steps }, progress, guarded, bounds.resultBytesMax);
    } finally {
      this.#functions.releaseClock();
    }
    if (transaction !== null) endStep(transaction, steps.length, progress, outcome);
    if (outcome.kind === "done" || connection === undefined) return outcome;
    // A request that disables foreign keys is first tried with them on, so it can share a
    // transaction. The result rarely differs.
    const isTrial =
      connection.keys === "off" && !needsKeys && this.keys.areOn && outcome.kind === "failure";
    if (isTrial && mayBeCausedByKeys(outcome.failure)) return { ...NEEDS_OWN_TRANSACTION, guarded };
    return isSqlite(outcome.failure) ? withValues(outcome, progress) : outcome;
  }

  /** Opens and releases a savepoint, which makes virtual tables flush their buffers. */
  touchSavepoint(): void {
    this.#savepoint.run();
    this.#release.run();
  }

  /** Reloads the schema after a schema change has been rolled back. */
  schemaUndone(): void {
    this.#cache.clear();
    this.#schema.invalidate();
    this.#database.exec(RELOAD_SCHEMA);
  }

  /** @throws SqlError if there is a foreign key violation that SQLite has not checked for yet. */
  checkKeys(): void {
    this.keys.check(this.#schema.facts.deferrable);
  }

  /** Whether the request may drop a table that a foreign key refers to. */
  #dropsParent(steps: readonly RequestStep[]): boolean {
    return steps.some(dropsTable) && !this.#schema.facts.plain;
  }

  #withKeys({ connection }: BoundBatch, steps: readonly RequestStep[]): RequestStep[] {
    this.#validator?.beforeKeySwitches(steps, connection);
    return markKeys(steps, connection, this.keys);
  }

  /**
   * Resets the tables' contents and order to match a new connection. ANALYZE and REINDEX process
   * all tables, including Balsa's own, in an order that depends on how the connection loaded them.
   */
  #normalizeSchema(): void {
    this.#flush();
    this.#database.exec(RELOAD_SCHEMA);
  }

  #runSteps(
    executed: { readonly batch: BoundBatch; readonly steps: readonly RequestStep[] },
    progress: RequestProgress,
    guarded: boolean,
    resultBytesMax: number,
  ): RequestOutcome {
    const { steps } = executed;
    let before = this.#values.totalChanges;
    const wasDeferring = this.keys.isDeferring;
    this.#isOpen = false;
    this.#writer.start();
    const onlyDeletes = steps.every(({ classified }) => addsNoData(classified));
    const kinds = writeKindsOf(steps, this.#schema.latest);
    let changes: number;
    /** Lets the tracker run a statement again that it has rolled back. */
    const rewind = (start: RequestProgress, length: number, totalChanges: number) => {
      before += this.#values.totalChanges - totalChanges;
      Object.assign(progress, start);
      this.#writer.truncate(length);
      this.#functions.beginStatement((progress.transaction?.statement ?? 0) + progress.index);
    };
    const mark = () =>
      rewind.bind(null, { ...progress }, this.#writer.length, this.#values.totalChanges);
    try {
      if (guarded) this.#space.begin(onlyDeletes);
      if (guarded) this.quota.begin();
      if (kinds.deletes && this.quota.isNearLimit()) this.merges.beforeDeletion();
      if (this.#validator !== null) this.quota.limitFiles(false, kinds.isRemoval);
      for (const [at, step] of steps.entries()) {
        const isCleanup = step.isCleanup === true;
        // A failed cleanup is attributed to the last statement of the script.
        if (!isCleanup) progress.index = at;
        progress.keys = step.keys ?? progress.connection?.keys ?? "default";
        const { length } = this.#writer;
        if (isWithoutEffect(step.classified)) this.#skipStep(step, progress);
        else {
          if (!hasSchemaVerb(step)) this.capture.update();
          if (!isCleanup) statementMeter.start(step.text);
          if (this.tracker === null) this.#runStep(step, progress);
          else this.tracker.run(step, () => this.#runStep(step, progress), mark);
          statementMeter.succeeded();
        }
        if (!this.#database.inTransaction) {
          throw new BalsaError("REFUSED", "the statement ended the enclosing transaction");
        }
        if (isCleanup) this.#writer.truncate(length);
      }
      this.capture.update();
      // This precedes the flush, so that a small deletion from a full-text table works on a full
      // disk.
      if (progress.wrote) this.#space.check(onlyDeletes);
      // The digest leaves out the rows that virtual tables write when they flush their buffers.
      changes = this.#values.totalChanges - before;
      // They would otherwise flush at the next savepoint or COMMIT, where nothing may fail.
      if (progress.wrote && this.#schema.facts.needsSavepoint) this.touchSavepoint();
      fileLimits.lift();
      if (progress.wrote) this.quota.check(kinds, this.#writer.length);
      if (progress.wrote) this.#checkWrite(progress, resultBytesMax);
    } catch (error) {
      const exceeded = liftFileLimits(progress.index);
      if (exceeded !== null) return exceeded;
      this.keys.defer(wasDeferring);
      this.#functions.hooks.collect();
      const isDueToKeys =
        steps[progress.index]?.keys === "off" && this.keys.areOn && isForeignKeyError(error);
      const reason = isDueToKeys ? keysNeededOff() : this.#reasonOf(error, steps, before);
      return this.#undo(reason, progress, guarded);
    }
    if (progress.transaction === null) this.keys.defer(false);
    if (guarded) this.#release.run();
    this.#fts5.afterRequest(this.#schema.facts);
    if (progress.changedSchema) this.#database.exec(RELOAD_SCHEMA);
    this.statistics.changedRows += changes;
    if (progress.changedSchema) this.statistics.schemaChanged(this.#space.usedBytes());
    this.#isOpen = true;
    const result = this.#writer.finish();
    const digest = digestOfEffects(result, changes, steps.length);
    const { wrote, localRows } = progress;
    return { kind: "done", result, digest, wrote, localRows, guarded, executed };
  }

  /**
   * Determines which error to report. Call this before the rollback. `before` is total_changes() at
   * the start of the request.
   */
  #reasonOf(error: unknown, steps: readonly RequestStep[], before: number): unknown {
    if (!isViolation(error)) return error;
    const uncaptured = refusalOfCapture(error.message);
    if (uncaptured !== null) return uncaptured;
    // A request with several statements is atomic anyway.
    const [step] = steps;
    if (step === undefined || steps.length > 1 || !this.#database.inTransaction) return error;
    const { verb, names } = step.classified.shape;
    if (SCHEMA_VERBS.has(verb) || !(names.has("fail") || this.#schema.facts.mayFail)) return error;
    const prepared = this.#cache.prepare(step.text, step.classified);
    const hasChanges = this.#values.totalChanges - this.capture.notedRows > before;
    return refusalOfFail(this.#database, prepared, error.message, hasChanges) ?? error;
  }

  /** Runs the checks that apply to the request as a whole. */
  #checkWrite(progress: RequestProgress, resultBytesMax: number): void {
    const { facts } = this.#schema;
    this.#validator?.afterWrite(facts, progress);
    if (this.#writer.length > resultBytesMax) throw resultTooLarge(resultBytesMax);
    if (progress.transaction !== null) return;
    // In SQLite, changes() is 0 after a statement fails because of a deferred foreign key.
    if (progress.changes !== null) progress.changes = 0;
    this.checkKeys();
  }

  /** Handles a statement that is never passed to SQLite. */
  #skipStep({ classified }: RequestStep, progress: RequestProgress): void {
    if (this.#validator !== null) {
      this.#editor.notePragma(classified.shape, progress, this.keys.databaseName);
      this.#validator.beforeSkipping(classified.shape);
      if (classified.shape.pragma?.name === CHECK_ORPHANS) this.keys.checkStage();
      if (optimizeKindOf(classified) === "explicit") this.#requestOptimize(classified);
    }
    const isDeferring = deferralOf(classified);
    if (isDeferring !== null) {
      if (progress.transaction !== null) this.quota.requireWritable();
      this.keys.defer(isDeferring);
      // Log the pragma, because followers need it for the subsequent steps.
      if (progress.transaction !== null) progress.wrote = true;
    }
    this.#writer.beginResult();
    this.#writer.endResult(null, progress.rowid);
  }

  /** It runs after the request, and is the only skipped statement that counts as a call. */
  #requestOptimize({ shape }: ClassifiedStatement): void {
    this.statistics.isRequested = true;
    statementMeter.start(shape.text);
    statementMeter.compiled();
    statementMeter.succeeded();
  }

  #runStep(step: RequestStep, progress: RequestProgress): void {
    const { pragma } = step.classified.shape;
    if (pragma !== null && isFeedPragma(pragma.name)) return this.#controlFeed(pragma, progress);
    if (editsSchema(step.classified.shape)) return this.#editSchema(step, progress);
    const change = columnChangeOf(step.classified.shape);
    if (change !== null) return this.#changeColumn(change, progress);
    if (step.isLegacyAlter === true) {
      if (isLegacyRename(step)) this.#validator?.beforeLegacyRename(progress);
      return withLegacyAlter(this.#database, () => this.#runStatement(step, progress));
    }
    const table = droppedTable(step.classified.shape);
    if (table === null) return this.#runStatement(step, progress);
    const afterDrop = this.#validator?.beforeDrop(table, step, this.#schema.facts, progress);
    progress.changedSchema = true;
    const run = () => this.#runStatement(step, progress);
    if (this.#dropped.drop(table, this.keys.areOn, run)) this.keys.noteUncounted();
    afterDrop?.();
  }

  #controlFeed(pragma: Pragma, progress: RequestProgress): void {
    statementMeter.compiled();
    progress.wrote = true;
    if (pragma.name !== FEED_PRAGMAS.expire) {
      this.quota.requireWritable();
      if (this.#validator !== null && !this.#mayFollow()) throw needsUpgrade();
      progress.changedSchema = true;
      this.capture.beforeSettings();
      this.#cache.clear();
      this.#schema.invalidate();
      this.written.addAll();
    }
    const { nowMs } = this.#functions;
    this.#values.ignore(() => runFeedPragma(this.#database, this.capture.feed, pragma, nowMs));
    this.#writer.beginResult();
    this.#writer.endResult(null, progress.rowid);
  }

  #editSchema(step: RequestStep, progress: RequestProgress): void {
    const isNew = this.#validator !== null;
    if (isNew && !progress.isSchemaWritable) throw schemaNotWritable();
    progress.changedSchema = true;
    // Reloading the schema would discard the buffers of virtual tables.
    this.touchSavepoint();
    this.capture.release(null);
    const edit = () =>
      this.#editor.edit(step.classified.shape, isNew, (shape) => {
        const classified = { shape, policy: "replicated" } as const;
        this.#runStatement({ ...step, text: shape.text, classified }, progress);
        this.#cache.clear();
      });
    if (isNew) this.keys.changes.edit(edit);
    else edit();
    this.written.addAll();
    this.#fts5.afterSchemaChange(this.#schema.facts);
  }

  /**
   * Executes ALTER COLUMN. To the caller, it looks like a single statement that changes no rows.
   */
  #changeColumn(change: ColumnChange, progress: RequestProgress): void {
    const { rowid, changes } = progress;
    const { length } = this.#writer;
    try {
      const texts = rebuildStatements(this.#database, change);
      progress.changedSchema = true;
      this.#dropped.rebuild(change.table, this.keys.areOn, () => {
        for (const text of texts) {
          this.#runStep({ text, classified: this.#cache.find(text), args: NO_ARGS }, progress);
        }
      });
      this.#cache.clear();
      this.#schema.invalidate();
    } finally {
      Object.assign(progress, { rowid, changes });
    }
    this.#writer.truncate(length);
    this.#writer.beginResult();
    this.#writer.endResult(null, rowid);
  }

  #runStatement(step: RequestStep, progress: RequestProgress): void {
    const number = (progress.transaction?.statement ?? 0) + progress.index;
    if (number > 0) this.#functions.beginStatement(number);
    const hasInvalidView =
      !onlyDefines(step.classified) && this.#views.hasInvalidView(this.#schema.facts);
    if (hasInvalidView) this.#views.reload();
    const prepared = this.#cache.prepare(step.text, step.classified);
    statementMeter.compiled();
    if (prepared.class === "replicated") this.quota.requireWritable();
    const args = bindArguments(prepared, step.args);
    const facts = this.#factsFor(prepared);
    if (facts.deferrable) this.keys.noteDeferrable();
    const validateResult = this.#validator?.beforeStatement(prepared, facts, progress);
    if (changesSchema(prepared) || sendsFtsCommand(prepared, facts)) progress.changedSchema = true;
    if (prepared.class === "replicated") {
      progress.wrote = true;
      this.written.add(prepared);
    }
    if (countsChanges(prepared)) this.keys.noteWrite(facts);
    const checkSize = changesSchema(prepared)
      ? this.quota.beforeSchemaChange(this.#database, prepared.shape.verb === "analyze")
      : null;
    const reshaped = reshapedTable(prepared.shape);
    if (reshaped !== null) this.capture.release(reshaped);
    // This comes last, because preparing and checking the statement also compile views.
    if (hasInvalidView || this.#views.isChangedBy(prepared, facts)) this.#views.reload();
    this.capture.beforeStatement(prepared, facts);
    const changes = this.#runner.run(prepared, args, progress, facts);
    this.capture.afterStatement();
    if (changesSchema(prepared)) {
      this.capture.schemaChanged();
      checkSize?.();
      this.#cache.clear();
      this.#schema.invalidate(prepared.shape.verb === "create");
      this.#resetCaches(prepared);
      this.#fts5.afterSchemaChange(this.#factsFor(prepared));
    }
    validateResult?.(changes, this.#factsFor(prepared));
    if (prepared.class === "replicated" && !changesSchema(prepared)) prepared.wroteUnder = facts;
  }

  /**
   * Discards the state that SQLite keeps across a schema change. It depends on what each node has
   * compiled or rolled back.
   */
  #resetCaches({ shape }: PreparedStatement): void {
    // SQLite tells a new virtual table of a rollback only if it has seen a savepoint. FTS5 would
    // otherwise keep its buffer.
    if (shape.names.has("virtual")) this.touchSavepoint();
    if (shape.verb !== "analyze") return this.#views.forgetColumns();
    // An R*Tree reads its statistics only when it is connected.
    this.#database.exec(RELOAD_SCHEMA);
    // Other connections load statistics only with a new version of the schema.
    rewriteSchema(this.#database, [], true);
  }

  /** Reading the schema after each definition would make a long script take quadratic time. */
  #factsFor(prepared: PreparedStatement): SchemaFacts {
    return onlyDefines(prepared) ? this.#schema.latest : this.#schema.facts;
  }

  #undo(
    error: unknown,
    { index, changedSchema }: Pick<RequestProgress, "index" | "changedSchema">,
    guarded: boolean,
  ): Failed | Broken {
    this.capture.requestUndone();
    const exhaustion = toExhaustion(error, index);
    const refusal = this.#maxRowid.takeRefusal();
    // A write that reaches a limit of SQLite is never logged, so a follower has run out of space.
    if (exhaustion?.code === "NO_SPACE" && this.#validator !== null && !this.#isDiskFull()) {
      const message =
        "an AUTOINCREMENT has reached the largest rowid (sqlite_sequence), or a full-text index " +
        "has too many segments: set its automerge and crisismerge back to 4 and 16, and rebuild it";
      const failure = { ...exhaustion, code: "SQLITE_FULL", message } as const;
      return { kind: "broken", failure, exhausted: false };
    }
    if (exhaustion !== null) return { kind: "broken", failure: exhaustion, exhausted: true };
    const unreadable = this.#validator !== null && changedSchema && toSchemaFailure(error, index);
    if (unreadable) return { kind: "broken", failure: unreadable, exhausted: false };
    const failure = toStatementFailure(refusal ?? error, index);
    const isUnrepeatable = this.quota.isEarly && failure.facts["limit"] === "maxBytes";
    if (isUnrepeatable || error instanceof InvalidSchemaEdit || !this.#database.inTransaction)
      return { kind: "broken", failure, exhausted: false };
    if (guarded) {
      this.#rollbackTo.run();
      this.#release.run();
    }
    if (changedSchema) this.schemaUndone();
    return { kind: "failure", failure, guarded };
  }

  /** Whether SQLITE_FULL is due to the disk. The hooks miss the writes of an extension's VFS. */
  #isDiskFull(): boolean {
    return fileLimits.takeDiskFull() || !this.#space.isAmple();
  }
}

/**
 * Returns the outcome of a statement that has exceeded a limit on files, or null. SQLite may have
 * rolled back everything.
 */
function liftFileLimits(statementIndex: number): Broken | null {
  const error = fileLimits.lift();
  return (
    error && { kind: "broken", failure: { ...toFailure(error), statementIndex }, exhausted: false }
  );
}

function hasSchemaVerb({ classified }: RequestStep): boolean {
  const { shape } = classified;
  return SCHEMA_VERBS.has(shape.verb) || editsSchema(shape) || isFeedPragma(shape.pragma?.name);
}

function dropsTable({ classified }: RequestStep): boolean {
  return droppedTable(classified.shape) !== null;
}
