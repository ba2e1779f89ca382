/** The limits that can cause OVERLOADED, and the only constructor of that error. */

import { type Failure, failure, type Outcome } from "./errors.ts";

const LATER = "try again later";

/** Each limit, with what it counts and what the caller can do. The runbook has a row for each. */
const LIMITS = {
  pendingWrites: ["writes that wait on the node", LATER],
  pendingReads: ["reads that wait on the node", LATER],
  pendingBytes: ["bytes of the writes, or of the reads, that wait on the node", LATER],
  uncommittedBytes: ["bytes of writes that wait for a majority of the nodes", LATER],
  forwardedWrites: ["writes that a follower has forwarded to the leader", LATER],
  forwardedBytes: ["bytes of writes that a follower has forwarded to the leader", LATER],
  rememberedBytes: ["bytes of results that the session has not acknowledged", LATER],
  readersMax: [
    "reader processes, of which this user occupied more than its share, so the read was stopped",
    "run fewer long reads at once",
  ],
  streamReads: ["open reads of one connection", "finish some, then try again"],
  streamTransactions: ["transactions of one connection", "finish some, then try again"],
  callMemoryBytes: [
    "bytes that the calls of all users hold on the node",
    "send fewer large requests at once, and read the responses",
  ],
  httpRequests: ["pending HTTP requests", LATER],
  httpBytes: ["bytes of memory for pending HTTP requests", LATER],
  comparisons: ["comparisons of the nodes' content at once", LATER],
  archiveWaits: ["calls that wait for the archive", LATER],
  "client.pendingRequests": ["pending requests of this client", "wait for their responses"],
  "client.pendingBytes": ["bytes of this client's pending requests", "wait for their responses"],
} as const;

export type OverloadLimit = keyof typeof LIMITS;

export const OVERLOAD_LIMITS = Object.keys(LIMITS) as readonly OverloadLimit[];

/** The limits of a node. A request that a client's own limit refuses reaches no node. */
export const NODE_OVERLOAD_LIMITS = OVERLOAD_LIMITS.filter((name) => !name.startsWith("client."));

/** An OVERLOADED failure with the limit's name and value in its message and its facts. */
export function overloaded(limit: OverloadLimit, value: number, outcome?: Outcome): Failure {
  const [what, advice] = LIMITS[limit];
  const message = `the limit ${limit} is reached (${value} ${what}): ${advice}`;
  return failure("OVERLOADED", message, outcome, { limit, value: String(value) });
}
