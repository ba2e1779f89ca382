/**
 * Evaluates the conditions of batch steps, and recognizes batches that form a single transaction.
 */

import { controlOf } from "../model/control-statement.ts";
import type { Condition, StatementRequest, Step } from "./protocol.ts";

/** Outcome of an executed step. */
export type BatchStepOutcome = "ok" | "error" | "skipped";

export function holds(
  condition: Condition | null,
  outcomes: readonly BatchStepOutcome[],
  isAutocommit: boolean,
): boolean {
  if (condition === null) return true;
  switch (condition.type) {
    case "ok":
    case "error":
      return outcomes[condition.step] === condition.type;
    case "not":
      return !holds(condition.cond, outcomes, isAutocommit);
    case "and":
      return condition.conds.every((one) => holds(one, outcomes, isAutocommit));
    case "or":
      return condition.conds.some((one) => holds(one, outcomes, isAutocommit));
    case "is_autocommit":
      return isAutocommit;
  }
}

/** Whether a condition refers to the outcome of an earlier step. */
export function dependsOnStep(condition: Condition | null): boolean {
  if (condition === null) return false;
  if ("cond" in condition) return dependsOnStep(condition.cond);
  return "conds" in condition ? condition.conds.some(dependsOnStep) : "step" in condition;
}

/**
 * A run of steps that forms a complete transaction: BEGIN, statements, COMMIT, and ROLLBACK on
 * failure.
 */
export interface CompleteTransaction {
  readonly isReadOnly: boolean;
  readonly statements: readonly StatementRequest[];
}

/**
 * Recognizes a complete transaction starting at step `first`. It can run as one request, because
 * each step depends on the success of the previous one. Returns null if the steps must run
 * individually.
 */
export function completeTransaction(
  steps: readonly Step[],
  first: number,
  outcomes: readonly BatchStepOutcome[],
): CompleteTransaction | null {
  const begin = controlOf(steps[first]?.statement.sql ?? "");
  if (begin.kind !== "begin") return null;
  const assumed: BatchStepOutcome[] = [...outcomes, "ok"];
  const statements: StatementRequest[] = [];
  for (let at = first + 1; at < steps.length; at += 1) {
    const { statement, condition } = steps[at] as Step;
    if (!needs(condition, at - 1) || !holds(condition, assumed, false)) return null;
    const { kind } = controlOf(statement.sql);
    if (kind === "commit") {
      return isRollbackOnFailure(steps[at + 1], assumed) && statements.length > 0
        ? { isReadOnly: begin.isReadOnly, statements }
        : null;
    }
    if (kind === "begin" || kind === "rollback" || SAVEPOINT.test(statement.sql)) return null;
    statements.push(statement);
    assumed.push("ok");
  }
  return null;
}

const SAVEPOINT = /\b(?:savepoint|release|rollback)\b/i;

/** Returns whether the condition requires the given step to have succeeded. */
function needs(condition: Condition | null, step: number): boolean {
  if (condition?.type === "ok") return condition.step === step;
  return condition?.type === "and" && condition.conds.some((one) => needs(one, step));
}

/**
 * Returns whether the step is a ROLLBACK that runs if and only if the preceding COMMIT did not
 * succeed.
 */
function isRollbackOnFailure(step: Step | undefined, before: readonly BatchStepOutcome[]): boolean {
  if (step === undefined || controlOf(step.statement.sql).kind !== "rollback") return false;
  const { condition } = step;
  const runsAfter = (commit: BatchStepOutcome) =>
    holds(condition, [...before, commit], commit === "ok");
  return !runsAfter("ok") && runsAfter("error") && runsAfter("skipped");
}
