/** Interfaces for database snapshots, and for transferring them between nodes. */

import type { Configuration, EntryId, LogIndex, NodeId } from "../raft/entry.ts";
import type { Image } from "../wire/generated/messages.ts";
import type { LocalStatus } from "./node-service.ts";

/**
 * Describes a pack of all databases as of a given log entry, including a checksum for each chunk.
 */
export interface SnapshotManifest extends EntryId {
  /** The hex SHA-256 of all the other fields. */
  readonly id: string;
  readonly configuration: Configuration | null;
  readonly bytes: number;
  /** The CRC-32 of each 1 MiB chunk. */
  readonly chunks: readonly number[];
  /** The hex SHA-256 of the file. */
  readonly digest: string;
  /** The entry's log time in milliseconds since 1970. It is set only for this node's own copies. */
  readonly timeMs?: number;
  /** Set only for this node's own copies, and only if a database is ahead of the catalog. */
  readonly through?: PackEnd;
  /**
   * Set only for this node's own copy of one database, if the file was unusable and has been copied
   * as it is.
   */
  readonly problem?: string;
}

/** The last entry and log time in any database of a pack. */
export interface PackEnd {
  readonly index: LogIndex;
  readonly timeMs: number;
}

export type Completion<T> = (error: Error | null, value: T | null) => void;

/** A copy of the database that stays unchanged while another node is fetching it. */
export interface OutgoingSnapshot {
  readonly manifest: SnapshotManifest;
  read(offset: number, bytes: number, done: Completion<Uint8Array>): void;
  /**
   * Must be called exactly once. The copy is kept for a while, so that an interrupted transfer can
   * resume.
   * @param reserve whether a `refresh` follows, so that other copies should not displace this one
   */
  release(reserve?: boolean): void;
}

/** The pages in which a copy of a database differs from its previous version. */
export interface ChangedPages {
  readonly pageBytes: number;
  /** Page numbers, starting at 0. */
  readonly pages: Uint32Array;
  /** The hex SHA-256 of their contents, in this order. */
  readonly digest: string;
}

/** A copy that was updated in place. Its manifest has a random id, and no checksums. */
export interface RefreshedCopy extends OutgoingSnapshot {
  readonly changes: ChangedPages;
}

/**
 * A snapshot that is being fetched. It starts out with the data from an earlier attempt, or with
 * this node's own pages.
 */
export interface IncomingSnapshot {
  /** Reads the current data. At the end of the file, it returns fewer bytes than requested. */
  read(offset: number, bytes: number, done: Completion<Uint8Array>): void;
  write(offset: number, bytes: Uint8Array, done: (error: Error | null) => void): void;
  /**
   * Verifies the file and makes it durable, so that it can be installed. Discards any parts that
   * fail verification.
   */
  finish(done: (error: Error | null) => void): void;
  /** Ends the attempt, but keeps the stored data for the next one. */
  abandon(): void;
}

/** One of the places to which an uploaded file goes: this node, another one, or the archive. */
export interface ImageRecipient {
  /** Takes an encoded balsa.v1.UploadRequest, and resolves when there is room for another. */
  write(request: Uint8Array): Promise<void>;
  /** Resolves when the parts so far are stored, so that `finish` has little left to do. */
  flush(): Promise<void>;
  /** Resolves when the whole file, which has this size, is stored durably. */
  finish(bytes: number): Promise<Partial<Image>>;
  /** Removes what has been stored, as far as possible. It never rejects. */
  abandon(): Promise<void>;
}

/** Hex SHA-256 digests of a database's entire contents. */
export interface ContentDigests {
  /**
   * The digest of the user data, which is the same for a plain copy of the file. Null if some of
   * the data is unreadable.
   */
  readonly content: string | null;
  /** A digest that also covers shadow tables and sessions, which are identical on all nodes. */
  readonly all: string;
}

/** What one round of a content check covers. */
export interface DigestScope {
  /** Selects the first few databases whose id is at least this. `CATALOG_ID` adds the catalog. */
  readonly from: number;
  /** Whether to also run SQLite's integrity check. */
  readonly deep: boolean;
}

/** The catalog or a database, as a content check has found it listed. */
export interface CheckedFile {
  readonly id: number;
  readonly name: string;
  readonly generation: number;
  /** Why the database is quarantined, or null if it is in service. */
  readonly fault: string | null;
}

/** The content of the catalog or of one database. */
export interface DatabaseContent {
  readonly id: number;
  /** The generation of the file that was read, if it is a database's. */
  readonly generation?: number;
  /** Null if the database is quarantined, or was not read to the end. */
  readonly digests: ContentDigests | null;
  /** `hash` is a hex SHA-256, or `unreadable: ` followed by the reason. */
  readonly tables: readonly {
    readonly name: string;
    readonly rows: number;
    readonly hash: string;
  }[];
}

export interface DigestProgress {
  /** The table that is being read, and how many of its rows have been read. */
  readonly table: string;
  readonly rows: number;
  /** The number of files that remain in this round and in all later ones. */
  readonly filesLeft: number;
}

export interface DigestEvents {
  /** The process has started, and is waiting for `open`. */
  ready(): void;
  /** The snapshots have been taken as of this entry. */
  opened(at: EntryId): void;
  progress(progress: DigestProgress): void;
  database(content: DatabaseContent): void;
  /** Reports the problems that SQLite's integrity check has found in a file. */
  damaged(file: CheckedFile, lines: readonly string[]): void;
  /** Reports a database whose digest or integrity check could not be completed. */
  unchecked(id: number, line: string): void;
  /** This is the last event. @param next the `from` of the next round, if databases remain */
  ended(error: Error | null, next: number | undefined): void;
}

/** A digest that is being computed. */
export interface RunningDigest {
  /** Takes the snapshot. */
  open(): void;
  cancel(): void;
}

