/** A node in an interaction script, consisting of the core, an in-memory log and pending work. */

import type {
  Effects,
  LogReader,
  Persist,
  ProposalResult,
  RaftOptions,
  RaftStatus,
  SnapshotMark,
} from "../../src/raft/effect.ts";
import {
  type Configuration,
  type Entry,
  type HardState,
  NO_NODE,
  votersOnly,
} from "../../src/raft/entry.ts";
import {
  type ConfigurationChange,
  changeConfiguration,
  decodeChange,
} from "../../src/raft/membership.ts";
import type { Message } from "../../src/raft/message.ts";
import { DEFAULT_RAFT_OPTIONS, Raft, type Stored } from "../../src/raft/raft.ts";
import type { Parcel } from "./interaction-parcel.ts";

/** An in-memory log in which an entry is visible only after it has been written. */
export class MemoryLog implements LogReader {
  #entries: Entry[] = [];
  #base: { index: number; term: number };

  constructor(index: number, term: number) {
    this.#base = { index, term };
  }

  firstIndex(): number {
    return this.#base.index + 1;
  }

  lastIndex(): number {
    return this.#base.index + this.#entries.length;
  }

  term(index: number): number {
    if (index === this.#base.index) return this.#base.term;
    const entry = this.#entries[index - this.firstIndex()];
    if (entry === undefined) throw new Error(`no entry ${index}`);
    return entry.term;
  }

  entries(from: number, to: number, maxBytes: number): readonly Entry[] {
    if (from < this.firstIndex() || to > this.lastIndex() + 1) throw new Error(`no ${from}..${to}`);
    const taken: Entry[] = [];
    let bytes = 0;
    for (const entry of this.#entries.slice(from - this.firstIndex(), to - this.firstIndex())) {
      bytes += entry.payload.length;
      if (taken.length > 0 && bytes > maxBytes) break;
      taken.push(entry);
    }
    return taken;
  }

  /**
   * Returns whether a leader has committed an entry from its own term. Entries it has not yet
   * stored are always its own.
   */
  hasCommittedIn({ commitIndex, currentTerm }: RaftStatus): boolean {
    return commitIndex > this.lastIndex() || this.term(commitIndex) === currentTerm;
  }

  all(): readonly Entry[] {
    return this.#entries;
  }

  write(entries: readonly Entry[]): void {
    const first = entries[0];
    if (first === undefined) return;
    if (first.index > this.lastIndex() + 1) throw new Error(`gap before ${first.index}`);
    this.#entries.length = Math.max(first.index - this.firstIndex(), 0);
    this.#entries.push(...entries);
  }

  /** Removes all entries up to `index`. */
  compact(index: number): void {
    if (index <= this.#base.index) {
      throw new Error("requested index is unavailable due to compaction");
    }
    if (index > this.lastIndex()) {
      throw new Error(`compact ${index} is out of bound lastindex(${this.lastIndex()})`);
    }
    const term = this.term(index);
    this.#entries = this.#entries.slice(index - this.#base.index);
    this.#base = { index, term };
  }

  reset(index: number, term: number): void {
    this.#entries = [];
    this.#base = { index, term };
  }
}

/** The settings of `add-nodes`. */
export interface NodeSetup {
  readonly configuration: Configuration;
  readonly index: number;
  readonly isAsync: boolean;
  /**
   * Used to test pitfall B4. Reads still need a round of heartbeats, because Balsa's lease is not
   * part of the core.
   */
  readonly hasLease: boolean;
  /** The state machine's content at `index`. */
  readonly content: string;
  readonly options: Partial<RaftOptions>;
}

export const EMPTY_SETUP: NodeSetup = {
  configuration: votersOnly([]),
  index: 0,
  isAsync: false,
  hasLease: false,
  content: "",
  options: {},
};

/** Limits are infinite unless a script sets them. */
const SCRIPT_OPTIONS: Omit<RaftOptions, "id" | "random"> = {
  ...DEFAULT_RAFT_OPTIONS,
  electionTicks: 3,
  heartbeatTicks: 1,
  maxMessageBytes: Number.MAX_SAFE_INTEGER,
  maxInflightMessages: Number.MAX_SAFE_INTEGER,
  maxInflightBytes: Number.MAX_SAFE_INTEGER,
  maxUncommittedBytes: Number.MAX_SAFE_INTEGER,
  maxApplyBytes: Number.MAX_SAFE_INTEGER,
  preVote: false,
  checkQuorum: false,
};

/** Merges the effects of several inputs into one Ready. */
function merged(first: Effects, next: Effects): Effects {
  return {
    persist: mergedPersist(first.persist, next.persist),
    send: [...first.send, ...next.send],
    apply: [...first.apply, ...next.apply],
    readStates: [...first.readStates, ...next.readStates],
    readsDropped: [...first.readsDropped, ...next.readsDropped],
    fetchSnapshot: next.fetchSnapshot ?? first.fetchSnapshot,
    changed: next.changed ?? first.changed,
  };
}

function mergedPersist(first: Persist | null, next: Persist | null): Persist | null {
  if (first === null || next === null) return next ?? first;
  const replacedFrom = next.snapshot === null ? (next.entries[0]?.index ?? Infinity) : 0;
  return {
    ...next,
    snapshot: next.snapshot ?? first.snapshot,
    hardState: next.hardState ?? first.hardState,
    entries: [...first.entries.filter(({ index }) => index < replacedFrom), ...next.entries],
    thenSend: [...first.thenSend, ...next.thenSend],
  };
}

/** The sequence number used for a write that the core did not request. */
const NO_SEQ = 0;

/**
 * Mimics etcd's Raft, where responses that attest durability always go out with a write and every
 * commit index is stored. A Balsa node sends them immediately if nothing is pending, and stores the
 * commit index with the next write.
 */
function withWrite(effects: Effects, status: RaftStatus, stored: HardState): Effects {
  const { currentTerm, votedFor, commitIndex, lastIndex, lastTerm } = status;
  const isAnswer = ({ kind }: Message) =>
    kind === "AppendEntriesResult" || kind === "RequestVoteResult";
  const answers = effects.send.filter(isAnswer);
  const isNew =
    currentTerm !== stored.currentTerm ||
    votedFor !== stored.votedFor ||
    commitIndex !== stored.commitIndex;
  if (effects.persist === null && answers.length === 0 && !isNew) return effects;
  const persist = effects.persist ?? {
    seq: NO_SEQ,
    snapshot: null,
    entries: [],
    last: { index: lastIndex, term: lastTerm },
    term: currentTerm,
    thenSend: [],
  };
  const hardState = isNew ? { currentTerm, votedFor, commitIndex } : null;
  const thenSend = [...answers, ...persist.thenSend];
  const send = effects.send.filter((message) => !isAnswer(message));
  return { ...effects, send, persist: { ...persist, hardState, thenSend } };
}

const NOTHING: Effects = {
  persist: null,
  send: [],
  apply: [],
  readStates: [],
  readsDropped: [],
  fetchSnapshot: null,
  changed: null,
};

export class ScriptNode {
  readonly id: number;
  readonly setup: NodeSetup;
  readonly log: MemoryLog;
  hardState: HardState;
  appliedIndex: number;
  /** The state machine, which appends text. */
  content: string;
  /** All applied states, oldest first, for snapshots. */
  readonly history: SnapshotMark[] = [];
  raft: Raft;
  reported: RaftStatus;
  readonly appendWork: Persist[] = [];
  readonly applyWork: (readonly Entry[])[] = [];
  /** The messages that are waiting for the next Ready. */
  readonly outbox: Parcel[] = [];
  /**
   * Completed writes that have no response message. They are reported in order, after all earlier
   * writes.
   */
  readonly #pendingPersists: Persist[] = [];
  #completedSeq = 0;
  #heldBack: Persist | null = null;
  /** Effects since the last Ready. */
  #effects: Effects | null = null;
  /** The hard state shown in the last Ready. */
  #shownHardState: HardState;
  #earlyChange: ConfigurationChange | null = null;
  /** The election timeout in ticks, or null for the longest possible timeout. */
  electionTimeout: number | null = null;

