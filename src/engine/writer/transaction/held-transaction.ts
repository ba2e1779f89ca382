/**
 * An interactive transaction that holds the database's lock. It stays open on the leader between
 * the client's steps.
 */

import { isDeepStrictEqual } from "node:util";
import { SEED_BYTES, STEP_BYTES } from "../../../model/limits.ts";
import type { StepAction } from "../../../model/write-action.ts";
import { invariant, unreachable } from "../../../std/invariant.ts";
import type { Replay, WriteContext } from "../../../wire/generated/messages.ts";
import { decodeReplay, isReplay } from "../../../wire/transaction-codec.ts";
import { EngineFault, toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";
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
   * If the transaction is a replay, the times that its remaining steps used in the earlier attempt,
   * last step first.
   */
  #earlierTimes: number[] = [];
  /** The latest of those times that a step has used again, or 0. */
  #replayedMs = 0;
  /** Whether those times stay as they are, because the transaction began with row locks. */
  #keepsTimes = false;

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
    this.#earlierTimes = replay.stepTimesMs.toReversed();
    return DONE;
  }

  /** Opens an interactive transaction for one that has locked rows. See `Replay` for `timesMs`. */
  beginEscalated(context: WriteContext, timesMs: readonly number[]): void {
    this.#start(context, false);
    this.#earlierTimes = timesMs.toReversed();
    this.#keepsTimes = true;
  }

  #start(context: WriteContext, isEarly: boolean): void {
    this.#earlierTimes = [];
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
    this.#context = null;
    this.#transaction.rollback();
    return { context, steps };
  }

  /** Reruns the steps of an interrupted transaction, which must produce the same results. */
  resume({ context, steps }: InterruptedTransaction): void {
    this.#start(context, false);
    for (const { batch, timeMs, outcome } of steps) {
      const isSame = isDeepStrictEqual(this.#recorder.run(batch, timeMs), outcome);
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
        this.#context = null;
        return this.#recorder.commit(context);
      }
      case "rollback":
        return this.discard();
      case "savepoint":
      case "release":
      case "rollbackTo":
        return this.#early === null ? this.#recorder.nest(step.kind) : NEEDS_COMMIT;
      default:
        return unreachable(step);
    }
  }

  /** Rolls back the open transaction. */
  discard(): StepOutcome {
    this.#context = null;
    this.#transaction.rollback();
    return DONE;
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
    return this.#earlyBytes < EARLY_BYTES_MAX && this.#parts.requests.mayRunEarly(batch);
  }

  #runNext(frame: Uint8Array, timeMs: number): RunOutcome {
    // Copy the batch, because the frame's memory will be reused.
    const batch = Buffer.from(frame);
    const outcome = this.#recorder.run(batch, timeMs);
    if (this.#early !== null) {
      this.#early.push({ batch, timeMs, outcome });
      const resultBytes = outcome.kind === "answer" ? outcome.result.length : 0;
      this.#earlyBytes += STEP_BYTES + batch.length + resultBytes;
    }
    return this.#recorder.withContext(outcome, timeMs);
  }
}
