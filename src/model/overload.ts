/** The limits that can cause an OVERLOADED error, and the only function that creates that error. */

import { type Failure, failure, type Outcome } from "./errors.ts";

const LATER = "try again later";

/** Each limit, with what it counts and what the caller can do. The runbook has a row for each. */
const LIMITS = {
  pendingWrites: ["writes pending on the node", LATER],
  pendingReads: ["reads pending on the node", LATER],
  pendingBytes: ["bytes of writes or reads pending on the node", LATER],
  uncommittedBytes: ["bytes of writes waiting for a majority of the nodes", LATER],
  forwardedWrites: ["writes that a follower has forwarded to the leader", LATER],
  forwardedBytes: ["bytes of writes that a follower has forwarded to the leader", LATER],
  rememberedBytes: ["bytes of results that the session has not acknowledged", LATER],
  readersMax: [
    "reader processes; the read was stopped because this user exceeded their share",
    "run fewer long reads concurrently",
  ],
  streamReads: ["open reads on one connection", "finish some of them, then try again"],
  streamTransactions: [
    "read-only transactions on one connection",
    "finish some of them, then try again",
  ],
  openTransactions: ["databases with an open transaction", LATER],
  callMemoryBytes: [
    "bytes held on the node by all users' calls",
    "send fewer large requests concurrently, and read the responses",
  ],
  httpRequests: ["pending HTTP requests", LATER],
  httpBytes: ["bytes of memory for pending HTTP requests", LATER],
  consoleRequests: [
    "pending requests from the web console",
    "close some of its tabs, or try again later",
  ],
  comparisons: ["concurrent comparisons of the nodes' content", LATER],
  archiveWaits: ["calls waiting for the archive", LATER],
  "client.pendingRequests": ["pending requests from this client", "wait for their responses"],
  "client.pendingBytes": ["bytes of this client's pending requests", "wait for their responses"],
} as const;

export type OverloadLimit = keyof typeof LIMITS;

export const OVERLOAD_LIMITS = Object.keys(LIMITS) as readonly OverloadLimit[];

/**
 * The limits that a node enforces. A request that exceeds a client's own limit never reaches a
 * node.
 */
export const NODE_OVERLOAD_LIMITS = OVERLOAD_LIMITS.filter((name) => !name.startsWith("client."));

/** Creates an OVERLOADED failure with the limit's name and value in its message and its facts. */
export function overloaded(limit: OverloadLimit, value: number, outcome?: Outcome): Failure {
  const [what, advice] = LIMITS[limit];
  const message = `the ${limit} limit has been reached (${value} ${what}); ${advice}`;
  return failure("OVERLOADED", message, outcome, { limit, value: String(value) });
}