  constructor(id: number, setup: NodeSetup) {
    this.id = id;
    this.setup = setup;
    this.content = setup.content;
    const term = setup.index > 0 ? 1 : 0;
    this.log = new MemoryLog(setup.index, term);
    this.appliedIndex = setup.index;
    this.hardState = { currentTerm: 0, votedFor: NO_NODE, commitIndex: setup.index };
    this.history.push({ index: setup.index, term, configuration: setup.configuration });
    this.#shownHardState = this.hardState;
    this.raft = this.#open();
    this.reported = this.raft.status();
  }

  /** Restarts the node as if it had crashed, discarding everything that was not stored. */
  restart(): void {
    this.appendWork.length = 0;
    this.outbox.length = 0;
    this.#pendingPersists.length = 0;
    this.#completedSeq = 0;
    this.applyWork.length = 0;
    this.#effects = null;
    this.#shownHardState = this.hardState;
    this.raft = this.#open();
    this.reported = this.raft.status();
  }

  get electionTicks(): number {
    return this.setup.options.electionTicks ?? SCRIPT_OPTIONS.electionTicks;
  }

  get heartbeatTicks(): number {
    return this.setup.options.heartbeatTicks ?? SCRIPT_OPTIONS.heartbeatTicks;
  }

  #open(): Raft {
    // The first random number seeds the read contexts, and later ones choose election timeouts.
    let draws = 0;
    const random = () => {
      if (draws++ === 0) return 0;
      const timeout = this.electionTimeout ?? 2 * this.electionTicks - 1;
      return (timeout + 0.5) / this.electionTicks - 1;
    };
    const options = { ...SCRIPT_OPTIONS, ...this.setup.options, id: this.id, random };
    const stored: Stored = {
      hardState: this.hardState,
      configuration: this.snapshotAt(this.appliedIndex).configuration,
      log: this.log,
      appliedIndex: this.appliedIndex,
    };
    return new Raft(options, stored);
  }

