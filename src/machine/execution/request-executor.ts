/**
 * Executes one request inside the open transaction: all its statements, or none of them.
 *
 * The result is the same on the leader and on followers, to the byte. Beginning and committing the transaction, sessions and the
 * log belong to state-machine.ts.
 */

import type { Database, RunResult, Statement } from "better-sqlite3";
import { BalsaError, failure } from "../../sql/errors.ts";
import type { Limits } from "../../sql/limits.ts";
import { quoteName, scriptStatements } from "../../sql/tokenizer.ts";
import { BatchResultWriter } from "../../wire/result-codec.ts";
import type { BoundArgs, BoundBatch } from "../../wire/statement-codec.ts";
import type { SqliteValue } from "../../wire/value-codec.ts";
import { isViolation, toExhaustion, toStatementFailure } from "../machine-fault.ts";
import { readsFts5Index, refuseOverFts5Index } from "../statement/fts5-index.ts";
import type { UndeclaredNames } from "../statement/nondeterministic-names.ts";
import { settingOf } from "../statement/pragmas.ts";
import {
  bindArguments,
  type ClassifiedStatement,
  type PreparedStatement,
  StatementCache,
} from "../statement/prepared-statement.ts";
import { SHOWN_SCHEMA } from "../statement/read-only-statement.ts";
import { checkCount, checkParameters, checkRequest } from "../statement/request-limits.ts";
import { SchemaReader } from "../statement/schema-facts.ts";
import { transactionMarks, withoutTemporary } from "../statement/script.ts";
import { givesOneRow, isShort } from "../statement/statement-program.ts";
import {
  isRead,
  isWithoutEffect,
  onlyDefines,
  type RowidRule,
  rowidRule,
  SCHEMA_VERBS,
  sendsFtsCommand,
  usesConnectionState,
  walksSchema,
  withoutRows,
} from "../statement/statement-rules.ts";
import { shapeOf } from "../statement/statement-shape.ts";
import { refuseOverShadowTable } from "../statement/virtual-tables.ts";
import type { DeterministicFunctions } from "./deterministic-functions.ts";
import { ForeignKeys, type Violations } from "./foreign-keys.ts";
import { checkWrittenRowid, MaxRowidGuard, ROWID_MAX, withRowids } from "./max-rowid.ts";
import {
  digestOfEffects,
  explain,
  type Progress,
  type RequestBounds,
  type RequestOutcome,
  readsNodeState,
  resultTooLarge,
  type TransactionProgress,
} from "./request-outcome.ts";
import { SingleWriteFastPath } from "./single-write-fast-path.ts";
import { refuseStoredCurrentTime, StoredDateGuard } from "./stored-dates.ts";

/** A statement of a request, checked but not executed yet. */
interface Step {
  readonly text: string;
  readonly classified: ClassifiedStatement;
  readonly args: BoundArgs;
  /** Drops a temporary table at the end of its script, and has no result. */
  readonly isCleanup?: true;
}

const NO_VERBS: ReadonlySet<string> = new Set();
const NO_ARGS: BoundArgs = { kind: "positional", values: [] };
/** SQLite discards its schema when a schema change is rolled back, and reads it again. */
const RELOAD_SCHEMA = `
  SAVEPOINT balsa_reload;
  CREATE TEMP TABLE balsa_reload(value);
  ROLLBACK TO balsa_reload;
  RELEASE balsa_reload;
`;
/** The caller executes the request again, between transactions. */
const NEEDS_OWN_TRANSACTION: RequestOutcome = {
  kind: "failure",
  failure: failure("REFUSED", "it needs a transaction of its own"),
  guarded: false,
  needsOwnTransaction: true,
};

/** A write on the fast path must be undone: its transaction must run again without the fast path. */
export class NeedsSavepoint extends Error {}

