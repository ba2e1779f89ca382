/** A transaction on a follower, which executes the steps that the leader has recorded. */

import type {
  LoggedStep,
  TransactionAction,
  WriteContext,
} from "../../../wire/generated/messages.ts";
import { decodeBatch } from "../../../wire/statement-codec.ts";
import { UNBOUNDED } from "../../shared/statement/request-limits.ts";
import { describe, type RequestBounds } from "../request/request-outcome.ts";
import { refuseExhausted, restoreValues } from "./failed-steps.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";

/** The digest of an applied transaction, or a description of how it diverged from the leader. */
export type ApplyOutcome = { readonly digest: number } | { readonly difference: string };

export class AppliedTransactionExecutor {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;

  constructor(parts: TransactionParts, transaction: OpenTransaction) {
    this.#parts = parts;
    this.#transaction = transaction;
  }

  /** Applies a transaction's entry. `all` includes those of the parts. */
  apply(context: WriteContext, action: TransactionAction, all: Iterable<LoggedStep>): ApplyOutcome {
    const { nowMs, steps, parts } = action;
    const bounds = { limits: UNBOUNDED, resultBytesMax: Number.POSITIVE_INFINITY };
    return this.#transaction.runWhole(() => {
      this.#parts.functions.beginRequest(nowMs > 0 ? nowMs : context.timeMs, context.seed);
      if (parts !== undefined || steps.some(({ kind }) => kind === "rollbackTo"))
        this.#parts.flush();
      this.#transaction.begin("applied");
      let at = 0;
      for (const step of all) {
        const difference = this.#applyStep(step, bounds);
        if (difference !== null) return { difference: `step ${at}: ${difference}` };
        at += 1;
      }
      const ending = this.#transaction.finish();
      return ending.kind === "done" ? ending : { difference: describe(ending.failure) };
    });
  }

  /**
   * Applies one step. Returns a description of how it diverged from the leader, or null if it
   * matched.
   */
  #applyStep(step: LoggedStep, bounds: RequestBounds): string | null {
    const open = this.#transaction.current();
    if (step.kind !== "run") {
      const failure = this.#transaction.nest(step.kind);
      return failure === null ? null : describe(failure);
    }
    open.statement = step.statement;
    if (step.timeMs > 0) this.#parts.functions.beginStep(step.timeMs);
    if (step.batch.length === 0) {
      this.#parts.requests.touchSavepoint();
      restoreValues(open, step.values);
      this.#transaction.keep(open, step, 0);
      return null;
    }
    const outcome =
      this.#transaction.runFast(step.batch, bounds.limits) ??
      this.#transaction.step(decodeBatch(step.batch), step.batch.length, bounds);
    refuseExhausted(outcome);
    if (outcome.kind !== "done") return describe(outcome.failure);
    this.#transaction.note(open, step, outcome);
    return null;
  }
}
