/**
 * The consensus core's interface: inputs go in, effects come out.
 *
 * The core has no I/O, no clock, and no source of randomness other than the one passed in. The
 * caller supplies inputs, then performs the effects that takeEffects() returns. After an
 * InvariantViolation, the node must halt.
 */

import { invariant, unreachable } from "../std/invariant.ts";
import { Core, type Stored } from "./core.ts";
import type {
  Effects,
  Input,
  Persist,
  ProposalResult,
  RaftOptions,
  RaftStatus,
  SnapshotMark,
} from "./effect.ts";
import { campaign, onOwnVoteStored, setEligible } from "./elections.ts";
import type { Entry, EntryId, HardState, LogIndex, NodeId } from "./entry.ts";
import { NO_NODE } from "./entry.ts";
import { forwardRead, onReceiving } from "./follower.ts";
import { checkQuorum, onOwnEntriesStored, requestRead } from "./leader.ts";
import type { ConfigurationChange } from "./membership.ts";
import { PendingBytes } from "./pending-bytes.ts";
import type { ProgressView } from "./progress.ts";
import { isSingleton } from "./quorum.ts";
import { payloadBytes } from "./raft-log.ts";
import { completeChange, proposeChange } from "./reconfiguration.ts";
import {
  broadcastCommit,
  broadcastHeartbeat,
  flush,
  needsCommitBroadcast,
  propose,
} from "./replication.ts";
import { becomeFollower } from "./roles.ts";
import { onSnapshotEnded, onSnapshotReady, repeatOffers } from "./snapshots.ts";
import { onMessage } from "./step.ts";
import { abortTransfer, startTransfer, stepDown } from "./transfer.ts";

export type { Stored } from "./core.ts";
export type { ProgressView } from "./progress.ts";

/** Defaults for everything except `id` and `random`, tuned for 50 ms ticks. */
export const DEFAULT_RAFT_OPTIONS: Omit<RaftOptions, "id" | "random"> = {
  electionTicks: 10,
  heartbeatTicks: 2,
  maxMessageBytes: 256 * 1024,
  maxInflightMessages: 64,
  maxInflightBytes: 4 * 1024 * 1024,
  maxUncommittedBytes: 64 * 1024 * 1024,
  maxApplyBytes: 16 * 1024 * 1024,
  maxPendingReads: 65_536,
  preVote: true,
  checkQuorum: true,
};

export class Raft {
  readonly #core: Core;
  #requestedSeq = 0;
  #persistedSeq = 0;
  /** The tick at which each pending write was requested; the oldest has seq #persistedSeq + 1. */
  readonly #requestedAtTicks: number[] = [];
  /** For how long committed entries have been missing from this node's disk. */
  #behindTicks = 0;
  /** The last hard state that was submitted for storage. */
  #requestedHardState: HardState;
  /** The status that was last reported in `changed`. */
  #reported: RaftStatus;
  /** Entries that have been passed to the state machine but not yet applied. */
  readonly #applying = new PendingBytes();

  /** Starts as a follower. Only `persist` effects may change the stored log. */
  constructor(options: RaftOptions, stored: Stored) {
    this.#core = new Core(options, stored);
    this.#requestedHardState = stored.hardState;
    this.#reported = this.status();
  }

