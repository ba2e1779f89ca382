/** The view that checkers have of a node, and the events that they receive. */

import type { Effects, RaftStatus } from "../../../src/raft/effect.ts";
import type { Entry, EntryId, LogIndex, NodeId, Term } from "../../../src/raft/entry.ts";
import type { Message } from "../../../src/raft/message.ts";
import type { ProgressView } from "../../../src/raft/progress.ts";

export interface LogView {
  firstIndex(): LogIndex;
  lastIndex(): LogIndex;
  /** For firstIndex - 1 to lastIndex. */
  term(index: LogIndex): Term;
  entries(from: LogIndex, to: LogIndex, maxBytes: number): readonly Entry[];
}

export interface NodeView {
  readonly id: NodeId;
  /** Identifies its directory. Another one means another node. */
  readonly incarnation: string;
  /** Its engine version. */
  readonly engineVersion: string;
  readonly status: RaftStatus;
  /** All requested writes, durable or not. */
  readonly log: LogView;
  /** The last entry that SQLite has committed. */
  readonly appliedIndex: LogIndex;
  /** Empty unless it leads. */
  readonly progress: readonly ProgressView[];
}

export interface Checker {
  /** After an input. The effects are not performed yet, but `log` contains the requested write. */
  stepped?(node: NodeView, effects: Effects): void;
  /** Before a message is sent. */
  sent?(node: NodeView, message: Message): void;
  /** A process has started. */
  started?(node: NodeView, storedTerm: Term): void;
  /** The database was replaced by another node's, at this entry. */
  exchanged?(node: NodeView, index: LogIndex): void;
  /** SQLite has committed up to this entry. `digest`: of all effects so far; null if not known. */
  applied?(node: NodeView, index: LogIndex, digest: number | null): void;
  /** Before a compaction up to this entry. */
  compacting?(node: NodeView, index: LogIndex): void;
  /** The log restarts after a snapshot. */
  installing?(node: NodeView, base: EntryId): void;
  /** The disk was replaced or corrupted: earlier knowledge of it is void. */
  damaged?(id: NodeId): void;
}
