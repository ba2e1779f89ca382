/** Messages between nodes. The RPCs of the Raft paper are modeled as one-way messages. */

import type { Entry, LogIndex, NodeId, Term } from "./entry.ts";

interface Envelope {
  readonly from: NodeId;
  readonly to: NodeId;
  /** The sender's term. It is 0 in ReadIndex and ReadIndexResult, which are valid in any term. */
  readonly term: Term;
}

/**
 * Replicates entries (§5.3). Without entries, it probes the follower's log or updates its commit
 * index.
 */
export interface AppendEntries extends Envelope {
  readonly kind: "AppendEntries";
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
  readonly entries: readonly Entry[];
  /**
   * Set by the decoder if it dropped the entries, because this build does not know the kind of one
   * of them.
   */
  readonly hasUnknownEntry?: true;
  readonly leaderCommit: LogIndex;
}

/**
 * The response to AppendEntries, sent only once the entries up to `index` are durable. In a
 * rejection, `index` is the rejected prevLogIndex, and the hint is the last entry at which the logs
 * may still agree (trap D5).
 */
export interface AppendEntriesResult extends Envelope {
  readonly kind: "AppendEntriesResult";
  readonly index: LogIndex;
  readonly rejected: boolean;
  readonly hintIndex: LogIndex;
  readonly hintTerm: Term;
  /** See `RaftOptions.awaitsCommit`. */
  readonly awaitsCommit?: true;
}

/**
 * Prevents elections, confirms reads, and carries the commit index, capped at the follower's match
 * index.
 */
export interface Heartbeat extends Envelope {
  readonly kind: "Heartbeat";
  readonly leaderCommit: LogIndex;
  /**
   * A response confirms reads up to this position, which the leader assigns within its term. It is
   * 0 if no reads are pending.
   */
  readonly readPosition: number;
}

export interface HeartbeatResult extends Envelope {
  readonly kind: "HeartbeatResult";
  readonly readPosition: number;
  /** Set if this responds to part of a large message instead of a heartbeat. */
  readonly isReceiving?: true;
}

/**
 * Requests a vote (§5.2). A pre-vote only asks whether an election could be won, and changes no
 * term or vote (thesis §9.6).
 */
export interface RequestVote extends Envelope {
  readonly kind: "RequestVote";
  readonly preVote: boolean;
  readonly lastLogIndex: LogIndex;
  readonly lastLogTerm: Term;
  /**
   * True if the leader is transferring leadership, in which case voters ignore its lease (thesis
   * §4.2.3).
   */
  readonly transfer: boolean;
}

export interface RequestVoteResult extends Envelope {
  readonly kind: "RequestVoteResult";
  readonly preVote: boolean;
  readonly rejected: boolean;
  /**
   * The last entry that the voter knows to be committed. A candidate uses it to learn the current
   * configuration.
   */
  readonly commitIndex: LogIndex;
  readonly commitTerm: Term;
}

/**
 * A follower's request for a read index (thesis §6.4). `context` is unique until the follower
 * restarts.
 */
export interface ReadIndex extends Envelope {
  readonly kind: "ReadIndex";
  readonly context: number;
}

export interface ReadIndexResult extends Envelope {
  readonly kind: "ReadIndexResult";
  readonly context: number;
  readonly index: LogIndex;
}

/** Transfers leadership by making the receiver start an election immediately (thesis §3.10). */
export interface TimeoutNow extends Envelope {
  readonly kind: "TimeoutNow";
}

/** Offers a snapshot (§7). The follower fetches it over another connection. */
export interface InstallSnapshot extends Envelope {
  readonly kind: "InstallSnapshot";
  readonly lastIncludedIndex: LogIndex;
  readonly lastIncludedTerm: Term;
}

export type Message =
  | AppendEntries
  | AppendEntriesResult
  | Heartbeat
  | HeartbeatResult
  | RequestVote
  | RequestVoteResult
  | ReadIndex
  | ReadIndexResult
  | TimeoutNow
  | InstallSnapshot;
