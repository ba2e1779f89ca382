/** The interface of a running node for the RPC services. */

import type { Failure } from "../model/errors.ts";
import type { Users } from "../model/users.ts";
import type { WriteAction } from "../model/write-action.ts";
import type { NodeId } from "../raft/entry.ts";
import type {
  BeginRequest,
  ChangeMembersRequest,
  Problem,
  QueryRequest,
  SetSettingRequest,
  StatusResponse,
  StepRequest,
  TransferLeadershipRequest,
  UpgradeEngineRequest,
  WriteOptions,
} from "../wire/generated/messages.ts";
import type { ActiveRequest } from "./activity.ts";
import type { RunningQuery } from "./engine.ts";

/** Who sends a write. The writer checks both again when it executes the write. */
export interface Sender {
  /** Empty: no credentials were needed. */
  readonly user: string;
  /** SHA-256 of the token, in hex; absent: the user has shown none. */
  readonly token?: string | undefined;
  /** HOST:PORT; absent for the requests of the node itself. */
  readonly clientAddress?: string | undefined;
}

export interface ExecuteCall extends Sender {
  /** Callers send `batch`, `openSession` and `resolveTransaction`; the others belong to the node and its transactions. */
  readonly action: WriteAction;
  /** 0: none. */
  readonly session: number;
  readonly sequence: number;
  readonly acknowledgedThrough: number;
  /** From now; 0: the node's default. */
  readonly timeoutMs: number;
  readonly writeOptions?: WriteOptions | undefined;
}

export interface BeginCall extends BeginRequest, Sender {}

export interface QueryCall extends QueryRequest {
  /** As in `Sender`; absent for the reads of the node itself. */
  readonly user?: string;
  readonly clientAddress?: string | undefined;
  /** Called if the read would have to wait for a long write. */
  readonly forward?: ForwardRead;
}

/** Sends a read to the leader. @returns null if no other node is known to lead */
export type ForwardRead = (call: QueryCall, sink: QueryCallSink) => RunningQuery | null;

export interface ExecuteSink {
  /** `result`: encoded balsa.v1.BatchResult; for openSession an encoded OpenSessionResponse. */
  done(result: Uint8Array, index: number): void;
  failed(failure: Failure): void;
}

export interface BeginSink {
  /**
   * The transaction has the writer, or its snapshot. `result`: of its first step, an encoded balsa.v1.BatchResult; empty if that
   * was not executed, or failed: then it must be sent as a step of its own.
   */
  opened(served: ServedBy, result: Uint8Array): void;
  /** It was refused, or was aborted. Not called after `cancel` or after a commit. */
  failed(failure: Failure): void;
}

export type StepCall = Omit<StepRequest, "transaction">;

export interface RunningTransaction {
  /** Runs steps in order. A cancelled or late step ends the transaction; a failed one does not. */
  step(call: StepCall, sink: ExecuteSink): { cancel(): void };
  /** Rolls it back. */
  cancel(): void;
}

export interface ServedBy {
  readonly node: NodeId;
  /** The last log entry in the snapshot that was read. */
  readonly index: number;
  readonly lagMs: number;
}

export interface QueryCallSink {
  /** `rows`: encoded balsa.v1.RowChunk. */
  chunk(rows: Uint8Array, done: boolean, served: ServedBy): void;
  failed(failure: Failure): void;
}

export interface ChangeSink {
  /** `index`: of the new configuration. */
  done(index: number): void;
  failed(failure: Failure): void;
}

export interface TransferSink {
  done(leader: NodeId): void;
  failed(failure: Failure): void;
}

export interface VacuumSink {
  /** Bytes of the database before and after. */
  done(before: number, after: number): void;
  failed(failure: Failure): void;
}

export interface UpgradeCall extends UpgradeEngineRequest, Sender {}

export interface UpgradeSink {
  /** The cluster's engine version now and before; before empty: none was set. */
  done(version: string, before: string): void;
  failed(failure: Failure): void;
}

export interface SetCall extends SetSettingRequest, Sender {}

/** The part of the status that the node itself knows. A negative `lagMs` is unknown. */
export type LocalStatus = Omit<
  StatusResponse,
  "version" | "pid" | "problems" | "archiveProblem" | "archive"
>;

/** Callbacks run once (chunks: until done), after the call that causes them has returned. */
export interface NodeService {
  /** `cancel` withdraws a request that has not started; one that runs is completed, and its answer dropped. */
  execute(call: ExecuteCall, sink: ExecuteSink): { cancel(): void };
  /** Begins an interactive transaction, which has the writer to itself until it ends. */
  begin(call: BeginCall, sink: BeginSink): RunningTransaction;
  query(call: QueryCall, sink: QueryCallSink): RunningQuery;
  /**
   * @returns why another request would be refused because of too many pending ones; null: it would be served, or refused
   * for another reason. The same object while this lasts. Cheap.
   */
  overloaded(kind: "write" | "read", user: string): Failure | null;
  /**
   * @returns the leader's HOST:PORT, if this node would refuse a write with NOT_LEADER; else null. Cheap.
   */
  leaderElsewhere(): string | null;
  status(): LocalStatus;
  /** The requests that this node is processing. `find`: null if there is no such request, or it has ended. */
  readonly activity: { list(): ActiveRequest[]; find(id: string): ActiveRequest | null };
  /** What this node finds wrong now. */
  problems(): Problem[];
  /** As this node has applied them; null: it has no database yet. */
  users(): Users | null;
  /** By this node's configuration. This node itself counts as a member until it learns of its removal. */
  isMember(id: NodeId): boolean;
  readonly isRemoved: boolean;
  /** Adds, promotes or removes members. Only on the leader, like the next three. */
  changeMembers(call: ChangeMembersRequest, sink: ChangeSink): void;
  /** Hands the leadership over. The next leader executes the waiting requests. */
  transferLeadership(call: TransferLeadershipRequest, sink: TransferSink): void;
  /** Sets the cluster's engine version. */
  upgrade(call: UpgradeCall, sink: UpgradeSink): void;
  /** Changes a setting of the whole cluster. */
  set(call: SetCall, sink: ExecuteSink): void;
  /** Returns the free space of this node's database to the disk. Not on the leader. */
  vacuum(sink: VacuumSink): void;
  /** Reports each change of the leader or of `unavailableReason`. @returns a function that unsubscribes */
  watch(changed: (status: LocalStatus) => void): () => void;
}
