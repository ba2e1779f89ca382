/** Snapshots: files of the database, and how nodes fetch them from each other. */

import type { Configuration, EntryId, LogIndex, NodeId } from "../raft/entry.ts";
import type { LocalStatus } from "./node-service.ts";

/** Describes a database file as of one entry, with checksums of its parts. */
export interface SnapshotManifest extends EntryId {
  /** SHA-256 of all the rest, hex. */
  readonly id: string;
  readonly configuration: Configuration | null;
  readonly bytes: number;
  /** CRC-32 of each chunk of 1 MiB. */
  readonly chunks: readonly number[];
  /** SHA-256 of the file, hex. */
  readonly digest: string;
  /** Log time of the entry, ms since 1970. Only of this node's own copies. */
  readonly timeMs?: number;
}

export type Completion<T> = (error: Error | null, value: T | null) => void;

/** A copy of the database that does not change while a node fetches it. */
export interface OutgoingSnapshot {
  readonly manifest: SnapshotManifest;
  read(offset: number, bytes: number, done: Completion<Uint8Array>): void;
  /** Concatenated hashes of the pages of a chunk. */
  pageHashes(chunk: number, done: Completion<Uint8Array>): void;
  /** Called once. The copy is kept for a while, so that a broken transfer can resume. */
  release(): void;
}

/** A snapshot that is being fetched. It starts with the data of an earlier attempt, or with this node's own pages. */
export interface IncomingSnapshot {
  /** Reads the present data: fewer bytes, or none, at the end of the file. */
  read(offset: number, bytes: number, done: Completion<Uint8Array>): void;
  write(offset: number, bytes: Uint8Array, done: (error: Error | null) => void): void;
  /** Verifies the file and makes it durable, so that it can be installed. Removes parts that are wrong. */
  finish(done: (error: Error | null) => void): void;
  /** Ends the attempt; the stored data stays for the next one. */
  abandon(): void;
}

/** SHA-256, hex, of the whole content of a database. */
export interface ContentDigests {
  /** Of what users put in; the same for a plain copy (src/engine/content/content-digest.ts). Empty: something is unreadable. */
  readonly content: string;
  /** Also of shadow tables and sessions, which are the same on all nodes. */
  readonly all: string;
}

/** The digests of a node's database, with the index of the last log entry that the database contained. */
export interface SnapshotDigests extends ContentDigests {
  readonly index: LogIndex;
}

export interface DigestEvents {
  /** Its process has the file open, and waits for `open`. */
  ready(): void;
  /** The snapshot is taken, as of this entry. */
  opened(at: EntryId): void;
  /** Rows of a table that were read so far. Called every second, also without progress. */
  progress(table: string, rows: number): void;
  /** In an order that is the same on all nodes. `hash`: SHA-256, hex; or why it cannot be read. */
  table(table: { readonly name: string; readonly rows: number; readonly hash: string }): void;
  /** A line of SQLite's own check. */
  damage(line: string): void;
  /** Last call. `digests` is null if there is an error. */
  ended(error: Error | null, digests: SnapshotDigests | null): void;
}

/** A digest that is being computed. */
export interface RunningDigest {
  /** Takes the snapshot. */
  open(): void;
  cancel(): void;
}

export interface SnapshotFiles {
  /** @returns the copy with this id if it still exists; else one as of `atLeast` or later, which may take long */
  offer(atLeast: LogIndex, id: string | null, done: Completion<OutgoingSnapshot>): void;
  /** Id of a partly fetched snapshot, or null if there is none. */
  begun(): string | null;
  /** One at a time. */
  receive(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): void;
  /**
   * Reads the whole content, table by table; `deep`: with SQLite's own check of the file. It fails when the WAL, which it holds
   * back, has `walBytesMax`; default 4 GiB.
   */
  digest(deep: boolean, events: DigestEvents, walBytesMax?: number): RunningDigest;
}

/** The result of checking a copy of the database. */
export type CopyCheck =
  /** `damage`: the first line of SQLite's integrity check. */
  | { readonly kind: "damaged"; readonly damage: string }
  | {
      readonly kind: "intact";
      /** As `ContentDigests.content`. */
      readonly contentDigest: string;
      /** The cluster's engine version; empty: none was set yet. */
      readonly engineVersion: string;
    };

export interface CopyChecker {
  /** Runs SQLite's integrity check on a copy from `offer` that is not released yet. */
  checkCopy(id: string, done: Completion<CopyCheck>): void;
}

/** Reads the whole content of a node's database while the node goes on. */
export type ContentReader = Pick<SnapshotFiles, "digest">;

/** Copies this node's database without free pages. `Machine.exchange` can replace the database by the copy. */
export interface Compactor {
  /** Called while no writer is open. The copy is complete and durable. */
  compact(done: Completion<EntryId>): { cancel(): void };
}

export interface FetchEvents {
  /** The snapshot is fetched, verified and durable: it can be installed. */
  ready(mark: EntryId, configuration: Configuration | null): void;
  failed(reason: string): void;
}

/** Fetches snapshots from other nodes. One at a time. */
export interface SnapshotFetcher {
  /** Fetches a snapshot as of `atLeast` or later. One event follows, unless the fetch is cancelled. */
  fetch(from: NodeId, atLeast: LogIndex, events: FetchEvents): { cancel(): void };
}

/** Exchanges snapshots with other nodes. */
export interface SnapshotTransport extends SnapshotFetcher {
  start(files: SnapshotFiles, status: () => LocalStatus): void;
  /** Aborts all transfers. */
  stop(done: () => void): void;
}
