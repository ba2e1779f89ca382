/**
 * The node's server, which serves gRPC (SQL, cluster, health, reflection), HTTP/1, peers and
 * snapshots on a single port. The node itself is started and stopped separately.
 */

import { constants, type IncomingHttpHeaders, type ServerHttp2Stream } from "node:http2";
import type { Socket } from "node:net";
import { Server, ServerCredentials, status } from "@grpc/grpc-js";
import { DEFAULT_LIMITS, type Limits } from "../model/limits.ts";
import type { Logger } from "../ports/environment.ts";
import type { Monitor } from "../ports/monitor.ts";
import type { NodeService } from "../ports/node-service.ts";
import { identityOf } from "../tls/identity.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../wire/generated/methods.ts";
import { Access } from "./access/access.ts";
import { remoteOf, type Strangers } from "./access/strangers.ts";
import type { Address } from "./addresses.ts";
import { clusterService, type ServedArchiver } from "./admin/cluster-service.ts";
import { ClientSockets, PING_MS, PING_MS_MAX } from "./client-sockets.ts";
import { serviceOf } from "./grpc-calls.ts";
import { addHealth } from "./grpc-health.ts";
import { type AddReflection, lazyReflection } from "./grpc-reflection.ts";
import type { HttpHandler, PageHandler } from "./http/http-handler.ts";
import { HttpService } from "./http/http-service.ts";
import { Listener } from "./listener.ts";
import type { NodeTls } from "./node-tls.ts";
import { reportFailures } from "./overload-count.ts";
import { refuseConnection } from "./refuse-connection.ts";
import { Relay } from "./relay.ts";
import type { SnapshotTransfer } from "./snapshot/snapshot-transfer.ts";
import { Forwarder } from "./sql/forwarder.ts";
import { SqlService } from "./sql/sql-service.ts";
import { DEFAULT_STREAM_BOUNDS, type StreamBounds } from "./sql/stream-bounds.ts";
import { WriteGate } from "./sql/write-gate.ts";

/**
 * gRPC itself rejects messages above this size, which exceeds the largest configurable request
 * limit (8 MiB).
 */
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

/**
 * Compression is refused because a few kilobytes could expand to megabytes before any limit is
 * applied.
 */
const NO_COMPRESSION = {
  ":status": 200,
  "content-type": "application/grpc",
  "grpc-accept-encoding": "identity",
  "grpc-status": status.UNIMPLEMENTED,
  "grpc-message": "compressed requests are not supported: disable compression in the client",
};

const REFLECTION = "/grpc.reflection.";

/** Services whose requests contain only names, each with its maximum size per call in bytes. */
const SMALL_CALLS = [
  { prefix: "/grpc.health.", bytesMax: 1024 },
  { prefix: REFLECTION, bytesMax: 16 * 1024 },
];

export interface ServerOptions {
  /**
   * The address to listen on, or a listener that is already bound (so that the port is known before
   * the node is created).
   */
  readonly listen: Address | Listener;
  readonly node: NodeService;
  readonly monitor: Monitor;
  /** Absent if the node has no archive. */
  readonly archiver?: ServedArchiver | null;
  /** Takes over peer connections. If null, they are refused. */
  readonly peers: { accept(socket: Socket): void } | null;
  /**
   * Takes over connections from nodes that are fetching a snapshot. If absent, they are refused.
   */
  readonly snapshots?: Pick<SnapshotTransfer, "accept" | "files" | "copying">;
  /** The directory for uploaded files. If absent, uploads are refused. */
  readonly images?: string;
  readonly logger: Logger;
  /** An optional handler for an additional protocol over HTTP/1. */
  readonly http?: HttpHandler;
  /** Serves the web console. If absent, the node has none. */
  readonly pages?: PageHandler;
  /** Host names that plaintext HTTP requests may use in addition to IP addresses and localhost. */
  readonly allowedHosts?: readonly string[];
  /**
   * Used for incoming connections (unless `listen` is a listener) and for forwarding writes to the
   * leader.
   */
  readonly tls?: NodeTls | null;
  readonly limits?: Partial<Limits>;
  readonly bounds?: Partial<StreamBounds>;
  /** Memory limit for gRPC calls, shared among all users. Defaults to 256 MiB. */
  readonly callMemoryBytes?: number;
  /**
   * Timeout for forwarded writes that do not specify one. Defaults to 30,000, as for local writes.
   */
  readonly writeTimeoutMs?: number;
}

export interface RunningServer {
  /** The address that the server listens on, with the actual port. */
  readonly address: Address;
  /** Returns the number of open client and peer connections. */
  connections(): number;
  /**
   * Refuses new requests, gives pending ones `graceMs` (default 2,000) to finish, and then closes
   * all connections. Peer connections are closed last. Stop the transport first so that it can send
   * its goodbye messages.
   */
  stop(graceMs?: number): Promise<void>;
}

/** @throws BalsaError if the address cannot be bound; see `Listener.bind` */
export async function startServer(options: ServerOptions): Promise<RunningServer> {
  const { listen, node, monitor, peers, logger, archiver = null, images = null } = options;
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
  const snapshots = options.snapshots ?? { files: null, copying: null };
  const uploads = { snapshots, images, tls, logger };
  const cluster = clusterService({ node, monitor, access, archiver, ...uploads });
  grpc.addService(serviceOf(CLUSTER_METHODS), relay.around(CLUSTER_METHODS, cluster));
  const forgetHealth = addHealth(grpc, node);
  const forgetLeader = node.watch(({ leaderAddress }) => forwarder.leads(leaderAddress));

  screenStreams(grpc, access.strangers, lazyReflection(grpc, logger));
  const injector = grpc.createConnectionInjector(ServerCredentials.createInsecure());
  const clients = new ClientSockets();
  const { http: handler = null, allowedHosts = [] } = options;
  const http = new HttpService({ ...options, access, handler, allowedHosts, tls });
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
      // A snapshot contains all data, so a removed node must not be able to fetch one.
      const identity = identityOf(socket);
      if (identity.kind === "node" && identity.id !== null && !node.isMember(identity.id)) {
        const reason = `the certificate belongs to node ${identity.id}, which is not a member`;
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
 * Screens incoming streams before grpc-js sees them. grpc-js responds to unknown methods even if
 * the client has already reset the stream, which throws and would crash the process. It has no
 * option to prevent that, to refuse compression or to set per-method size limits, so an internal
 * method is patched.
 */
function screenStreams(grpc: Server, strangers: Strangers, addReflection: AddReflection): void {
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
    const path = headers[":path"] ?? "";
    const begin = () => {
      if (stream.destroyed || stream.closed) return void stream.destroy();
      handle.call(grpc, interceptors, stream, headers);
      limitSmallCall(stream, path);
    };
    if (path.startsWith(REFLECTION)) void addReflection().then(begin);
    else begin();
  };
  Reflect.set(grpc, "_streamHandler", handleOpen);
}

/**
 * Applies a smaller size limit to health and reflection calls, since gRPC's single limit must allow
 * the largest write.
 */
function limitSmallCall(stream: ServerHttp2Stream, path: string): void {
  let left = SMALL_CALLS.find(({ prefix }) => path.startsWith(prefix))?.bytesMax ?? 0;
  if (left === 0) return;
  stream.on("data", ({ length }: Buffer) => {
    left -= length;
    if (left < 0) stream.destroy();
  });
}

/**
 * Lets pending calls finish and then closes the remaining connections. It waits for the sockets
 * because, as of Node 24, gRPC reports that shutdown is complete before its sessions have ended.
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
