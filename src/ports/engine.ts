/**
 * A node's view of the replicated state machine: one writer process and the readers. Implemented in
 * src/engine.
 */

import type { DatabaseLimits } from "../model/database-limits.ts";
import type { Failure } from "../model/errors.ts";
import type { Fault, Quarantine, QuarantineRequest } from "../model/quarantine.ts";
import type { ClusterSettings } from "../model/settings.ts";
import type { StatementSample } from "../model/statement-sample.ts";
import type { WriteAction } from "../model/write-action.ts";
import type { Configuration, Entry, EntryId, LogIndex } from "../raft/entry.ts";
import type { CatalogChange, CatalogQuery, WriteContext } from "../wire/generated/messages.ts";

export interface ExecuteJob extends WriteContext {
  readonly id: number;
  readonly action: WriteAction;
  /**
   * Whether this step of a transaction may be returned with `needsCommit`, because earlier writes
   * may be uncommitted.
   */
  readonly isEarly?: boolean;
}

/** The SQL that was involved in a deadlock, without its values. */
interface DeadlockStatements {
  /** The statement that went ahead, and the one that was waiting for its transaction. */
  readonly waiting: readonly string[];
  /** The statement of the aborted transaction whose result has changed. */
  readonly changed: string;
}

/** Why a transaction that locks rows needs the lock of its database. */
export type EscalationReason =
  /** It has too many steps, or they are too large. */
  | "size"
  /** Repeating its steps has taken too long. */
  | "time"
  /** The statement changes the schema, or its locks are unknown. */
  | "statement"
  /** It is new, and too many others are open. */
  | "count"
  /** It is new, and recent transactions have not gained from row locks. */
  | "fallback";

export type ExecuteOutcome =
  /**
   * The request was executed in the open transaction, and `payload` (an encoded Command) must now
   * be proposed.
   */
  | {
      readonly kind: "proposal";
      readonly payload: Uint8Array;
      readonly result: Uint8Array;
      /** The entries that must directly precede `payload`, if it ends a large transaction. */
      readonly parts?: readonly Uint8Array[];
      /**
       * An encoded balsa.v1.Batch that the node should queue for the same database. It may be lost
       * or fail.
       */
      readonly followUp?: Uint8Array;
      /** Like `followUp`, for a batch that checks the planner statistics, and is queued later. */
      readonly statisticsCheck?: Uint8Array;
    }
  /**
   * There is nothing to log, because the request was read-only or was a duplicate write that
   * receives its original result.
   */
  | { readonly kind: "answer"; readonly result: Uint8Array; readonly index: number }
  /**
   * The result of a step of a transaction that locks rows. The end of the transaction validates it,
   * so it does not wait for Raft.
   */
  | { readonly kind: "provisional"; readonly result: Uint8Array }
  /** Like `provisional`, for a step that has failed. Its transaction continues. */
  | { readonly kind: "stepFailed"; readonly failure: Failure }
  /** The step was not executed, because its transaction must lock the database instead of rows. */
  | { readonly kind: "needsDatabase"; readonly reason: EscalationReason }
  /**
   * The request was not executed, and must be resent when the lock owner `by` has ended. That of
   * the owner `wake` must be resent now. An owner is a `lockOwner`, or else the id of a job. It
   * ends with the outcome `proposal` or `answer`, or with `Writer.unlock`.
   */
  | { readonly kind: "blocked"; readonly by: number; readonly wake?: number | undefined }
  /**
   * The request was refused or failed without any effect. An SQLite error may depend on uncommitted
   * data. `statements` is set after a deadlock.
   */
  | {
      readonly kind: "failure";
      readonly failure: Failure;
      readonly statements?: DeadlockStatements;
    }
  /**
   * The request failed and rolled back its database's whole SQLite transaction (INSERT OR
   * ROLLBACK). With the scope `database`, the writer has restored the earlier writes. Otherwise it
   * must be replaced.
   */
  | { readonly kind: "broken"; readonly failure: Failure; readonly scope?: "database" | "writer" }
  /**
   * The request was stopped by `Writer.interrupt`. It had no effect, and its interactive
   * transaction has been rolled back. A side writer can continue that transaction from `history`.
   */
  | { readonly kind: "interrupted"; readonly history?: Uint8Array }
  /** Answers `Writer.lend`: a side writer may execute the job, with this log time. */
  | { readonly kind: "lent"; readonly terms: LoanTerms; readonly timeMs: number }
  /** The step was not executed, and its interactive transaction has been rolled back. */
  | { readonly kind: "aborted"; readonly failure: Failure }
  /**
   * The batch was not executed, and must be resent between transactions with `foreignKeys: false`.
   */
  | { readonly kind: "needsOwnTransaction" }
  /**
   * The request was not executed, and must be resent once the earlier writes have been committed.
   */
  | { readonly kind: "needsCommit" }
  /** Like `needsCommit`, because the database has used up its turn. */
  | { readonly kind: "turnOver" };

