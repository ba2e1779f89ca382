/**
 * Adds two features for which grpc-js has no option: aborting a connection attempt, and observing a
 * message in transit. Both rely on internals of the pinned version, and are covered by tests.
 */

import type { ClientHttp2Session, Http2Stream } from "node:http2";
import { type Client, connectivityState } from "@grpc/grpc-js";
import { PROGRESS_MS } from "../../std/slow-arrival.ts";
import { setTimeout } from "../../std/timers.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";

/**
 * - `received`: bytes of a message have arrived.
 * - `sent`: the kernel has accepted bytes that it had no room for earlier.
 * - `blocked`: the kernel still has no room. Node stops reading the HTTP/2 connection, so responses
 *   may be unread.
 */
export type TrafficListener = (event: "received" | "sent" | "blocked") => void;

/**
 * How long a blocked write is reported. Linux resumes it once a third of its buffer is free, which
 * can take seconds.
 */
const BLOCKED_MS_MAX = 5_000;

interface GrpcTransport {
  readonly session: ClientHttp2Session;
  /** The time until the next ping, or the timeout of the current ping. */
  readonly keepaliveTimer: NodeJS.Timeout | null;
}

interface Subchannel {
  readonly connector: { connect(...args: unknown[]): Promise<GrpcTransport> };
}

interface SubchannelPool {
  getOrCreateSubchannel(target: unknown, address: object, ...rest: unknown[]): Subchannel;
}

/** Node's handle of a socket. The handle of a TLS socket has the TCP handle as its parent. */
interface SocketHandle {
  readonly _parent?: SocketHandle;
  readonly bytesWritten: number;
  readonly writeQueueSize: number;
}

/**
 * Reports a channel's traffic, and makes `close` abort a connection attempt. grpc-js would leave it
 * open, so an address that drops packets would keep the process alive for minutes. It passes each
 * address object to `net.connect`, which accepts a signal.
 */
export function manageSockets(client: Client, moved: TrafficListener): Client {
  const channel = client.getChannel();
  const pool: SubchannelPool | undefined = Reflect.get(channel, "internalChannel")?.subchannelPool;
  if (pool === undefined) return client;
  const attempt = new AbortController();
  const create = pool.getOrCreateSubchannel.bind(pool);
  pool.getOrCreateSubchannel = (target, address, ...rest) => {
    const subchannel = create(target, { ...address, signal: attempt.signal }, ...rest);
    const { connector } = subchannel;
    // The pool may return a subchannel again, so always wrap the original method.
    const { connect } = Object.getPrototypeOf(connector) as Subchannel["connector"];
    connector.connect = async (...args) => observe(await connect.apply(connector, args), moved);
    return subchannel;
  };
  client.close = () => {
    const isConnecting = channel.getConnectivityState(false) === connectivityState.CONNECTING;
    channel.close();
    if (isConnecting) attempt.abort();
  };
  return client;
}

let keepsProcessAlive = true;

/**
 * Lets the process exit while later connections are idle, as it would with an open file. A pending
 * call has a timer.
 */
export function unrefConnections(): void {
  keepsProcessAlive = false;
}

function observe(transport: GrpcTransport, listener: TrafficListener): GrpcTransport {
  const { session } = transport;
  if (!keepsProcessAlive) Object.assign(session, { ref() {} }).unref();
  const moved: TrafficListener = (event) => {
    // A ping waits behind the data, so it must not time out while the data is moving.
    transport.keepaliveTimer?.refresh();
    listener(event);
  };
  const request = session.request.bind(session);
  session.request = (headers, options) => {
    const stream = request(headers, options);
    // A load balancer may answer a status request with an error page, which says nothing about the
    // node.
    if (Reflect.get(headers ?? {}, ":path") === CLUSTER_METHODS.status.path) return stream;
    stream.on("data", () => moved("received"));
    observeBacklog(stream, moved);
    return stream;
  };
  return transport;
}

/** Reports `sent` and `blocked`, every `PROGRESS_MS` while the stream has bytes to write. */
export function observeBacklog(stream: Http2Stream, moved: TrafficListener): void {
  let isSampling = false;
  /**
   * The bytes that the kernel had accepted at the last sample, or Infinity if none were waiting.
   */
  let blockedAt = Number.POSITIVE_INFINITY;
  let blockedMs = 0;
  const sample = (): void => {
    const { session } = stream;
    if (session === undefined || session.destroyed) return;
    const outer: SocketHandle | null = Reflect.get(session.socket, "_handle");
    if (outer == null) return;
    const { bytesWritten, writeQueueSize } = outer._parent ?? outer;
    const accepted = bytesWritten - writeQueueSize;
    blockedMs = accepted === blockedAt ? blockedMs + PROGRESS_MS : 0;
    if (accepted > blockedAt) moved("sent");
    else if (writeQueueSize > 0 && blockedMs < BLOCKED_MS_MAX) moved("blocked");
    blockedAt = writeQueueSize > 0 ? accepted : Number.POSITIVE_INFINITY;
    isSampling = stream.writableLength > 0;
    if (isSampling) setTimeout(sample, PROGRESS_MS).unref();
  };
  const write = stream.write.bind(stream);
  stream.write = ((chunk: Buffer, written: (error?: Error | null) => void) => {
    if (!isSampling) setTimeout(sample, PROGRESS_MS).unref();
    isSampling = true;
    return write(chunk, written);
  }) as typeof stream.write;
}
