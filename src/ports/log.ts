/** The stored Raft log, as a node needs it. src/log implements it. */

import type { LogReader } from "../raft/effect.ts";
import type { Entry, EntryId, HardState, LogIndex, NodeId } from "../raft/entry.ts";
import type { Phase } from "../wire/generated/messages.ts";

export type { Phase };

export interface Identity {
  readonly nodeId: NodeId;
  /** Random, 32 hex digits, created with the directory: it changes when a node loses its disk. */
  readonly incarnation: string;
  /** 32 hex digits; empty while blank. */
  readonly clusterId: string;
  /**
   * `blank`: never belonged to a cluster. `forming`: knows the cluster's id and members but may not vote yet.
   * `formed`: takes part. `lost`: belonged to a cluster, and its log is damaged or gone; like a blank node it waits to be
   * admitted, but it never joins in forming a new cluster. See docs/decisions/membership.md.
   */
  readonly phase: Phase;
  /** First voters, ascending; empty while blank. */
  readonly members: readonly NodeId[];
  /** 0 for a founder; else the node votes only once it has committed this entry. */
  readonly votesFrom: LogIndex;
  /** SHA-256, hex, of the database file with which the cluster began (balsa import); empty: none. */
  readonly seed: string;
}

/** The stored log. Readers see an append at once; `done` reports that it is durable. */
export interface Log extends LogReader {
  readonly identity: Identity;
  /** As recovered when the log was opened. */
  readonly hardState: HardState;
  /**
   * Appends in order. Entries replace all that the log holds from entries[0].index on. Waiting appends share one sync.
   * `done` runs when this append and all earlier ones are durable. After a failed write or sync, and when damage is found,
   * `onFailure` runs instead, and the node must halt (traps F2, F3).
   */
  append(hardState: HardState | null, entries: readonly Entry[], done: () => void): void;
  /**
   * Drops the entries up to `index`, which the database file holds durably. Index and term of the last one stay known.
   */
  compactTo(index: LogIndex, done: () => void): void;
  /** Drops all entries, also those after `base`; the next entry follows `base`. `done` runs when this is durable. */
  restart(base: EntryId, done: () => void): void;
  /** @returns the first index from which the log holds at most this many entries, and bytes of payload */
  tailFrom(entries: number, bytes: number): LogIndex;
  /** Replaces the identity, durably. */
  setIdentity(identity: Identity, done: () => void): void;
  onFailure: (error: Error) => void;
  /** Marks the log as unusable, also after a restart. `onFailure` follows with this message. */
  distrust(message: string): void;
  /** Whether all its files are still on disk, as each sync checks. If not, `onFailure` follows. False for a failed log. */
  checkFiles(): boolean;
  /** The file that was no longer on disk when the log failed; null: none. */
  readonly missingFile: string | null;
  /** Number of durable writes of this incarnation. It never decreases, unless the directory is replaced by an older copy. */
  readonly writes: number;
  /** The disk has no space for the next segment. Appends that do not fit wait until it has. */
  readonly isFull: boolean;
  /** Called when `isFull` changes. */
  onSpace: (isFull: boolean) => void;
  close(done: () => void): void;
}

/** Entries from `from` on are still needed, within this many bytes of payload. */
export interface LogHold {
  readonly from: LogIndex;
  readonly bytes: number;
}
