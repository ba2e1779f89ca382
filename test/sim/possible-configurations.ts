/** All configurations that pending changes may lead to. */

import type { Configuration } from "../../src/raft/entry.ts";
import type { MemberStep } from "../../src/wire/generated/messages.ts";

/**
 * Returns the configurations after any subset of these changes. It omits duplicates, which would
 * multiply with each change.
 */
export function withIntents(
  before: Configuration,
  intents: Iterable<readonly MemberStep[]>,
): Configuration[] {
  const keyOf = ({ voters }: Configuration) => voters.toSorted().join();
  const all = new Map([[keyOf(before), before]]);
  for (const steps of intents)
    for (const one of [...all.values()].flatMap((each) => intended(each, steps)))
      if (!all.has(keyOf(one))) all.set(keyOf(one), one);
  return [...all.values()];
}

/**
 * Includes intermediate states in which a new member is still a learner or a removed one has
 * already left.
 */
function intended(before: Configuration, steps: readonly MemberStep[]): Configuration[] {
  const named = steps.map(({ id }) => id);
  const added = steps.filter(({ kind }) => kind !== "remove").map(({ id }) => id);
  const rest = before.voters.filter((id) => !named.includes(id));
  return [rest, [...rest, ...added]].map((voters) => ({ ...before, voters }));
}

/** Includes the configurations in which learners have been promoted to voters. */
export function withVotesToCome(configuration: Configuration): Configuration[] {
  let all = [configuration];
  for (const { id, awaitsVote } of configuration.records) {
    if (!awaitsVote || configuration.voters.includes(id)) continue;
    all = all.flatMap((one) => [one, { ...one, voters: [...one.voters, id] }]);
  }
  return all;
}
