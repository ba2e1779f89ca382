/** The two rules that decide which request gets a lock: in a queue, and in a deadlock. */

import { DATABASE, type Lock } from "./lock-set.ts";

export const PRIORITY = {
  /** A transaction that holds no lock yet. */
  newcomer: 0,
  /**
   * A transaction that holds locks, for which others may be waiting.
   * See Tian et al., "Contention-Aware Lock Scheduling for Transactional Databases".
   */
  holder: 1,
  /** A plain write. It keeps no lock, and the later writes of its session wait for it. */
  write: 2,
} as const;

/** A request's place in the queues, which it keeps from its first wait until it runs. */
export interface QueuePlace {
  /** Counts the requests in order of arrival. */
  readonly arrival: number;
  readonly sinceMs: number;
  readonly priority: (typeof PRIORITY)[keyof typeof PRIORITY];
  /** Whether it needs a whole table or the database. */
  readonly needsWhole: boolean;
}

/** How long after its arrival a request can be overtaken. */
const OVERTAKE_MS = 500;

/**
 * Whether one request gets a lock before another. It is first come, first served, except that a
 * request for rows overtakes recent ones with a lower priority.
 *
 * Only later arrivals of `OVERTAKE_MS` can pass a request, so none starves. The relation is not
 * transitive, but a cycle in a queue is broken like any other, at no risk.
 */
export function precedes(one: QueuePlace, other: QueuePlace): boolean {
  return one.arrival < other.arrival ? !overtakes(other, one) : overtakes(one, other);
}

function overtakes(later: QueuePlace, earlier: QueuePlace): boolean {
  if (later.needsWhole || earlier.needsWhole) return false;
  return later.priority > earlier.priority && later.sinceMs - earlier.sinceMs < OVERTAKE_MS;
}

/** The risk of passing a request that is only queueing. */
export const NO_RISK = 0;
/** A read whose transaction has at most this chance of writing the row is taken to be harmless. */
export const UNLIKELY = 0.01;

/**
 * Ranks how likely a request is to change the holder's results if it ignores the holder's lock.
 *
 * @param writeRate see `LockHistory.writeRate`
 * @param hasLaterRowid whether the holder has reserved a rowid since the requester last did
 */
export function riskOf(
  needed: Lock,
  held: Lock,
  writeRate: number,
  hasLaterRowid: boolean,
): number {
  // SQLite continues after the highest rowid that it sees, so that one's owner should insert first.
  let risk = needed.writes && needed.mode === "whole" && hasLaterRowid ? 2 : 1;
  // Those that wait for a transaction's locks should follow it, even if it has become long.
  if (needed.table === DATABASE) return risk;
  // Each further line outweighs those before it.
  // If neither has written, the row may be one that no transaction writes.
  risk += needed.writes || held.writes ? 4 : 2;
  // Statements on the same table may not concern the same rows.
  if (needed.mode === "row") risk += 4;
  // A transaction that only reads commits first, and the holder notices nothing.
  const chance = needed.writes ? 1 : writeRate;
  if (chance > UNLIKELY) risk += 8;
  // The chance itself breaks ties.
  return risk + chance;
}
