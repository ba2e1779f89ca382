/** Inputs, effects and options of the consensus core. */

import type { Configuration, Entry, EntryId, HardState, LogIndex, NodeId, Term } from "./entry.ts";
import type { Message } from "./message.ts";

/**
 * All inputs except proposals and reads, which have their own methods because they return a result.
 */
export type Input =
  /** One unit of time has passed. */
  | { readonly kind: "tick" }
  | { readonly kind: "message"; readonly message: Message }
  /** The `persist` effect with this `seq` is durable, and so are all earlier ones. */
  | {
      readonly kind: "persisted";
      readonly seq: number;
      readonly last: EntryId;
      readonly term: Term;
    }
  /** The state machine has applied the entries up to `index`. */
  | { readonly kind: "applied"; readonly index: LogIndex }
  /**
   * The leader's state machine has revealed the effects of the entries up to `index`, which may not
   * be committed yet. Reads that start from now on are answered only once they are. Pass 0 when
   * nothing depends on them any more.
   */
  | { readonly kind: "revealed"; readonly index: LogIndex }
  /** Start an election now, with a pre-vote. */
  | { readonly kind: "campaign" }
  /**
   * Sets whether this node may campaign (initially true). An ineligible node still votes, and keeps
   * leading if it is the leader.
   */
  | { readonly kind: "eligible"; readonly mayLead: boolean }
  /**
   * Sets whether the state machine prevents this node from leading. A leader steps down, but the
   * node still votes and appends.
   */
  | { readonly kind: "abstain"; readonly isAbstaining: boolean }
  /** The leader is known to be down, so grant pre-votes to other nodes immediately. */
  | { readonly kind: "forgetLeader" }
  /**
   * Part of a large message from this peer has arrived, so its heartbeats are delayed rather than
   * missing.
   */
  | { readonly kind: "receiving"; readonly peer: NodeId }
  /** Messages to this peer were lost, so switch to probing it. */
  | { readonly kind: "unreachable"; readonly peer: NodeId }
  /**
   * This peer was replaced by another node with the same id, so discard its progress (trap A12).
   */
  | { readonly kind: "peerReset"; readonly peer: NodeId }
  /** Transfer leadership to this voter. Passing the leader's own id cancels a transfer. */
  | { readonly kind: "transferLeadership"; readonly to: NodeId }
  /**
   * Send the commit index to followers that have not received it with an entry
   * (`delayCommitBroadcast`).
   */
  | { readonly kind: "broadcastCommit" }
  /**
   * The snapshot that `fetchSnapshot` requested, or a newer one, has been received and verified,
   * but not installed.
   */
  | { readonly kind: "snapshotReady"; readonly snapshot: SnapshotMark }
  /** A peer has finished fetching the snapshot that this leader offered, successfully or not. */
  | {
      readonly kind: "snapshotEnded";
      readonly peer: NodeId;
      readonly outcome: "taken" | "failed";
    };

/**
 * One write to the log. Writes are stored in order. When a write is durable, send `thenSend`, then
 * call step() with `persisted` and the write's `seq`, `last` and `term`. Votes and acknowledgements
 * are sent only in this way (trap A1).
 */
export interface Persist {
  readonly seq: number;
  /** A snapshot to install first, replacing the whole log (§7). */
  readonly snapshot: SnapshotMark | null;
  /** The new hard state, or null if it is unchanged. */
  readonly hardState: HardState | null;
  /** Entries that replace everything in the log from entries[0].index onward. */
  readonly entries: readonly Entry[];
  /** The log's last entry after this write, even if `entries` is empty (trap D9). */
  readonly last: EntryId;
  /** The value of currentTerm when this write was requested. */
  readonly term: Term;
  readonly thenSend: readonly Message[];
}

/**
 * A read that may be served once the state machine has applied `index`. The caller chooses
 * `context`.
 */
export interface ReadState {
  readonly context: number;
  readonly index: LogIndex;
}

/** The log position of a snapshot, and the configuration at that position (§7). */
export interface SnapshotMark extends EntryId {
  readonly configuration: Configuration;
}

