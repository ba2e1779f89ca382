/**
 * Drives the Raft core by feeding it inputs, performing its effects and reporting their completion.
 * Until `start` is called, it behaves like a follower with no known leader.
 */

import { ENTRY_BYTES_MAX } from "../../model/limits.ts";
import type { Environment, Timer } from "../../ports/environment.ts";
import type { Log } from "../../ports/log.ts";
import type { DiskFacts, Transport } from "../../ports/transport.ts";
import type {
  Effects,
  Input,
  Persist,
  ProposalResult,
  RaftStatus,
  ReadState,
  SnapshotMark,
  SnapshotRequest,
} from "../../raft/effect.ts";
import type { Entry, LogIndex, NodeId } from "../../raft/entry.ts";
import type { ConfigurationChange } from "../../raft/membership.ts";
import type { Message } from "../../raft/message.ts";
import type { ProgressView } from "../../raft/progress.ts";
import type { Raft } from "../../raft/raft.ts";
import { TickTimer } from "./tick-timer.ts";
import { isVote, VoteDelay } from "./vote-delay.ts";

export interface RaftLoopParts {
  readonly log: Log;
  readonly transport: Pick<Transport, "send">;
  readonly environment: Environment;
  /** Returns the status to report until the core has started. */
  idleStatus(): RaftStatus;
  /** Returns the disk state that is sent to peers with each message. */
  diskFacts(): DiskFacts;
  /** Whether a write or a transaction is in progress, whose entry can carry the commit index. */
  expectsEntry(): boolean;
  /** Returns the last entry that a linearizable read must see even if it is not committed yet. */
  revealed(): LogIndex;
}

export interface RaftEvents {
  /** Called when the entries up to `index` are committed and locally durable. */
  applicable(index: LogIndex): void;
  readStates(states: readonly ReadState[]): void;
  readsDropped(contexts: readonly number[]): void;
  changed(status: RaftStatus): void;
  /** The leader no longer has the entries that this node needs. */
  fetchSnapshot(request: SnapshotRequest): void;
  /** Resets the log to start after the fetched snapshot. */
  install(snapshot: SnapshotMark): void;
  /** Called when an invariant is violated. The node must halt. */
  broken(error: unknown): void;
}

/**
 * Delay before a new commit index is broadcast to followers, unless it has been piggybacked on an
 * entry by then.
 */
const COMMIT_BROADCAST_MS = 2;
const COMMIT_BROADCAST_EXPECTING_MS = 6;
/** More than this many rounds of effects without new input indicates a bug. */
const ROUNDS_MAX = 1000;
const NOT_RUNNING: ProposalResult = { kind: "refused", reason: "notLeader" };

export class RaftLoop {
  readonly #parts: RaftLoopParts;
  readonly #voteDelay: VoteDelay;
  #raft: Raft | null = null;
  #events: RaftEvents | null = null;
  #ticks: TickTimer | null = null;
  #scheduled = false;
  #stopped = false;
  /** When the commit index became due for a broadcast, or null if the followers already have it. */
  #commitUnsentSinceMs: number | null = null;
  #broadcast: Timer | null = null;

  constructor(parts: RaftLoopParts) {
    this.#parts = parts;
    this.#voteDelay = new VoteDelay(parts.environment);
  }

  start(raft: Raft, events: RaftEvents): void {
    this.#raft = raft;
    this.#events = events;
  }

