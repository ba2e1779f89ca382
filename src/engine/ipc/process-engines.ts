/** Interfaces of the SQLite engines that the main loops of the writer and the readers drive. */

import type {
  DigestMismatch,
  EngineState,
  ExecuteJob,
  ExecuteOutcome,
  SpaceLimit,
  Verdict,
} from "../../ports/engine.ts";
import type { Configuration, Entry, EntryId } from "../../raft/entry.ts";

export interface EngineSpace {
  /** Applies to later calls of `execute`. */
  setLimit(limit: SpaceLimit): void;
  /** Bytes of the pages that hold data. */
  usedBytes(): number;
  /** The disk is tight, and the next checkpoint would return the space of the WAL. */
  isWalTooLarge(): boolean;
}

/** An error that it throws ends the process, with its message as the reason. */
export interface WriterEngine {
  readonly state: EngineState;
  /** Absent: it has no disk to watch. */
  readonly space?: EngineSpace;
  execute(job: ExecuteJob, delayMs?: () => number): ExecuteOutcome;
  apply(entries: readonly Entry[]): {
    readonly last: EntryId;
    readonly mismatch: DigestMismatch | null;
  };
  /** `committed` is called while no transaction is open. */
  commit(last: EntryId, committed?: () => void): void;
  configure(configuration: Configuration): void;
  /** Applies later entries under this verdict. */
  settle(verdict: Verdict): void;
  /** Bytes of the WAL, and those not checkpointed yet. 0 while a transaction is open. */
  walSize(): { readonly all: number; readonly uncopied: number };
  /** Does not wait for readers. @returns null while a transaction is open; `complete`: the file has all that is applied */
  checkpoint(): { readonly complete: boolean } | null;
  /** Call it outside a transaction. @throws FileChanged if another program has written to the file */
  detectChange(): void;
  /** Rolls back an open transaction and moves the whole WAL into the file. @returns false if a reader prevents it */
  emptyWal(): boolean;
  /** Rolls back an open transaction. */
  close(): void;
}

export interface ResultChunk {
  readonly bytes: Uint8Array;
  readonly done: boolean;
}

/** Executes one query at a time. An error that it throws is the query's failure. */
export interface ReaderEngine {
  /** The last log entry in the snapshot of the query that started last. */
  readonly appliedIndex: number;
  start(statement: Uint8Array): ResultChunk;
  /** @param step a batch to execute in the snapshot that an empty statement has opened */
  next(step?: Uint8Array): ResultChunk;
  /** Ends a query that is not done, and its snapshot unless that is held. */
  stop(): void;
  /** Queries until `release` use one snapshot, opened by the first of them. */
  hold(): void;
  /** Idempotent. */
  release(): void;
  close(): void;
}
