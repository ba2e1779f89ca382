/** The consensus state of one node, shared by all roles. raft.ts is the interface of this folder. */

import { invariant } from "../std/invariant.ts";
import type {
  LogReader,
  RaftOptions,
  RaftRole,
  ReadState,
  SnapshotMark,
  SnapshotRequest,
} from "./effect.ts";
import type { Configuration, HardState, LogIndex, NodeId, Term } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import type { Leadership } from "./leadership.ts";
import { changeConfiguration, decodeChange } from "./membership.ts";
import type { AppendEntriesResult, Message, RequestVoteResult } from "./message.ts";
import { isVoter, type Votes } from "./quorum.ts";
import { RaftLog } from "./raft-log.ts";
import { ForwardedReads } from "./read-index.ts";

/** What a node restores from its disk. */
export interface Stored {
  readonly hardState: HardState;
  /** As of `appliedIndex`, or of a later committed entry: see its `index`. */
  readonly configuration: Configuration;
  readonly log: LogReader;
  /** The last entry that the state machine has applied. */
  readonly appliedIndex: LogIndex;
  /**
   * A node that replaces a voter with the same id does not know which votes that one gave. It is a learner up to this
   * entry, and votes only once it has committed it (docs/decisions/membership.md). Default 0.
   */
  readonly votesFrom?: LogIndex;
}

export class Core {
  readonly options: RaftOptions;
  readonly id: NodeId;
  readonly log: RaftLog;
  readonly forwarded: ForwardedReads;

  currentTerm: Term;
  votedFor: NodeId;
  role: RaftRole = "follower";
  /** Changed only by followLeader. */
  leader: NodeId = NO_NODE;
  commitIndex: LogIndex;
  /** The last entry handed out for applying. */
  applyingIndex: LogIndex;
  appliedIndex: LogIndex;
  configuration: Configuration;
  readonly votesFrom: LogIndex;
  /** A disk write takes so long that this node should not lead (trap D1). */
  isStalled = false;
  /** This node may campaign, according to its last `eligible` input. */
  isEligible = true;
  /** The state machine is not fit to lead. */
  isAbstaining = false;

  /** Set only while this node is a candidate or pre-candidate. */
  votes: Votes | null = null;
  /** Set only while this node leads. */
  leadership: Leadership | null = null;

  ticks = 0;
  /** Ticks since the last message of the leader or the last change of role; on a leader, since the last quorum check. */
  electionElapsed = 0;
  heartbeatElapsed = 0;
  electionTimeout = 0;

  send: Message[] = [];
  thenSend: Message[] = [];
  readStates: ReadState[] = [];
  readsDropped: number[] = [];
  fetchSnapshot: SnapshotRequest | null = null;

  constructor(options: RaftOptions, stored: Stored) {
    const { hardState, appliedIndex } = stored;
    this.options = options;
    this.id = options.id;
    this.log = new RaftLog(stored.log);
    this.currentTerm = hardState.currentTerm;
    this.votedFor = hardState.votedFor;
    // The stored commit index may lag, but applied entries were committed.
    this.commitIndex = Math.max(hardState.commitIndex, appliedIndex);
    this.applyingIndex = appliedIndex;
    this.appliedIndex = appliedIndex;
    this.configuration = stored.configuration;
    this.votesFrom = stored.votesFrom ?? 0;
    this.log.findChanges(appliedIndex);
    invariant(this.id > 0 && Number.isSafeInteger(this.id), `node id ${this.id}`);
    invariant(
      this.commitIndex <= this.log.lastIndex,
      `committed to ${this.commitIndex} but the log ends at ${this.log.lastIndex}`,
    );
    // A snapshot's term does not limit the current term (trap E7).
    const isEmpty = this.log.lastIndex < this.log.firstIndex;
    invariant(
      isEmpty || this.log.lastTerm <= this.currentTerm,
      `the log's last term ${this.log.lastTerm} is above currentTerm ${this.currentTerm}`,
    );
    // Random, so that a late answer to a read of an earlier run matches no read of this one.
    const firstWireContext = 1 + Math.floor(options.random() * 2 ** 52);
    this.activateChanges();
    this.forwarded = new ForwardedReads(options.maxPendingReads, firstWireContext);
    this.drawElectionTimeout();
  }

