/**
 * An interactive transaction that locks rows. It is open only during a request, so each request
 * repeats the earlier steps, which `locks/row-transaction.ts` keeps.
 */

import type { LoggedStep, WriteContext } from "../../../wire/generated/messages.ts";
import type { HeldTransactionExecutor } from "./held-transaction.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";
import type { RunOutcome, StepOutcome, StepRecorder } from "./step-recorder.ts";

export class RepeatedTransactionExecutor {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;
  readonly #recorder: StepRecorder;
  readonly #held: HeldTransactionExecutor;

  constructor(
    parts: TransactionParts,
    transaction: OpenTransaction,
    recorder: StepRecorder,
    held: HeldTransactionExecutor,
  ) {
    this.#parts = parts;
    this.#transaction = transaction;
    this.#recorder = recorder;
    this.#held = held;
  }

  /**
   * Opens a transaction that locks rows, for one request. `run` may be called twice. Unless a step
   * is `broken`, it must end with `commitRepeated` or `discard`.
   */
  repeat(context: Pick<WriteContext, "timeMs" | "seed">, run: () => StepOutcome): StepOutcome {
    return this.#transaction.runWhole(() => {
      this.#parts.functions.beginRequest(context.timeMs, context.seed);
      this.#transaction.begin("repeated");
      return run();
    });
  }

  /** Opens it as a held transaction instead. See `Replay` for `timesMs`. */
  hold(context: WriteContext, timesMs: readonly number[]): void {
    this.#held.beginEscalated(context, timesMs);
  }

  /** Executes a step after `repeat` or `hold`. */
  runStep(step: Pick<LoggedStep, "kind" | "batch" | "timeMs">): RunOutcome {
    return this.#held.runStep(step);
  }

  /** See `StepRecorder.withContext`. */
  withContext(outcome: RunOutcome, timeMs: number): RunOutcome {
    return this.#recorder.withContext(outcome, timeMs);
  }

  get hasChangedSchema(): boolean {
    return this.#transaction.current().levels.includes(true);
  }

  commitRepeated(context: WriteContext): StepOutcome {
    const outcome = this.#recorder.commit(context);
    // Any of its steps may have stored a time.
    if (outcome.kind === "committed") this.#parts.functions.latestNowMs = context.timeMs;
    return outcome;
  }

  /** Rolls back the open transaction, which may also be a held one or a procedure call. */
  discard(): StepOutcome {
    return this.#held.discard();
  }
}