/** What a side writer knows about the file that it has borrowed. */
export interface LoanTerms {
  readonly id: number;
  readonly name: string;
  /** The index that the file must have reached. */
  readonly atLeast: LogIndex;
  /** The limits of the request that it executes, if any. */
  readonly limits?: DatabaseLimits;
  readonly spaceLimit?: SpaceLimit;
}

/** The lent files whose entries the writer has skipped. */
export interface LoanReport {
  /** Each file had all entries up to `after`, and needs those up to `last`. */
  readonly behind: readonly {
    readonly id: number;
    readonly name: string;
    readonly after: LogIndex;
    readonly last: EntryId;
  }[];
  /**
   * Whether `apply` has stopped before an entry that needs a lent file. The entries from there on
   * must be sent again when this has ended.
   */
  readonly isWaiting: boolean;
}

/** State of the database file when a writer opens it. */
export interface EngineState {
  readonly appliedIndex: number;
  readonly appliedTerm: number;
  /**
   * A power cut can take the entries after this index from the files of databases, so the log must
   * keep them. It defaults to `appliedIndex`.
   */
  readonly floor?: LogIndex;
  /** The highest log time so far. */
  readonly timeMs: number;
  /**
   * The configuration as of `appliedIndex` or a later committed entry, or null for the founding
   * configuration.
   */
  readonly configuration: Configuration | null;
  readonly settings: ClusterSettings;
  /**
   * The index at which the file was copied from another node. This node did not apply the earlier
   * entries itself.
   */
  readonly originIndex: LogIndex;
  /**
   * Set if another program changed the file, in which case the writer leaves it alone. The other
   * fields describe its prior state.
   */
  readonly changed?: string;
  /** Set if files of an earlier writer's side writers still lack entries. */
  readonly hasLoans?: true;
}

/** The result of comparing the database file with the seal that the node recorded at shutdown. */
export type FileCheck =
  /** The node did not shut down cleanly, so there is no seal. */
  | { readonly kind: "unsealed" }
  | { readonly kind: "unreadable"; readonly why: string }
  | { readonly kind: "intact" }
  /** The file was changed. `state` is its state before the change, or null if that is unknown. */
  | {
      readonly kind: "changed";
      readonly what: string;
      readonly state: EngineState | null;
      /** Set if a writer has found the file too damaged to read the state from it. */
      readonly isUnusable?: true;
    };

/** The effects of a log entry: either their digest, or 0 with the reason in `detail`. */
export interface EntryEffect {
  readonly digest: number;
  readonly detail: string;
}

/**
 * A majority's result for entry `index` of a database, where it differs from the leader's digest.
 * The verdict is logged as entry `at`, and the leader's digests are ignored from `index` up to that
 * entry (docs/decisions/repair.md#when-the-leader-was-wrong).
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
  /** True if this build does not know the entry's format. The data itself has not diverged. */
  readonly isUnknown?: boolean;
}

/**
 * An additional limit on how much the leader may store. The writer determines the local disk's
 * limit itself.
 */
export interface SpaceLimit {
  /**
   * Maximum total size of the database pages in use, in bytes. If it is 0, only deletions are
   * possible.
   */
  readonly bytes: number;
  /** The reason to give in the error, such as "the disk of node 2 is full". */
  readonly reason: string;
}

/** The databases that need attention on this node (docs/decisions/repair.md#quarantine). */
export interface DatabaseHealth {
  readonly quarantined: readonly (Quarantine & { readonly failedRepair?: FailedRepair })[];
  /**
   * The copies that this node gave up although they may have been the right ones, until an operator
   * deletes them.
   */
  readonly setAside: readonly { readonly name: string; readonly path: string }[];
  /**
   * The archive needs a base copy at or after this index, because a roll-forward might not
   * reproduce a repair.
   */
  readonly rebuiltIndex: LogIndex;
  /** The id of the database that this repair concerns, if there was one. */
  readonly rebuiltId?: number | undefined;
  /**
   * The index at which another node's copy has last replaced a file, if ever. This node's earlier
   * base copies may have wrong values.
   */
  readonly fetchedIndex?: LogIndex | undefined;
  /** How many images the log has published, if any. The log alone cannot rebuild those. */
  readonly imageCount?: number | undefined;
  /** The first few databases whose files lack page checksums, and the number of all. */
  readonly withoutChecksums?:
    | { readonly names: readonly string[]; readonly count: number }
    | undefined;
}

