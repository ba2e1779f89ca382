/** A scripted node, and gRPC clients generated from the .proto files. */

import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import {
  type Client,
  type ClientDuplexStream,
  type ClientOptions,
  type ClientReadableStream,
  credentials,
  loadPackageDefinition,
  type Metadata,
  type ServiceClientConstructor,
  type ServiceError,
} from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import { expect, vi } from "vitest";
import type { BalsaCode, Failure, Outcome } from "../../src/model/errors.ts";
import type { Problem } from "../../src/model/problems.ts";
import { NO_USERS, type Users } from "../../src/model/users.ts";
import { notServingProblem } from "../../src/node/node-status.ts";
import type { RunningQuery } from "../../src/ports/engine.ts";
import type { Monitor } from "../../src/ports/monitor.ts";
import type {
  BeginCall,
  BeginSink,
  ChangeSink,
  ExecuteCall,
  ExecuteSink,
  LocalStatus,
  NodeService,
  QueryCallSink,
  RunningTransaction,
  SetCall,
  StepCall,
  TransferSink,
  UpgradeCall,
  UpgradeSink,
  VacuumSink,
  WatchCall,
  WatchSink,
} from "../../src/ports/node-service.ts";
import { type Address, formatAddress } from "../../src/rpc/addresses.ts";
import { type RunningServer, type ServerOptions, startServer } from "../../src/rpc/server.ts";
import type {
  ChangeMembersRequest,
  QueryRequest,
  TransferLeadershipRequest,
} from "../../src/wire/generated/messages.ts";
import { messageType, PROTO_DIRECTORY } from "../wire/schema.ts";
import { closeLater, SILENT } from "./loopback.ts";

const STATUS: LocalStatus = {
  id: 1,
  role: "leader",
  term: 3,
  leader: 1,
  leaderAddress: "127.0.0.1:4001",
  lastIndex: 12,
  commitIndex: 11,
  appliedIndex: 10,
  lagMs: 0,
  databaseBytes: 4096,
  clusterId: "c".repeat(32),
  address: "127.0.0.1:4001",
  members: [
    {
      id: 1,
      address: "127.0.0.1:4001",
      role: "voter",
      awaitsVote: false,
      connected: true,
      matchIndex: 12,
      caughtUp: false,
      stuck: false,
      engineVersion: "engine 1",
    },
  ],
  configurationIndex: 7,
  highestId: 3,
  unavailableReason: undefined,
  engineVersion: "engine 1",
  ownEngineVersion: "engine 1",
  settings: ["foreign_keys off"],
};

export function failure(
  code: BalsaCode | `SQLITE_${string}`,
  message: string = code,
  outcome: Outcome = "not-applied",
  facts: Failure["facts"] = {},
): Failure {
  return { code, message, outcome, statementIndex: 0, facts };
}

/** A write that reached the node. */
export interface SeenExecute extends ExecuteCall {
  cancelled: boolean;
  cause?: string;
}

export function batchOf(call: ExecuteCall | undefined): Uint8Array {
  return call?.action.kind === "batch" ? call.action.batch : new Uint8Array(0);
}

/**
 * A read that reached the node. It produces `chunks` chunks of `chunkBytes` each, as its credit
 * allows.
 */
export interface SeenQuery extends QueryRequest {
  produced: number;
  credit: number;
  cancelled: boolean;
  /** The history of backpressure changes, with true meaning that the client stopped reading. */
  readonly holds: boolean[];
  /** Produces the query's next chunks when `pumpsQueries` is false. */
  pump(): void;
}

/** A transaction that reached the node. */
export interface SeenTransaction extends BeginCall {
  readonly steps: StepCall[];
  readonly sink: BeginSink;
  /** Number of times that the idle timeout was restarted. */
  keptAlive: number;
  cancelled: boolean;
}

export class FakeNode implements NodeService {
  /** The failure with which further requests are refused, or null to accept them. */
  full: Failure | null = null;
  current: LocalStatus = STATUS;
  knownUsers: Users | null = NO_USERS;
  readonly executes: SeenExecute[] = [];
  readonly queries: SeenQuery[] = [];
  readonly transactions: SeenTransaction[] = [];
  onBegin: (seen: SeenTransaction) => void = ({ sink }) => {
    sink.opened({ node: 1, index: 10, lagMs: 0 }, new Uint8Array(0));
  };
  /** Responds to a write. By default, each write gets the next index. */
  onExecute: (call: SeenExecute, sink: ExecuteSink) => void = (call, sink) => {
    const result = call.action.kind === "openSession" ? OPENED : EMPTY_RESULT;
    sink.done(result, this.executes.length);
  };
  /** If false, each query waits until the test calls `pump`. */
  pumpsQueries = true;
  chunks = 1;
  chunkBytes = 10;
  queryFailure: Failure | null = null;
  readonly #watchers = new Set<(status: LocalStatus) => void>();

