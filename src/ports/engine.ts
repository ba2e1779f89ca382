/** The replicated state machine, as a node needs it: one writer process and the readers. src/engine implements it. */

import type { Failure } from "../model/errors.ts";
import type { ClusterSettings } from "../model/settings.ts";
import type { WriteAction } from "../model/write-action.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../raft/entry.ts";
import type { WriteContext } from "../wire/generated/messages.ts";

export interface ExecuteJob extends WriteContext {
  readonly id: number;
  readonly action: WriteAction;
}

export type ExecuteOutcome =
  /** Executed in the open transaction; `payload` (an encoded Command) must now be proposed. */
  | {
      readonly kind: "proposal";
      readonly payload: Uint8Array;
      readonly result: Uint8Array;
      /** For the log of the node. */
      readonly warning?: string;
    }
  /** Nothing to log: it only read the open transaction, or repeats a write and gets its first result. */
  | { readonly kind: "answer"; readonly result: Uint8Array; readonly index: number }
  /** Result of an optimistic transaction that has not ended: it may change, so it does not wait for Raft. */
  | { readonly kind: "provisional"; readonly result: Uint8Array }
  /** Refused or failed, without an effect. An error of SQLite may depend on what the open transaction holds. */
  | { readonly kind: "failure"; readonly failure: Failure }
  /** As `failure`, but the whole open transaction was rolled back (INSERT OR ROLLBACK): the writer must be replaced. */
  | { readonly kind: "broken"; readonly failure: Failure }
  /** Not executed: send the batch again between transactions, with `foreignKeys: false`. */
  | { readonly kind: "needsOwnTransaction" }
  /** Not executed: send it again after a commit of the writes before it. */
  | { readonly kind: "needsCommit" };

/** State of the database file when a writer opens it. */
export interface EngineState {
  readonly appliedIndex: number;
  readonly appliedTerm: number;
  /** Highest log time so far. */
  readonly timeMs: number;
  /** As of `appliedIndex` or a later committed entry; null: the founding one. */
  readonly configuration: Configuration | null;
  readonly settings: ClusterSettings;
  /** The file was copied from another node at this index: this node has not computed earlier effects itself. */
  readonly originIndex: LogIndex;
  /** The last verdict under which entries were applied; null: none was. */
  readonly settled: Verdict | null;
  /** How another program changed the file. The other fields describe it before; the writer does not use it. */
  readonly changed?: string;
}

/** Result of comparing the database file with the seal that the node wrote when it closed it. */
export type FileCheck =
  /** The node did not close it in order, so there is no seal. */
  | { readonly kind: "unsealed" }
  | { readonly kind: "unreadable"; readonly why: string }
  | { readonly kind: "intact" }
  /** `state`: before the change; null: unknown. */
  | { readonly kind: "changed"; readonly what: string; readonly state: EngineState | null };

/** Effects of a log entry: their digest; or 0, with the reason as `detail`. */
export interface EntryEffect {
  readonly digest: number;
  readonly detail: string;
}

/**
 * The effects of the entry `index` according to a majority, which differ from its leader's digest. Logged as the entry
 * `at`: from `index` up to there the leader's digests do not count (docs/decisions/divergence.md).
 */
export interface Verdict extends EntryEffect {
  readonly index: LogIndex;
  readonly at: LogIndex;
}

/** An entry whose effects differ from the leader's. */
export interface DigestMismatch {
  readonly index: number;
  readonly expected: number;
  readonly found: number;
  readonly detail: string;
  /** This program does not know the entry's format: the data is right. */
  readonly isUnknown?: boolean;
}

/** What a leader may store, apart from the limit of its own disk, which the writer measures itself. */
export interface SpaceLimit {
  /** Bytes of used pages that the database may have. 0: only deletions are possible. */
  readonly bytes: number;
  /** For the error, such as "the disk of node 2 is full". */
  readonly reason: string;
}

export interface WriterEvents {
  /** The process has locked and opened the file. */
  ready(state: EngineState): void;
  /** In the order of `execute`. */
  executed(id: number, outcome: ExecuteOutcome): void;
  /** SQLite has committed the entries of one `apply` up to `last`; on a mismatch, only those before it. */
  applied(last: EntryId, mismatch: DigestMismatch | null): void;
  committed(last: EntryId): void;
  /** The settings changed. Called before the commit that stores them. */
  settings(settings: ClusterSettings): void;
  /** The database file alone, without its WAL, holds everything up to `index`, durably. */
  checkpointed(index: LogIndex): void;
  /** Another program wrote to the file. Requests without an answer were not executed, and no later ones will be. */
  changed(what: string): void;
  /** Memory of the process in bytes. Called periodically during a long request. */
  memoryUsed(bytes: number): void;
  /** Bytes of the database's pages that hold data. Called about once a second. */
  spaceUsed(bytes: number): void;
  /** The process has ended; pending requests get no answer. Last call. */
  exited(reason: string): void;
}