export interface ExecutorParts {
  readonly functions: DeterministicFunctions;
  /** Writes the sessions that are only in memory into the transaction. */
  readonly flush: () => void;
  readonly preparedStatements: number;
  /** The current request runs with foreign keys off: they are checked at its end. */
  readonly violationsBefore: () => Violations | null;
  readonly undeclared: UndeclaredNames | null;
}

/** A sequence with fewer rowids left counts as used up. */
const ROWIDS_AT_END = 2n ** 32n;

export class RequestExecutor {
  readonly #database: Database;
  readonly #functions: DeterministicFunctions;
  readonly #flush: () => void;
  readonly #cache: StatementCache;
  readonly #schema: SchemaReader;
  readonly #keys: ForeignKeys;
  readonly #writer = new BatchResultWriter();
  readonly #savepoint: Statement;
  readonly #release: Statement;
  readonly #rollbackTo: Statement;
  readonly #totalChanges: Statement<unknown[], number>;
  readonly #state: Statement<unknown[], [changes: bigint, rowid: bigint]>;
  readonly #setRowid: Statement;
  readonly #resetChanges: Statement;
  readonly #maxRowid: MaxRowidGuard;
  readonly #storedDates: StoredDateGuard;
  readonly #fastPath: SingleWriteFastPath;
  #isOpen = false;
  /** A statement of the transaction had a schema with deferrable keys, which may be gone while one is still violated. */
  #hadDeferrable = false;
  /** The statement of the request that is being checked. */
  #current = 0;