  step(input: Input): void {
    const core = this.#core;
    switch (input.kind) {
      case "tick":
        this.#onTick();
        break;
      case "message":
        onMessage(core, input.message);
        break;
      case "persisted":
        this.#onPersisted(input.seq, input.last, input.term);
        break;
      case "applied":
        this.#onApplied(input.index);
        break;
      case "campaign":
        campaign(core, core.options.preVote ? "preVote" : "election");
        break;
      case "revealed":
        if (core.leadership !== null) core.leadership.reads.revealed = input.index;
        break;
      case "eligible":
        setEligible(core, input.mayLead);
        break;
      case "abstain":
        this.#onAbstain(input.isAbstaining);
        break;
      case "forgetLeader":
        if (core.role === "follower") core.followLeader(NO_NODE);
        break;
      case "receiving":
        onReceiving(core, input.peer);
        break;
      case "unreachable":
        this.#onUnreachable(input.peer);
        break;
      case "peerReset":
        core.leadership?.progressOf(input.peer)?.forget();
        // Unsent messages were built for the log of the peer's previous incarnation.
        core.send = core.send.filter(({ to }) => to !== input.peer);
        break;
      case "transferLeadership":
        this.#onTransfer(input.to);
        break;
      case "broadcastCommit":
        if (core.leadership !== null) broadcastCommit(core, core.leadership);
        break;
      case "snapshotReady":
        this.#onSnapshotReady(input.snapshot);
        break;
      case "snapshotEnded":
        if (core.leadership !== null) onSnapshotEnded(core.leadership, input);
        break;
      default:
        unreachable(input);
    }
  }

  /**
   * Proposes one or more commands. Either all of them are accepted, with consecutive indexes, or
   * none are.
   */
  propose(payloads: readonly Uint8Array[]): ProposalResult {
    return propose(this.#core, "command", payloads);
  }

  /**
   * Proposes a membership change. Only one change may be in progress. It takes effect once its
   * entry is committed, and is complete once the configuration is no longer joint.
   *
   * @param expected if given, the change is refused unless the current configuration has this index
   */
  proposeConfiguration(change: ConfigurationChange, expected?: LogIndex): ProposalResult {
    return proposeChange(this.#core, change, expected);
  }

  /**
   * Requests an index at which a read is linearizable. If accepted, `readStates` or `readsDropped`
   * will contain the context. The request is refused if no leader is known or too many reads are
   * pending.
   */
  readIndex(context: number): "accepted" | "refused" {
    const core = this.#core;
    const { leadership } = core;
    return leadership === null
      ? forwardRead(core, context)
      : requestRead(core, leadership, { from: core.id, context });
  }

  /**
   * Returns the number of ticks until the next heartbeat or election: at least one, and at most a
   * heartbeat interval.
   */
  ticksUntilDue(): number {
    const { leadership, options, heartbeatElapsed, electionTimeout, electionElapsed } = this.#core;
    const left =
      leadership === null
        ? electionTimeout - electionElapsed
        : options.heartbeatTicks - heartbeatElapsed;
    return Math.max(1, Math.min(left, options.heartbeatTicks));
  }

  status(): RaftStatus {
    const core = this.#core;
    const last = core.log.last;
    return {
      id: core.id,
      role: core.role,
      currentTerm: core.currentTerm,
      votedFor: core.votedFor,
      leader: core.leader,
      commitIndex: core.commitIndex,
      lastIndex: last.index,
      lastTerm: last.term,
      configuration: core.configuration,
      isStalled: core.isStalled,
    };
  }

  /** Returns the target of a leadership transfer, or NO_NODE if there is none. */
  transferee(): NodeId {
    return this.#core.leadership?.transferee ?? NO_NODE;
  }

  /**
   * Whether any followers have yet to be sent the commit index. If so, pass `broadcastCommit` to
   * step() soon.
   */
  needsCommitBroadcast(): boolean {
    const core = this.#core;
    return core.leadership !== null && needsCommitBroadcast(core, core.leadership);
  }

  /** The last entry that is durable on this node. */
  stableIndex(): LogIndex {
    return this.#core.log.stableIndex;
  }

  /**
   * Returns the replication progress of all members, sorted by id. The list is empty unless this
   * node is the leader.
   */
  progress(): readonly ProgressView[] {
    return this.#core.leadership?.peers.map((peer) => peer.view()) ?? [];
  }

  /**
   * Returns all effects since the last call, or null if there are none. Call this after each batch
   * of inputs.
   */
  takeEffects(): Effects | null {
    const core = this.#core;
    if (core.leadership !== null) flush(core, core.leadership);
    const { readStates, readsDropped, fetchSnapshot } = core;
    const persist = this.#takePersist();
    const apply = this.#takeApply();
    const changed = this.#takeChanged();
    const { send } = core;
    if (
      persist === null &&
      send.length === 0 &&
      apply.length === 0 &&
      readStates.length === 0 &&
      readsDropped.length === 0 &&
      fetchSnapshot === null &&
      changed === null
    ) {
      return null;
    }
    if (send.length > 0) core.send = [];
    if (readStates.length > 0) core.readStates = [];
    if (readsDropped.length > 0) core.readsDropped = [];
    core.fetchSnapshot = null;
    return { persist, send, apply, readStates, readsDropped, fetchSnapshot, changed };
  }

  #onTick(): void {
    const core = this.#core;
    core.ticks++;
    core.electionElapsed++;
    for (const context of core.forwarded.takeExpired(core.ticks)) core.readsDropped.push(context);
    this.#watchDisk();
    const { leadership, options } = core;
    if (leadership === null) {
      if (core.electionElapsed < core.electionTimeout) return;
      // Clear the known leader even if this node may not campaign, because other components track
      // how long there has been no leader.
      if (!core.isEligible || core.isAbstaining) core.followLeader(NO_NODE);
      campaign(core, options.preVote ? "preVote" : "election");
      return;
    }
    core.heartbeatElapsed++;
    if (core.electionElapsed >= options.electionTicks) {
      core.electionElapsed = 0;
      repeatOffers(core, leadership);
      if (options.checkQuorum) checkQuorum(core, leadership);
      if (core.leadership === null) return;
      // The target did not take over in time, so this node remains the leader (thesis §3.10).
      if (leadership.transferee !== NO_NODE) {
        abortTransfer(leadership);
        completeChange(core, leadership);
        if (core.leadership === null) return;
      }
    }
    if (core.heartbeatElapsed >= options.heartbeatTicks) {
      core.heartbeatElapsed = 0;
      broadcastHeartbeat(core, leadership);
    }
  }

  #onTransfer(to: NodeId): void {
    const core = this.#core;
    const { leadership } = core;
    if (leadership === null) return;
    startTransfer(core, leadership, to);
    // A joint change may have been waiting for the cancelled transfer.
    if (to === core.id) completeChange(core, leadership);
  }