/** A snapshot at `index` or later, to be fetched from `from`. */
export interface SnapshotRequest extends EntryId {
  readonly from: NodeId;
}

export type RaftRole = "follower" | "preCandidate" | "candidate" | "leader";

/** All effects since the last call, in the order in which they must be handled. */
export interface Effects {
  readonly persist: Persist | null;
  readonly send: readonly Message[];
  /** Entries to apply, in order. They are committed and durable on this node (trap D10). */
  readonly apply: readonly Entry[];
  readonly readStates: readonly ReadState[];
  /**
   * Contexts of reads that failed because no leader is known, or because this leader was deposed.
   */
  readonly readsDropped: readonly number[];
  /**
   * A snapshot to fetch. The request is repeated for as long as the leader offers the snapshot.
   * Respond with `snapshotReady`.
   */
  readonly fetchSnapshot: SnapshotRequest | null;
  /** Set when the term, role, leader, commit index or configuration has changed. */
  readonly changed: RaftStatus | null;
}

export interface RaftStatus {
  readonly id: NodeId;
  readonly role: RaftRole;
  readonly currentTerm: Term;
  readonly votedFor: NodeId;
  /** The leader, or NO_NODE if it is unknown. */
  readonly leader: NodeId;
  /** On a leader, the commit index may be ahead of what is on its own disk. */
  readonly commitIndex: LogIndex;
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
  readonly configuration: Configuration;
  /**
   * True while a disk write has been pending for so long that this node should not lead (trap D1).
   */
  readonly isStalled: boolean;
}

/**
 * Synchronous read access to the stored log. Every entry from firstIndex to lastIndex is readable.
 */
export interface LogReader {
  /** Returns 1 if the log has never been compacted, in which case index 0 has term 0. */
  firstIndex(): LogIndex;
  lastIndex(): LogIndex;
  /** Term at `index`, for firstIndex − 1 ≤ index ≤ lastIndex. */
  term(index: LogIndex): Term;
  /**
   * Returns the entries with from ≤ index < to: at least one, and as many as fit in maxBytes of
   * payload.
   */
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[];
}

export interface RaftOptions {
  readonly id: NodeId;
  /**
   * The election timeout is chosen randomly between one and two times this number of ticks (§5.2).
   */
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  /** Maximum payload bytes in one AppendEntries message. */
  readonly maxMessageBytes: number;
  /** Maximum number of unacknowledged AppendEntries messages per follower. */
  readonly maxInflightMessages: number;
  /** Maximum unacknowledged payload bytes per follower. */
  readonly maxInflightBytes: number;
  /**
   * Maximum payload bytes that are proposed but not yet committed. Further proposals are refused.
   */
  readonly maxUncommittedBytes: number;
  /** Maximum payload bytes that have been passed to the state machine but not yet applied. */
  readonly maxApplyBytes: number;
  /** Maximum number of reads waiting for a quorum. Further reads are refused. */
  readonly maxPendingReads: number;
  readonly preVote: boolean;
  readonly checkQuorum: boolean;
  /**
   * Piggyback the commit index on the next entries, and send it separately only on
   * `broadcastCommit`. The caller must then pass that input to step() soon after
   * needsCommitBroadcast() returns true. Defaults to false.
   */
  readonly delayCommitBroadcast?: boolean;
  /** Asks the leader to exempt this follower from `delayCommitBroadcast`. Defaults to false. */
  readonly awaitsCommit?: boolean;
  /** Returns a number with 0 ≤ n < 1. This is the core's only source of randomness. */
  readonly random: () => number;
}

export type ProposalResult =
  | { readonly kind: "accepted"; readonly first: EntryId; readonly last: EntryId }
  | {
      readonly kind: "refused";
      readonly reason:
        | "notLeader"
        | "tooMuchUncommitted"
        /** The node refuses a payload that its followers might never accept. */
        | "tooLarge"
        | "transferring"
        /** An earlier configuration change may be uncommitted. */
        | "changePending"
        /** The configuration is not the expected one. */
        | "configurationMoved"
        /** The change is not valid for the current configuration. */
        | "invalidChange";
    };
