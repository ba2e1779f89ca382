/** Basic types for terms, log entries and a node's persistent state. */

/**
 * An election term, as a safe integer. Terms start at 1, and 0 means that there has been no
 * election.
 */
export type Term = number & { readonly __brand?: "Term" };
/**
 * A position in the log, as a safe integer. Indexes start at 1, and 0 is the position before the
 * first entry.
 */
export type LogIndex = number & { readonly __brand?: "LogIndex" };
/** A node id. Ids start at 1. */
export type NodeId = number & { readonly __brand?: "NodeId" };

/** Represents the absence of a node, for example in votedFor and leader. */
export const NO_NODE: NodeId = 0;

export interface EntryId {
  readonly index: LogIndex;
  readonly term: Term;
}

/**
 * A `noop` is a new leader's first entry (§5.4.2). The payload of a `configuration` entry is an
 * encoded membership change.
 */
export type EntryKind = "command" | "noop" | "configuration";

export interface Entry extends EntryId {
  readonly kind: EntryKind;
  /** The entry's data, which is opaque to the core and empty for a no-op. */
  readonly payload: Uint8Array;
}

/**
 * The state that must be durable before a vote or an acknowledgement is sent (Figure 2, "persistent
 * state").
 */
export interface HardState {
  readonly currentTerm: Term;
  /** The candidate that this node voted for in currentTerm, or NO_NODE if it has not voted. */
  readonly votedFor: NodeId;
  /** A hint that may lag behind the real commit index, but is never ahead of the durable log. */
  readonly commitIndex: LogIndex;
}

/** The metadata that the cluster stores for a member. The core reads only `incarnation`. */
export interface MemberRecord {
  readonly id: NodeId;
  /** HOST:PORT for peers and clients. */
  readonly address: string;
  /**
   * Identifies the member's directory, or is null if unknown. A different incarnation means a
   * different node (trap A12).
   */
  readonly incarnation: string | null;
  /** True for a learner that becomes a voter once it has caught up. */
  readonly awaitsVote: boolean;
}

/** The members of the cluster. `outgoing` is empty except during a joint change (thesis §4.3). */
export interface Configuration {
  readonly voters: readonly NodeId[];
  readonly outgoing: readonly NodeId[];
  readonly learners: readonly NodeId[];
  readonly learnersNext: readonly NodeId[];
  readonly autoLeave: boolean;
  /** Member records, sorted by id. Founding members have no record until a change adds one. */
  readonly records: readonly MemberRecord[];
  /**
   * Former members, sorted by id. Raft only maintains the list; the node uses it to reject their
   * certificates.
   */
  readonly removed: readonly NodeId[];
  /**
   * The highest id of the cluster that `balsa recover` has replaced, if any. Its members are not in
   * `removed`, because they must be able to connect in order to learn that they were replaced.
   */
  readonly inheritedHighestId?: NodeId;
  /** The index of the last change, or 0 for the founding configuration. */
  readonly index: LogIndex;
}

export function votersOnly(voters: readonly NodeId[]): Configuration {
  return {
    voters,
    outgoing: [],
    learners: [],
    learnersNext: [],
    autoLeave: false,
    records: [],
    removed: [],
    index: 0,
  };
}
