/** The interface that a running node exposes to the RPC services. */

import type { Failure } from "../model/errors.ts";
import type { Users } from "../model/users.ts";
import type { WriteAction } from "../model/write-action.ts";
import type { EntryId, NodeId } from "../raft/entry.ts";
import type {
  BeginCheckRequest,
  BeginRequest,
  ChangeMembersRequest,
  CheckResultResponse,
  Problem,
  QueryRequest,
  ReadQuorum,
  SetSettingRequest,
  StatusResponse,
  StepRequest,
  TermResponse,
  TransferLeadershipRequest,
  UpgradeEngineRequest,
  Watch,
  WriteOptions,
} from "../wire/generated/messages.ts";
import type { ActiveRequest } from "./activity.ts";
import type { RunningQuery, TokenQuery } from "./engine.ts";

/**
 * The sender of a write. The writer checks the user and the token again when it executes the write.
 */
export interface Sender {
  /** The user, or ANONYMOUS if no credentials were needed. */
  readonly user: string;
  /** The hex SHA-256 of the token, if the user presented one. */
  readonly token?: string | undefined;
  /** The client's HOST:PORT. It is absent for the node's own requests. */
  readonly clientAddress?: string | undefined;
}

export interface ExecuteCall extends Sender {
  /**
   * Callers send `batch`, `openSession` and `resolveTransaction`. The other actions are internal to
   * the node.
   */
  readonly action: WriteAction;
  /** The session id, or 0 if there is no session. */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** See `ExecuteRequest.follows`. */
  readonly follows?: number | undefined;
  /** The timeout, measured from now. 0 selects the node's default. */
  readonly timeoutMs: number;
  readonly writeOptions?: WriteOptions | undefined;
}

export interface BeginCall extends BeginRequest, Sender {
  /** Whether the batch marks a further attempt of a transaction that was lost. */
  readonly isReplay?: boolean;
  /** See `Replay.lockedAt`. */
  readonly lockedAt?: EntryId | undefined;
}

export interface QueryCall extends QueryRequest {
  /** The user, as in `Sender`. It is absent for the node's own reads. */
  readonly user?: string;
  readonly clientAddress?: string | undefined;
  /**
   * The hash of the caller's token if that is limited to the database. The reader checks that it
   * has not been revoked.
   */
  readonly databaseToken?: string | undefined;
  /** Reads tokens from the catalog instead of running a statement. Only the node itself sets it. */
  readonly tokens?: TokenQuery;
  /** Called if the read would have to wait for a long write. */
  readonly forward?: ForwardRead;
}

/** Forwards a read to the leader. @returns null if no other node is known to be the leader */
export type ForwardRead = (call: QueryCall, sink: QueryCallSink) => RunningQuery | null;

export interface ExecuteSink {
  /**
   * `result` is an encoded balsa.v1.BatchResult, or an encoded OpenSessionResponse for openSession.
   */
  done(result: Uint8Array, index: number): void;
  failed(failure: Failure): void;
}

export interface RunningWrite {
  /**
   * Abandons the write. If its client has only `disconnected`, a write that is running in a session
   * continues until its deadline, because the client will resend it.
   */
  cancel(cause?: "disconnected"): void;
}

export interface BeginSink {
  /**
   * The transaction has acquired the writer or its snapshot. `result` is the encoded
   * balsa.v1.BatchResult of its first step. It is empty if that step failed or was not executed, in
   * which case the step must be sent separately. See `BeginResponse` for `lockedAt`.
   */
  opened(served: ServedBy, result: Uint8Array, lockedAt?: EntryId): void;
  /** The transaction was refused or aborted. This is not called after `cancel` or a commit. */
  failed(failure: Failure): void;
}

export type StepCall = Omit<StepRequest, "transaction">;

export interface RunningTransaction {
  /**
   * Runs steps in order. A step that is cancelled or times out ends the transaction, but a failed
   * step does not.
   */
  step(call: StepCall, sink: ExecuteSink): { cancel(): void };
  /** Restarts the idle timeout if it is running. */
  keepAlive(): void;
  /** Rolls the transaction back. */
  cancel(): void;
}

export interface ServedBy {
  readonly node: NodeId;
  /** The index of the last log entry included in the snapshot that was read. */
  readonly index: number;
  readonly lagMs: number;
  /** See `QueryResponse.lease`. */
  readonly lease?: number | undefined;
  /** See `QueryResponse.quorum`. */
  readonly quorum?: ReadQuorum | undefined;
}

export interface QueryCallSink {
  /** `rows` is an encoded balsa.v1.RowChunk. */
  chunk(rows: Uint8Array, done: boolean, served: ServedBy): void;
  failed(failure: Failure): void;
}

/** Receives the outcome of an administrative call. */
interface AdminSink<Result extends unknown[]> {
  done(...result: Result): void;
  failed(failure: Failure): void;
}

