/** A node's view of the stored Raft log. Implemented in src/log. */

import type { LogReader } from "../raft/effect.ts";
import type { Entry, EntryId, HardState, LogIndex, NodeId } from "../raft/entry.ts";
import type { Phase } from "../wire/generated/messages.ts";

export type { Phase };

export interface Identity {
  readonly nodeId: NodeId;
  /**
   * 32 random hex digits that are generated when the data directory is created, and so change if a
   * node loses its disk.
   */
  readonly incarnation: string;
  /** The cluster id as 32 hex digits, or null if the node does not know it yet. */
  readonly clusterId: string | null;
  /**
   * A `blank` node has never belonged to a cluster. A `forming` node knows the cluster's id and
   * members, but may not vote yet. A `formed` node participates fully. A `lost` node belonged to a
   * cluster, but its log is damaged or gone; like a blank node it waits to be admitted, but it
   * never helps to form a new cluster. See docs/decisions/consensus.md#lost-disks.
   */
  readonly phase: Phase;
  /** The initial voters in ascending order, or empty while the node is blank. */
  readonly members: readonly NodeId[];
  /**
   * The node does not vote until it has committed this log index, which is 0 for a founding member.
   */
  readonly votesFrom: LogIndex;
  /**
   * The hex SHA-256 of the file that the cluster was started from (balsa import), or null if there
   * was none.
   */
  readonly seed: string | null;
}

/**
 * The stored log. An append is visible to readers immediately, and `done` reports when it is
 * durable.
 */
export interface Log extends LogReader {
  readonly identity: Identity;
  /** The hard state that was recovered when the log was opened. */
  readonly hardState: HardState;
  /**
   * Appends entries in order, replacing everything from entries[0].index onward. Pending appends
   * share one sync. `done` runs once this append and all earlier ones are durable. If a write or
   * sync fails, or corruption is detected, `onFailure` runs instead, and the node must halt (traps
   * F2, F3).
   */
  append(hardState: HardState | null, entries: readonly Entry[], done: () => void): void;
  /**
   * Drops the entries up to `index`, which must be durable in the database file. The last one's
   * index and term are kept.
   */
  compactTo(index: LogIndex, done: () => void): void;
  /**
   * Drops all entries, even those after `base`, so that the next entry follows `base`. `done` runs
   * once this is durable.
   */
  restart(base: EntryId, done: () => void): void;
  /**
   * Starts a new segment if the current one holds dropped entries, because only whole segments are
   * deleted, and never the current one. Also deletes the remains of torn writes to deleted
   * segments.
   */
  rotate(done: () => void): void;
  /** Returns the first index of the longest log suffix that stays within both limits. */
  tailFrom(entries: number, bytes: number): LogIndex;
  /** Durably replaces the identity. */
  setIdentity(identity: Identity, done: () => void): void;
  onFailure: (error: Error) => void;
  /**
   * Marks the log as unusable, even after a restart. `onFailure` is then called with this message.
   */
  distrust(message: string): void;
  /**
   * Checks that all log files are still on disk, and calls `onFailure` if they are not. Returns
   * false if the log has failed.
   */
  checkFiles(): boolean;
  /** The missing file that caused the log to fail, or null if there is none. */
  readonly missingFile: string | null;
  /**
   * The number of durable writes in this incarnation. It decreases only if the directory is
   * replaced with an older copy.
   */
  readonly writes: number;
  /**
   * True if the disk has no space for the next segment. Appends that do not fit wait until space is
   * available.
   */
  readonly isFull: boolean;
  /** Called when `isFull` changes. */
  onSpace: (isFull: boolean) => void;
  close(done: () => void): void;
}

/**
 * A request to retain the entries starting at `from`, up to a limit on their total payload size.
 */
export interface LogHold {
  readonly from: LogIndex;
  readonly bytes: number;
}
