/**
 * Lists the intentional differences from plain SQLite, each with the sentence in docs/SQL.md that
 * documents it.
 */

import type { Coverage, Step } from "../determinism/plan.ts";
import { type Answer, differenceOf } from "./answer.ts";

export interface Explanation {
  readonly name: string;
  /** A quotation from docs/SQL.md. */
  readonly documented: string;
  readonly applies: (step: Step, expected: Answer, found: Answer) => boolean;
}

export const EXPLANATIONS: readonly Explanation[] = [
  {
    name: "SQLITE_FULL ends the request that it is in",
    documented: "an exhausted `AUTOINCREMENT` sequence",
    applies: (_step, _expected, found) => found.kind === "failed" && found.code === "SQLITE_FULL",
  },
];

export interface StepComparison {
  /** This is null if there are no differences, or only intentional ones. */
  readonly difference: string | null;
  /**
   * Whether one side has rolled back work that the other has kept, so that nothing more can be
   * compared.
   */
  readonly isOver: boolean;
}

/** Compares the results of one step. A request has one result, and a transaction has several. */
export function compareAnswers(
  step: Step,
  expected: readonly Answer[],
  found: readonly Answer[],
  coverage: Coverage,
): StepComparison {
  let isOver = false;
  for (const [at, answer] of expected.entries()) {
    const other = found[at];
    if (other === undefined) return { difference: `no answer to part ${at}`, isOver };
    const isPart = step.kind === "transaction" && at <= step.parts.length;
    const difference = differenceOf(answer, other, isPart);
    if (difference === null) continue;
    const explanation = EXPLANATIONS.find(({ applies }) => applies(step, answer, other));
    if (explanation === undefined) return { difference, isOver };
    coverage.add(`explained: ${explanation.name}`);
    const isUndoneOnce = isPart && hasRolledBack(answer) !== hasRolledBack(other);
    isOver ||= isUndoneOnce || answer.kind !== other.kind;
  }
  return { difference: null, isOver };
}

function hasRolledBack(answer: Answer): boolean {
  return answer.kind === "failed" && answer.lost;
}
