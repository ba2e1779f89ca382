/** Tracks each node's durable log, based on its completed writes. Several checkers use this. */

import type { Entry, EntryId, HardState, LogIndex, NodeId, Term } from "../../../src/raft/entry.ts";
import type { LogView } from "./view.ts";

export class DurableLog {
  base: EntryId = { index: 0, term: 0 };
  /** Terms of the entries after the base. */
  readonly terms: Term[] = [];
  term: Term = 0;
  votedFor: NodeId = 0;
  /** Everything up to this index is committed. */
  commitIndex: LogIndex = 0;

  get lastIndex(): LogIndex {
    return this.base.index + this.terms.length;
  }

  /** Returns the term of an entry, or -1 if the entry is missing. */
  termAt(index: LogIndex): Term {
    if (index === this.base.index) return this.base.term;
    return this.terms[index - this.base.index - 1] ?? -1;
  }

  /** Entries at or before the base were committed, so they count as present. */
  holds({ index, term }: EntryId): boolean {
    return index <= this.base.index || this.termAt(index) === term;
  }
}

export class DurableLogs {
  readonly #logs = new Map<NodeId, DurableLog>();

  of(id: NodeId): DurableLog {
    let found = this.#logs.get(id);
    if (found === undefined) {
      found = new DurableLog();
      this.#logs.set(id, found);
    }
    return found;
  }

  stored(id: NodeId, hardState: HardState | null, entries: readonly Entry[]): void {
    const log = this.of(id);
    if (hardState !== null) {
      log.term = hardState.currentTerm;
      log.votedFor = hardState.votedFor;
      log.commitIndex = hardState.commitIndex;
    }
    for (const { index, term } of entries) {
      const at = index - log.base.index - 1;
      // Compacted entries are committed and in the database file.
      if (at < 0) continue;
      log.terms.length = at;
      log.terms.push(term);
    }
  }

  compacted(id: NodeId, base: EntryId): void {
    const log = this.of(id);
    if (base.index <= log.base.index) return;
    log.terms.splice(0, base.index - log.base.index);
    log.base = base;
  }

  restarted(id: NodeId, base: EntryId): void {
    const log = this.of(id);
    log.base = base;
    log.terms.length = 0;
  }

  /** Records the log that a process found at startup. */
  opened(id: NodeId, found: LogView, hardState: HardState): void {
    const log = new DurableLog();
    const base = found.firstIndex() - 1;
    log.base = { index: base, term: found.term(base) };
    for (let at = base + 1; at <= found.lastIndex(); at += 1) log.terms.push(found.term(at));
    log.term = hardState.currentTerm;
    log.votedFor = hardState.votedFor;
    log.commitIndex = hardState.commitIndex;
    this.#logs.set(id, log);
  }

  lost(id: NodeId): void {
    this.#logs.delete(id);
  }
}
