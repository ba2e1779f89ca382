/** Conditions of a batch's steps, and batches that are one transaction. */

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

/** Steps that are a whole transaction: BEGIN, statements, COMMIT, and ROLLBACK if anything fails. */
export interface WholeTransaction {
  readonly isReadOnly: boolean;
  readonly statements: readonly StatementRequest[];
}

/**
 * Finds the transaction that begins with this step. It can be executed in one request, because each step runs only if the one
 * before it has succeeded. Null: its steps must be executed one by one.
 */
export function wholeTransaction(
  steps: readonly Step[],
  first: number,
  outcomes: readonly BatchStepOutcome[],
): WholeTransaction | null {
  const begin = controlOf(steps[first]?.statement.sql ?? "");
  if (begin.kind !== "begin") return null;
  const supposed: BatchStepOutcome[] = [...outcomes, "ok"];
  const statements: StatementRequest[] = [];
  for (let at = first + 1; at < steps.length; at += 1) {
    const { statement, condition } = steps[at] as Step;
    if (!needs(condition, at - 1) || !holds(condition, supposed, false)) return null;
    const { kind } = controlOf(statement.sql);
    if (kind === "commit") {
      return isUndone(steps[at + 1], supposed) && statements.length > 0
        ? { isReadOnly: begin.isReadOnly, statements }
        : null;
    }
    if (kind === "begin" || kind === "rollback" || SAVEPOINT.test(statement.sql)) return null;
    statements.push(statement);
    supposed.push("ok");
  }
  return null;
}

const SAVEPOINT = /\b(?:savepoint|release|rollback)\b/i;

/** Whether the step is not executed unless that one has succeeded. */
function needs(condition: Condition | null, step: number): boolean {
  if (condition?.type === "ok") return condition.step === step;
  return condition?.type === "and" && condition.conds.some((one) => needs(one, step));
}

/** Whether this step is the ROLLBACK that runs if the COMMIT before it does not succeed, and only then. */
function isUndone(step: Step | undefined, before: readonly BatchStepOutcome[]): boolean {
  if (step === undefined || controlOf(step.statement.sql).kind !== "rollback") return false;
  const { condition } = step;
  const runsAfter = (commit: BatchStepOutcome) =>
    holds(condition, [...before, commit], commit === "ok");
  return !runsAfter("ok") && runsAfter("error") && runsAfter("skipped");
}