  /**
   * Starts the core's clock, which also calls `sweep` about five times a second until `stop` is
   * called.
   */
  tickEvery(tickMs: number, sweep: (lateMs: number) => void): void {
    this.#ticks = new TickTimer({
      environment: this.#parts.environment,
      tickMs,
      sweep,
      ticksUntilDue: () => this.#raft?.ticksUntilDue() ?? 1,
      tick: () => this.#step({ kind: "tick" }),
    });
    this.#ticks.start();
  }

  get isStarted(): boolean {
    return this.#raft !== null;
  }

  status(): RaftStatus {
    return this.#raft?.status() ?? this.#parts.idleStatus();
  }

  /**
   * Returns each member's replication progress, or an empty list if this node is not the leader.
   */
  progress(): readonly ProgressView[] {
    return this.#raft?.progress() ?? [];
  }

  step(input: Input): void {
    this.#ticks?.catchUp();
    if (input.kind === "message") {
      this.#voteDelay.received(input.message);
      if (input.message.kind === "ReadIndex") this.#updateRevealed();
    }
    this.#step(input);
  }

  #step(input: Input): void {
    if (this.#stopped || this.#raft === null) return;
    try {
      this.#raft.step(input);
    } catch (error) {
      return this.#break(error);
    }
    this.#schedule();
  }

  propose(payload: Uint8Array): ProposalResult {
    if (this.#raft === null) return NOT_RUNNING;
    if (payload.length > ENTRY_BYTES_MAX) return { kind: "refused", reason: "tooLarge" };
    try {
      return this.#raft.propose([payload]);
    } catch (error) {
      this.#break(error);
      return NOT_RUNNING;
    } finally {
      this.#schedule();
    }
  }

  proposeConfiguration(change: ConfigurationChange, expected: LogIndex): ProposalResult {
    const result = this.#raft?.proposeConfiguration(change, expected) ?? NOT_RUNNING;
    this.#schedule();
    return result;
  }

  readIndex(context: number): "accepted" | "refused" {
    this.#ticks?.catchUp();
    this.#updateRevealed();
    const result = this.#raft?.readIndex(context) ?? "refused";
    this.#schedule();
    return result;
  }

  #updateRevealed(): void {
    this.#step({ kind: "revealed", index: this.#parts.revealed() });
  }

  stop(): void {
    this.#stopped = true;
    this.#broadcast?.cancel();
    this.#ticks?.stop();
  }

  /**
   * Performs effects once per event loop turn, so that the entries and messages from that turn are
   * batched.
   */
  #schedule(): void {
    if (this.#scheduled || this.#stopped || this.#raft === null) return;
    this.#scheduled = true;
    this.#parts.environment.defer(() => {
      this.#scheduled = false;
      this.#flush();
    });
  }

  #flush(): void {
    try {
      for (let round = 0; round < ROUNDS_MAX; round += 1) {
        const effects = this.#stopped ? null : (this.#raft?.takeEffects() ?? null);
        if (effects === null) return this.#planBroadcast();
        this.#perform(effects);
      }
      throw new Error("the Raft core keeps producing effects without new input");
    } catch (error) {
      this.#break(error);
    }
  }

  /**
   * Schedules a commit broadcast. One timer is reused, since the index is usually sent with the
   * next entry instead.
   */
  #planBroadcast(): void {
    if (this.#stopped || this.#raft?.needsCommitBroadcast() !== true) {
      this.#commitUnsentSinceMs = null;
      return;
    }
    const { environment } = this.#parts;
    this.#commitUnsentSinceMs ??= environment.monotonicMs();
    this.#broadcast ??= environment.after(COMMIT_BROADCAST_MS, () => this.#broadcastCommit());
  }

  #broadcastCommit(): void {
    this.#broadcast = null;
    const sinceMs = this.#commitUnsentSinceMs;
    if (sinceMs === null) return;
    const { environment, expectsEntry } = this.#parts;
    const delayMs = expectsEntry() ? COMMIT_BROADCAST_EXPECTING_MS : COMMIT_BROADCAST_MS;
    const leftMs = sinceMs + delayMs - environment.monotonicMs();
    if (leftMs <= 0) return this.step({ kind: "broadcastCommit" });
    this.#broadcast = environment.after(Math.max(1, leftMs), () => this.#broadcastCommit());
  }

  #break(error: unknown): void {
    this.#stopped = true;
    this.#events?.broken(error);
  }

  #perform(effects: Effects): void {
    const events = this.#events;
    if (events === null) return;
    const { persist } = effects;
    // Send first, because the local write is faster than replication. Messages that depend on the
    // write are in `thenSend`.
    this.#send(effects.send);
    if (persist !== null) {
      const { snapshot, hardState, entries } = persist;
      if (snapshot !== null) events.install(snapshot);
      this.#parts.log.append(hardState, entries, () => this.#stored(persist));
    }
    if (effects.fetchSnapshot !== null) events.fetchSnapshot(effects.fetchSnapshot);
    if (effects.changed !== null) events.changed(effects.changed);
    if (effects.apply.length > 0) this.#apply(effects.apply, events);
    if (effects.readsDropped.length > 0) events.readsDropped(effects.readsDropped);
    if (effects.readStates.length > 0) events.readStates(effects.readStates);
  }

  #stored({ seq, last, term, thenSend }: Persist): void {
    if (this.#stopped) return;
    this.#send(thenSend);
    const report = () => this.step({ kind: "persisted", seq, last, term });
    // A candidate's vote for itself counts once it is reported as stored.
    if (this.status().role === "candidate") this.#voteDelay.vote(report);
    else this.#voteDelay.inOrder(report);
  }

  /** Only advances the index. The writer driver reads the entries from the log when it is ready. */
  #apply(entries: readonly Entry[], events: RaftEvents): void {
    const last = entries[entries.length - 1];
    if (last === undefined) return;
    this.#raft?.step({ kind: "applied", index: last.index });
    events.applicable(last.index);
  }

  #send(messages: readonly Message[]): void {
    if (!messages.some(isVote)) return this.#transmit(messages);
    this.#transmit(messages.filter((message) => !isVote(message)));
    this.#voteDelay.vote(() => this.#transmit(messages.filter(isVote)));
  }

  #transmit(messages: readonly Message[]): void {
    if (messages.length === 0 || this.#stopped) return;
    const byPeer = new Map<NodeId, Message[]>();
    for (const message of messages) {
      const group = byPeer.get(message.to);
      if (group === undefined) byPeer.set(message.to, [message]);
      else group.push(message);
    }
    const { environment, transport, diskFacts } = this.#parts;
    const clockMs = environment.wallMs();
    const disk = diskFacts();
    for (const [to, group] of byPeer) transport.send(to, group, clockMs, disk);
  }
}
