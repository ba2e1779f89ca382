/**
 * A transaction that locks rows, in the leader's writer (docs/decisions/writes.md#row-locks).
 *
 * It is never open in SQLite between its steps. Each request executes the earlier steps again, and
 * rolls back unless it is the commit. The transaction is isolated because every step must return
 * the result that it returned at first.
 */

import { performance } from "node:perf_hooks";
import { type Failure, failure } from "../../../model/errors.ts";
import { SEED_BYTES } from "../../../model/limits.ts";
import { ROW_STEPS_MAX } from "../../../model/transaction-ends.ts";
import type { InnerStepKind, Replay } from "../../../wire/generated/messages.ts";
import { checksumOf } from "../../../wire/transaction-codec.ts";
import type { RunOutcome } from "../transaction/step-recorder.ts";
import { BATCH_BYTES_MAX, type Reservation } from "./batch-locks.ts";
import type { Deadlock } from "./lock-table.ts";

/** Executing the steps again has a quadratic cost, so their number, size and time are limited. */
const REPEAT_MS_MAX = { base: 10, perStep: 0.3 };
/** Reading the CPU time can make a busy host switch processes, so shorter runs use the clock. */
const CPU_TIMED_MS_MIN = 1;
/** Later steps of a replay get a new time, so that a request cannot occupy much memory. */
const TIMES_MAX = 10_000;

export const CONFLICT: Failure = failure(
  "TRANSACTION_ABORTED",
  "the transaction was rolled back, because another write has changed a result that it has seen; it is safe to retry",
  "not-applied",
  { reason: "conflict" },
);

export interface RowStep {
  readonly kind: InnerStepKind;
  /** It includes the reserved rowids. */
  readonly batch: Uint8Array;
  readonly timeMs: number;
  readonly reserved: readonly Reservation[];
}

interface AnsweredStep extends RowStep {
  /** The id of the job that added the step. */
  readonly job: number;
  readonly checksum: Uint8Array;
}

/** Executes steps in a transaction that has been opened for this purpose. */
export interface StepRunner {
  run(step: RowStep): RunOutcome;
  isTaken(reservation: Reservation): boolean;
}

export class RowTransaction {
  readonly seed: Uint8Array;
  /** The batch of its latest request, which may be blocked. */
  requested: Uint8Array = new Uint8Array(0);
  /** The deadlock that is most likely to change its results, with the two blocked requests. */
  deadlock: (Deadlock & { readonly batches: readonly Uint8Array[] }) | null = null;
  /** The batch of the step that `validate` has executed last, and so of the one that has failed. */
  validated: Uint8Array = new Uint8Array(0);
  readonly #steps: AnsweredStep[] = [];
  readonly #replay: Replay | null;
  /** How long all steps took when they last ran. */
  #runMs = 0;
  /** How long the last repetition took, and all of them together. */
  #lastRepeatMs = 0;
  #repeatedMs = 0;

  constructor(seed: Uint8Array, replay: Replay | null) {
    this.seed = Buffer.from(replay?.seed.length === SEED_BYTES ? replay.seed : seed);
    this.#replay = replay && { ...replay, stepTimesMs: replay.stepTimesMs.slice(0, TIMES_MAX) };
  }

  /** The times that the remaining statements of a replay must keep. */
  get remainingTimesMs(): readonly number[] {
    return this.#replay?.stepTimesMs.slice(this.#runs) ?? [];
  }

  /** The last rowid of the next statement in the earlier attempt, or 0. */
  get earlierRowid(): bigint {
    return BigInt(this.#replay?.stepRowids[this.#runs] ?? 0);
  }

  get #runs(): number {
    return this.#steps.filter(({ kind }) => kind === "run").length;
  }

  get stepCount(): number {
    return this.#steps.length;
  }

  /** Whether it has no result to keep, not even from an earlier attempt. */
  get isNew(): boolean {
    return this.#steps.length === 0 && this.#replay === null;
  }

  /** Whether the steps are too many or too large to add one with this batch. */
  isTooLargeWith(batch: Uint8Array): boolean {
    const bytes = this.#steps.reduce((sum, step) => sum + step.batch.length, batch.length);
    return this.#steps.length >= ROW_STEPS_MAX || bytes > BATCH_BYTES_MAX;
  }

  /** Whether one more repetition would exceed the time for all of them. */
  get isTooSlow(): boolean {
    const { base, perStep } = REPEAT_MS_MAX;
    return this.#repeatedMs + this.#lastRepeatMs > base + perStep * this.#steps.length;
  }

  /** Removes a job's step, because it was undone, or was interrupted just as it ended. */
  forget(job: number): void {
    if (this.#steps.at(-1)?.job === job) this.#steps.pop();
  }

  /** Executes a new step after `validate`, and keeps it. */
  add(job: number, step: RowStep, runner: StepRunner): RunOutcome {
    const { kind, batch, timeMs, reserved } = step;
    const startMs = performance.now();
    const outcome = runner.run(step);
    this.#runMs += performance.now() - startMs;
    const checksum = checksumOfOutcome(outcome);
    this.#steps.push({ kind, batch, timeMs, reserved, job, checksum });
    return outcome;
  }

  /**
   * Executes the steps again.
   * @returns null if each has the result that the client has seen
   */
  validate(runner: StepRunner): Exclude<RunOutcome, { kind: "answer" }> | null {
    const nowMs = this.#runMs < CPU_TIMED_MS_MIN ? () => performance.now() : cpuMs;
    const startMs = nowMs();
    for (const step of this.#steps) {
      this.validated = step.batch;
      // An upsert or a REPLACE would overwrite the other row, and return the same result.
      if (step.reserved.some(runner.isTaken)) return { kind: "failure", failure: CONFLICT };
      const outcome = runner.run(step);
      if (outcome.kind === "broken") {
        const isConflict = outcome.failure.code.startsWith("SQLITE_CONSTRAINT");
        return isConflict ? { ...outcome, failure: CONFLICT } : outcome;
      }
      const isSame = Buffer.compare(checksumOfOutcome(outcome), step.checksum) === 0;
      if (!isSame) return { kind: "failure", failure: CONFLICT };
    }
    const tookMs = nowMs() - startMs;
    // A pause, or compiling a statement, makes only one of two runs slow.
    this.#lastRepeatMs = Math.min(tookMs, this.#runMs);
    this.#repeatedMs += this.#lastRepeatMs;
    this.#runMs = tookMs;
    return null;
  }
}

function cpuMs(): number {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1_000;
}

function checksumOfOutcome(outcome: RunOutcome): Uint8Array {
  const isAnswer = outcome.kind === "answer";
  return checksumOf(isAnswer ? outcome.result : Buffer.from(JSON.stringify(outcome.failure)));
}