  /**
   * Must be called after each input, because etcd responds to each message separately while Balsa
   * merges responses.
   */
  collect(): void {
    this.#proposeEarlyChange();
    const effects = this.raft.takeEffects();
    if (effects === null) return;
    this.#effects = merged(this.#effects ?? NOTHING, effects);
  }

  /**
   * A new leader refuses changes until its first entry is committed (pitfall C1). Like a Balsa
   * node, this method defers the change until then, and returns null in that case.
   */
  proposeConfiguration(change: ConfigurationChange): ProposalResult | null {
    if (!this.#isNewLeader()) return this.raft.proposeConfiguration(change);
    this.#earlyChange = change;
    return null;
  }

  #isNewLeader(): boolean {
    const status = this.raft.status();
    return status.role === "leader" && !this.log.hasCommittedIn(status);
  }

  #proposeEarlyChange(): void {
    const change = this.#earlyChange;
    if (change === null || this.#isNewLeader()) return;
    this.#earlyChange = null;
    this.raft.proposeConfiguration(change);
  }

  hasReady(): boolean {
    this.collect();
    const effects = this.#effects;
    if (effects !== null && this.#changesOnlyConfiguration(effects)) this.#effects = null;
    return this.#effects !== null || this.outbox.length > 0;
  }

  /** etcd produces no Ready for effects that change only the configuration. */
  #changesOnlyConfiguration(effects: Effects): boolean {
    const { persist, send, apply, readStates, readsDropped, fetchSnapshot, changed } = effects;
    const lists = [send, apply, readStates, readsDropped];
    if (persist !== null || fetchSnapshot !== null || lists.some((list) => list.length > 0)) {
      return false;
    }
    if (changed?.role !== this.reported.role || changed.leader !== this.reported.leader)
      return false;
    if (changed.commitIndex !== this.reported.commitIndex) return false;
    this.reported = changed;
    return true;
  }

  takeReady(): Effects | null {
    if (!this.hasReady()) return null;
    const status = this.raft.status();
    const effects = withWrite(this.#effects ?? NOTHING, status, this.#shownHardState);
    this.#effects = null;
    this.#shownHardState = effects.persist?.hardState ?? this.#shownHardState;
    return effects;
  }

  /**
   * Takes a Ready and stores it immediately. Committed entries that have only now become durable
   * are applied along with it, as etcd does with synchronous storage.
   */
  takeStoredReady(): Effects | null {
    const effects = this.takeReady();
    const persist = effects?.persist ?? null;
    if (effects === null || persist === null) return effects;
    this.store(persist);
    if (effects.apply.some(({ kind }) => kind === "configuration")) {
      this.#heldBack = persist;
      return effects;
    }
    this.persisted(persist);
    const { role, commitIndex } = this.raft.status();
    const waits = role === "follower" && commitIndex > this.appliedIndex;
    if (!waits || effects.apply.length > 0) return effects;
    this.collect();
    const apply = this.#effects?.apply ?? [];
    this.#effects = null;
    return { ...effects, apply };
  }

  /**
   * Must be called after the Ready's entries are applied, so that a configuration takes effect
   * before local writes count.
   */
  completeStoredReady(): void {
    const persist = this.#heldBack;
    this.#heldBack = null;
    if (persist !== null) this.persisted(persist);
  }

  /** Returns the latest state at or before `index`. */
  snapshotAt(index: number): SnapshotMark {
    const found = this.history.findLast((mark) => mark.index <= index);
    if (found === undefined) throw new Error(`no state at ${index}`);
    return found;
  }

  store(persist: Persist): void {
    if (persist.hardState !== null) this.hardState = persist.hardState;
    if (persist.snapshot !== null) {
      const { index, term } = persist.snapshot;
      this.log.reset(index, term);
      this.appliedIndex = index;
      this.history.push(persist.snapshot);
    }
    this.log.write(persist.entries);
  }

  persisted({ seq, last, term }: Persist): void {
    if (seq === NO_SEQ) return;
    this.raft.step({ kind: "persisted", seq, last, term });
    this.collect();
    this.#completedSeq = seq;
    this.#reportInOrder();
  }

  persistedOutOfOrder(persist: Persist): void {
    this.#pendingPersists.push(persist);
    this.#reportInOrder();
  }

  #reportInOrder(): void {
    const next = this.#pendingPersists[0];
    if (next === undefined || next.seq !== this.#completedSeq + 1) return;
    this.#pendingPersists.shift();
    this.persisted(next);
  }

  apply(entries: readonly Entry[]): void {
    for (const entry of entries) {
      if (entry.kind === "command") this.content += new TextDecoder().decode(entry.payload);
      this.appliedIndex = entry.index;
      this.history.push(this.#markOf(entry));
    }
  }

  #markOf({ index, term, kind, payload }: Entry): SnapshotMark {
    const { configuration } = this.snapshotAt(index);
    const change = kind === "configuration" ? decodeChange(payload) : null;
    const result = change === null ? null : changeConfiguration(configuration, change);
    const next = result?.kind === "changed" ? result.configuration : configuration;
    return { index, term, configuration: next };
  }

  applied(): void {
    this.raft.step({ kind: "applied", index: this.appliedIndex });
    this.collect();
  }
}