export interface ChangeSink extends AdminSink<[configurationIndex: number]> {
  /**
   * Returns why the caller may no longer change the members, or null. A change can wait a long time
   * for its new node.
   */
  denial?(): Failure | null;
}
/** Receives the entry that has begun a round of a content check. */
export type BeginCheckSink = AdminSink<[at: EntryId]>;
export type TransferSink = AdminSink<[leader: NodeId]>;
/** Receives the size of the database in bytes, before and after the vacuum. */
export type VacuumSink = AdminSink<[before: number, after: number, skipped: readonly string[]]>;
/**
 * Receives the cluster's new and previous engine versions. `before` is undefined if no version was
 * set.
 */
export type UpgradeSink = AdminSink<[version: string, before: string | undefined]>;

export interface UpgradeCall extends UpgradeEngineRequest, Sender {}

export interface SetCall extends SetSettingRequest, Sender {}

/**
 * The part of the status that the node itself provides. A negative `lagMs` means that the lag is
 * unknown.
 */
export type LocalStatus = Omit<
  StatusResponse,
  "version" | "pid" | "problems" | "archiveProblem" | "archive"
>;

export interface WatchCall extends Watch {
  readonly database?: string | undefined;
  readonly user: string;
}

export interface WatchSink {
  /**
   * A watched table may have changed, at or before `served.index`.
   * @param databases for a watch with `allDatabases`, the databases in which it may have; empty if
   *   they are unknown
   */
  changed(served: ServedBy, databases: readonly string[]): void;
  failed(failure: Failure): void;
}

/**
 * A running node. Sinks are always called asynchronously and only once, except for `chunk`, which
 * is called for each chunk.
 */
export interface NodeService {
  /**
   * Executes a write. `cancel` withdraws a write that has not started; otherwise the write
   * completes without a response.
   */
  execute(call: ExecuteCall, sink: ExecuteSink): RunningWrite;
  /** Begins an interactive transaction, which holds the writer exclusively until it ends. */
  begin(call: BeginCall, sink: BeginSink): RunningTransaction;
  query(call: QueryCall, sink: QueryCallSink): RunningQuery;
  /** Returns this node's term, with which a client confirms the leader's reads. This is cheap. */
  reportTerm(): TermResponse;
  /**
   * Waits for the tables of a live query to change. The sink is called at most once, and never
   * synchronously.
   */
  awaitChange(call: WatchCall, sink: WatchSink): { cancel(): void };
  /**
   * Returns the failure that a new request would receive if too many are pending, or null if the
   * node is not overloaded. This check is cheap, and returns the same object for as long as the
   * overload lasts.
   */
  overloaded(kind: "write" | "read", user: string): Failure | null;
  /**
   * Returns the leader's HOST:PORT if this node would refuse a write with NOT_LEADER, or null
   * otherwise. This check is cheap.
   */
  leaderElsewhere(): string | null;
  /** Returns an error if this node has not reached the cluster's state since it joined. */
  refuseIncomplete(): Failure | null;
  status(): LocalStatus;
  /**
   * The requests that this node is processing. `find` returns null if the request does not exist or
   * has finished.
   */
  readonly activity: { list(): ActiveRequest[]; find(id: string): ActiveRequest | null };
  /** Returns this node's current problems. */
  problems(): Problem[];
  /** Returns the users as of this node's applied index, or null if it has no database yet. */
  users(): Users | null;
  /**
   * Whether `id` is in this node's configuration. This node counts itself as a member until it
   * learns of its removal.
   */
  isMember(id: NodeId): boolean;
  readonly isRemoved: boolean;
  /** Adds, promotes or removes members. Only the leader accepts this call. */
  changeMembers(call: ChangeMembersRequest, sink: ChangeSink): void;
  /** Makes this node trust the ids as members until it has a leader. */
  vouch(ids: readonly NodeId[]): void;
  /** Transfers leadership. The next leader executes the pending requests. */
  transferLeadership(call: TransferLeadershipRequest, sink: TransferSink): void;
  /** Sets the cluster's engine version. */
  upgrade(call: UpgradeCall, sink: UpgradeSink): void;
  /** Changes a cluster-wide setting. */
  set(call: SetCall, sink: ExecuteSink): void;
  /**
   * Releases the free space in this node's database back to the file system. The leader refuses
   * this call.
   */
  vacuum(sink: VacuumSink): void;
  /** Begins a round of a content check. Only the leader can do this. */
  beginCheck(request: BeginCheckRequest, sink: BeginCheckSink): void;
  checkResult(at: EntryId): CheckResultResponse;
  /**
   * Calls `changed` whenever the leader or `unavailableReason` changes.
   * @returns a function that unsubscribes
   */
  watch(changed: (status: LocalStatus) => void): () => void;
}
