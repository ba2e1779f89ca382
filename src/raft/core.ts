/**
 * The consensus state of one node, shared by all roles. See raft.ts for this folder's public
 * interface.
 */

import { invariant } from "../std/invariant.ts";
import { upgradeAdvice } from "../std/upgrade-advice.ts";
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

/** The state that a node restores from disk at startup. */
export interface Stored {
  readonly hardState: HardState;
  /** The configuration as of `appliedIndex`, or as of a later committed entry (see its `index`). */
  readonly configuration: Configuration;
  readonly log: LogReader;
  /** The last entry that the state machine has applied. */
  readonly appliedIndex: LogIndex;
  /**
   * A node that replaces a voter with the same id does not know which votes its predecessor cast.
   * It stays a learner up to this entry, and votes only after committing it
   * (docs/decisions/consensus.md#lost-disks). Defaults to 0.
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
  /** The known leader. Only followLeader may change it. */
  leader: NodeId = NO_NODE;
  /**
   * The node known to have won the current term. Unlike `leader`, it is kept after an election
   * timeout.
   */
  termLeader: NodeId = NO_NODE;
  commitIndex: LogIndex;
  /** The last entry that has been passed to the state machine. */
  applyingIndex: LogIndex;
  appliedIndex: LogIndex;
  configuration: Configuration;
  readonly votesFrom: LogIndex;
  /**
   * True while a disk write has been pending for so long that this node should not lead (trap D1).
   */
  isStalled = false;
  /** True once that write has been pending for so long that the disk is not merely overloaded. */
  isHung = false;
  /** Whether this node may campaign, according to its last `eligible` input. */
  isEligible = true;
  /** True while the state machine's condition prevents this node from leading. */
  isAbstaining = false;

  /** Set only while this node is a candidate or pre-candidate. */
  votes: Votes | null = null;
  /** Set only while this node is the leader. */
  leadership: Leadership | null = null;

  ticks = 0;
  /**
   * Ticks since the last message from the leader or the last role change. On a leader, ticks since
   * the last quorum check.
   */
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
    // Start at a random value, so that a late response to a read from before a restart cannot match
    // a new read.
    const firstWireContext = 1 + Math.floor(options.random() * 2 ** 52);
    this.activateChanges();
    this.forwarded = new ForwardedReads(options.maxPendingReads, firstWireContext);
    this.drawElectionTimeout();
  }

  /** Whether this node may campaign. */
  get isPromotable(): boolean {
    if (!this.isEligible || this.isAbstaining || this.isStalled) return false;
    return isVoter(this.configuration, this.id) && this.mayVote;
  }

  /**
   * False while a vote cast by this node's predecessor may still count. The configuration is not
   * considered (trap A10).
   */
  get mayVote(): boolean {
    return this.commitIndex >= this.votesFrom;
  }

  /** Picks a new random election timeout, which makes split votes rare (§5.2). */
  drawElectionTimeout(): void {
    const { electionTicks, random } = this.options;
    this.electionTimeout = electionTicks + Math.floor(random() * electionTicks);
  }

  /** Enters a new term, in which this node has not voted yet (§5.1). */
  enterTerm(term: Term): void {
    this.termLeader = NO_NODE;
    invariant(
      term > this.currentTerm,
      `currentTerm would decrease from ${this.currentTerm} to ${term}`,
    );
    this.currentTerm = term;
    this.votedFor = NO_NODE;
    // Drop pending acknowledgements, because their entries may be replaced before they are stored.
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

  /** Sets the known leader, and drops any reads that were forwarded to the previous leader. */
  followLeader(leader: NodeId): void {
    if (leader !== NO_NODE) this.termLeader = leader;
    if (leader === this.leader) return;
    this.leader = leader;
    for (const context of this.forwarded.takeAll()) this.readsDropped.push(context);
  }

  /**
   * Advances the commit index.
   * @returns true if this committed a configuration change, which is now in effect
   */
  commitTo(index: LogIndex): boolean {
    if (index <= this.commitIndex) return false;
    // A violation means that the disk has lost entries that this node acknowledged (trap A12).
    invariant(
      index <= this.log.lastIndex,
      `told to commit ${index}, but the log ends at ${this.log.lastIndex}`,
    );
    this.commitIndex = index;
    return this.activateChanges();
  }

  /** Applies all committed configuration changes. @returns true if the configuration changed */
  activateChanges(): boolean {
    const before = this.configuration;
    for (const { index, payload } of this.log.takeChanges(this.commitIndex)) {
      // The stored configuration may be newer than the stored commit index.
      if (index <= this.configuration.index) continue;
      const change = decodeChange(payload);
      // Skipping the change would leave this node with a different membership from the rest of the
      // cluster.
      if (change === null) {
        throw new Error(
          `cannot apply log entry ${index}: ${upgradeAdvice("an unknown membership change")}`,
        );
      }
      const result = changeConfiguration(this.configuration, change);
      // The leader rejects invalid changes. If one reaches the log anyway, every node ignores it.
      if (result.kind === "changed") this.configuration = { ...result.configuration, index };
    }
    return this.configuration !== before;
  }

  /** Resumes from a snapshot, which replaces all entries up to its index. */
  restore({ index, configuration }: SnapshotMark): void {
    invariant(index > this.commitIndex, `snapshot ${index} behind the commit index`);
    this.commitIndex = index;
    this.applyingIndex = index;
    this.appliedIndex = index;
    this.configuration = configuration;
    this.fetchSnapshot = null;
  }

  /**
   * Sends a vote or an acknowledgement once all earlier writes are durable (trap A1). Consecutive
   * acknowledgements to the same leader are coalesced into the latest one, because the matching
   * prefix only grows within a term (trap D8).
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