/** A request to return a quarantined database to service, by applying its saved entries. */
export interface RepairJob extends Pick<Quarantine, "id" | "generation"> {
  /** Identifies the job in a `FailedRepair`. */
  readonly attempt: number;
  /**
   * The path of a copy that first replaces the file. The node must have applied all entries that
   * the copy contains.
   */
  readonly copy?: string;
  /**
   * Whether the copy was chosen without a majority, so that the file is set aside instead of
   * deleted.
   */
  readonly isDisputed?: boolean;
}

export interface FailedRepair {
  readonly attempt: number;
  readonly reason: string;
}

export interface WriterEvents {
  /**
   * Called after the first `quarantine`, and after each change. A quarantine may be lost if the
   * writer then exits.
   */
  health?(health: DatabaseHealth): void;
  /**
   * After `trace`: the writer is about to use this database, or has finished using it if the id
   * is 0.
   */
  using?(id: number): void;
  /** The entries of the next `applied` or `committed` event changed no other tables than these. */
  tablesWritten?(tables: readonly string[]): void;
  /** Precedes `applied`, `committed`, `recovered` and `reclaimed` if the report has changed. */
  loans?(report: LoanReport): void;
  /** Answers `reclaim`. The loan continues if the last report still lists the file. */
  reclaimed?(id: number): void;
  /** A side writer is about to exit because of a fault in its database. */
  databaseFailed?(fault: Fault): void;
  /** The process has locked and opened the file. */
  ready(state: EngineState): void;
  /** Reports the outcome of a job. Outcomes arrive in the order of the `execute` calls. */
  executed(id: number, outcome: ExecuteOutcome, samples?: StatementSample[]): void;
  /**
   * SQLite has committed the entries from one `apply` call, up to `last`. After a mismatch, only
   * earlier entries are committed. Otherwise, any later ones are parts of a transaction, which the
   * writer keeps until it receives the entry that follows them.
   */
  applied(last: EntryId, mismatch: DigestMismatch | null): void;
  committed(last: EntryId): void;
  /**
   * Answers `recover` with the index of the next entry that is needed, or null if all databases are
   * complete.
   */
  recovered?(next: LogIndex | null): void;
  /** The settings have changed. Called before the commit that stores them. */
  settings(settings: ClusterSettings): void;
  /** All entries up to `index` are durable: in the catalog and in all databases. */
  checkpointed(index: LogIndex): void;
  /**
   * Another program wrote to the file. Pending requests were not executed, and later requests will
   * not be executed either.
   */
  changed(what: string): void;
  /** Reports the process's memory use in bytes. Called periodically during a long request. */
  memoryUsed(bytes: number): void;
  /** Called periodically while the writer applies an entry that took `leaderMs` on its leader. */
  applying?(index: LogIndex, leaderMs: number): void;
  /** Called periodically during a long commit or checkpoint, which the next request waits for. */
  committing?(): void;
  /** Reports the total size of the database pages that hold data. Called about once a second. */
  spaceUsed(bytes: number): void;
  /**
   * The process has loaded its procedures or failed to, which it does just before its first call.
   */
  proceduresLoaded?(error: string | null): void;
  /** The process has exited, and pending requests will get no response. This is the last event. */
  exited(reason: string): void;
}

/**
 * A single writer process. It responds to calls in order, and is in follower mode until the first
 * `execute`.
 */
