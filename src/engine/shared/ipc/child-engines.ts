/** The interfaces through which the writer's and readers' main loops drive SQLite. */

import type { TrustChanges } from "../../../model/database-limits.ts";
import type { QuarantineRequest } from "../../../model/quarantine.ts";
import type {
  CatalogRead,
  DatabaseHealth,
  DatabaseSize,
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  FeedUsage,
  LoanReport,
  RepairJob,
  SpaceLimit,
} from "../../../ports/engine.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../../../raft/entry.ts";

export interface EngineSpace {
  /** Sets the space limit for later calls to `execute`. */
  setLimit(limit: SpaceLimit): void;
  /** Returns the total size of the pages that hold data. */
  usedBytes(): number;
  /** Whether disk space is tight and a checkpoint would free the space used by the WAL. */
  isWalTooLarge(): boolean;
}

/**
 * What the named databases occupy: all files on disk, and the open ones in the writer's memory, by
 * estimate.
 */
export interface NamedUsage {
  readonly diskBytes: number;
  readonly memoryBytes: number;
  readonly keptWals: number;
  /** Whether there is any database besides main. */
  readonly hasNamed?: boolean;
  /**
   * The databases whose WAL has grown large since the last report, because a read blocks its
   * checkpoint.
   */
  readonly pinned: readonly string[];
  readonly feeds?: FeedUsage | undefined;
  /** The uploads that no client writes to any more. */
  readonly abandoned?: readonly string[];
  /** The largest databases, including main. They are listed only while disk space is low. */
  readonly largest?: readonly DatabaseSize[];
}

/** Lets the node observe and interrupt the job that the writer is executing. */
export interface JobWatch {
  /**
   * @param handle see `Hooks.handle`. Its connection must stay open until `finish`. `usedMs` is of
   *   earlier steps
   */
  start(id: number, handle: bigint, limitMs: number, usedMs: number): void;
  /** @returns whether the job has been interrupted */
  finish(): boolean;
  /** Returns the time since the writer received the job. */
  elapsedMs(): number;
}

/**
 * The writer's engine. Any error that it throws terminates the process, with the error's message as
 * the reason.
 */
export interface WriterEngine {
  readonly state: EngineState;
  /** The space guard, which is absent if there is no disk to monitor. */
  readonly space?: EngineSpace;
  /** Whether databases have commits that only a further `checkpoint` will sync. */
  readonly hasUnsynced?: boolean;
  /** The number of open interactive transactions. */
  readonly heldCount?: number;
  /** This is the same object until something changes. */
  readonly health?: DatabaseHealth;
  /** This is the same object until something changes. */
  readonly loans?: LoanReport;
  /** If set, it is called like `WriterEvents.using`. */
  trace?: ((id: number) => void) | null;
  /** Returns undefined if the node has never had a named database. */
  namedUsage?(): NamedUsage | undefined;
  quarantine?(requests: readonly QuarantineRequest[], lastIndex?: LogIndex): void;
  repair?(job: RepairJob): void;
  allowChecksums?(isAllowed: boolean): void;
  execute(job: ExecuteJob, delayMs?: () => number): ExecuteOutcome;
  lend?(job: ExecuteJob): ExecuteOutcome;
  adopt?(job: ExecuteJob, payload: Uint8Array): ExecuteOutcome;
  reclaim?(id: number): void;
  takeOver?(history: Uint8Array): void;
  unlock(database: string, owner: number): void;
  apply(entries: readonly Entry[]): {
    readonly last: EntryId;
    readonly mismatch: DigestMismatch | null;
  };
  /**
   * Redoes entries that databases have lost. Returns the index of the next entry that is needed, if
   * any.
   */
  recover?(entries: readonly Entry[]): LogIndex | null;
  /** Commits the open transaction. `committed` is called while no transaction is open. */
  commit(last: EntryId, committed?: () => void, timeMs?: number): void;
  /**
   * Returns the tables that may have changed since the last call, or null if any table may have.
   */
  takeWrittenTables?(isWatched: boolean): string[] | null;
  /** Returns null if no database has become trusted or untrusted since the last call. */
  takeTrustChanges?(): TrustChanges | null;
  configure(configuration: Configuration): void;
  /** The path of main's current file, which the background checkpointer works on. */
  readonly mainFile?: string;
  /**
   * Returns the size of the WAL and of its uncheckpointed part. Both are 0 while a transaction is
   * open.
   */
  walSize(): { readonly all: number; readonly uncopied: number };
  /**
   * Checkpoints without waiting for readers. Returns null during a transaction. `complete` means
   * that the file contains all applied data.
   */
  checkpoint(): { readonly complete: boolean } | null;
  /**
   * Must be called outside a transaction.
   * @throws FileChanged if another program has written to the file
   */
  detectChange(): void;
  /**
   * Rolls back an open transaction and moves the whole WAL into the file.
   * @returns false if a reader prevents it
   */
  shutDown(): boolean;
  /** Closes the database, rolling back any open transaction. */
  close(): void;
}

export interface ResultChunk {
  readonly bytes: Uint8Array;
  readonly done: boolean;
}

/**
 * A reader's engine, which executes one query at a time. Any error that it throws becomes the
 * query's failure.
 */
export interface ReaderEngine {
  /** The last log entry in the snapshot of the most recently started query. */
  readonly appliedIndex: number;
  /**
   * The estimated peak memory of the open named databases, which does not count against a query.
   * The allocator keeps that memory after they are closed.
   */
  readonly cacheBytes?: number;
  /** @param database defaults to main */
  start(statement: Uint8Array, database?: string, token?: string, isTenant?: boolean): ResultChunk;
  readCatalog(query: CatalogRead): ResultChunk;
  /** @param step a batch to execute in the snapshot that was opened by an empty statement */
  next(step?: Uint8Array): ResultChunk;
  /** Stops an unfinished query, and releases its snapshot unless the snapshot is held. */
  stop(): void;
  /**
   * Makes all queries share one snapshot until `release` is called. The first query opens the
   * snapshot.
   */
  hold(): void;
  /** Releases the held snapshot. This is idempotent. */
  release(): void;
  /**
   * Closes the files that have been deleted, which returns their disk space, and idle ones. Call it
   * once a second.
   */
  closeDropped?(): void;
  close(): void;
}
