/** Computes majorities and counts votes, including in joint configurations (thesis §4.3). */

import type { Configuration, NodeId } from "./entry.ts";

export type Tally = "won" | "lost" | "pending";

/**
 * The largest value that a majority of `voters` has reached. Returns Infinity if there are no
 * voters, so that an empty half of a configuration has no effect.
 */
export function majorityValue(
  voters: readonly NodeId[],
  reachedBy: (id: NodeId) => number,
): number {
  if (voters.length === 0) return Number.POSITIVE_INFINITY;
  const values: number[] = [];
  for (const id of voters) insertDescending(values, reachedBy(id));
  return values[Math.floor(voters.length / 2)] ?? 0;
}

function insertDescending(values: number[], value: number): void {
  let at = values.length;
  while (at > 0 && (values[at - 1] ?? 0) < value) at--;
  values.splice(at, 0, value);
}

/** The largest value that a majority of both the incoming and the outgoing voters has reached. */
export function quorumValue(
  configuration: Configuration,
  reachedBy: (id: NodeId) => number,
): number {
  return Math.min(
    majorityValue(configuration.voters, reachedBy),
    majorityValue(configuration.outgoing, reachedBy),
  );
}

/**
 * Counts votes. With no voters the result is "won", so that an empty half of a configuration has no
 * effect.
 */
export function majorityTally(
  voters: readonly NodeId[],
  votes: ReadonlyMap<NodeId, boolean>,
): Tally {
  let granted = 0;
  let missing = 0;
  for (const id of voters) {
    const vote = votes.get(id);
    if (vote === undefined) missing++;
    else if (vote) granted++;
  }
  const needed = voters.length === 0 ? 0 : Math.floor(voters.length / 2) + 1;
  if (granted >= needed) return "won";
  return granted + missing >= needed ? "pending" : "lost";
}

/**
 * Counts votes in a configuration. An election is won only if it is won in both halves, and lost if
 * it is lost in either.
 */
export function quorumTally(
  configuration: Configuration,
  votes: ReadonlyMap<NodeId, boolean>,
): Tally {
  const incoming = majorityTally(configuration.voters, votes);
  const outgoing = majorityTally(configuration.outgoing, votes);
  if (incoming === outgoing) return incoming;
  return incoming === "lost" || outgoing === "lost" ? "lost" : "pending";
}

export function isVoter(configuration: Configuration, id: NodeId): boolean {
  return configuration.voters.includes(id) || configuration.outgoing.includes(id);
}

export function isLearner(configuration: Configuration, id: NodeId): boolean {
  return configuration.learners.includes(id);
}

/** Whether `id` is the only voter. */
export function isSingleton(configuration: Configuration, id: NodeId): boolean {
  const { voters, outgoing } = configuration;
  return voters.length === 1 && voters[0] === id && outgoing.length === 0;
}

/** Whether `id` is a voter or a learner. */
export function isMember({ voters, outgoing, learners }: Configuration, id: NodeId): boolean {
  return voters.includes(id) || outgoing.includes(id) || learners.includes(id);
}

/** The ids of all voters and learners, in ascending order. */
export function memberIds(configuration: Configuration): NodeId[] {
  const { voters, outgoing, learners } = configuration;
  return [...new Set([...voters, ...outgoing, ...learners])].sort((a, b) => a - b);
}

/** The ids of the incoming and outgoing voters, in ascending order. */
export function voterIds(configuration: Configuration): NodeId[] {
  return [...new Set([...configuration.voters, ...configuration.outgoing])].sort((a, b) => a - b);
}

/**
 * The votes of one election or pre-vote. An instance is never reused for the next phase (traps A3,
 * A7).
 */
export class Votes {
  readonly #votes = new Map<NodeId, boolean>();

  /** Records a vote. Later responses from the same voter are duplicates, and are ignored. */
  record(from: NodeId, granted: boolean): void {
    if (!this.#votes.has(from)) this.#votes.set(from, granted);
  }

  hasGranted(id: NodeId): boolean {
    return this.#votes.get(id) === true;
  }

  tally(configuration: Configuration): Tally {
    return quorumTally(configuration, this.#votes);
  }
}

/** The highest id that has ever been a member. */
export function highestId(configuration: Configuration): NodeId {
  const { removed, inheritedHighestId = 0 } = configuration;
  return Math.max(inheritedHighestId, removed.at(-1) ?? 0, ...memberIds(configuration));
}