export interface Writer {
  /**
   * A lower bound on the CPU time, in milliseconds, that the writer has spent on the job that it is
   * executing.
   */
  readonly busyMs: number;
  /**
   * The time limit of that job in its database, and what it and its transaction have used. It is
   * known only for slow jobs.
   */
  readonly timeLimit?: { readonly limitMs: number; readonly usedMs: number } | undefined;
  /** Tries to stop a job if it is running. Its outcome is then `interrupted`. */
  interrupt?(id: number): void;
  /** In leader mode, executes the job in the open transaction, opening one if necessary. */
  execute(job: ExecuteJob): void;
  /**
   * Like `execute`, for a job that a side writer will execute. The writer only checks that it may
   * run, and gives up its database's file.
   */
  lend?(job: ExecuteJob): void;
  /**
   * Like `execute`, for a job that a side writer has executed. If it may still commit, the outcome
   * is a proposal of `payload`, with the commit time of its place in the log, and without a result.
   */
  adopt?(job: ExecuteJob, payload: Uint8Array): void;
  /** Takes back a lent file, whose side writer has exited, unless it lacks entries. */
  reclaim?(id: number): void;
  /** Makes a side writer's next job continue an `interrupted` transaction. */
  takeOver?(history: Uint8Array): void;
  /** In leader mode, releases the row locks of an owner, or its place in their queues. */
  unlock(database: string, owner: number): void;
  /**
   * In follower mode, applies and commits entries as one transaction. Must not be called while a
   * leader transaction is open.
   */
  apply(entries: readonly Entry[]): void;
  /**
   * In leader mode, commits the open transaction, which contains the log entries up to `last`.
   * Interactive transactions stay open. One whose database has such entries is re-executed; its
   * steps were all short.
   * @param timeMs for a side writer, the commit time of its adopted entry
   */
  commit(last: EntryId, timeMs?: number): void;
  /**
   * Redoes entries that databases have lost. Start without entries, and continue as `recovered`
   * asks.
   */
  recover?(entries: readonly Entry[]): void;
  /**
   * Takes databases out of service.
   * @param lastIndex the end of the log, in the first call. A file with later entries belongs to
   *   another cluster.
   */
  quarantine?(requests: readonly QuarantineRequest[], lastIndex?: LogIndex): void;
  /** Starts a repair as soon as no transaction is open. A `health` event reports the result. */
  repair?(job: RepairJob): void;
  /**
   * Turns the `using` event on for a few seconds, so that a crash can be attributed to a database.
   */
  trace?(): void;
  /** Stores the configuration with the next commit. */
  configure(configuration: Configuration): void;
  /** Sets the space limit for subsequent jobs. */
  limitSpace(limit: SpaceLimit): void;
  /** Turns the `tablesWritten` event on or off. It is off in a new writer. */
  reportTables?(isOn: boolean): void;
  /** Kills the process with SIGKILL. An `exited` event follows. */
  kill(): void;
  /**
   * Rolls back the open transaction, checkpoints and closes the file. An `exited` event follows.
   */
  close(): void;
}

export interface QuerySink {
  /**
   * Receives an encoded balsa.v1.RowChunk. `index` is the last log entry in the snapshot that the
   * rows come from.
   */
  chunk(bytes: Uint8Array, done: boolean, index: LogIndex): void;
  /** Receives the samples of the next chunk or failure. */
  measured?(samples: StatementSample[]): void;
  failed(failure: Failure): void;
}

export interface RunningQuery {
  /** Allows `chunks` more chunks to be sent. */
  fetch(chunks: number): void;
  /** Runs an encoded balsa.v1.Batch in the query's snapshot. The response is a single chunk. */
  step?(batch: Uint8Array): void;
  /**
   * Applies or releases backpressure from the client's connection. A query does not start while
   * backpressure is applied.
   */
  hold?(isHeld: boolean): void;
  /** Returns for how long a reader has been computing the query's next chunk, or 0. */
  runningMs?(): number;
  /** Cancels the query. The sink is not called again. */
  cancel(): void;
}

/** An encoded balsa.v1.BatchResult, or the error. */
export type StepAnswer = { readonly result: Uint8Array } | { readonly failure: Failure };

export interface TokenQuery {
  readonly subject: "tokens";
  /** Hashes of tokens, or names of databases. A hash is too long to be a name. */
  readonly keys: readonly string[];
}

export type CatalogRead = CatalogQuery | TokenQuery;

export interface ReaderLimits {
  /** Maximum execution time per chunk, excluding time spent waiting for the client. */
  readonly deadlineMs: number;
  /** How many chunks may be sent before the first fetch, or Infinity for no limit. */
  readonly window: number;
  /** Whether backpressure is applied from the start (see `hold`). Defaults to false. */
  readonly isHeld?: boolean;
  /** The user whose share of the reader processes is charged for the query. */
  readonly user?: string | undefined;
  /** The database to read. Defaults to main. */
  readonly database?: string | undefined;
  /** See `QueryCall`. */
  readonly databaseToken?: string | undefined;
  /** What to read from the catalog. The statement and the database are then ignored. */
  readonly catalog?: CatalogRead | undefined;
}

