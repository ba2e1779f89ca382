/** Basic types: terms, log entries, and what a node must store. */

/** An election term, from 1; 0 before the first. A safe integer. */
export type Term = number & { readonly __brand?: "Term" };
/** A position in the log, from 1; 0 before the first entry. A safe integer. */
export type LogIndex = number & { readonly __brand?: "LogIndex" };
/** A node, from 1. */
export type NodeId = number & { readonly __brand?: "NodeId" };

/** Stands for a missing NodeId, as in votedFor and leader. */
export const NO_NODE: NodeId = 0;

export interface EntryId {
  readonly index: LogIndex;
  readonly term: Term;
}

/** `noop`: a new leader's first entry (§5.4.2). `configuration`: its payload is an encoded membership change. */
export type EntryKind = "command" | "noop" | "configuration";

export interface Entry extends EntryId {
  readonly kind: EntryKind;
  /** Opaque to the core. Empty for a no-op. */
  readonly payload: Uint8Array;
}

/** Must be durable before a vote or an acknowledgement is sent (Figure 2, "persistent state"). */
export interface HardState {
  readonly currentTerm: Term;
  /** NO_NODE: no vote in currentTerm. */
  readonly votedFor: NodeId;
  /** A hint that may lag; never ahead of the durable log. */
  readonly commitIndex: LogIndex;
}

/** What the cluster stores of a member. The core reads only `incarnation`. */
export interface MemberRecord {
  readonly id: NodeId;
  /** HOST:PORT for peers and clients. */
  readonly address: string;
  /** Identifies the member's directory; empty if not known. Another one means another node (trap A12). */
  readonly incarnation: string;
  /** A learner that becomes a voter once it has caught up. */
  readonly awaitsVote: boolean;
}

/** The members of the cluster. `outgoing` is empty except during a joint change (thesis §4.3). */
export interface Configuration {
  readonly voters: readonly NodeId[];
  readonly outgoing: readonly NodeId[];
  readonly learners: readonly NodeId[];
  readonly learnersNext: readonly NodeId[];
  readonly autoLeave: boolean;
  /** Ascending by id; founding members have none until a change adds one. */
  readonly records: readonly MemberRecord[];
  /** Former members, ascending. Raft only keeps the list; the node refuses their certificates. */
  readonly removed: readonly NodeId[];
  /** The entry of the last change; 0 for the founding configuration. */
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
