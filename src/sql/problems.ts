/**
 * The catalogue of operational problems. `balsa status`, its exit status, the metrics and the alerts are built from it.
 *
 * A part of a node reports its problems with a method `problems()`, which `Node.problems()` calls.
 * The method computes them from the part's current state, so a problem disappears with its cause.
 */

import type { Problem } from "../wire/generated/messages.ts";

export type { Problem };

interface ProblemKind {
  /** `critical`: requests fail, or data or its backup is in danger now. `warning`: that follows if nothing is done. */
  readonly severity: Problem["severity"];
  /** The title of the alert, and the heading of the runbook in docs/operating/runbooks.md. */
  readonly title: string;
}

export const PROBLEMS = {
  // Nodes and members.
  NOT_SERVING: { severity: "critical", title: "A node does not serve" },

  // Disks and data directories.
  DISK_FULL: { severity: "critical", title: "A disk is full" },

  // Requests.

  // Continuous backup.
  ARCHIVE_FAILING: { severity: "critical", title: "The archive cannot be written" },

  // Certificates and clocks.
} as const satisfies Record<string, ProblemKind>;

export type ProblemCode = keyof typeof PROBLEMS;

/**
 * @param message what is wrong, with the facts; it names the node, such as "the disk of node 2 has 12 MiB free"
 * @param fix the command or step that ends the problem, in one line
 */
export function problem(code: ProblemCode, message: string, fix: string): Problem {
  return { code, severity: PROBLEMS[code].severity, message, fix, runbook: runbookOf(code) };
}

/** The path of the runbook in the repository and in the npm package. */
export function runbookOf(code: ProblemCode): string {
  const anchor = PROBLEMS[code].title.toLowerCase().replaceAll(/[^\w -]/g, "");
  return `docs/operating/runbooks.md#${anchor.replaceAll(" ", "-")}`;
}