/** A query that is still waiting for a reader or occupying one. */
export interface UnfinishedQuery {
  readonly sink: QuerySink;
  /** An `idle` query keeps its reader until the client fetches more rows or sends another step. */
  readonly state: "waiting" | "running" | "idle";
  /** The number of queries that are waiting for a reader while this query occupies one. */
  readonly blocks: number;
}

export interface Readers {
  /**
   * Runs an encoded balsa.v1.Statement. An empty statement holds a snapshot until it is cancelled,
   * and its first chunk confirms the snapshot. The sink is never called synchronously.
   */
  query(statement: Uint8Array, limits: ReaderLimits, sink: QuerySink): RunningQuery;
  /** Decodes the chunk that was sent in response to a step. */
  readStep?(bytes: Uint8Array): StepAnswer;
  queries?(): UnfinishedQuery[];
  /**
   * Starts another reader if that would shorten the wait. Returns whether a reader is starting or
   * warming up.
   */
  grow?(): boolean;
  /** Returns the total size of the database files and their WALs in bytes. */
  databaseBytes(): number;
  close(done: () => void): void;
}

export interface DatabaseSize {
  readonly name: string;
  readonly bytes: number;
}

export interface Engine {
  /** See `NamedUsage.largest`. */
  readonly largest?: readonly DatabaseSize[];
  /** See `NamedUsage.hasNamed`. */
  readonly hasNamed?: boolean;
  /** Undefined if no database has a change feed. */
  readonly feeds?: FeedUsage | undefined;
  /** Returns the batches that drop abandoned uploads and expire changes, once per report. */
  takeCleanups?(): [database: string, batch: Uint8Array][];
  /**
   * Sets whether new files and copies may have page checksums, which is the default. They must not
   * while a member is too old to update them.
   */
  allowChecksums?(isAllowed: boolean): void;
  /** The databases in which all requests count as those of its tokens. */
  readonly untrusted?: { has(database: string): boolean };
  /** @param isAfterCrash makes the writer open no database until it has received the quarantines */
  openWriter(events: WriterEvents, isAfterCrash?: boolean): Writer;
  /** Starts a process that executes and applies the writes of one lent database. */
  openSideWriter?(terms: LoanTerms, events: WriterEvents): Writer;
  /** The readers, which can be used once a writer has become ready. */
  readonly readers: Readers;
  /**
   * Durably replaces the database with the fetched snapshot. No writer may be open, and readers are
   * blocked in the meantime.
   */
  install(mark: EntryId, done: (error: Error | null) => void): void;
  /**
   * Like `install`, but keeps the log, in which this entry must be durable. After a crash, the swap
   * is completed at startup.
   */
  exchange(mark: EntryId, done: (error: Error | null) => void): void;
  /** Decodes a batch that changes the catalog. Returns null for any other. */
  readonly catalogChangeOf: (batch: Uint8Array) => CatalogChange | null;
  /** Encoding of verdicts in the log. */
  readonly verdicts: VerdictCodec;
  /** Encoding of content checks in the log. */
  readonly contents: ContentCodec;
  /** Returns the log time of a command, or 0 if it has none. @throws BalsaError PROTOCOL */
  readCommitTime(payload: Uint8Array): number;
  /** Returns the database in which a command runs SQL, or null if it runs none. */
  writtenDatabaseOf(payload: Uint8Array): string | null;
}

export interface VerdictCodec {
  encode(verdict: Omit<Verdict, "at">, database: number): Uint8Array;
}

/**
 * A step of a content check: either its start (`index` is 0), or the digests of the content before
 * entry `index`.
 */
export interface ContentStep {
  readonly index: LogIndex;
  /** A JSON object with a digest for each database by id, or empty at the start. */
  readonly digest: string;
  /** These describe a round at its start. See `LoggedContent` in log.proto. */
  readonly from?: number | undefined;
  readonly deep?: boolean | undefined;
  readonly isRequested?: boolean | undefined;
}

export interface ContentCodec {
  encode(step: ContentStep): Uint8Array;
  /** @returns null for any other entry */
  read(entry: Entry): ContentStep | null;
}

/** The change feeds of all databases together. */
export interface FeedUsage {
  readonly bytes: number;
  /** The time of the oldest change, or null if there is none. */
  readonly oldestMs: number | null;
  /** Some databases with changes to expire, and the size that their feeds may keep. */
  readonly due: readonly (readonly [database: string, bytesMax: number])[];
}
