/** Shrinks a failing run by removing steps, and then statements within the remaining steps. */

import { describe, describeStatements, fewest } from "../determinism/run.ts";
import type { DifferentialPlan, DifferentialStep } from "./make-plan.ts";
import { play, type RunReport } from "./run.ts";

const ATTEMPTS = 600;

export interface Shrunk {
  readonly plan: DifferentialPlan;
  readonly report: RunReport;
}

/** `report` is the result of the failed run of `plan`. */
export function shrink(plan: DifferentialPlan, report: RunReport): Shrunk {
  // The content is compared after each request, so the first difference shows the cause.
  const first = play(plan, true);
  let best: Shrunk = { plan, report: first.failure === null ? report : first };
  const fails = (steps: readonly DifferentialStep[]): boolean => {
    const smaller = { ...plan, steps };
    const found = play(smaller, true);
    if (found.kind !== best.report.kind) return false;
    best = { plan: smaller, report: found };
    return true;
  };
  fails(plan.steps.slice(0, best.report.at + 1));
  fewest(best.plan.steps, ATTEMPTS, fails);
  for (let at = 0; at < best.plan.steps.length; at++) {
    const { steps } = best.plan;
    const step = steps[at]!;
    const without = (smaller: DifferentialStep) => fails(steps.with(at, smaller));
    if (step.kind === "request") {
      fewest(
        step.statements,
        ATTEMPTS,
        (statements) => statements.length > 0 && without({ ...step, statements }),
      );
    } else if (step.kind === "transaction") {
      fewest(step.parts, ATTEMPTS, (parts) => without({ ...step, parts }));
    }
  }
  return best;
}

export function script({ plan, report }: Shrunk): string {
  const lines = plan.steps.map((step) =>
    step.kind === "read" ? `-- read: ${describeStatements([step.statement])}` : describe(step),
  );
  return `${lines.join(";\n")}\n--> ${report.kind}: ${report.failure}`;
}