  constructor(database: Database, parts: ExecutorParts) {
    this.#database = database;
    this.#functions = parts.functions;
    this.#flush = parts.flush;
    database.exec(`CREATE TEMP TABLE balsa_scratch(value); ${SHOWN_SCHEMA}`);
    this.#cache = new StatementCache(database, "write", {
      size: parts.preparedStatements,
      undeclared: parts.undeclared,
      withRowids: (shape) =>
        shape.insertTarget === null ? null : withRowids(shape, this.#schema.facts),
      clockUses: () => parts.functions.dates.clockUses,
    });
    this.#storedDates = new StoredDateGuard(database, parts.functions.dates);
    this.#schema = new SchemaReader(database);
    this.#maxRowid = new MaxRowidGuard(database, this.#schema.facts);
    this.#keys = new ForeignKeys(database, parts.violationsBefore);
    this.#savepoint = database.prepare("SAVEPOINT balsa_request");
    this.#release = database.prepare("RELEASE balsa_request");
    this.#rollbackTo = database.prepare("ROLLBACK TO balsa_request");
    this.#totalChanges = database
      .prepare<unknown[], number>("SELECT total_changes()")
      .pluck(true)
      .safeIntegers(false);
    this.#state = database
      .prepare<unknown[], [bigint, bigint]>("SELECT changes(), last_insert_rowid()")
      .raw(true);
    this.#setRowid = database.prepare(
      "INSERT OR REPLACE INTO temp.balsa_scratch(rowid, value) VALUES (?, NULL)",
    );
    this.#resetChanges = database.prepare("DELETE FROM temp.balsa_scratch WHERE 0");
    this.#fastPath = new SingleWriteFastPath(database, this.#cache, this.#maxRowid);
  }

  /** The transaction is certainly open, because the last statement was a request's. Faster than asking SQLite. */
  get isOpen(): boolean {
    return this.#isOpen;
  }

  /** The caller has committed or rolled back the transaction. */
  transactionEnded(): void {
    this.#isOpen = false;
  }

  /**
   * Executes a single write on the fast path. Null: it does not qualify, and nothing was done.
   *
   * @throws NeedsSavepoint in a transaction, which the caller then undoes
   */
  runFast(
    batch: Uint8Array,
    limits: Limits,
    resultBytesMax: number,
    transaction: TransactionProgress | null = null,
  ): RequestOutcome | null {
    const { known: facts } = this.#schema;
    const prepared = this.#fastPath.find(batch, limits, resultBytesMax, facts);
    if (prepared === null || facts === null) return null;
    this.#isOpen = false;
    if (transaction !== null) {
      if (transaction.statement > 0) this.#functions.beginStatement(transaction.statement);
      transaction.statement += 1;
    }
    try {
      const outcome = this.#fastPath.run(prepared, facts, transaction);
      this.#isOpen = true;
      return outcome;
    } catch (error) {
      const outcome = this.#undo(error, { index: 0, changedSchema: false }, false);
      // Balsa refused a row that SQLite had written: without a savepoint, only a new connection gets rid of it.
      const isWritten = error instanceof BalsaError && outcome.kind === "failure";
      if (isWritten && transaction !== null) throw new NeedsSavepoint();
      if (isWritten) return { ...outcome, kind: "broken", exhausted: false };
      if (outcome.kind === "failure" && transaction !== null) {
        this.beginConnectionState(transaction.rowid);
      }
      return outcome;
    }
  }

  /** The encoded balsa.v1.Batch is one statement that was executed before and takes little time: see isShort. */
  isShort(batch: Uint8Array): boolean {
    const prepared = this.#fastPath.known(batch);
    return prepared !== null && isShort(this.#database, prepared);
  }

  /** The caller has given the request's time and random seed to the deterministic functions. */
  run(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    transaction: TransactionProgress | null = null,
  ): RequestOutcome {
    let steps: Step[];
    this.#current = 0;
    try {
      checkRequest(batch, batchBytes, bounds.limits);
      steps = this.#classify(batch, bounds.limits);
      if (this.#needsOwnTransaction(steps, transaction)) return NEEDS_OWN_TRANSACTION;
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, this.#current), guarded: false };
    }
    if (steps.some(({ classified }) => walksSchema(classified))) {
      if (transaction?.isRepeated === true) {
        transaction.changedSchema = true;
        return NEEDS_OWN_TRANSACTION;
      }
      this.#normalizeSchema();
      if (transaction !== null) {
        transaction.changedSchema = true;
        this.beginConnectionState(transaction.rowid);
      }
    }
    const { facts } = this.#schema;
    const native =
      transaction !== null ||
      facts.usesConnectionState ||
      steps.some(({ classified }) => usesConnectionState(classified));
    const progress: Progress = {
      index: 0,
      transaction,
      wrote: false,
      inspected: false,
      changedSchema: false,
      rowid: transaction?.rowid ?? 0n,
      native,
      resultBytes: bounds.limits.resultBytes,
    };
    // SQLite does not undo every statement that fails: see isAtomic in statement-program.ts.
    const guarded = facts.needsSavepoint || !steps.every(({ classified }) => isRead(classified));
    // At a savepoint, virtual tables write the changes that they buffer, which count as changes.
    if (guarded) this.#savepoint.run();
    if (transaction === null) {
      this.#hadDeferrable = this.#keys.beginDeferring();
      if (progress.native) this.beginConnectionState(0n);
    }
    const outcome = this.#runSteps(steps, progress, guarded, bounds.resultBytesMax);
    if (transaction === null) this.#keys.endDeferring();
    if (transaction !== null) this.#endStep(transaction, steps.length, progress, outcome);
    return outcome;
  }

  /** Sets last_insert_rowid() to `rowid` and changes() to 0. */
  beginConnectionState(rowid: bigint): void {
    this.#setRowid.run(rowid);
    this.#resetChanges.run();
  }

  /** Has the effect of a request that changed nothing, but ran in a savepoint. */
  touchSavepoint(): void {
    this.#savepoint.run();
    this.#release.run();
  }

  /** After the rollback of a schema change: reads the schema again. */
  schemaUndone(): void {
    this.#cache.clear();
    this.#schema.invalidate();
    this.#database.exec(RELOAD_SCHEMA);
  }

  /** At the beginning of a transaction; `checkKeys` follows at its end. */
  beginKeys(): void {
    this.#hadDeferrable = false;
  }

  /** @throws SqlError if a foreign key is violated that SQLite has not checked yet. */
  checkKeys(): void {
    this.#keys.check(this.#hadDeferrable || this.#schema.facts.deferrable);
  }

  #endStep(
    transaction: TransactionProgress,
    statements: number,
    progress: Progress,
    outcome: RequestOutcome,
  ): void {
    transaction.statement += statements;
    if (outcome.kind === "done") {
      transaction.rowid = progress.rowid;
      transaction.changedSchema ||= progress.changedSchema;
    } else if (outcome.kind === "failure") this.beginConnectionState(transaction.rowid);
  }

  /** Checks all statements before the first one is executed, so that a refusal needs no rollback. */
  #classify({ statements, script }: BoundBatch, limits: Limits): Step[] {
    if (!script) {
      return statements.map(({ sql, args }, index) => {
        this.#current = index;
        const classified = this.#cache.find(sql);
        checkParameters(classified.shape.parameters.count, limits);
        return { text: sql, classified, args };
      });
    }
    const { statements: own, drops } = withoutTemporary(scriptStatements(statements[0]?.sql ?? ""));
    checkCount(own.length + drops.length, limits);
    const marks = transactionMarks(own);
    const steps = own.map((split, index): Step => {
      this.#current = index;
      const { text } = split;
      if (marks.has(index)) {
        return { text, classified: { shape: shapeOf(split), policy: "ignored" }, args: NO_ARGS };
      }
      return { text, classified: withoutRows(this.#cache.classify(split)), args: NO_ARGS };
    });
    for (const split of drops) {
      const classified = this.#cache.classify(split);
      steps.push({ text: split.text, classified, args: NO_ARGS, isCleanup: true });
    }
    return steps;
  }

  #needsOwnTransaction(steps: readonly Step[], transaction: TransactionProgress | null): boolean {
    if (!steps.some(({ classified }) => classified.policy === "switch")) {
      return this.#keys.mustSuspend([], "request", NO_VERBS);
    }
    const switches = steps.flatMap(({ classified: { policy, shape } }, statementIndex) => {
      if (policy !== "switch" || shape.pragma === null) return [];
      return [{ ...settingOf(shape.pragma), statementIndex }];
    });
    // The errors below have an index of their own.
    this.#current = 0;
    const isAlone = steps.length === 1;
    const where = transaction !== null ? "transaction" : isAlone ? "alone" : "request";
    const verbs = new Set(steps.map(({ classified }) => classified.shape.verb));
    return this.#keys.mustSuspend(switches, where, verbs);
  }

  /**
   * ANALYZE and REINDEX process all tables, also Balsa's own, in an order that depends on how the connection learned them. This
   * makes content and order those of a new connection.
   */
  #normalizeSchema(): void {
    this.#flush();
    this.#database.exec(RELOAD_SCHEMA);
  }

  #runSteps(
    steps: readonly Step[],
    progress: Progress,
    guarded: boolean,
    resultBytesMax: number,
  ): RequestOutcome {
    const before = this.#totalChanges.get() ?? 0;
    this.#isOpen = false;
    this.#writer.start();
    try {
      for (const [at, step] of steps.entries()) {
        const isCleanup = step.isCleanup === true;
        // If the cleanup fails, the error names the last statement of the script.
        if (!isCleanup) progress.index = at;
        const { length } = this.#writer;
        if (isWithoutEffect(step.classified)) this.#skipStep(progress);
        else this.#runStep(step, progress);
        if (!this.#database.inTransaction) {
          throw new BalsaError("REFUSED", "the statement ended the transaction that it ran in");
        }
        if (isCleanup) this.#writer.truncate(length);
      }
      if (progress.wrote) this.#checkWrite(progress, resultBytesMax);
    } catch (error) {
      return this.#undo(error, progress, guarded);
    }
    // Before the savepoint ends: then FTS5 may write its buffer, depending on when SQLite last committed.
    const changes = (this.#totalChanges.get() ?? 0) - before;
    if (guarded) this.#release.run();
    if (progress.changedSchema) this.#database.exec(RELOAD_SCHEMA);
    this.#maxRowid.update(this.#schema.facts);
    this.#isOpen = true;
    const result = this.#writer.finish();
    const digest = digestOfEffects(result, changes, steps.length);
    const { wrote, inspected } = progress;
    return { kind: "done", result, digest, wrote, inspected, guarded };
  }

  /** Checks that need all statements of the request. */
  #checkWrite(progress: Progress, resultBytesMax: number): void {
    refuseOverShadowTable(this.#schema.facts);
    refuseStoredCurrentTime(this.#schema.facts);
    // Here the request can still fail if SQLite rejects a trigger.
    this.#maxRowid.update(this.#schema.facts);
    if (progress.inspected) throw readsNodeState();
    if (this.#writer.length > resultBytesMax) throw resultTooLarge(resultBytesMax);
    if (progress.transaction === null) this.checkKeys();
  }

  /** Writes the result of a statement that has no effect. */
  #skipStep(progress: Progress): void {
    this.#writer.beginResult();
    this.#writer.endResult(0, progress.rowid);
  }

  #runStep(step: Step, progress: Progress): void {
    const number = (progress.transaction?.statement ?? 0) + progress.index;
    if (number > 0) this.#functions.beginStatement(number);
    this.#maxRowid.restoreTriggers();
    const prepared = this.#cache.prepare(step.text, step.classified);
    const args = bindArguments(prepared, step.args);
    const changesSchema = SCHEMA_VERBS.has(prepared.shape.verb) && !prepared.shape.explain;
    const facts = onlyDefines(prepared) ? this.#schema.latest : this.#schema.facts;
    if (facts.deferrable) this.#hadDeferrable = true;
    if (!onlyDefines(prepared)) {
      refuseOverShadowTable(facts);
      refuseStoredCurrentTime(facts);
    }
    if (!changesSchema) this.#maxRowid.update(facts);
    else if (prepared.shape.verb === "alter") this.#maxRowid.dropDateTriggers(facts);
    const inspects =
      prepared.class === "inspection" || readsFts5Index(this.#database, prepared, facts);
    if (inspects) progress.inspected = true;
    if (changesSchema || sendsFtsCommand(prepared, facts)) progress.changedSchema = true;
    if (prepared.class === "replicated") progress.wrote = true;
    const rowid = progress.native ? "native" : rowidRule(prepared, facts);
    if (rowid === "ask") this.#setRowid.run(progress.rowid);
    this.#storedDates.begin();
    let changes: number;
    try {
      changes =
        prepared.columns === null
          ? this.#runSilent(prepared, args, progress, rowid)
          : this.#runRows(prepared, prepared.columns, args, progress, rowid);
    } catch (error) {
      // SQLite would have stopped before it reached the constraint.
      if (isViolation(error) && this.#database.inTransaction)
        this.#storedDates.check(prepared, facts);
      throw error;
    }
    this.#storedDates.check(prepared, facts);
    if (prepared.class === "replicated" && !changesSchema) {
      this.#fastPath.learn(prepared, facts);
      this.#maxRowid.check(prepared.shape, changes, progress.rowid, facts);
    }
    if (changesSchema) {
      this.#cache.clear();
      this.#schema.invalidate(prepared.shape.verb === "create");
      if (!onlyDefines(prepared)) refuseOverFts5Index(this.#schema.facts);
    }
  }

  #runSilent(
    prepared: PreparedStatement,
    args: readonly unknown[],
    progress: Progress,
    rowid: RowidRule,
  ): number {
    const info = prepared.statement.run(...args);
    // If a statement inserts nothing, SQLite still returns the rowid of an earlier request.
    const inserted = rowid === "inserts" ? info.changes > 0 : rowid !== "keeps";
    if (inserted) progress.rowid = this.#rowidOf(info);
    this.#writer.beginResult();
    this.#writer.endResult(info.changes, progress.rowid);
    return info.changes;
  }

  #rowidOf({ lastInsertRowid }: RunResult): bigint {
    return Number.isSafeInteger(lastInsertRowid) ? BigInt(lastInsertRowid) : this.#lastRowid();
  }

  #lastRowid(): bigint {
    return this.#state.get()?.[1] ?? 0n;
  }

  #runRows(
    prepared: PreparedStatement,
    columns: readonly string[],
    args: readonly unknown[],
    progress: Progress,
    rowid: RowidRule,
  ): number {
    const { resultBytes } = progress;
    const before = this.#totalChanges.get();
    this.#writer.beginResult(prepared.header);
    for (const row of this.#rowsOf(prepared, args)) {
      if (prepared.givesRowids) checkWrittenRowid(row.pop());
      if (columns.length > 0) this.#writer.row(row);
      if (this.#writer.length > resultBytes) throw resultTooLarge(resultBytes);
    }
    let changes = 0n;
    if (prepared.class === "replicated") {
      const [found, lastRowid] = this.#state.get() ?? [0n, 0n];
      if (this.#totalChanges.get() !== before) changes = found;
      const inserted = rowid === "inserts" ? changes > 0n : rowid !== "keeps";
      if (inserted) progress.rowid = lastRowid;
    }
    this.#writer.endResult(changes, progress.rowid);
    return Number(changes);
  }

  /** A list is faster than an iterator, and small if it has at most one row. */
  #rowsOf(prepared: PreparedStatement, args: readonly unknown[]): Iterable<SqliteValue[]> {
    const { statement } = prepared;
    const isSmall = prepared.class === "readonly" && givesOneRow(this.#database, prepared);
    return isSmall ? statement.all(...args) : statement.iterate(...args);
  }

  /**
   * SQLite's error is then the same as for a full disk. The failed statement may have needed several rowids. An UPDATE of the key
   * does not change the sequence, but SQLite goes on after the largest rowid too.
   */
  #hasSequenceAtEnd(): boolean {
    const exists = "SELECT 1 FROM main.sqlite_schema WHERE name = 'sqlite_sequence'";
    if (this.#database.prepare(exists).get() === undefined) return false;
    const end = `${ROWID_MAX - ROWIDS_AT_END}`;
    const atEnd = `SELECT 1 FROM main.sqlite_sequence WHERE seq > ${end}`;
    if (this.#database.prepare(atEnd).get() !== undefined) return true;
    const tables = this.#database
      .prepare<unknown[], string>(
        "SELECT name FROM main.sqlite_sequence JOIN main.sqlite_schema USING (name) WHERE type = 'table'",
      )
      .pluck(true)
      .all();
    return tables.some((name) => {
      const last = `SELECT 1 FROM main.${quoteName(name)} WHERE rowid > ${end} LIMIT 1`;
      return this.#database.prepare(last).get() !== undefined;
    });
  }

  #undo(
    error: unknown,
    { index, changedSchema }: Pick<Progress, "index" | "changedSchema">,
    guarded: boolean,
  ): RequestOutcome {
    const exhaustion = toExhaustion(error, index);
    if (exhaustion?.code === "NO_SPACE" && this.#hasSequenceAtEnd()) {
      const message = "an AUTOINCREMENT has reached the largest rowid (sqlite_sequence)";
      const failure = { ...exhaustion, code: "SQLITE_FULL", message } as const;
      return { kind: "broken", failure, exhausted: false };
    }
    if (exhaustion !== null) return { kind: "broken", failure: exhaustion, exhausted: true };
    const failure = explain(toStatementFailure(error, index));
    if (!this.#database.inTransaction) return { kind: "broken", failure, exhausted: false };
    if (guarded) {
      this.#rollbackTo.run();
      this.#release.run();
    }
    if (changedSchema) this.schemaUndone();
    return { kind: "failure", failure, guarded };
  }
}
