/**
 * The core's view of the log, which combines the stored log with an in-memory tail.
 *
 * The tail holds the entries that may not be stored yet. It takes precedence, because an incomplete
 * append may or may not be visible in the stored log.
 */

import { invariant } from "../std/invariant.ts";
import type { LogReader, SnapshotMark } from "./effect.ts";
import type { Entry, EntryId, LogIndex, Term } from "./entry.ts";

/**
 * Maximum number of entries per message or apply batch. The byte limits alone would allow any
 * number of empty entries.
 */
const MAX_ENTRIES_AT_ONCE = 4096;
/**
 * Size limits for the tail. Stored entries stay in the tail until they are applied, to avoid
 * reading them from disk.
 */
const KEPT_ENTRIES = 4096;
const KEPT_BYTES = 16 * 1024 * 1024;
/** Releasing fewer entries than this is not worth the cost of copying the tail. */
const RELEASE_AT_LEAST = 256;

export class RaftLog {
  readonly #stored: LogReader;
  /**
   * Entries from #offset onward. Those up to #stableIndex are already stored, and are only cached
   * here.
   */
  #tail: Entry[] = [];
  #tailBytes = 0;
  #offset: LogIndex;
  /** Every entry up to this index is durable, and no pending write replaces it. */
  #stableIndex: LogIndex;
  /** The last entry that has been submitted for storage. */
  #handedOutIndex: LogIndex;
  /** A snapshot that replaces the stored log but has not been stored yet. */
  #snapshot: SnapshotMark | null = null;
  #isSnapshotHandedOut = false;
  /**
   * The indexes of all configuration changes above the commit index, in ascending order (trap C3).
   */
  #changes: LogIndex[] = [];

  constructor(stored: LogReader) {
    this.#stored = stored;
    this.#stableIndex = stored.lastIndex();
    this.#handedOutIndex = this.#stableIndex;
    this.#offset = this.#stableIndex + 1;
  }

  /**
   * The first entry that can be sent. A follower that needs earlier entries must fetch a snapshot.
   */
  get firstIndex(): LogIndex {
    return this.#snapshot === null ? this.#stored.firstIndex() : this.#snapshot.index + 1;
  }

  get lastIndex(): LogIndex {
    return this.#offset + this.#tail.length - 1;
  }

  get lastTerm(): Term {
    return this.term(this.lastIndex);
  }

  get last(): EntryId {
    const index = this.lastIndex;
    return { index, term: this.term(index) };
  }

  get stableIndex(): LogIndex {
    return this.#stableIndex;
  }