  /** Falls back to probing, because unacknowledged appends to this peer have probably been lost. */
  #onUnreachable(id: NodeId): void {
    const peer = this.#core.leadership?.progressOf(id);
    if (peer?.state === "replicate") peer.becomeProbe();
  }

  #onAbstain(isAbstaining: boolean): void {
    const core = this.#core;
    core.isAbstaining = isAbstaining;
    if (!isAbstaining) return;
    if (core.leadership !== null) stepDown(core, core.leadership);
    else if (core.role !== "follower") becomeFollower(core, core.currentTerm, NO_NODE);
  }

  /**
   * Steps down if a write has been pending for two election timeouts while a majority has faster
   * disks, or for ten. Heartbeats do not touch the disk, so they would otherwise keep the other
   * nodes from electing a leader that can commit (trap D1). A large write can overload every disk
   * at once, and an election would then only add to the wait (trap D2).
   */
  #watchDisk(): void {
    const core = this.#core;
    const { electionTicks } = core.options;
    const pendingTicks = core.ticks - (this.#requestedAtTicks[0] ?? core.ticks);
    core.isStalled = pendingTicks >= 2 * electionTicks;
    core.isHung = pendingTicks >= 10 * electionTicks;
    this.#behindTicks = core.commitIndex > core.log.stableIndex ? this.#behindTicks + 1 : 0;
    const isSlowest = core.isStalled && this.#behindTicks >= electionTicks;
    if (core.leadership === null || isSingleton(core.configuration, core.id)) return;
    if (core.isHung || isSlowest) stepDown(core, core.leadership);
  }

  #onPersisted(seq: number, last: EntryId, term: number): void {
    const core = this.#core;
    invariant(seq > this.#persistedSeq, `persist ${seq} completed twice or out of order`);
    invariant(seq <= this.#requestedSeq, `persist ${seq} was never requested`);
    invariant(term <= core.currentTerm, `persist ${seq} completed in a later term`);
    this.#requestedAtTicks.splice(0, seq - this.#persistedSeq);
    this.#persistedSeq = seq;
    // Entries written in an earlier term may have been replaced since. Ignoring them is safe,
    // because the new term needs its own write, and every write reports the end of the log (trap
    // D9).
    if (term !== core.currentTerm) return;
    core.log.stableTo(last);
    // The first write of a candidate's term contains its vote.
    if (core.role === "candidate") onOwnVoteStored(core);
    else if (core.leadership !== null) onOwnEntriesStored(core, core.leadership);
  }

  #onApplied(index: LogIndex): void {
    const core = this.#core;
    // A snapshot may have replaced these entries.
    if (index <= core.appliedIndex) return;
    invariant(index <= core.applyingIndex, `applied ${index} was never handed out`);
    core.appliedIndex = index;
    this.#applying.releaseThrough(index);
  }

  #onSnapshotReady(snapshot: SnapshotMark): void {
    const core = this.#core;
    onSnapshotReady(core, snapshot);
    if (core.appliedIndex >= snapshot.index) this.#applying.clear();
  }

  #takePersist(): Persist | null {
    const core = this.#core;
    const { currentTerm, votedFor, commitIndex, log } = core;
    const requested = this.#requestedHardState;
    const isVoteNew = currentTerm !== requested.currentTerm || votedFor !== requested.votedFor;
    const isCommitNew = commitIndex !== requested.commitIndex;
    const mustStore = isVoteNew || log.hasNewEntries || log.hasNewSnapshot;
    const thenSend = core.thenSend;
    if (!mustStore) {
      if (thenSend.length === 0) return null;
      if (this.#persistedSeq === this.#requestedSeq) {
        // All earlier writes are already durable, so these messages can be sent now.
        core.send.push(...thenSend);
        core.thenSend = [];
        return null;
      }
    }
    core.thenSend = [];
    const seq = ++this.#requestedSeq;
    this.#requestedAtTicks.push(core.ticks);
    // A change to the commit index alone does not need a write.
    const isHardStateNew = isVoteNew || (mustStore && isCommitNew);
    const hardState = isHardStateNew ? { currentTerm, votedFor, commitIndex } : null;
    if (hardState !== null) this.#requestedHardState = hardState;
    const snapshot = log.takeNewSnapshot();
    const entries = log.takeNewEntries();
    return { seq, snapshot, hardState, entries, last: log.last, term: currentTerm, thenSend };
  }

  /** Entries that are committed and durable on this node (trap D10). */
  #takeApply(): readonly Entry[] {
    const core = this.#core;
    const { log, options } = core;
    const through = Math.min(core.commitIndex, log.stableIndex);
    const room = options.maxApplyBytes - this.#applying.total;
    let entries: readonly Entry[] = [];
    if (through > core.applyingIndex && (room > 0 || this.#applying.count === 0)) {
      entries = log.slice(core.applyingIndex + 1, through, room);
      core.applyingIndex += entries.length;
      this.#applying.add(core.applyingIndex, payloadBytes(entries));
    }
    log.release(core.applyingIndex);
    return entries;
  }

  #takeChanged(): RaftStatus | null {
    const core = this.#core;
    const reported = this.#reported;
    if (
      reported.currentTerm === core.currentTerm &&
      reported.role === core.role &&
      reported.leader === core.leader &&
      reported.commitIndex === core.commitIndex &&
      reported.configuration === core.configuration &&
      reported.isStalled === core.isStalled
    ) {
      return null;
    }
    invariant(core.commitIndex >= reported.commitIndex, "commitIndex never decreases");
    invariant(core.currentTerm >= reported.currentTerm, "currentTerm never decreases");
    this.#reported = this.status();
    return this.#reported;
  }
}
