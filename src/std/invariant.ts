/** Assertions for internal invariants. Do not use them to validate data from disk, the network or callers. */

/** Indicates a bug in Balsa. The node must halt. */
export class InvariantViolation extends Error {
  override readonly name = "InvariantViolation";
}

export function invariant(condition: boolean, message: string): asserts condition {
  if (!condition) throw new InvariantViolation(message);
}

/** Marks a branch that the type checker has proven unreachable. */
export function unreachable(value: never): never {
  throw new InvariantViolation(`unreachable: ${JSON.stringify(value)}`);
}
