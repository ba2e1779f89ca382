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
import { encodeStepFailure, ROW_STEPS_MAX } from "../../../model/transaction-ends.ts";
import type { InnerStepKind, Replay } from "../../../wire/generated/messages.ts";
import { checksumOf } from "../../../wire/transaction-codec.ts";
import type { RunOutcome } from "../execution/transaction-executor.ts";
import { BATCH_BYTES_MAX, type Reservation } from "./batch-locks.ts";

/** Executing the steps again has a quadratic cost, so their number, size and time are limited. */
const RUN_MS_MAX = 200;
const SAMPLE_MS = RUN_MS_MAX / 4;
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
  /** Whether the steps took too much CPU time when they last ran. */
  isSlow = false;
  readonly #steps: AnsweredStep[] = [];
  readonly #replay: Replay | null;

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

  /** Whether a further step with this batch needs the database's lock. */
  isTooLongWith(batch: Uint8Array): boolean {
    const bytes = this.#steps.reduce((sum, step) => sum + step.batch.length, batch.length);
    return this.#steps.length >= ROW_STEPS_MAX || bytes > BATCH_BYTES_MAX || this.isSlow;
  }

  /** Removes the step of a job that runs again, because it was interrupted just as it ended. */
  forget(job: number): void {
    if (this.#steps.at(-1)?.job === job) this.#steps.pop();
  }

  add(job: number, step: RowStep, outcome: RunOutcome): void {
    const { kind, timeMs, reserved } = step;
    const checksum = checksumOf(resultOf(outcome));
    // Copy the batch, because the frame's memory will be reused.
    this.#steps.push({ kind, batch: Buffer.from(step.batch), timeMs, reserved, job, checksum });
  }

  /**
   * Executes the steps again.
   * @returns null if each has the result that the client has seen
   */
  validate(runner: StepRunner): Exclude<RunOutcome, { kind: "answer" }> | null {
    for (const step of this.#steps) {
      // An upsert or a REPLACE would overwrite the other row, and return the same result.
      if (step.reserved.some(runner.isTaken)) return { kind: "failure", failure: CONFLICT };
      const outcome = runner.run(step);
      if (outcome.kind === "broken") {
        const isConflict = outcome.failure.code.startsWith("SQLITE_CONSTRAINT");
        return isConflict ? { ...outcome, failure: CONFLICT } : outcome;
      }
      const isSame = Buffer.compare(checksumOf(resultOf(outcome)), step.checksum) === 0;
      if (!isSame) return { kind: "failure", failure: CONFLICT };
    }
    return null;
  }
}

/** Reading the CPU time can make a busy host switch to another process, so it is only sampled. */
let sample = { atMs: Number.NEGATIVE_INFINITY, usage: process.cpuUsage() };

/** Starts timing a run of the steps. @returns a function that tells whether it has been slow */
export function timeRun(): () => boolean {
  const atMs = performance.now();
  if (atMs - sample.atMs > SAMPLE_MS) sample = { atMs, usage: process.cpuUsage() };
  return () => {
    if (performance.now() - atMs <= RUN_MS_MAX) return false;
    const { user, system } = process.cpuUsage(sample.usage);
    return user + system > RUN_MS_MAX * 1_000;
  };
}

/** Encodes the outcome of a step, whether or not it has failed. */
export function resultOf(outcome: RunOutcome): Uint8Array {
  return outcome.kind === "answer" ? outcome.result : encodeStepFailure(outcome.failure);
}
