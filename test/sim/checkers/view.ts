/** The view that checkers have of a node, and the events that they receive. */

import type { Effects, RaftStatus } from "../../../src/raft/effect.ts";
import type { Entry, EntryId, LogIndex, NodeId, Term } from "../../../src/raft/entry.ts";
import type { Message } from "../../../src/raft/message.ts";
import type { ProgressView } from "../../../src/raft/progress.ts";

export interface LogView {
  firstIndex(): LogIndex;
  lastIndex(): LogIndex;
  /** Accepts indexes from firstIndex - 1 to lastIndex. */
  term(index: LogIndex): Term;
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[];
}

export interface NodeView {
  readonly id: NodeId;
  /** Identifies the node's data directory. A different incarnation counts as a different node. */
  readonly incarnation: string;
  /** The engine version that the node runs. */
  readonly engineVersion: string;
  readonly status: RaftStatus;
  /** The log including all requested writes, whether or not they are durable. */
  readonly log: LogView;
  /** The last entry that SQLite has committed. */
  readonly appliedIndex: LogIndex;
  /** This list is empty unless the node is the leader. */
  readonly progress: readonly ProgressView[];
}

export interface Checker {
  /**
   * Called after each input. The effects have not been performed yet, but `log` contains the
   * requested write.
   */
  stepped?(node: NodeView, effects: Effects): void;
  /** Called before a message is sent. */
  sent?(node: NodeView, message: Message): void;
  /** Called when a process has started. */
  started?(node: NodeView, storedTerm: Term): void;
  /** Called when the database was replaced by another node's copy as of this entry. */
  exchanged?(node: NodeView, index: LogIndex): void;
  /**
   * Called when SQLite has committed up to this entry. `digest` covers all effects so far, or is
   * null if unknown.
   */
  applied?(node: NodeView, index: LogIndex, digest: number | null): void;
  /** Called before the log is compacted up to this entry. */
  compacting?(node: NodeView, index: LogIndex): void;
  /** Called when the log restarts after a snapshot. */
  installing?(node: NodeView, base: EntryId): void;
  /**
   * Called when the disk was replaced or corrupted, which invalidates everything known about it.
   */
  damaged?(id: NodeId): void;
}