  execute(call: ExecuteCall, sink: ExecuteSink): { cancel(): void } {
    const seen: SeenExecute = { ...call, cancelled: false };
    this.executes.push(seen);
    setImmediate(() => this.onExecute(seen, sink));
    return {
      cancel: (cause?: string) => {
        seen.cancelled = true;
        if (cause !== undefined) seen.cause = cause;
      },
    };
  }

  /** The watches that have neither ended nor been cancelled. */
  readonly watches = new Map<WatchCall, WatchSink>();

  awaitChange(call: WatchCall, sink: WatchSink): { cancel(): void } {
    this.watches.set(call, sink);
    return { cancel: () => void this.watches.delete(call) };
  }

  reportTerm(): ReturnType<NodeService["reportTerm"]> {
    const { clusterId = "", id, term } = this.current;
    return { cluster: clusterId, node: id, term };
  }

  isRemoved = false;
  activity: NodeService["activity"] = { list: () => [], find: () => null };

  isMember(_id: number): boolean {
    return true;
  }

  users(): Users | null {
    return this.knownUsers;
  }

  begin(call: BeginCall, sink: BeginSink): RunningTransaction {
    const seen: SeenTransaction = { ...call, steps: [], keptAlive: 0, cancelled: false, sink };
    this.transactions.push(seen);
    setImmediate(() => this.onBegin(seen));
    return {
      step: (step, stepSink) => {
        seen.steps.push(step);
        setImmediate(() => stepSink.done(EMPTY_RESULT, seen.steps.length));
        return { cancel: () => {} };
      },
      keepAlive: () => {
        seen.keptAlive += 1;
      },
      cancel: () => {
        seen.cancelled = true;
      },
    };
  }

  readonly changes: ChangeMembersRequest[] = [];
  onChange: (call: ChangeMembersRequest, sink: ChangeSink) => void = (_call, sink) => sink.done(9);
  onTransfer: (call: TransferLeadershipRequest, sink: TransferSink) => void = ({ to }, sink) =>
    sink.done(to);

  changeMembers(call: ChangeMembersRequest, sink: ChangeSink): void {
    this.changes.push(call);
    setImmediate(() => this.onChange(call, sink));
  }

  readonly vouched: number[] = [];

  vouch(ids: readonly number[]): void {
    this.vouched.push(...ids);
  }

  readonly upgrades: UpgradeCall[] = [];
  onUpgrade: (call: UpgradeCall, sink: UpgradeSink) => void = ({ version }, sink) =>
    sink.done(version || "engine 2", "engine 1");

  upgrade(call: UpgradeCall, sink: UpgradeSink): void {
    this.upgrades.push(call);
    this.onUpgrade(call, sink);
  }

  readonly settings: SetCall[] = [];

  set(call: SetCall, sink: ExecuteSink): void {
    this.settings.push(call);
    setImmediate(() => sink.done(new Uint8Array(0), 1));
  }

  beginCheck(): never {
    throw new Error("the fake node has no content check");
  }

  readonly checkResult = this.beginCheck;

  vacuum(sink: VacuumSink): void {
    sink.done(4_096, 2_048, []);
  }

  transferLeadership(call: TransferLeadershipRequest, sink: TransferSink): void {
    setImmediate(() => this.onTransfer(call, sink));
  }

  overloaded(): Failure | null {
    return this.full;
  }

  refuseIncomplete(): null {
    return null;
  }

  leaderElsewhere(): string | null {
    const { role, leaderAddress, address } = this.current;
    return role === "leader" || leaderAddress === address ? null : leaderAddress || null;
  }

  query(call: QueryRequest, sink: QueryCallSink): RunningQuery {
    const credit = call.window === 0 ? Number.POSITIVE_INFINITY : call.window;
    const { chunks: total, chunkBytes } = this;
    const state = { produced: 0, credit, cancelled: false, holds: [] };
    const seen: SeenQuery = { ...call, ...state, pump: () => pump() };
    this.queries.push(seen);
    const pump = () => {
      if (this.queryFailure !== null && !seen.cancelled) {
        sink.failed(this.queryFailure);
        return;
      }
      while (seen.credit > 0 && seen.produced < total && !seen.cancelled) {
        seen.credit -= 1;
        seen.produced += 1;
        const served = { node: 1, index: 10, lagMs: 0 };
        sink.chunk(rowChunk(seen.produced, chunkBytes), seen.produced === total, served);
      }
    };
    if (this.pumpsQueries) setImmediate(pump);
    return {
      hold: (isHeld) => seen.holds.push(isHeld),
      fetch: (chunks) => {
        // Respond asynchronously, like a reader in a separate process.
        setImmediate(() => {
          seen.credit += chunks;
          pump();
        });
      },
      cancel: () => {
        seen.cancelled = true;
      },
    };
  }

  reported: Problem[] = [];

  problems(): Problem[] {
    const { id, unavailableReason } = this.current;
    if (unavailableReason === undefined) return this.reported;
    return [notServingProblem(id, unavailableReason), ...this.reported];
  }

  status(): LocalStatus {
    return this.current;
  }

  watch(changed: (status: LocalStatus) => void): () => void {
    this.#watchers.add(changed);
    return () => this.#watchers.delete(changed);
  }

