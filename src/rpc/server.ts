/**
 * The server of a node: one port for gRPC (SQL, cluster, health, reflection), HTTP/1, peers and snapshots. The node is
 * started and stopped separately.
 */

import { constants, type IncomingHttpHeaders, type ServerHttp2Stream } from "node:http2";
import type { Socket } from "node:net";
import { Server, ServerCredentials, status } from "@grpc/grpc-js";
import { DEFAULT_LIMITS, type Limits } from "../model/limits.ts";
import type { Logger } from "../ports/environment.ts";
import type { Monitor } from "../ports/monitor.ts";
import type { NodeService } from "../ports/node-service.ts";
import type { SnapshotFiles } from "../ports/snapshot.ts";
import { identityOf } from "../tls/identity.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../wire/generated/methods.ts";
import { Access } from "./access/access.ts";
import { remoteOf, type Strangers } from "./access/strangers.ts";
import type { Address } from "./addresses.ts";
import { clusterService, type ServedArchiver } from "./admin/cluster-service.ts";
import { ClientSockets, PING_MS, PING_MS_MAX } from "./client-sockets.ts";
import { serviceOf } from "./grpc-calls.ts";
import { addHealth } from "./grpc-health.ts";
import { addReflection } from "./grpc-reflection.ts";
import type { HttpHandler } from "./http/http-handler.ts";
import { HttpService } from "./http/http-service.ts";
import { Listener } from "./listener.ts";
import type { NodeTls } from "./node-tls.ts";
import { reportFailures } from "./overload-count.ts";
import { refuseConnection } from "./refuse-connection.ts";
import { Relay } from "./relay.ts";
import { Forwarder } from "./sql/forwarder.ts";
import { SqlService } from "./sql/sql-service.ts";
import { DEFAULT_STREAM_BOUNDS, type StreamBounds } from "./sql/stream-bounds.ts";
import { WriteGate } from "./sql/write-gate.ts";

/** Above the largest request that a limit can name (8 MiB): what is larger is cut off by gRPC itself. */
const RECEIVE_BYTES_MAX = 9 * 1024 * 1024;

const GRPC_OPTIONS = {
  "grpc.max_receive_message_length": RECEIVE_BYTES_MAX,
  "grpc.max_send_message_length": -1,
  "grpc.max_concurrent_streams": 4096,
  "grpc.keepalive_time_ms": PING_MS,
  "grpc.keepalive_timeout_ms": PING_MS_MAX,
  "grpc.enable_channelz": 0,
  "grpc-node.flow_control_window": 1024 * 1024,
};

/** A few compressed kilobytes would become megabytes before anything can count them. */
const NO_COMPRESSION = {
  ":status": 200,
  "content-type": "application/grpc",
  "grpc-accept-encoding": "identity",
  "grpc-status": status.UNIMPLEMENTED,
  "grpc-message": "compressed requests are not supported: switch compression off in the client",
};

/** Services whose requests hold only names, with the most that one call may send. */
const SMALL_CALLS = [
  { prefix: "/grpc.health.", bytesMax: 1024 },
  { prefix: "/grpc.reflection.", bytesMax: 16 * 1024 },
];

export interface ServerOptions {
  /** Where to listen, or a listener that is bound already (to know its port before the node is made). */
  readonly listen: Address | Listener;
  readonly node: NodeService;
  readonly monitor: Monitor;
  /** Absent: the node has no archive. */
  readonly archiver?: ServedArchiver | null;
  /** Takes over connections of peers; null refuses them. */
  readonly peers: { accept(socket: Socket): void } | null;
  /** Takes over connections of nodes that fetch a snapshot; absent: refuses them. */
  readonly snapshots?: { accept(socket: Socket): void; readonly files: SnapshotFiles | null };
  readonly logger: Logger;
  /** Another protocol over HTTP/1; absent: none. */
  readonly http?: HttpHandler;
  /** Names that HTTP requests without TLS may have as their Host, besides IP addresses and localhost. */
  readonly allowedHosts?: readonly string[];
  /** For connections that it accepts, unless `listen` is a listener, and for writes that are forwarded to the leader. */
  readonly tls?: NodeTls | null;
  readonly limits?: Partial<Limits>;
  readonly bounds?: Partial<StreamBounds>;
  /** Memory of gRPC calls that the users share. Default 256 MiB. */
  readonly callMemoryBytes?: number;
  /** Time limit of a forwarded write without one. Default 30,000, the same as for the node's own writes. */
  readonly writeTimeoutMs?: number;
}

export interface RunningServer {
  /** Where it listens; the port is the real one. */
  readonly address: Address;
  /** Connections that are open, of clients and peers. */
  connections(): number;
  /**
   * Refuses new requests, lets pending ones finish for `graceMs` (default 2,000), then closes all connections. Peers
   * are closed last: stop the transport before, so that it can send its goodbye.
   */
  stop(graceMs?: number): Promise<void>;
}

