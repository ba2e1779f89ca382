/** The two rules that decide which request gets a lock: in a queue, and in a deadlock. */

import type { Lock } from "./lock-set.ts";

/** A request's place in the queues, which it keeps from its first wait until it runs. */
export interface Place {
  /** Counts the requests in order of arrival. */
  readonly arrival: number;
  readonly sinceMs: number;
  /** Whether its transaction already holds locks. */
  readonly holdsLocks: boolean;
  /** Whether it needs a whole table or the database. */
  readonly needsWhole: boolean;
}

/** How long after its arrival a request can be overtaken. */
const OVERTAKE_MS = 500;

/**
 * Whether one request gets a lock before another. It is first come, first served, with one
 * exception for rows: a transaction that holds locks overtakes recent requests that hold none,
 * because others may be waiting for it.
 * See Tian et al., "Contention-Aware Lock Scheduling for Transactional Databases".
 */
export function precedes(one: Place, other: Place): boolean {
  return one.arrival < other.arrival ? !overtakes(other, one) : overtakes(one, other);
}

function overtakes(later: Place, earlier: Place): boolean {
  if (later.needsWhole || earlier.needsWhole) return false;
  return later.holdsLocks && !earlier.holdsLocks && later.sinceMs - earlier.sinceMs < OVERTAKE_MS;
}

/** The risk of passing a request that is only queueing. */
export const NO_RISK = 0;

/**
 * Ranks how likely a request is to change the holder's results if it ignores the holder's lock.
 * Each line outweighs all later ones together.
 *
 * @param isUpdatedAfterRead whether transactions have written rows of this table after reading them
 * @param hasLaterRowid whether the holder has reserved a rowid since the requester last did
 */
export function riskOf(
  needed: Lock,
  held: Lock,
  isUpdatedAfterRead: boolean,
  hasLaterRowid: boolean,
): number {
  let risk = NO_RISK + 1;
  // A transaction that only reads commits first, and the holder notices nothing.
  if (needed.writes || isUpdatedAfterRead) risk += 8;
  // Statements on the same table may not concern the same rows.
  if (needed.mode === "row") risk += 4;
  // If neither has written, the row may be one that no transaction writes.
  if (needed.writes || held.writes) risk += 2;
  // SQLite continues after the highest rowid that it sees, so that one's owner should insert first.
  if (needed.writes && needed.mode === "whole" && hasLaterRowid) risk += 1;
  return risk;
}