  become(change: Partial<LocalStatus>): void {
    this.current = { ...this.current, ...change };
    for (const watcher of this.#watchers) watcher(this.current);
  }

  /** Makes this node a follower, which refuses writes. */
  follow(leaderAddress: string): void {
    this.become({ role: "follower", leader: 2, leaderAddress });
    this.onExecute = (_call, sink) => {
      const facts = { leader: leaderAddress };
      sink.failed(failure("NOT_LEADER", "node 1 does not lead", "not-applied", facts));
    };
  }
}

export function encode(type: string, object: object): Buffer {
  const found = messageType(type);
  return Buffer.from(found.encode(found.fromObject(object)).finish());
}

/** Decodes bytes with protobufjs, according to the .proto schema. */
export function decode(type: string, bytes: Uint8Array): unknown {
  const found = messageType(type);
  return found.toObject(found.decode(bytes), { longs: Number });
}

export const EMPTY_RESULT = encode("BatchResult", {
  results: [{ changes: 1, lastInsertRowid: 7 }],
});
export const OPENED = encode("OpenSessionResponse", { session: 77, index: 5 });

function rowChunk(number: number, bytes: number): Buffer {
  const values = [{ integer: number }, { blob: Buffer.alloc(bytes) }];
  return encode("RowChunk", {
    columns: number === 1 ? ["n", "b"] : [],
    types: [],
    rows: [{ values }],
  });
}

export const MONITOR: Monitor = {
  metrics: async () => "# no metrics\n",
  statements: {
    list: () => ({ statements: [], periodMs: 0, isIncomplete: false }),
    reset: () => {},
  },
  usage: () => ({ uptimeMs: 0, databases: [] }),
  sent: () => {},
};

export async function serve(
  node: NodeService,
  options: Partial<ServerOptions> = {},
): Promise<RunningServer> {
  const listen = { host: "127.0.0.1", port: 0 };
  const server = await startServer({
    listen,
    node,
    monitor: MONITOR,
    peers: null,
    logger: SILENT,
    ...options,
  });
  closeLater(() => server.stop(0));
  return server;
}

const LOADER = { keepCase: true, longs: Number, enums: String, defaults: false, oneofs: true };

type Answer<T> = (error: ServiceError | null, response: T) => void;
// biome-ignore lint/suspicious/noExplicitAny: proto-loader's output has no static type
export type Loose = any;

/** The part of proto-loader's balsa.v1 that the tests use. */
export interface SqlClient extends Client {
  Execute(request: object, metadata: Metadata, options: object, answer: Answer<Loose>): Client;
  Execute(request: object, answer: Answer<Loose>): { cancel(): void };
  OpenSession(request: object, answer: Answer<Loose>): Client;
  Query(request: object): ClientReadableStream<Loose>;
  Connect(): ClientDuplexStream<object, Loose>;
}
export interface ClusterClient extends Client {
  Status(request: object, answer: Answer<Loose>): Client;
}

export function loadService(paths: string[], include: string[], name: string) {
  let found: Loose = loadPackageDefinition(loadSync(paths, { ...LOADER, includeDirs: include }));
  for (const part of name.split(".")) found = found[part];
  return found as ServiceClientConstructor;
}

export function newClient<T extends Client>(
  Service: ServiceClientConstructor,
  address: Address,
  options: ClientOptions = {},
): T {
  const own = { "grpc.use_local_subchannel_pool": 1, ...options };
  const client = new Service(formatAddress(address), credentials.createInsecure(), own);
  closeLater(async () => client.close());
  return client as unknown as T;
}

export function sqlClient(address: Address, options: ClientOptions = {}): SqlClient {
  const path = join("balsa", "v1", "sql.proto");
  return newClient(loadService([path], [PROTO_DIRECTORY], "balsa.v1.Sql"), address, options);
}

export function clusterClient(address: Address): ClusterClient {
  const path = join("balsa", "v1", "cluster.proto");
  return newClient(loadService([path], [PROTO_DIRECTORY], "balsa.v1.Cluster"), address);
}

/** Wraps a unary call in a promise. */
export function ask<T = Loose>(call: (answer: Answer<T>) => unknown): Promise<T> {
  return new Promise((resolve, reject) => {
    call((error, response) => (error === null ? resolve(response) : reject(error)));
  });
}

export async function refusal(answer: Promise<unknown>): Promise<ServiceError> {
  try {
    await answer;
  } catch (error) {
    return error as ServiceError;
  }
  throw new Error("the call succeeded");
}

/** Waits until the value has stayed the same for three consecutive polls. */
export async function settled(figure: () => number): Promise<number> {
  let last = Number.NaN;
  let same = 0;
  await vi.waitFor(
    async () => {
      // On a busy machine, an interval may be one turn of the event loop, which is too little for
      // buffered data to move.
      for (let turn = 0; turn < 50; turn += 1) await nextTurn();
      same = figure() === last ? same + 1 : 0;
      last = figure();
      expect(same).toBeGreaterThanOrEqual(3);
    },
    { interval: 60, timeout: 50_000 },
  );
  return last;
}
