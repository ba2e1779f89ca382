/** Describes a cluster's health, for the reports and errors that an operator reads. */

import type { Problem } from "../../model/problems.ts";
import type { Health } from "./health.ts";

/** Formats each problem with its fix, followed by a summary line. */
export function healthText({ problems, canLose }: Health): string[] {
  const critical = problems.filter(({ severity }) => severity === "critical").length;
  const survives =
    canLose > 0
      ? `the cluster can survive the loss of ${count(canLose, "more node")}`
      : "the cluster has a single voter, and will stop if that node fails";
  if (problems.length === 0) return [`${survives}\n`];
  const warnings = count(problems.length - critical, "warning");
  const verdict =
    critical > 0
      ? `NOT HEALTHY: ${count(critical, "critical problem")}, ${warnings}`
      : `${warnings}; ${survives}`;
  return ["\n", ...problems.flatMap(problemText), "\n", `${verdict}\n`];
}

export function problemText({ severity, code, message, fix, runbook }: Problem): string[] {
  return [
    `${severity.toUpperCase()} ${code}: ${message}\n`,
    `  fix: ${fix}\n`,
    `  see: ${runbook}\n`,
  ];
}

function count(number: number, noun: string): string {
  return `${number} ${noun}${number === 1 ? "" : "s"}`;
}
