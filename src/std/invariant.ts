/**
 * Assertions for internal invariants. Do not use them to validate data from disk, the network or
 * callers.
 */

import { appendFileSync } from "node:fs";

/**
 * Indicates a bug in Balsa. The node must halt.
 *
 * A child process that throws it is replaced, which can hide the bug. If the variable
 * `DEBUG_BALSA_INVARIANTS` names a file, every process therefore appends its violations to that
 * file, as lines of JSON.
 */
export class InvariantViolation extends Error {
  override readonly name = "InvariantViolation";

  constructor(message: string) {
    super(message);
    const file = process.env["DEBUG_BALSA_INVARIANTS"];
    if (!file) return;
    try {
      appendFileSync(file, `${JSON.stringify({ pid: process.pid, stack: this.stack })}\n`);
    } catch {
      // The violation matters more than its record.
    }
  }
}

export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantViolation(message);
}

/** Marks a branch that the type checker has proven unreachable. */
export function unreachable(value: never): never {
  throw new InvariantViolation(`unreachable: ${JSON.stringify(value)}`);
}
