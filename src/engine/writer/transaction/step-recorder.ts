/**
 * Executes the steps of the open transaction on the leader, and records them for the log.
 *
 * A failed step is rolled back. Followers do not execute it, because no check can show that it was
 * deterministic.
 */

import { STEP_BYTES } from "../../../model/limits.ts";
import type { ExecuteOutcome } from "../../../ports/engine.ts";
import type { TransactionAction, WriteContext } from "../../../wire/generated/messages.ts";
import {
  type BoundBatch,
  decodeBatch,
  encodeScript,
  withTexts,
} from "../../../wire/statement-codec.ts";
import { withContext } from "../../../wire/transaction-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { UNBOUNDED } from "../../shared/statement/request-limits.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import { loggedBatch } from "../request/logged-batch.ts";
import { dropsOf, withoutTemporary } from "../request/script.ts";
import { LOAD_STATISTICS } from "../request/statistics-demand.ts";
import { refuseContinuing, valuesAfter } from "./failed-steps.ts";
import {
  EMPTY,
  type NestingStep,
  type OpenTransaction,
  type TransactionParts,
} from "./open-transaction.ts";

export type StepOutcome =
  | Exclude<ExecuteOutcome, { kind: "proposal" | "needsOwnTransaction" | "lent" }>
  | Committed;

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

export const DONE: RunOutcome = { kind: "answer", result: EMPTY, index: 0 };

export class StepRecorder {
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;

  constructor(parts: TransactionParts, transaction: OpenTransaction) {
    this.#parts = parts;
    this.#transaction = transaction;
  }

  /**
   * Executes an encoded balsa.v1.Batch atomically and records it. See `LoggedStep` for `timeMs`.
   */
  run(given: Uint8Array, timeMs = 0): RunOutcome {
    let batch = given;
    const { limits, functions } = this.#parts;
    if (timeMs > 0) functions.beginStep(timeMs);
    const open = this.#transaction.current();
    const { statement } = open;
    const tooLarge = open.log.refusal(batch.length + STEP_BYTES);
    if (tooLarge !== null) return { kind: "failure", failure: tooLarge };
    let outcome = this.#transaction.runFast(batch, limits);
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
      outcome = this.#transaction.step(bound, batch.length, bounds);
      if (permanent !== null && outcome.kind === "done") open.temporaries = permanent.after;
    }
    if (outcome.kind === "broken") return { kind: "broken", failure: outcome.failure };
    if (outcome.kind === "done") {
      if (outcome.wrote) batch = loggedBatch(batch, outcome.executed);
      this.#transaction.note(open, { kind: "run", batch, statement, failed: "", timeMs }, outcome);
      if (open.hasDeletedStatistics === true) return this.#loadStatistics(outcome.result);
      return { kind: "answer", result: outcome.result, index: 0 };
    }
    // Followers open a savepoint in place of a failed step.
    if (!outcome.guarded) this.#parts.requests.touchSavepoint();
    const [failed, values] = [outcome.failure.code, valuesAfter(outcome, open)];
    this.#transaction.keep(
      open,
      { kind: "run", batch: EMPTY, statement, failed, timeMs, values },
      0,
    );
    return { kind: "failure", failure: outcome.failure };
  }

  /**
   * Adds a step that makes all nodes forget the statistics that the previous step has deleted. A
   * running writer would otherwise choose other plans than a restarted one.
   */
  #loadStatistics(previous: Uint8Array): RunOutcome {
    const result = Buffer.from(previous);
    const loaded = statementMeter.ignore(() => this.run(encodeScript(LOAD_STATISTICS)));
    if (loaded.kind !== "answer") return { kind: "broken", failure: loaded.failure };
    return { kind: "answer", result, index: 0 };
  }

  /** Begins or ends a nested transaction. */
  nest(kind: NestingStep): RunOutcome {
    const failure = this.#transaction.nest(kind);
    return failure === null ? DONE : { kind: "failure", failure };
  }

  /** Commits the transaction. See `TransactionAction` for the other parameters. */
  commit(context: WriteContext, result: Uint8Array = EMPTY, procedure?: string): StepOutcome {
    const { log, temporaries } = this.#transaction.current();
    for (const drop of dropsOf(temporaries)) {
      const dropped = statementMeter.ignore(() => this.run(encodeScript(drop, UNBOUNDED)));
      if (dropped.kind !== "answer") return { kind: "broken", failure: dropped.failure };
    }
    const ending = this.#transaction.finish(result.length);
    if (ending.kind !== "done") return { kind: ending.kind, failure: ending.failure };
    if (!ending.wrote) return { kind: "answer", result, index: 0 };
    const { steps, parts } = log;
    const transaction = { steps, nowMs: 0, result, procedure, parts: parts.length || undefined };
    return { kind: "committed", context, digest: ending.digest, transaction, parts };
  }

  /** Adds the time and seed that a step has just used to its result, for a replay. */
  withContext(outcome: RunOutcome, timeMs: number): RunOutcome {
    const { hasReadNow, usedSeed: seed } = this.#parts.functions;
    if (outcome.kind !== "answer" || (!hasReadNow && seed.length === 0)) return outcome;
    const context = { timeMs: hasReadNow ? timeMs : 0, seed };
    return { ...outcome, result: withContext(outcome.result, context) };
  }
}