/** One writer process. It answers calls in order, and is in follower mode until the first `execute`. */
export interface Writer {
  /** Leader mode: executes the job in the open transaction, and opens one if there is none. */
  execute(job: ExecuteJob): void;
  /** Follower mode: applies and commits entries as one transaction. Not while a leader's transaction is open. */
  apply(entries: readonly Entry[]): void;
  /**
   * Leader mode: commits the open transaction, which holds the log up to `last`. An interactive transaction that is open stays
   * so: its steps, which were short, are executed again.
   */
  commit(last: EntryId): void;
  /** Follower mode: applies the entries that this verdict covers without comparing their leader's digests. */
  settle(verdict: Verdict): void;
  /** Stores the configuration with the next commit. */
  configure(configuration: Configuration): void;
  /** Applies to the jobs that follow. */
  limitSpace(limit: SpaceLimit): void;
  /** SIGKILL. `exited` follows. */
  kill(): void;
  /** Rolls back the open transaction, checkpoints and closes the file. `exited` follows. */
  close(): void;
}

export interface QuerySink {
  /** Encoded balsa.v1.RowChunk. `index`: the last log entry in the snapshot that the rows come from. */
  chunk(bytes: Uint8Array, done: boolean, index: LogIndex): void;
  failed(failure: Failure): void;
}

export interface RunningQuery {
  /** Allows `chunks` more chunks to be sent. */
  fetch(chunks: number): void;
  /** In a snapshot: an encoded balsa.v1.Batch to read in it, answered by one chunk. */
  step?(batch: Uint8Array): void;
  /** The client's connection is full, or no longer. A held query does not start. */
  hold?(isHeld: boolean): void;
  /** Ends the query. The sink is not called again. */
  cancel(): void;
}

/** An encoded balsa.v1.BatchResult, or the error. */
export type StepAnswer = { readonly result: Uint8Array } | { readonly failure: Failure };

export interface ReaderLimits {
  /** Execution time of each chunk, without waiting for the client. */
  readonly deadlineMs: number;
  /** Chunks before a fetch; Infinity: no limit. */
  readonly window: number;
  /** See `hold`. Default false. */
  readonly isHeld?: boolean;
  /** The user whose share of the readers the query counts towards. */
  readonly user?: string | undefined;
}

/** A query that the readers have not finished. */
export interface UnfinishedQuery {
  readonly sink: QuerySink;
  /** `idle`: it keeps its reader until its client continues. */
  readonly state: "waiting" | "running" | "idle";
  /** Queries that wait for a reader while this one occupies one. */
  readonly blocks: number;
}

export interface Readers {
  /**
   * `statement`: encoded balsa.v1.Statement. Empty: holds a snapshot, which the first chunk confirms, until it is cancelled.
   * The sink is not called inside this call.
   */
  query(statement: Uint8Array, limits: ReaderLimits, sink: QuerySink): RunningQuery;
  /** Decodes the chunk that answers a step. */
  readStep?(bytes: Uint8Array): StepAnswer;
  queries?(): UnfinishedQuery[];
  /** Bytes of the database file and its WAL. */
  databaseBytes(): number;
  close(done: () => void): void;
}

export interface Engine {
  openWriter(events: WriterEvents): Writer;
  /** Usable once a writer was ready. */
  readonly readers: Readers;
  /** Replaces the database by this fetched snapshot, durably. No writer may be open; readers wait. */
  install(mark: EntryId, done: (error: Error | null) => void): void;
  /** The same while the log stays, which holds this entry durably. After a crash the next start completes it. */
  exchange(mark: EntryId, done: (error: Error | null) => void): void;
  /** Encoding of verdicts in the log. */
  readonly verdicts: VerdictCodec;
  /** Encoding of content checks in the log. */
  readonly contents: ContentCodec;
}

export interface VerdictCodec {
  encode(verdict: Omit<Verdict, "at">): Uint8Array;
  /** @returns null for any other entry */
  read(entry: Entry): Verdict | null;
}

/** A step of a content check: its beginning (`index` 0), or the digest of the content before the entry `index`. */
export interface ContentStep {
  readonly index: LogIndex;
  readonly digest: string;
}

export interface ContentCodec {
  encode(step: ContentStep): Uint8Array;
  /** @returns null for any other entry */
  read(entry: Entry): ContentStep | null;
}