/** @throws BalsaError as Listener.bind does: the port is in use, not permitted, or not this machine's. */
export async function startServer(options: ServerOptions): Promise<RunningServer> {
  const { listen, node, monitor, peers, logger, archiver = null } = options;
  const tls = options.tls ?? null;
  const listener =
    listen instanceof Listener ? listen : await Listener.bind({ listen, logger, tls });
  const limits = { ...DEFAULT_LIMITS, ...options.limits };
  const bounds = { ...DEFAULT_STREAM_BOUNDS, ...options.bounds };
  const forwarder = new Forwarder({ limits, logger, tls });
  const defaultTimeoutMs = options.writeTimeoutMs ?? 30_000;
  const gate = new WriteGate({ node, limits, forwarder, defaultTimeoutMs });
  const access = new Access({ node, tls, logger, callMemoryBytes: options.callMemoryBytes });
  const sql = new SqlService({ node, gate, monitor, bounds, access });

  const interceptors = [reportFailures(monitor), access.interceptor];
  const grpc = new Server({ ...GRPC_OPTIONS, interceptors });
  const relay = new Relay({ node, access, tls });
  grpc.addService(serviceOf(SQL_METHODS), relay.around(SQL_METHODS, sql.implementation()));
  const files = () => options.snapshots?.files ?? null;
  const cluster = clusterService({ node, monitor, access, files, archiver });
  grpc.addService(serviceOf(CLUSTER_METHODS), relay.around(CLUSTER_METHODS, cluster));
  addReflection(grpc);
  const forgetHealth = addHealth(grpc, node);
  const forgetLeader = node.watch(({ leaderAddress }) => forwarder.leads(leaderAddress));

  screenStreams(grpc, access.strangers);
  const injector = grpc.createConnectionInjector(ServerCredentials.createInsecure());
  const clients = new ClientSockets();
  const { http: handler = null, allowedHosts = [] } = options;
  const http = new HttpService({ node, monitor, access, logger, handler, allowedHosts, tls });
  listener.open({
    http2: (socket) => {
      access.connected(socket);
      if (socket.destroyed) return;
      tls?.checksEachCall(socket);
      clients.add(socket);
      injector.injectConnection(socket);
    },
    http1: (socket, admit) => {
      access.connected(socket);
      if (!socket.destroyed) http.accept(socket, admit);
    },
    makeRoom: () => access.makeRoom(),
    peer: (socket) => {
      if (peers === null) socket.destroy();
      else peers.accept(socket);
    },
    snapshot: (socket) => {
      // A snapshot is the whole database, so the certificate of a removed node must not get one.
      const identity = identityOf(socket);
      if (identity.kind === "node" && identity.id !== null && !node.isMember(identity.id)) {
        const reason = `the certificate is that of node ${identity.id}, which is not a member`;
        refuseConnection(socket, "snapshot", reason);
      } else if (options.snapshots === undefined) socket.destroy();
      else options.snapshots.accept(socket);
    },
  });
  const stop = async (graceMs = 2000): Promise<void> => {
    forgetHealth();
    forgetLeader();
    access.close();
    listener.stopAccepting();
    sql.drain();
    relay.close();
    await Promise.all([http.close(graceMs), shutdown(grpc, clients, graceMs)]);
    clients.stop();
    forwarder.close();
    await listener.close();
  };
  return { address: listener.address, connections: () => listener.connections, stop };
}

type StreamHandler = (
  interceptors: unknown,
  stream: ServerHttp2Stream,
  headers: IncomingHttpHeaders,
) => void;

/**
 * grpc-js answers calls of unknown methods even if the client has reset them already. That throws, and would end the
 * process. There is no option for that, for compression or for the size of single methods, so this replaces an
 * internal method.
 */
function screenStreams(grpc: Server, strangers: Strangers): void {
  const handle: StreamHandler = Reflect.get(grpc, "_streamHandler");
  const handleOpen: StreamHandler = (interceptors, stream, headers) => {
    stream.on("error", () => {});
    const socket = stream.session?.socket;
    // A reset without an error code closes a stream, but does not destroy it.
    if (stream.destroyed || stream.closed || socket === undefined) return void stream.destroy();
    if (!strangers.admitsCall(remoteOf(socket), stream)) {
      return stream.close(constants.NGHTTP2_REFUSED_STREAM);
    }
    if ((headers["grpc-encoding"] ?? "identity") !== "identity") {
      return stream.respond(NO_COMPRESSION, { endStream: true });
    }
    handle.call(grpc, interceptors, stream, headers);
    limitSmallCall(stream, headers[":path"] ?? "");
  };
  Reflect.set(grpc, "_streamHandler", handleOpen);
}

/** gRPC has only one size limit, which must admit the largest write. */
function limitSmallCall(stream: ServerHttp2Stream, path: string): void {
  let left = SMALL_CALLS.find(({ prefix }) => path.startsWith(prefix))?.bytesMax ?? 0;
  if (left === 0) return;
  stream.on("data", ({ length }: Buffer) => {
    left -= length;
    if (left < 0) stream.destroy();
  });
}

/**
 * Pending calls may end; connections that remain are closed. From Node 24 on, gRPC reports the end of a
 * shutdown before its sessions have ended, so this waits for the sockets.
 */
function shutdown(grpc: Server, clients: ClientSockets, graceMs: number): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => {
      grpc.forceShutdown();
      resolve();
    }, graceMs);
    grpc.tryShutdown(() => {});
    void clients.closed().then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}
