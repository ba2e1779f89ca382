/**
 * Executes multi-step transactions inside the open SQLite transaction.
 *
 * The leader executes each step of an interactive transaction as the client sends it, and records
 * the step for the log. Followers apply the recorded steps. Procedures and batches that continue on
 * error work the same way, without round trips. A failed step is rolled back. Followers do not
 * execute it, because no check can show that it was deterministic.
 */

import { isDeepStrictEqual } from "node:util";
import { crc32 } from "node:zlib";
import type { Database, Statement } from "better-sqlite3";
import { BalsaError, type Failure, failure, toFailure } from "../../../model/errors.ts";
import { type Limits, limitExceeded, SEED_BYTES, STEP_BYTES } from "../../../model/limits.ts";
import type { StepAction } from "../../../model/write-action.ts";
import type { ExecuteOutcome } from "../../../ports/engine.ts";
import { checksumOfAscii } from "../../../std/crc.ts";
import { invariant, unreachable } from "../../../std/invariant.ts";
import type {
  FailedStatement,
  LoggedStep,
  Replay,
  TransactionAction,
  WriteContext,
} from "../../../wire/generated/messages.ts";
import type { ProcedureCall } from "../../../wire/procedure-codec.ts";
import { BatchResultWriter, bulkChangesOf } from "../../../wire/result-codec.ts";
import {
  type BoundBatch,
  decodeBatch,
  encodeScript,
  withTexts,
} from "../../../wire/statement-codec.ts";
import { decodeReplay, isReplay, withContext } from "../../../wire/transaction-codec.ts";
import { EngineFault, toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { UNBOUNDED } from "../../shared/statement/request-limits.ts";
import type { DeterministicFunctions } from "../determinism/deterministic-functions.ts";
import {
  type ProcedureFunction,
  ProcedureRun,
  type ProcedureSteps,
} from "../procedure/procedure-run.ts";
import { loggedBatch } from "../request/logged-batch.ts";
import {
  type Broken,
  type Done,
  describe,
  type Failed,
  type LocalRows,
  type RequestBounds,
  type RequestOutcome,
  readsLocalRows,
  type TransactionProgress,
} from "../request/request-outcome.ts";
import type { RequestStep } from "../request/request-steps.ts";
import { dropsOf, NO_TEMPORARIES, type Temporaries, withoutTemporary } from "../request/script.ts";
import {
  causeOf,
  refuseContinuing,
  refuseExhausted,
  restoreValues,
  valuesAfter,
} from "./failed-steps.ts";
import { NeedsSavepoint, type RequestExecutor } from "./request-executor.ts";
import { StepLog } from "./step-log.ts";

export type StepOutcome =
  | Exclude<ExecuteOutcome, { kind: "proposal" | "needsOwnTransaction" }>
  | Committed;

/**
 * Where there are writes that SQLite has not committed. In this database, their COMMIT reruns the
 * open transaction.
 */
export type UncommittedWrites = "none" | "elsewhere" | "here";

export type RunOutcome = Extract<ExecuteOutcome, { kind: "answer" | "failure" | "broken" }>;

/** The transaction performed a write and must be logged. */
interface Committed {
  readonly kind: "committed";
  readonly context: WriteContext;
  readonly digest: number;
  readonly transaction: TransactionAction;
  /** See `StepLog.parts`. */
  readonly parts: readonly Uint8Array[];
}

/** A step that was executed on top of writes that SQLite has not committed. */
interface EarlyStep {
  readonly batch: Uint8Array;
  readonly timeMs: number;
  readonly outcome: RunOutcome;
}

/** A transaction that was interrupted so that earlier writes could be committed. */
export interface InterruptedTransaction {
  readonly context: WriteContext;
  readonly steps: readonly EarlyStep[];
}

/** The digest of an applied transaction, or a description of how it diverged from the leader. */
export type ApplyOutcome = { readonly digest: number } | { readonly difference: string };

export interface TransactionExecutorParts {
  readonly requests: RequestExecutor;
  readonly functions: DeterministicFunctions;
  /** The limits that apply to interactive transactions. */
  readonly limits: Limits;
  /**
   * Writes pending session changes to SQLite's transaction. Call this outside savepoints, whose
   * rollback would undo them.
   */
  readonly flush: () => void;
}

interface Open extends TransactionProgress {
  wrote: boolean;
  localRows: LocalRows | null;
  digest: number;
  /** It stays empty on a follower. */
  readonly log: StepLog;
  readonly isLogged: boolean;
  /**
   * Whether the schema has changed, with one flag for the transaction and one for each open nested
   * transaction.
   */
  readonly levels: boolean[];
  /**
   * Only the leader knows which tables are temporary. It logs them as ordinary tables, followed by
   * a step that drops them.
   */
  temporaries: Temporaries;
  /** Those at the start of each open nested transaction. */
  readonly outerTemporaries: Temporaries[];
}

const NESTED_MAX = 100;
/** The length at which a failed statement's message is cut if its batch continues. */
const LOGGED_MESSAGE_MAX = 4096;
/**
 * Once its steps and results exceed this size, a transaction waits for earlier writes to commit,
 * because that commit reruns its steps.
 */
const EARLY_BYTES_MAX = 64 * 1024;
const EMPTY = Buffer.alloc(0);
const DONE: RunOutcome = { kind: "answer", result: EMPTY, index: 0 };
const NEEDS_COMMIT: StepOutcome = { kind: "needsCommit" };

const NESTED = {
  savepoint: { digest: 1, sql: "SAVEPOINT balsa_nested" },
  release: { digest: 2, sql: "RELEASE balsa_nested" },
  rollbackTo: { digest: 3, sql: "ROLLBACK TO balsa_nested; RELEASE balsa_nested" },
} as const;

export class TransactionExecutor {
  readonly #database: Database;
  readonly #parts: TransactionExecutorParts;
  readonly #requests: RequestExecutor;
  readonly #results = new BatchResultWriter();
  readonly #savepoint: Statement;
  readonly #release: Statement;
  readonly #rollbackTo: Statement;
  /** Context of the interactive transaction. */
  #context: WriteContext | null = null;
  #open: Open | null = null;
  /** The steps executed so far, or null if SQLite has already committed all earlier writes. */
  #early: EarlyStep[] | null = null;
  #earlyBytes = 0;
  /**
   * If the transaction is a replay, the times that its remaining steps used in the earlier attempt,
   * last step first.
   */
  #earlierTimes: number[] = [];
  /** The latest of those times that a step has used again, or 0. */
  #replayedMs = 0;
  /** Whether those times stay as they are, because the transaction began with row locks. */
  #keepsTimes = false;
  /** Whether steps may use the fast path. */
  #isFast = false;

  constructor(database: Database, parts: TransactionExecutorParts) {
    this.#database = database;
    this.#parts = parts;
    this.#requests = parts.requests;
    this.#savepoint = database.prepare("SAVEPOINT balsa_transaction");
    this.#release = database.prepare("RELEASE balsa_transaction");
    this.#rollbackTo = database.prepare("ROLLBACK TO balsa_transaction");
  }

  /** Whether an interactive transaction is open. */
  get isOpen(): boolean {
    return this.#context !== null;
  }

  /** The size of the open transaction's recorded steps. */
  get bytes(): number {
    return this.#open?.log.bytes ?? 0;
  }

  /**
   * Begins an interactive transaction on the leader. `batch` is its first step, an encoded
   * balsa.v1.Batch, and may be empty. If that step fails, it is rolled back and the result is
   * empty, as if it had not been sent.
   *
   * Readers are waiting for SQLite to commit the earlier writes, so only short steps run before
   * that.
   */
  begin(context: WriteContext, batch: Uint8Array, uncommitted: UncommittedWrites): StepOutcome {
    const isEarly = uncommitted === "here";
    if (!isEarly && isReplay(batch)) return this.#beginReplay(context, batch);
    if (uncommitted !== "none" && batch.length > 0 && !this.#requests.mayRunEarly(batch))
      return NEEDS_COMMIT;
    this.#start(context, isEarly);
    if (batch.length === 0) return DONE;
    const outcome = this.#runNext(batch, context.timeMs);
    if (outcome.kind !== "failure") return outcome;
    this.#rollback();
    this.#start(context, isEarly);
    return DONE;
  }

  /**
   * Begins a further attempt of a lost transaction. Its steps get the random values and times of
   * the earlier attempt.
   */
  #beginReplay(context: WriteContext, batch: Uint8Array): StepOutcome {
    let replay: Replay;
    try {
      replay = decodeReplay(batch);
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    const seed = replay.seed.length === SEED_BYTES ? Buffer.from(replay.seed) : context.seed;
    this.#start({ ...context, seed }, false);
    this.#earlierTimes = replay.stepTimesMs.toReversed();
    return DONE;
  }

  #start(context: WriteContext, isEarly: boolean): void {
    this.#earlierTimes = [];
    this.#replayedMs = 0;
    this.#keepsTimes = false;
    this.#parts.functions.beginRequest(context.timeMs, context.seed);
    this.#parts.flush();
    this.#begin();
    this.#context = context;
    this.#early = isEarly ? [] : null;
    this.#earlyBytes = 0;
  }

  /**
   * Rolls back the interactive transaction so that earlier writes can be committed. Returns null if
   * none is open.
   */
  interrupt(): InterruptedTransaction | null {
    const [context, steps] = [this.#context, this.#early];
    if (context === null) return null;
    invariant(steps !== null, "SQLite commits before a transaction, or between two");
    this.#context = null;
    this.#rollback();
    return { context, steps };
  }

  /** Reruns the steps of an interrupted transaction, which must produce the same results. */
  resume({ context, steps }: InterruptedTransaction): void {
    this.#start(context, false);
    for (const { batch, timeMs, outcome } of steps) {
      const isSame = isDeepStrictEqual(this.#run(batch, timeMs), outcome);
      if (!isSame)
        throw new EngineFault("a transaction step returned a different result after a commit");
    }
  }

  /** Executes a step of the interactive transaction on the leader. */
  continue(step: StepAction, timeMs: number, uncommitted: UncommittedWrites): StepOutcome {
    const context = this.#context;
    invariant(context !== null, `${step.kind}: a transaction is open`);
    switch (step.kind) {
      case "run":
        // An empty step waits until other connections can see the writes before the transaction.
        if (step.batch.length === 0) return uncommitted === "none" ? DONE : NEEDS_COMMIT;
        if (uncommitted !== "none" && !this.#mayRunEarly(step.batch)) return NEEDS_COMMIT;
        return this.#runNext(step.batch, this.#takeEarlierTime(context) ?? timeMs);
      case "commit": {
        const { functions } = this.#parts;
        functions.latestNowMs = Math.max(functions.latestNowMs, this.#replayedMs);
        return this.#commit(context);
      }
      case "rollback":
        return this.discard();
      case "savepoint":
      case "release":
      case "rollbackTo":
        return this.#early === null ? this.#control(step.kind) : NEEDS_COMMIT;
      default:
        return unreachable(step);
    }
  }

  /**
   * Returns the time for a step that is being replayed, or null for a new step. It stays within the
   * log time.
   */
  #takeEarlierTime({ timeMs: beganMs }: WriteContext): number | null {
    const earlierMs = this.#earlierTimes.pop();
    if (earlierMs === undefined) return null;
    if (earlierMs === 0 || this.#keepsTimes) return Math.min(earlierMs || beganMs, beganMs);
    // The step may see the timestamps of other writes, so its time must not precede them.
    const { latestNowMs } = this.#parts.functions;
    this.#replayedMs = Math.min(beganMs, Math.max(earlierMs, latestNowMs, this.#replayedMs));
    return this.#replayedMs;
  }

  #mayRunEarly(batch: Uint8Array): boolean {
    return this.#earlyBytes < EARLY_BYTES_MAX && this.#requests.mayRunEarly(batch);
  }

  #runNext(frame: Uint8Array, timeMs: number): RunOutcome {
    // Copy the batch, because the frame's memory will be reused.
    const batch = Buffer.from(frame);
    const outcome = this.#run(batch, timeMs);
    if (this.#early !== null) {
      this.#early.push({ batch, timeMs, outcome });
      const resultBytes = outcome.kind === "answer" ? outcome.result.length : 0;
      this.#earlyBytes += STEP_BYTES + batch.length + resultBytes;
    }
    return this.withContext(outcome, timeMs);
  }

  /** Adds the time and seed that a step has just used to its result, for a replay. */
  withContext(outcome: RunOutcome, timeMs: number): RunOutcome {
    const { hasReadNow, usedSeed: seed } = this.#parts.functions;
    if (outcome.kind !== "answer" || (!hasReadNow && seed.length === 0)) return outcome;
    const context = { timeMs: hasReadNow ? timeMs : 0, seed };
    return { ...outcome, result: withContext(outcome.result, context) };
  }

  /**
   * Executes an encoded balsa.v1.Batch atomically and records it. See `LoggedStep` for `timeMs`.
   */
  #run(given: Uint8Array, timeMs = 0): RunOutcome {
    let batch = given;
    const { limits, functions } = this.#parts;
    if (timeMs > 0) functions.beginStep(timeMs);
    const open = this.#current();
    const { statement } = open;
    const tooLarge = open.log.refusal(batch.length + STEP_BYTES);
    if (tooLarge !== null) return { kind: "failure", failure: tooLarge };
    let outcome = this.#runFast(batch, limits);
    if (outcome === null) {
      let bound: BoundBatch;
      let permanent: ReturnType<typeof withoutTemporary>;
      try {
        bound = decodeBatch(batch, limits);
        refuseContinuing(bound);
        permanent = withoutTemporary(bound.statements, open.temporaries);
      } catch (error) {
        return { kind: "failure", failure: toStatementFailure(error, 0) };
      }
      if (permanent !== null) {
        batch = withTexts(batch, permanent.texts);
        bound = decodeBatch(batch);
      }
      const bounds = { limits, resultBytesMax: limits.resultBytes };
      outcome = this.#step(bound, batch.length, bounds);
      if (permanent !== null && outcome.kind === "done") open.temporaries = permanent.after;
    }
    if (outcome.kind === "broken") return { kind: "broken", failure: outcome.failure };
    if (outcome.kind === "done") {
      if (outcome.wrote) batch = loggedBatch(batch, outcome.executed);
      this.#note(open, { kind: "run", batch, statement, failed: "", timeMs }, outcome);
      return { kind: "answer", result: outcome.result, index: 0 };
    }
    // Followers open a savepoint in place of a failed step.
    if (!outcome.guarded) this.#requests.touchSavepoint();
    const [failed, values] = [outcome.failure.code, valuesAfter(outcome, open)];
    this.#keep(open, { kind: "run", batch: EMPTY, statement, failed, timeMs, values }, 0);
    return { kind: "failure", failure: outcome.failure };
  }

  /** Commits the transaction. See `TransactionAction` for the other parameters. */
  #commit(context: WriteContext, result: Uint8Array = EMPTY, procedure?: string): StepOutcome {
    const { log, temporaries } = this.#current();
    this.#context = null;
    for (const drop of dropsOf(temporaries)) {
      const dropped = this.#run(encodeScript(drop, UNBOUNDED));
      if (dropped.kind !== "answer") return { kind: "broken", failure: dropped.failure };
    }
    const ending = this.#finish(result.length);
    if (ending.kind !== "done") return { kind: ending.kind, failure: ending.failure };
    if (!ending.wrote) return { kind: "answer", result, index: 0 };
    const { steps, parts } = log;
    const transaction = { steps, nowMs: 0, result, procedure, parts: parts.length || undefined };
    return { kind: "committed", context, digest: ending.digest, transaction, parts };
  }

  /**
   * Opens a transaction that locks rows, for one request. `run` may be called twice. Unless a step
   * is `broken`, it must end with `commitRepeated` or `discard`.
   */
  repeat(context: Pick<WriteContext, "timeMs" | "seed">, run: () => StepOutcome): StepOutcome {
    return this.#runWhole(() => {
      this.#parts.functions.beginRequest(context.timeMs, context.seed);
      this.#begin("rows");
      return run();
    });
  }

  /** Opens an interactive transaction for one that has locked rows. See `Replay` for `timesMs`. */
  hold(context: WriteContext, timesMs: readonly number[]): void {
    this.#start(context, false);
    this.#earlierTimes = timesMs.toReversed();
    this.#keepsTimes = true;
  }

  /** Executes a step after `repeat` or `hold`. */
  runStep({ kind, batch, timeMs }: Pick<LoggedStep, "kind" | "batch" | "timeMs">): RunOutcome {
    return kind === "run" ? this.#run(batch, timeMs) : this.#control(kind);
  }

  get hasChangedSchema(): boolean {
    return this.#current().levels.includes(true);
  }

  commitRepeated(context: WriteContext): StepOutcome {
    const outcome = this.#commit(context);
    // Any of its steps may have stored a time.
    if (outcome.kind === "committed") this.#parts.functions.latestNowMs = context.timeMs;
    return outcome;
  }

  /** Rolls back the open transaction. */
  discard(): StepOutcome {
    this.#context = null;
    this.#rollback();
    return DONE;
  }

  /**
   * Runs a procedure on the leader. Its statements are recorded like the steps of an interactive
   * transaction. `admit` returns the batch to execute in place of each, and may throw.
   */
  call(
    context: WriteContext,
    call: ProcedureCall,
    procedure: ProcedureFunction,
    admit?: (batch: Uint8Array) => Uint8Array,
  ): StepOutcome {
    const { limits, functions } = this.#parts;
    const own = this.#procedureSteps;
    const steps: ProcedureSteps =
      admit === undefined ? own : { ...own, run: (batch, isOne) => own.run(admit(batch), isOne) };
    return this.#runWhole(() => {
      functions.beginRequest(context.timeMs, context.seed);
      this.#begin("procedure");
      const open = this.#current();
      const outcome = new ProcedureRun(call, steps, limits).run(procedure);
      if (outcome.kind === "broken") return outcome;
      // If the result of a resent call were not stored, a delayed earlier attempt could still
      // write.
      open.wrote ||= call.isResent && context.session !== 0;
      if (outcome.kind === "failure") {
        this.#rollback();
        return outcome;
      }
      const tooLarge = open.log.refusal(outcome.result.length);
      if (tooLarge === null) return this.#commit(context, outcome.result, call.name);
      this.#rollback();
      return { kind: "failure", failure: tooLarge };
    });
  }

  readonly #procedureSteps: ProcedureSteps = {
    run: (batch, isOneRowEnough) => {
      this.#current().isOneRowEnough = isOneRowEnough;
      return this.#run(batch);
    },
    nest: (kind) => this.#control(kind),
  };

  #control(kind: keyof typeof NESTED): RunOutcome {
    const failure = this.#nest(kind);
    return failure === null ? DONE : { kind: "failure", failure };
  }

  /** Executes the leader's recorded steps on a follower. `all` includes those of the parts. */
  apply(context: WriteContext, action: TransactionAction, all: Iterable<LoggedStep>): ApplyOutcome {
    const { nowMs, steps, parts } = action;
    const bounds = { limits: UNBOUNDED, resultBytesMax: Number.POSITIVE_INFINITY };
    return this.#runWhole(() => {
      this.#parts.functions.beginRequest(nowMs > 0 ? nowMs : context.timeMs, context.seed);
      if (parts !== undefined || steps.some(({ kind }) => kind === "rollbackTo"))
        this.#parts.flush();
      this.#begin("applied");
      let at = 0;
      for (const step of all) {
        const difference = this.#applyStep(step, bounds);
        if (difference !== null) return { difference: `step ${at}: ${difference}` };
        at += 1;
      }
      const ending = this.#finish();
      return ending.kind === "done" ? ending : { difference: describe(ending.failure) };
    });
  }

  /**
   * Applies one step. Returns a description of how it diverged from the leader, or null if it
   * matched.
   */
  #applyStep(step: LoggedStep, bounds: RequestBounds): string | null {
    const open = this.#current();
    if (step.kind !== "run") {
      const failure = this.#nest(step.kind);
      return failure === null ? null : describe(failure);
    }
    open.statement = step.statement;
    if (step.timeMs > 0) this.#parts.functions.beginStep(step.timeMs);
    if (step.batch.length === 0) {
      this.#requests.touchSavepoint();
      restoreValues(open, step.values);
      this.#keep(open, step, 0);
      return null;
    }
    const outcome =
      this.#runFast(step.batch, bounds.limits) ??
      this.#step(decodeBatch(step.batch), step.batch.length, bounds);
    refuseExhausted(outcome);
    if (outcome.kind !== "done") return describe(outcome.failure);
    this.#note(open, step, outcome);
    return null;
  }

  /**
   * Executes a batch that continues on error. On a follower, `expected` lists the statements that
   * failed on the leader. On the leader, it is null.
   */
  runBatch(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    expected: readonly FailedStatement[] | null,
  ): RequestOutcome {
    this.#begin("batch");
    const open = this.#current();
    const { resultBytesMax } = bounds;
    const failed: FailedStatement[] = [];
    const parts: Uint8Array[] = [];
    const steps: (RequestStep | null)[] = [];
    let bytes = 0;
    for (const [index, statement] of batch.statements.entries()) {
      const known = expected?.find((each) => each.index === index) ?? null;
      open.statement = index;
      const outcome = this.#runOne(
        { ...batch, statements: [statement] },
        batchBytes,
        bounds,
        known,
      );
      if (outcome.kind === "broken") {
        if (expected !== null) refuseExhausted(outcome);
        const failure = causeOf({ ...outcome.failure, statementIndex: index }, failed);
        return { kind: "broken", failure, exhausted: false };
      }
      steps.push((outcome.kind === "done" && outcome.executed?.steps[0]) || null);
      if (outcome.kind === "done") {
        open.wrote ||= outcome.wrote;
        open.localRows ??= outcome.localRows;
        parts.push(outcome.result);
      } else {
        const { code } = outcome.failure;
        const message = known?.message ?? outcome.failure.message.slice(0, LOGGED_MESSAGE_MAX);
        const values = valuesAfter(outcome, open);
        failed.push({ index, code, message, savepoint: outcome.guarded, values });
        parts.push(this.#failedResult(code as Failure["code"], message));
      }
      bytes += parts.at(-1)?.length ?? 0;
      if (bytes > resultBytesMax) {
        const error = limitExceeded("resultBytes", resultBytesMax, "the result", "split the batch");
        return this.#abandon(error);
      }
    }
    if (open.wrote && open.localRows !== null) return this.#abandon(readsLocalRows(open.localRows));
    const ending = this.#finish(bytes);
    if (ending.kind !== "done") return { ...ending, failure: causeOf(ending.failure, failed) };
    const result = Buffer.concat(parts);
    return { ...ending, digest: crc32(result), result, failed, executed: { batch, steps } };
  }

  /** Runs one statement of a batch. Followers skip it if it failed on the leader. */
  #runOne(
    batch: BoundBatch,
    batchBytes: number,
    bounds: RequestBounds,
    known: FailedStatement | null,
  ): RequestOutcome {
    if (known === null) return this.#step({ ...batch, script: false }, batchBytes, bounds);
    if (known.savepoint) this.#requests.touchSavepoint();
    restoreValues(this.#current(), known.values);
    const refused = failure(known.code as Failure["code"], known.message);
    return { kind: "failure", failure: refused, guarded: known.savepoint };
  }

  /** Tries the fast path. Returns null without doing anything if the step does not qualify. */
  #runFast(batch: Uint8Array, limits: Limits): RequestOutcome | null {
    if (!this.#isFast) return null;
    const open = this.#current();
    const outcome = this.#requests.runFast(batch, limits, limits.resultBytes, open);
    if (outcome?.kind === "broken") this.#open = null;
    return outcome;
  }

  /**
   * Runs a whole transaction on the fast path, and retries it without the fast path if a step needs
   * a savepoint.
   */
  #runWhole<T>(run: () => T): T {
    this.#isFast = true;
    try {
      return run();
    } catch (error) {
      if (!(error instanceof NeedsSavepoint)) throw error;
      this.#rollback();
      this.#isFast = false;
      return run();
    } finally {
      this.#isFast = false;
    }
  }

  #begin(kind: "held" | "rows" | "batch" | "procedure" | "applied" = "held"): void {
    invariant(this.#open === null, "one transaction at a time");
    this.#savepoint.run();
    this.#requests.keys.begin();
    this.#open = {
      statement: 0,
      rowid: null,
      changes: null,
      changedSchema: false,
      isRepeated: kind === "rows",
      isBatch: kind === "batch",
      isProcedure: kind === "procedure",
      isOneRowEnough: false,
      wrote: false,
      localRows: null,
      digest: 0,
      log: new StepLog(this.#parts.limits, kind === "held"),
      isLogged: kind !== "applied",
      levels: [false],
      temporaries: NO_TEMPORARIES,
      outerTemporaries: [],
      isSchemaWritable: false,
    };
  }

  #step(batch: BoundBatch, bytes: number, bounds: RequestBounds): RequestOutcome {
    const open = this.#current();
    open.changedSchema = false;
    const outcome = this.#requests.run(batch, bytes, bounds, open);
    if (outcome.kind === "broken") this.#open = null;
    else if (open.changedSchema) open.levels[open.levels.length - 1] = true;
    return outcome;
  }

  /** Begins or ends a nested transaction. Returns null on success, or the failure otherwise. */
  #nest(kind: keyof typeof NESTED): Failure | null {
    const open = this.#current();
    const { levels } = open;
    if (kind === "savepoint" && levels.length > NESTED_MAX) {
      const advice = "use fewer levels of nested transactions";
      return toFailure(limitExceeded("nested", NESTED_MAX, "the nesting depth", advice));
    }
    if (kind !== "savepoint" && levels.length === 1) {
      return failure("INVALID_ARGUMENT", "no nested transaction is open");
    }
    this.#database.exec(NESTED[kind].sql);
    if (kind === "savepoint") {
      levels.push(false);
      open.outerTemporaries.push(open.temporaries);
    } else {
      const outer = open.outerTemporaries.pop() ?? NO_TEMPORARIES;
      if (kind === "rollbackTo") open.temporaries = outer;
      const changed = levels.pop() === true;
      if (changed && kind === "rollbackTo") this.#requests.schemaUndone();
      else if (changed) levels[levels.length - 1] = true;
    }
    this.#keep(
      open,
      { kind, batch: EMPTY, statement: 0, failed: "", timeMs: 0 },
      NESTED[kind].digest,
    );
    return null;
  }

  /**
   * Ends the transaction, keeping either all or none of its changes in SQLite's open transaction.
   */
  #finish(resultBytes = 0): Done | Failed | Broken {
    const open = this.#current();
    try {
      if (open.levels.length > 1) {
        throw new BalsaError("INVALID_ARGUMENT", "a nested transaction is still open");
      }
      if (open.wrote) this.#requests.checkKeys();
      if (open.wrote) this.#requests.quota.checkResult(resultBytes);
    } catch (error) {
      return this.#abandon(error);
    }
    this.#requests.keys.defer(false);
    this.#release.run();
    this.#open = null;
    const { wrote, localRows, digest } = open;
    return { kind: "done", result: EMPTY, digest, wrote, localRows, guarded: true };
  }

  #rollback(): void {
    const { levels } = this.#current();
    this.#open = null;
    this.#requests.keys.defer(false);
    this.#rollbackTo.run();
    this.#release.run();
    if (levels.includes(true)) this.#requests.schemaUndone();
  }

  /**
   * Rolls back after an error. If the schema changed, the result is `broken`, because the rollback
   * also undoes any session changes that were flushed for ANALYZE.
   */
  #abandon(error: unknown): Failed | Broken {
    const failure = toStatementFailure(error, 0);
    const isBroken = this.#current().levels.includes(true);
    this.#rollback();
    return isBroken
      ? { kind: "broken", failure, exhausted: false }
      : { kind: "failure", failure, guarded: true };
  }

  #failedResult(code: Failure["code"], message: string): Buffer {
    this.#results.start();
    this.#results.failed(failure(code, message));
    return this.#results.finish();
  }

  #current(): Open {
    invariant(this.#open !== null, "a transaction is open");
    return this.#open;
  }

  /** Records a successful step for the log. Reads are omitted unless they ran in a savepoint. */
  #note(open: Open, step: LoggedStep, outcome: Done): void {
    if (outcome.wrote) {
      open.wrote = true;
      const changes = open.isLogged ? bulkChangesOf(outcome.result) : undefined;
      return this.#keep(open, changes === undefined ? step : { ...step, changes }, outcome.digest);
    }
    if (outcome.guarded) this.#keep(open, { ...step, batch: EMPTY }, 0);
  }

  #keep(open: Open, step: LoggedStep, digest: number): void {
    if (open.isLogged) open.log.add(step);
    open.digest = checksumOfAscii(String(digest), open.digest);
  }
}
