/** All configurations that pending changes may lead to. */

import type { Configuration } from "../../src/raft/entry.ts";
import type { MemberStep } from "../../src/wire/generated/messages.ts";

/** Includes intermediate states in which a new member is still a learner or a removed one has already left. */
export function intended(before: Configuration, steps: readonly MemberStep[]): Configuration[] {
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