  /** This node may campaign. */
  get isPromotable(): boolean {
    if (!this.isEligible || this.isAbstaining || this.isStalled) return false;
    return isVoter(this.configuration, this.id) && this.mayVote;
  }

  /** True unless an unknown vote of a replaced node may still count. Independent of the configuration (trap A10). */
  get mayVote(): boolean {
    return this.commitIndex >= this.votesFrom;
  }

  /** §5.2: a new random timeout for each wait makes split votes rare. */
  drawElectionTimeout(): void {
    const { electionTicks, random } = this.options;
    this.electionTimeout = electionTicks + Math.floor(random() * electionTicks);
  }

  /** A new term starts without a vote (§5.1). */
  enterTerm(term: Term): void {
    invariant(
      term > this.currentTerm,
      `currentTerm would fall from ${this.currentTerm} to ${term}`,
    );
    this.currentTerm = term;
    this.votedFor = NO_NODE;
    // The entries that these acknowledge may be replaced before they are stored.
    if (this.thenSend.length > 0) {
      this.thenSend = this.thenSend.filter(({ kind }) => kind !== "AppendEntriesResult");
    }
  }

  voteFor(candidate: NodeId): void {
    invariant(
      this.votedFor === NO_NODE || this.votedFor === candidate,
      `second vote in term ${this.currentTerm}: ${this.votedFor}, then ${candidate}`,
    );
    this.votedFor = candidate;
  }

  /** Sets the known leader. Reads that were forwarded to another one are dropped. */
  followLeader(leader: NodeId): void {
    if (leader === this.leader) return;
    this.leader = leader;
    for (const context of this.forwarded.takeAll()) this.readsDropped.push(context);
  }

  /** @returns true if this committed a change of the configuration, which is in force now */
  commitTo(index: LogIndex): boolean {
    if (index <= this.commitIndex) return false;
    // Otherwise the disk has lost entries that this node acknowledged (trap A12).
    invariant(
      index <= this.log.lastIndex,
      `told to commit ${index}, but the log ends at ${this.log.lastIndex}`,
    );
    this.commitIndex = index;
    return this.activateChanges();
  }

  /** Puts all committed configuration changes in force. @returns true if the configuration changed */
  activateChanges(): boolean {
    const before = this.configuration;
    for (const { index, payload } of this.log.takeChanges(this.commitIndex)) {
      // The stored configuration may be newer than the stored commit index.
      if (index <= this.configuration.index) continue;
      const change = decodeChange(payload);
      const result = change === null ? null : changeConfiguration(this.configuration, change);
      // The leader refuses invalid changes. One in the log is ignored by all nodes alike.
      if (result?.kind === "changed") this.configuration = { ...result.configuration, index };
    }
    return this.configuration !== before;
  }

  /** Continues after a snapshot, which replaces all entries up to its index. */
  restore({ index, configuration }: SnapshotMark): void {
    invariant(index > this.commitIndex, `snapshot ${index} behind the commit index`);
    this.commitIndex = index;
    this.applyingIndex = index;
    this.appliedIndex = index;
    this.configuration = configuration;
    this.fetchSnapshot = null;
  }

  /**
   * Sends a vote or an acknowledgement once everything before it is stored (trap A1). Consecutive acknowledgements to
   * one leader merge into the highest: within a term, agreement with its log only grows (trap D8).
   */
  sendWhenStored(message: AppendEntriesResult | RequestVoteResult): void {
    const previous = this.thenSend[this.thenSend.length - 1];
    if (
      previous?.kind === "AppendEntriesResult" &&
      message.kind === "AppendEntriesResult" &&
      !previous.rejected &&
      !message.rejected &&
      previous.to === message.to &&
      previous.term === message.term
    ) {
      const index = Math.max(previous.index, message.index);
      this.thenSend[this.thenSend.length - 1] = { ...message, index };
      return;
    }
    this.thenSend.push(message);
  }
}
