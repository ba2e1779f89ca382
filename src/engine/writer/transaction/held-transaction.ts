/**
 * An interactive transaction that holds the database's lock. It stays open on the leader between
 * the client's steps.
 */

import { isDeepStrictEqual } from "node:util";
import { deserialize, serialize } from "node:v8";
import { SEED_BYTES, STEP_BYTES } from "../../../model/limits.ts";
import { MOVABLE_BYTES_MAX, type StepAction } from "../../../model/write-action.ts";
import { invariant, unreachable } from "../../../std/invariant.ts";
import type { LoggedStep, Replay, WriteContext } from "../../../wire/generated/messages.ts";
import { decodeReplay, isReplay } from "../../../wire/transaction-codec.ts";
import { EngineFault, toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { EMPTY, type OpenTransaction, type TransactionParts } from "./open-transaction.ts";
import { DONE, type RunOutcome, type StepOutcome, type StepRecorder } from "./step-recorder.ts";

/**
 * Where there are writes that SQLite has not committed. In this database, their COMMIT reruns the
 * open transaction.
 */
export type UncommittedWrites = "none" | "elsewhere" | "here";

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

type Step = Pick<LoggedStep, "kind" | "batch" | "timeMs">;

/** The state of a transaction between two steps, apart from its effects. */
export interface TransactionMark {
  readonly context: WriteContext;
  readonly steps: readonly Step[];
  /** How many of the steps had been executed. */
  readonly count: number;
  readonly digest: number;
  readonly earlierTimes: readonly number[];
  readonly timesLeft: number;
  readonly replayedMs: number;
  readonly keepsTimes: boolean;
}

export function encodeHistory(mark: TransactionMark): Uint8Array {
  const context = { ...mark.context, action: undefined };
  return serialize({ ...mark, context, steps: mark.steps.slice(0, mark.count) });
}

export function decodeHistory(history: Uint8Array): TransactionMark {
  return deserialize(history);
}

/**
 * Once its steps and results exceed this size, a transaction waits for earlier writes to commit,
 * because that commit reruns its steps.
 */
const EARLY_BYTES_MAX = 64 * 1024;
const NEEDS_COMMIT: StepOutcome = { kind: "needsCommit" };

export class HeldTransactionExecutor {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;
  readonly #recorder: StepRecorder;
  /** Null unless an interactive transaction is open. */
  #context: WriteContext | null = null;
  /** The steps executed so far, or null if SQLite has already committed all earlier writes. */
  #early: EarlyStep[] | null = null;
  #earlyBytes = 0;
  /**
   * If the transaction is a replay, the times that its steps used in the earlier attempt, last step
   * first, and how many of them are unused.
   */
  #earlierTimes: readonly number[] = [];
  #timesLeft = 0;
  /** The latest of those times that a step has used again, or 0. */
  #replayedMs = 0;
  /** Whether those times stay as they are, because the transaction began with row locks. */
  #keepsTimes = false;
  /** All steps so far, or null if they are too large for a move to a side writer. */
  #steps: Step[] | null = null;
  #stepsBytes = 0;

  constructor(parts: TransactionParts, transaction: OpenTransaction, recorder: StepRecorder) {
    this.#parts = parts;
    this.#transaction = transaction;
    this.#recorder = recorder;
  }

  /** Whether an interactive transaction is open. */
  get isOpen(): boolean {
    return this.#context !== null;
  }

  /** The size of its recorded steps. */
  get bytes(): number {
    return this.#transaction.bytes;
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
    if (uncommitted !== "none" && batch.length > 0 && !this.#parts.requests.mayRunEarly(batch))
      return NEEDS_COMMIT;
    this.#start(context, isEarly);
    if (batch.length === 0) return DONE;
    const outcome = this.#runNext(batch, context.timeMs);
    if (outcome.kind !== "failure") return outcome;
    this.#transaction.rollback();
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
    this.#reuseTimes(replay.stepTimesMs);
    return DONE;
  }

  /** Opens an interactive transaction for one that has locked rows. See `Replay` for `timesMs`. */
  beginEscalated(context: WriteContext, timesMs: readonly number[]): void {
    this.#start(context, false);
    this.#reuseTimes(timesMs);
    this.#keepsTimes = true;
  }

  #reuseTimes(timesMs: readonly number[]): void {
    this.#earlierTimes = timesMs.toReversed();
    this.#timesLeft = timesMs.length;
  }

  /** Returns what `takeOver` needs, or null if no transaction is open or it is too large. */
  mark(): TransactionMark | null {
    const [context, steps] = [this.#context, this.#steps];
    if (context === null || steps === null) return null;
    return {
      context,
      steps,
      count: steps.length,
      digest: this.#transaction.current().digest,
      earlierTimes: this.#earlierTimes,
      timesLeft: this.#timesLeft,
      replayedMs: this.#replayedMs,
      keepsTimes: this.#keepsTimes,
    };
  }

  /**
   * Continues a transaction that another connection has begun, by repeating its steps.
   * @returns false if they have other effects now
   */
  takeOver(mark: TransactionMark): boolean {
    this.#start(mark.context, false);
    this.#steps = null;
    for (const step of mark.steps) if (this.runStep(step).kind === "broken") return false;
    this.#earlierTimes = mark.earlierTimes;
    this.#timesLeft = mark.timesLeft;
    this.#replayedMs = mark.replayedMs;
    this.#keepsTimes = mark.keepsTimes;
    return this.#transaction.current().digest === mark.digest;
  }

  /** Executes a step, whose batch must stay unchanged, in any transaction of the connection. */
  runStep(step: Step): RunOutcome {
    const { kind, batch, timeMs } = step;
    if (this.#context !== null && this.#steps !== null) {
      this.#stepsBytes += STEP_BYTES + batch.length;
      if (this.#stepsBytes > MOVABLE_BYTES_MAX) this.#steps = null;
      else this.#steps.push({ kind, batch, timeMs });
    }
    return kind === "run" ? this.#recorder.run(batch, timeMs) : this.#recorder.nest(kind);
  }

  #end(): void {
    this.#context = null;
    this.#steps = null;
  }

  #start(context: WriteContext, isEarly: boolean): void {
    this.#steps = [];
    this.#stepsBytes = 0;
    this.#timesLeft = 0;
    this.#replayedMs = 0;
    this.#keepsTimes = false;
    this.#parts.functions.beginRequest(context.timeMs, context.seed);
    this.#parts.flush();
    this.#transaction.begin("held");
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
    this.#end();
    this.#transaction.rollback();
    return { context, steps };
  }

  /** Reruns the steps of an interrupted transaction, which must produce the same results. */
  resume({ context, steps }: InterruptedTransaction): void {
    this.#start(context, false);
    for (const { batch, timeMs, outcome } of steps) {
      const isSame = isDeepStrictEqual(this.runStep({ kind: "run", batch, timeMs }), outcome);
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
        this.#end();
        return this.#recorder.commit(context);
      }
      case "rollback":
        return this.discard();
      case "savepoint":
      case "release":
      case "rollbackTo":
        if (this.#early !== null) return NEEDS_COMMIT;
        return this.runStep({ kind: step.kind, batch: EMPTY, timeMs: 0 });
      default:
        return unreachable(step);
    }
  }

  /** Rolls back the open transaction. */
  discard(): StepOutcome {
    this.#end();
    this.#transaction.rollback();
    return DONE;
  }

  /**
   * Returns the time for a step that is being replayed, or null for a new step. It stays within the
   * log time.
   */
  #takeEarlierTime({ timeMs: beganMs }: WriteContext): number | null {
    if (this.#timesLeft === 0) return null;
    const earlierMs = this.#earlierTimes[--this.#timesLeft] ?? 0;
    if (earlierMs === 0 || this.#keepsTimes) return Math.min(earlierMs || beganMs, beganMs);
    // The step may see the timestamps of other writes, so its time must not precede them.
    const { latestNowMs } = this.#parts.functions;
    this.#replayedMs = Math.min(beganMs, Math.max(earlierMs, latestNowMs, this.#replayedMs));
    return this.#replayedMs;
  }

  #mayRunEarly(batch: Uint8Array): boolean {
    return this.#earlyBytes < EARLY_BYTES_MAX && this.#parts.requests.mayRunEarly(batch);
  }

  #runNext(frame: Uint8Array, timeMs: number): RunOutcome {
    // Copy the batch, because the frame's memory will be reused.
    const batch = Buffer.from(frame);
    const outcome = this.runStep({ kind: "run", batch, timeMs });
    if (this.#early !== null) {
      this.#early.push({ batch, timeMs, outcome });
      const resultBytes = outcome.kind === "answer" ? outcome.result.length : 0;
      this.#earlyBytes += STEP_BYTES + batch.length + resultBytes;
    }
    return this.#recorder.withContext(outcome, timeMs);
  }
}
