/**
 * Checks linearizability by trying every order of a few operations. It is used to test the real
 * checker.
 */

import type { Operation } from "./history.ts";
import type { Sequential, State } from "./linearizability-search.ts";

/**
 * Tries every order of one key's operations, with every subset of those whose outcome is unknown.
 */
export function isLinearizable<Op extends Operation>(
  sequential: Sequential<Op>,
  operations: readonly Op[],
): boolean {
  return canContinue(sequential, sequential.initial, operations);
}

function canContinue<Op extends Operation>(
  sequential: Sequential<Op>,
  state: State,
  rest: readonly Op[],
): boolean {
  if (rest.every((each) => each.returnedAt === null)) return true;
  return rest.some((candidate) => {
    const mustWait = rest.some((other) => (other.returnedAt ?? Infinity) < candidate.invokedAt);
    if (mustWait) return false;
    const next = sequential.step(state, candidate);
    if (next === undefined) return false;
    return canContinue(
      sequential,
      next,
      rest.filter((each) => each !== candidate),
    );
  });
}
