/** Tallies the results that the voters report for a log entry and determines whether a majority agrees. */

import type { EntryEffect } from "../../ports/engine.ts";
import type { Configuration, NodeId } from "../../raft/entry.ts";
import { quorumTally } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";

/** A finding as text, for comparison. */
export type FindingKey = string;

/** The effects match those recorded in the entry. */
export const AS_LOGGED: FindingKey = "as logged";
/** The node no longer has a record of the entry's effects, so its vote is not counted. */
export const UNKNOWN: FindingKey = "unknown";

export type Vote =
  | { readonly kind: "majority"; readonly key: FindingKey }
  /** The outcome depends on voters that have not answered yet. */
  | { readonly kind: "open" }
  /** A majority can no longer be reached. */
  | { readonly kind: "none" };

/** Returns the comparison key for an effect. If there is no digest, the detail text is used instead. */
export function keyOf({ digest, detail }: EntryEffect): FindingKey {
  return digest === 0 ? `nothing: ${detail}` : `digest ${digest}`;
}

/** @returns null if the node has not applied the entry yet */
export function keyOfPeer(finding: Finding): FindingKey | null {
  switch (finding.kind) {
    case "agrees":
      return AS_LOGGED;
    case "differs":
      return keyOf(finding);
    case "unknown":
      return UNKNOWN;
    case "notYet":
      return null;
  }
}

/** Counts only the results from voters, including both halves of a joint configuration. */
export function countVotes(
  configuration: Configuration,
  findings: ReadonlyMap<NodeId, FindingKey>,
): Vote {
  // The remaining voters could all report a result that has not been seen yet.
  const keys = new Set<FindingKey>([...findings.values(), "another"]);
  keys.delete(UNKNOWN);
  let isOpen = false;
  for (const key of keys) {
    const votes = new Map([...findings].map(([id, found]) => [id, found === key]));
    const tally = quorumTally(configuration, votes);
    if (tally === "won" && key !== "another") return { kind: "majority", key };
    if (tally === "pending") isOpen = true;
  }
  return { kind: isOpen ? "open" : "none" };
}