  /** Returns the term at `index`. Requires firstIndex − 1 ≤ index ≤ lastIndex. */
  term(index: LogIndex): Term {
    const kept = this.#tail[index - this.#offset];
    if (kept !== undefined) return kept.term;
    if (index === this.#snapshot?.index) return this.#snapshot.term;
    invariant(index < this.#offset, `term of index ${index} beyond the log's end`);
    return this.#stored.term(index);
  }

  /**
   * Whether the log contains this entry. Returns false if the index is beyond the end or has been
   * compacted.
   */
  matches(index: LogIndex, term: Term): boolean {
    if (index > this.lastIndex || index < this.firstIndex - 1) return false;
    return this.term(index) === term;
  }

  /**
   * Whether a candidate's log that ends with this entry is at least as up to date as this log
   * (§5.4.1).
   */
  isUpToDate(index: LogIndex, term: Term): boolean {
    const lastTerm = this.lastTerm;
    return term > lastTerm || (term === lastTerm && index >= this.lastIndex);
  }

  /**
   * Finds the largest index ≤ `index` whose term is ≤ `term`. The two logs cannot agree beyond that
   * index (trap D5). The returned term is 0 if the entry has been compacted.
   */
  findConflictByTerm(index: LogIndex, term: Term): EntryId {
    const floor = this.firstIndex - 1;
    for (let at = index; at > 0; at--) {
      if (at < floor) return { index: at, term: 0 };
      const ours = this.term(at);
      if (ours <= term) return { index: at, term: ours };
    }
    return { index: 0, term: 0 };
  }

  /**
   * Returns as many entries from `from` to `through` as fit, but at least one. The result is empty
   * if `from` is past the end.
   */
  slice(from: LogIndex, through: LogIndex, maxBytes: number): readonly Entry[] {
    const last = Math.min(through, this.lastIndex, from + MAX_ENTRIES_AT_ONCE - 1);
    if (from > last) return [];
    if (from >= this.#offset) return this.#tailSlice(from, last, maxBytes);
    const stored = this.#stored.entries(from, Math.min(last + 1, this.#offset), maxBytes);
    const reached = from + stored.length - 1;
    invariant(stored.length > 0, `the stored log has no entry ${from}`);
    if (reached < this.#offset - 1 || reached === last) return stored;
    const room = maxBytes - payloadBytes(stored);
    const next = this.#tail[0];
    if (next === undefined || next.payload.length > room) return stored;
    return [...stored, ...this.#tailSlice(this.#offset, last, room)];
  }

  #tailSlice(from: LogIndex, last: LogIndex, maxBytes: number): readonly Entry[] {
    const start = from - this.#offset;
    const end = last - this.#offset + 1;
    let bytes = 0;
    for (let at = start; at < end; at++) {
      bytes += this.#tail[at]?.payload.length ?? 0;
      if (bytes > maxBytes && at > start) return this.#tail.slice(start, at);
    }
    return this.#tail.slice(start, end);
  }

  /** Appends one entry. */
  append(entry: Entry): void {
    if (entry.index !== this.lastIndex + 1) leavesGap(entry);
    this.#tail.push(entry);
    if (entry.kind === "configuration") this.#changes.push(entry.index);
    this.#tailBytes += entry.payload.length;
  }

  /**
   * Appends a leader's entries, which must follow a matching entry. Only conflicting entries are
   * removed, because a reordered or duplicate message must not shorten the log (§5.3, trap D6).
   */
  merge(entries: readonly Entry[], commitIndex: LogIndex): void {
    let at = 0;
    while (at < entries.length) {
      const entry = entries[at];
      if (entry === undefined || !this.matches(entry.index, entry.term)) break;
      at++;
    }
    const conflict = entries[at];
    if (conflict === undefined) return;
    invariant(conflict.index > commitIndex, `committed entry ${conflict.index} in conflict`);
    invariant(conflict.index <= this.lastIndex + 1, `entry ${conflict.index} leaves a gap`);
    if (conflict.index <= this.lastIndex) this.#cut(conflict.index);
    for (; at < entries.length; at++) {
      const entry = entries[at];
      if (entry !== undefined) this.append(entry);
    }
  }

  /** Removes all entries from `index` onward. */
  #cut(index: LogIndex): void {
    const kept = Math.max(index - this.#offset, 0);
    this.#tailBytes -= payloadBytes(this.#tail.slice(kept));
    this.#tail.length = kept;
    this.#changes = this.#changes.filter((at) => at < index);
    this.#offset = Math.min(this.#offset, index);
    this.#stableIndex = Math.min(this.#stableIndex, index - 1);
    this.#handedOutIndex = Math.min(this.#handedOutIndex, index - 1);
  }

  get hasNewEntries(): boolean {
    return this.#handedOutIndex < this.lastIndex;
  }

  /** Returns the entries that need to be stored. Each entry is returned only once. */
  takeNewEntries(): readonly Entry[] {
    if (!this.hasNewEntries) return [];
    const entries = this.#tail.slice(this.#handedOutIndex + 1 - this.#offset);
    this.#handedOutIndex = this.lastIndex;
    return entries;
  }

  /**
   * Records that a write ending with `last` is durable. Does nothing if that entry has since been
   * replaced, because its replacement is not durable yet (trap D9).
   */
  stableTo(last: EntryId): void {
    if (last.index <= this.#stableIndex || last.index > this.lastIndex) return;
    if (this.term(last.index) !== last.term) return;
    if (this.#snapshot !== null && this.#isSnapshotHandedOut) this.#snapshot = null;
    invariant(
      last.index <= this.#handedOutIndex,
      `entry ${last.index} durable but never handed out`,
    );
    this.#stableIndex = last.index;
  }

  /** Replaces the whole log with a snapshot. */
  restore(snapshot: SnapshotMark): void {
    this.#tail = [];
    this.#tailBytes = 0;
    this.#offset = snapshot.index + 1;
    this.#stableIndex = snapshot.index - 1;
    this.#handedOutIndex = snapshot.index;
    this.#snapshot = snapshot;
    this.#isSnapshotHandedOut = false;
    this.#changes = [];
  }

  /** Returns the snapshot that needs to be stored. Each snapshot is returned only once. */
  takeNewSnapshot(): SnapshotMark | null {
    if (this.#isSnapshotHandedOut) return null;
    this.#isSnapshotHandedOut = this.#snapshot !== null;
    return this.#snapshot;
  }

  get hasNewSnapshot(): boolean {
    return this.#snapshot !== null && !this.#isSnapshotHandedOut;
  }

  /**
   * Finds the configuration changes after `index`. This scans the log, so it is only used at
   * startup.
   */
  findChanges(index: LogIndex): void {
    const last = this.lastIndex;
    let at = Math.max(index + 1, this.firstIndex);
    while (at <= last) {
      const entries = this.slice(at, last, KEPT_BYTES);
      for (const entry of entries) {
        if (entry.kind === "configuration") this.#changes.push(entry.index);
      }
      at += entries.length;
    }
  }

  /** Returns the configuration changes up to `commitIndex`. Each change is returned only once. */
  takeChanges(commitIndex: LogIndex): readonly Entry[] {
    const first = this.#changes[0];
    if (first === undefined || first > commitIndex) return [];
    const entries: Entry[] = [];
    for (const index of this.#changes) {
      if (index <= commitIndex) entries.push(...this.slice(index, index, 0));
    }
    this.#changes = this.#changes.filter((index) => index > commitIndex);
    return entries;
  }

  /**
   * Evicts stored entries from memory once they have been passed to the state machine, or if the
   * tail exceeds its limits.
   */
  release(applyingIndex: LogIndex): void {
    const tooMany = this.#tailBytes > KEPT_BYTES || this.#tail.length > KEPT_ENTRIES;
    const through = tooMany ? this.#stableIndex : Math.min(this.#stableIndex, applyingIndex);
    const count = through - this.#offset + 1;
    if (count <= 0 || (count < RELEASE_AT_LEAST && count < this.#tail.length)) return;
    this.#tailBytes -= payloadBytes(this.#tail.slice(0, count));
    this.#tail = this.#tail.slice(count);
    this.#offset = through + 1;
  }
}

export function payloadBytes(entries: readonly Entry[]): number {
  let bytes = 0;
  for (const entry of entries) bytes += entry.payload.length;
  return bytes;
}

/** Kept separate from `append`, so that the hot path does not format an error message. */
function leavesGap({ index }: Entry): never {
  invariant(false, `append of ${index} leaves a gap`);
}