export interface SnapshotFiles {
  /** What is being done with whole files, such as "checking a copy", or null if nothing is. */
  readonly copying: string | null;
  /**
   * Provides the copy with this id if it still exists. Otherwise creates a new copy at `atLeast` or
   * later, which may be slow.
   */
  offer(atLeast: LogIndex, id: string | null, done: Completion<OutgoingSnapshot>): void;
  /**
   * Like `offer`, for the file of one database instead of a pack.
   * @param isExact whether it keeps its unused bytes, which a `refresh` would count as changes
   */
  offerOne(
    atLeast: LogIndex,
    database: string,
    done: Completion<OutgoingSnapshot>,
    isExact?: boolean,
  ): void;
  /**
   * Copies the current file of a database to a path of the caller's, without any checksums.
   * @returns false if the database is out of service
   */
  copyTo(database: string, path: string): Promise<boolean>;
  /** Updates the copy of a database that has this id. It fails if that copy is gone or in use. */
  refresh(id: string, database: string, done: Completion<RefreshedCopy>): void;
  /**
   * Provides a new copy of a database for a repair. It fails if the database is quarantined, or is
   * found damaged.
   */
  offerChecked(id: number, done: Completion<OutgoingSnapshot>): void;
  /**
   * Like `receive`, for such a copy. It replaces the previous one, and starts with its bytes.
   * @returns the path of its file
   */
  receiveDatabase(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): string;
  /** Returns the id of a partially fetched snapshot, or null if there is none. */
  begun(): string | null;
  /** Starts receiving a snapshot. Only one can be received at a time. */
  receive(manifest: SnapshotManifest, done: Completion<IncomingSnapshot>): void;
}

/** The result of checking one database file. */
export type CheckResult =
  /** The digest is that of `ContentDigests.content`, or null if it was not requested. */
  | { readonly kind: "intact"; readonly contentDigest: string | null }
  /** A file that is incomplete may also lack entries, so it cannot be rolled forward. */
  | { readonly kind: "damaged"; readonly reason: string; readonly isIncomplete?: boolean }
  /** The check exceeded its budget, crashed, or failed for a reason other than damage. */
  | { readonly kind: "unchecked"; readonly reason: string };

/** The place of one file in a pack. */
export interface PackPart {
  readonly offset: number;
  readonly bytes: number;
}

/** A database in a pack, and the result of its check. */
export interface CheckedPart extends PackPart {
  readonly id: number;
  readonly name: string;
  readonly check: CheckResult;
}

/** The result of checking each database of a pack. */
export interface CopyCheck {
  readonly catalog: PackPart;
  /** In the order of their ids. */
  readonly databases: readonly CheckedPart[];
  /** The cluster's engine version, or null if none has been set yet. */
  readonly engineVersion: string | null;
}

/** A database whose file on this node is damaged or missing. */
export interface DamagedDatabase {
  readonly id: number;
  readonly name: string;
  readonly reason: string;
  /**
   * The generation of the file that was checked. A report is obsolete if the file has been repaired
   * since.
   */
  readonly generation?: number;
  /** See `Fault`. */
  readonly isPageDamage?: boolean;
}

export interface DamageReporter {
  /**
   * Sets the listener for the damage that base copies and vacuums find in databases that are not
   * quarantined.
   * A check takes time, so the database may have been dropped or repaired since.
   */
  onDamage(listener: (database: DamagedDatabase) => void): void;
}

export interface CopyChecker {
  /** Runs SQLite's integrity check on a copy from `offer` that has not been released yet. */
  checkCopy(id: string, done: Completion<CopyCheck>): void;
}

/** Reads entire databases, table by table, while the node keeps running. */
export interface ContentReader {
  digest(scope: DigestScope, events: DigestEvents): RunningDigest;
}

export interface Compacted {
  /** The size of all databases before the compaction, in bytes. */
  readonly before: number;
  readonly after: number;
  /** One line for each database that was left as it is, with the reason. */
  readonly skipped: readonly string[];
}

/** Removes the free pages from this node's databases. */
export interface Compactor {
  /** Rewrites each database in place. No writer may be open. */
  compact(done: Completion<Compacted>): { cancel(): void };
}

export interface FetchEvents {
  /** The snapshot has been fetched, verified and made durable, so it can be installed. */
  ready(mark: EntryId, configuration: Configuration | null): void;
  failed(reason: string): void;
}

export interface DatabaseFetchEvents {
  /** The source has checked its copy, and the transfer begins. */
  offered(): void;
  /**
   * The file at the path `copy` is complete and durable. It has all of the database's entries up to
   * `index`, and no others.
   */
  ready(index: LogIndex, copy: string): void;
  failed(reason: string): void;
}

export interface DatabaseChecker {
  /**
   * Checks this node's file of a database. It fails if the file is damaged, but not if the check is
   * too costly.
   */
  checkDatabase(id: number, done: (error: Error | null) => void): void;
}

/** Fetches snapshots from other nodes, one at a time. */
export interface SnapshotFetcher {
  /**
   * Fetches a snapshot as of `atLeast` or later. Exactly one event follows, unless the fetch is
   * cancelled.
   */
  fetch(from: NodeId, atLeast: LogIndex, events: FetchEvents): { cancel(): void };
  /** Like `fetch`, for one database. It can run at the same time. */
  fetchDatabase?(
    from: NodeId,
    id: number,
    atLeast: LogIndex,
    events: DatabaseFetchEvents,
  ): { cancel(): void };
}

/** Exchanges snapshots with other nodes. */
export interface SnapshotTransport extends SnapshotFetcher {
  start(files: SnapshotFiles, status: () => LocalStatus): void;
  /** Aborts all transfers. */
  stop(done: () => void): void;
}
