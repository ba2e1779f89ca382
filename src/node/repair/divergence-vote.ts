/** Counts what the voters found for one log entry, and determines whether a majority found the same. */

import type { EntryEffect } from "../../ports/engine.ts";
import type { Configuration, NodeId } from "../../raft/entry.ts";
import { quorumTally } from "../../raft/quorum.ts";
import type { Finding } from "../../wire/generated/messages.ts";

/** A finding as text, for comparison. */
export type FindingKey = string;

/** The effects are those that the entry names. */
export const AS_LOGGED: FindingKey = "as logged";
/** The node no longer knows them: this supports no other finding. */
export const UNKNOWN: FindingKey = "unknown";

export type Vote =
  | { readonly kind: "majority"; readonly key: FindingKey }
  /** Voters that have not answered yet can decide. */
  | { readonly kind: "open" }
  /** A majority has become impossible. */
  | { readonly kind: "none" };

/** Without a digest the detail is compared. */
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
    case "content":
      return null;
  }
}

/** Counts voters only, in both halves of a joint configuration. */
export function countVotes(
  configuration: Configuration,
  findings: ReadonlyMap<NodeId, FindingKey>,
): Vote {
  // All voters that have not answered may still find something new.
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
