/** Messages between nodes: the paper's RPCs as one-way messages. */

import type { Entry, LogIndex, NodeId, Term } from "./entry.ts";

interface Envelope {
  readonly from: NodeId;
  readonly to: NodeId;
  /** The sender's term; 0 in ReadIndex and ReadIndexResult, which are valid in any. */
  readonly term: Term;
}

/** §5.3. Without entries it probes the follower's log, or updates its commit index. */
export interface AppendEntries extends Envelope {
  readonly kind: "AppendEntries";
  readonly prevLogIndex: LogIndex;
  readonly prevLogTerm: Term;
  readonly entries: readonly Entry[];
  readonly leaderCommit: LogIndex;
}

/**
 * Sent only when the entries up to `index` are durable. If rejected, `index` is the rejected prevLogIndex, and the hint
 * is the last entry at which the logs may still agree (trap D5).
 */
export interface AppendEntriesResult extends Envelope {
  readonly kind: "AppendEntriesResult";
  readonly index: LogIndex;
  readonly rejected: boolean;
  readonly hintIndex: LogIndex;
  readonly hintTerm: Term;
}

/** Prevents elections, confirms reads, and carries the commit index as far as the follower is known to match. */
export interface Heartbeat extends Envelope {
  readonly kind: "Heartbeat";
  readonly leaderCommit: LogIndex;
  /** Reads up to this position, assigned by the leader in this term, are confirmed by an answer; 0: none. */
  readonly readPosition: number;
}

export interface HeartbeatResult extends Envelope {
  readonly kind: "HeartbeatResult";
  readonly readPosition: number;
}

/** §5.2. With `preVote` it asks whether an election could be won, and changes no term or vote (thesis §9.6). */
export interface RequestVote extends Envelope {
  readonly kind: "RequestVote";
  readonly preVote: boolean;
  readonly lastLogIndex: LogIndex;
  readonly lastLogTerm: Term;
  /** The leader has handed over: voters ignore its lease (thesis §4.2.3). */
  readonly transfer: boolean;
}

export interface RequestVoteResult extends Envelope {
  readonly kind: "RequestVoteResult";
  readonly preVote: boolean;
  readonly rejected: boolean;
  /** The last entry that the voter knows to be committed. From it a candidate learns the current configuration. */
  readonly commitIndex: LogIndex;
  readonly commitTerm: Term;
}

/** A follower requests a read index from its leader (thesis §6.4). `context` is unique while the follower runs. */
export interface ReadIndex extends Envelope {
  readonly kind: "ReadIndex";
  readonly context: number;
}

export interface ReadIndexResult extends Envelope {
  readonly kind: "ReadIndexResult";
  readonly context: number;
  readonly index: LogIndex;
}

/** Hands over the leadership: the receiver starts an election at once (thesis §3.10). */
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
