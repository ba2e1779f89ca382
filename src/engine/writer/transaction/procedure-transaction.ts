/**
 * A procedure call on the leader. Its statements are recorded like the steps of an interactive
 * transaction.
 */

import type { WriteContext } from "../../../wire/generated/messages.ts";
import type { ProcedureCall } from "../../../wire/procedure-codec.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import {
  type ProcedureFunction,
  ProcedureRun,
  type ProcedureSteps,
} from "../procedure/procedure-run.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";
import type { StepOutcome, StepRecorder } from "./step-recorder.ts";

export class ProcedureTransactionExecutor {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;
  readonly #recorder: StepRecorder;
  readonly #steps: ProcedureSteps = {
    run: (batch, isOneRowEnough) => {
      this.#transaction.current().isOneRowEnough = isOneRowEnough;
      const outcome = this.#recorder.run(batch);
      statementMeter.resumeProcedure();
      return outcome;
    },
    nest: (kind) => this.#recorder.nest(kind),
  };

  constructor(parts: TransactionParts, transaction: OpenTransaction, recorder: StepRecorder) {
    this.#parts = parts;
    this.#transaction = transaction;
    this.#recorder = recorder;
  }

  /**
   * Runs a procedure and commits its statements.
   * `admit` returns the batch to execute in place of each, and may throw.
   */
  run(
    context: WriteContext,
    call: ProcedureCall,
    procedure: ProcedureFunction,
    admit?: (batch: Uint8Array) => Uint8Array,
  ): StepOutcome {
    const { limits, functions } = this.#parts;
    const own = this.#steps;
    const steps: ProcedureSteps =
      admit === undefined ? own : { ...own, run: (batch, isOne) => own.run(admit(batch), isOne) };
    statementMeter.startProcedure(call.name);
    return this.#transaction.runWhole(() => {
      functions.beginRequest(context.timeMs, context.seed);
      this.#transaction.begin("procedure");
      const open = this.#transaction.current();
      const outcome = new ProcedureRun(call, steps, limits).run(procedure);
      if (outcome.kind === "broken") return outcome;
      // If the result of a resent call were not stored, a delayed earlier attempt could still
      // write.
      open.wrote ||= call.isResent && context.session !== 0;
      if (outcome.kind === "failure") {
        this.#transaction.rollback();
        return outcome;
      }
      const tooLarge = open.log.refusal(outcome.result.length);
      if (tooLarge === null) return this.#recorder.commit(context, outcome.result, call.name);
      this.#transaction.rollback();
      return { kind: "failure", failure: tooLarge };
    });
  }
}
