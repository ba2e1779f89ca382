/** Inputs, effects and options of the consensus core. */

import type { Configuration, Entry, EntryId, HardState, LogIndex, NodeId, Term } from "./entry.ts";
import type { Message } from "./message.ts";

/** All inputs except proposals and reads, which are methods because they return a result. */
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
  /** Start an election now, with a pre-vote. */
  | { readonly kind: "campaign" }
  /** Whether this node may campaign; true at first. It votes in any case, and a leader goes on. */
  | { readonly kind: "eligible"; readonly mayLead: boolean }
  /** Whether the state machine is unfit to lead: a leader steps down. The node still votes and appends. */
  | { readonly kind: "abstain"; readonly isAbstaining: boolean }
  /** The leader is dead: grant pre-votes to others at once. */
  | { readonly kind: "forgetLeader" }
  /** Messages to this peer were lost: probe it. */
  | { readonly kind: "unreachable"; readonly peer: NodeId }
  /** This peer was replaced by another node with its id: discard its progress (trap A12). */
  | { readonly kind: "peerReset"; readonly peer: NodeId }
  /** On a leader: hand the leadership to this voter; to itself: cancel a transfer. */
  | { readonly kind: "transferLeadership"; readonly to: NodeId }
  /** Send the commit index to followers that no entry has updated (`delayCommitBroadcast`). */
  | { readonly kind: "broadcastCommit" }
  /** The snapshot that `fetchSnapshot` requested, or a newer one, is here and verified, but not installed. */
  | { readonly kind: "snapshotReady"; readonly snapshot: SnapshotMark }
  /** A peer has fetched the snapshot that this leader offered, or has failed to. */
  | {
      readonly kind: "snapshotEnded";
      readonly peer: NodeId;
      readonly outcome: "taken" | "failed";
    };

/**
 * One write to the log. Writes are stored in order. When one is durable, send `thenSend`, then step `persisted` with
 * its `seq`, `last` and `term`. Votes and acknowledgements are sent only this way (trap A1).
 */
export interface Persist {
  readonly seq: number;
  /** Install this snapshot first, in place of the whole log (§7). */
  readonly snapshot: SnapshotMark | null;
  /** null: unchanged. */
  readonly hardState: HardState | null;
  /** They replace everything in the log from entries[0].index on. */
  readonly entries: readonly Entry[];
  /** The log's last entry after this write, also when `entries` is empty (trap D9). */
  readonly last: EntryId;
  /** currentTerm when this write was requested. */
  readonly term: Term;
  readonly thenSend: readonly Message[];
}

/** A read that may be served once the state machine has applied `index`. `context` is the caller's. */
export interface ReadState {
  readonly context: number;
  readonly index: LogIndex;
}

/** The position of a snapshot, and the configuration at it (§7). */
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
  /** Entries to apply: committed, durable on this node, in order (trap D10). */
  readonly apply: readonly Entry[];
  readonly readStates: readonly ReadState[];
  /** Contexts of reads that failed: no leader is known, or this leader was deposed. */
  readonly readsDropped: readonly number[];
  /** Repeated as long as the leader offers it. Answer with `snapshotReady`. */
  readonly fetchSnapshot: SnapshotRequest | null;
  /** Set when the term, role, leader, commit index or configuration has changed. */
  readonly changed: RaftStatus | null;
}

export interface RaftStatus {
  readonly id: NodeId;
  readonly role: RaftRole;
  readonly currentTerm: Term;
  readonly votedFor: NodeId;
  /** NO_NODE: not known. */
  readonly leader: NodeId;
  /** On a leader it may be ahead of its own disk. */
  readonly commitIndex: LogIndex;
  readonly lastIndex: LogIndex;
  readonly lastTerm: Term;
  readonly configuration: Configuration;
  /** A disk write takes so long that this node does not lead (trap D1). */
  readonly isStalled: boolean;
}

/** The stored log. Synchronous; every entry from firstIndex to lastIndex can be read. */
export interface LogReader {
  /** 1 for a log that was never compacted; then index 0 has term 0. */
  firstIndex(): LogIndex;
  lastIndex(): LogIndex;
  /** Term at `index`, for firstIndex − 1 ≤ index ≤ lastIndex. */
  term(index: LogIndex): Term;
  /** Entries from ≤ index < to: at least one, then as many as fit in maxBytes of payload. */
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[];
}

export interface RaftOptions {
  readonly id: NodeId;
  /** The election timeout is random between n and 2n of these (§5.2). */
  readonly electionTicks: number;
  readonly heartbeatTicks: number;
  /** Payload bytes in one AppendEntries. */
  readonly maxMessageBytes: number;
  /** Unacknowledged AppendEntries to one follower. */
  readonly maxInflightMessages: number;
  /** Unacknowledged payload bytes to one follower. */
  readonly maxInflightBytes: number;
  /** Payload bytes proposed and not yet committed; further proposals are refused. */
  readonly maxUncommittedBytes: number;
  /** Payload bytes handed out and not yet applied. */
  readonly maxApplyBytes: number;
  /** Reads that wait for a quorum; further ones are refused. */
  readonly maxPendingReads: number;
  readonly preVote: boolean;
  readonly checkQuorum: boolean;
  /**
   * Send the commit index with the next entries, and without entries only on `broadcastCommit`. The caller must then
   * step that input soon after needsCommitBroadcast() returns true. Default false.
   */
  readonly delayCommitBroadcast?: boolean;
  /** 0 ≤ n < 1: the only source of randomness. */
  readonly random: () => number;
}

export type ProposalResult =
  | { readonly kind: "accepted"; readonly first: EntryId; readonly last: EntryId }
  | {
      readonly kind: "refused";
      readonly reason:
        | "notLeader"
        | "tooMuchUncommitted"
        | "transferring"
        /** An earlier configuration change may be uncommitted. */
        | "changePending"
        /** The configuration is not the expected one. */
        | "configurationMoved"
        /** The change does not fit the configuration. */
        | "invalidChange";
    };
