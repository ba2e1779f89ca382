/**
 * Relays a gRPC call to the node specified in its `balsa-node` header, for clients that cannot
 * connect to a particular node. A call is refused if its `balsa-cluster-id` header specifies
 * another cluster. Messages are relayed without being decoded. The target node checks the caller's
 * credentials and limits, and the call ends when either side closes it.
 */

import type { SecureContext } from "node:tls";
import {
  type Client,
  type ClientDuplexStream,
  connectivityState,
  Metadata,
  type ServerDuplexStream,
  type StatusObject,
  status,
  type UntypedHandleCall,
  type UntypedServiceImplementation,
} from "@grpc/grpc-js";
import { KEEPALIVE_OPTIONS, openChannel, STREAM_OPTIONS } from "../client/connection/channel.ts";
import { type Failure, failure } from "../model/errors.ts";
import type { NodeService } from "../ports/node-service.ts";
import { SlowArrival } from "../std/slow-arrival.ts";
import type { Method } from "../wire/codec.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../wire/generated/methods.ts";
import { EMPTY_FRAME } from "../wire/sql-codec.ts";
import {
  CLUSTER_ID_KEY,
  connectionError,
  metadataFor,
  NODE_KEY,
  protocolConflict,
  RELAYED_FOR_KEY,
  same,
  sentFailure,
  toGrpc,
} from "../wire/status.ts";
import type { Access } from "./access/access.ts";
import {
  holdOneMessage,
  notRelayed,
  observeTraffic,
  PREFIX_BYTES,
  type UnaryCall,
  type UnaryCallback,
} from "./grpc-calls.ts";
import type { NodeTls } from "./node-tls.ts";

/**
 * A route is `leader`, a node id, or two ids, in which case the call goes through the first node to
 * the second.
 */
const ROUTE = /^(?:leader|[1-9]\d{0,14}(?:,[1-9]\d{0,14})?)$/;
/**
 * The default HTTP/2 window size, which limits how much the other node can send while the client is
 * not reading.
 */
const WINDOW_BYTES = 64 * 1024;
/** How long an idle channel stays open. */
const IDLE_MS = 5_000;

const STOPPING = failure(
  "UNAVAILABLE",
  "the node that is relaying the call is stopping",
  "unknown",
);

type AnyMethod = Omit<Method<unknown, unknown>, "request" | "response">;
type StreamCall = ServerDuplexStream<Buffer, Buffer>;

/** The next hop of a relayed call. */
interface Hop {
  readonly from: number;
  readonly to: number;
  readonly address: string;
  /** The `balsa-node` header to send to the next node. */
  readonly route: string;
}

interface Channel {
  readonly client: Client;
  /** The certificates that gRPC uses whenever it reconnects this channel. */
  readonly context: SecureContext | undefined;
  /** The open calls, each as a function that is called while a slow upload is in progress. */
  readonly calls: Set<() => void>;
  idle?: NodeJS.Timeout;
}

export interface RelayParts {
  readonly node: Pick<NodeService, "status" | "isRemoved">;
  readonly access: Pick<Access, "callerOf" | "chargeOf">;
  readonly tls: NodeTls | null;
}

export class Relay {
  readonly #parts: RelayParts;
  /**
   * Keyed by address and credentials, so that the other node can charge each connection to a single
   * user.
   */
  readonly #channels = new Map<string, Channel>();
  /** One function per open stream, which aborts that stream. */
  readonly #streams = new Set<() => void>();
  #isClosed = false;

  constructor(parts: RelayParts) {
    this.#parts = parts;
  }

  /** Returns a service that passes calls for this node to `local` and relays all other calls. */
  around(
    methods: { readonly [name: string]: AnyMethod },
    local: UntypedServiceImplementation,
  ): UntypedServiceImplementation {
    const entries = Object.entries(methods).map(([name, method]) => {
      const handle = (call: StreamCall & UnaryCall, callback: UnaryCallback) => {
        const hop = this.#hopOf(call.metadata, method);
        if (hop === null) Reflect.apply(local[name] as UntypedHandleCall, local, [call, callback]);
        else if (!("code" in hop)) {
          if (method.responseStream) this.#stream(method, hop, call);
          else this.#unary(method, hop, call, callback);
        } else if (method.responseStream) call.emit("error", toGrpc(hop));
        else callback(toGrpc(hop));
      };
      return [name, handle];
    });
    return Object.fromEntries(entries);
  }

  /**
   * Ends all streams, so that their clients connect to another node. Unary calls are allowed to
   * finish.
   */
  close(): void {
    this.#isClosed = true;
    for (const stop of this.#streams) stop();
    for (const { client } of this.#channels.values()) client.close();
    this.#channels.clear();
  }

  /** Determines the next hop of a call, or returns null if the call is for this node. */
  #hopOf(metadata: Metadata, { path }: AnyMethod): Hop | Failure | null {
    // Balsa's client always selects a node. Other clients need not state a version.
    const isOwnClient = path === SQL_METHODS.connect.path && metadata.get(NODE_KEY).length > 0;
    const conflict = isOwnClient ? protocolConflict(metadata, "client") : null;
    if (conflict !== null) return failure("PROTOCOL", conflict);
    const foreign = this.#refuseForeign(metadata);
    if (foreign !== null) return foreign;
    const header = metadata.get(NODE_KEY).join(",") || "any";
    if (header === "any") return null;
    if (!ROUTE.test(header)) {
      return failure("INVALID_ARGUMENT", `the header ${NODE_KEY} must be a node id, leader or any`);
    }
    const own = this.#parts.node.status();
    const route = header === "leader" ? [own.leader] : header.split(",").map(Number);
    if (route[0] === own.id) route.shift();
    else if (metadata.get(RELAYED_FOR_KEY).length > 0) {
      return notRelayed(own, `node ${own.id} is running at the address of node ${route[0]}`);
    }
    const [to] = route;
    if (to === undefined) return null;
    if (to === 0) return failure("NO_LEADER", `node ${own.id} has no known leader`);
    if (this.#isClosed) return notRelayed(own, STOPPING.message);
    if (this.#parts.node.isRemoved) {
      return notRelayed(own, `node ${own.id} was removed from the cluster`);
    }
    const member = own.members.find(({ id }) => id === to);
    if (member?.address === undefined) {
      return notRelayed(own, `node ${own.id} has no address for node ${to}`);
    }
    // Status calls are always relayed, because a node that has halted or not yet joined can still
    // report its status.
    if (!member.connected && path !== CLUSTER_METHODS.status.path) {
      return notRelayed(own, `node ${to} is not connected to node ${own.id}`);
    }
    return { from: own.id, to, address: member.address, route: route.join(",") };
  }

  /**
   * Refuses a call meant for another cluster. A node that has no cluster yet has no data to
   * protect, so it skips the check.
   */
  #refuseForeign(metadata: Metadata): Failure | null {
    const [meant] = metadata.get(CLUSTER_ID_KEY);
    if (meant === undefined) return null;
    const own = this.#parts.node.status();
    if (own.clusterId === undefined || own.clusterId === meant) return null;
    const message = `node ${own.id} at ${own.address} belongs to cluster ${own.clusterId}, not to ${meant}`;
    // This node has taken over a member's address, so the client's endpoints are not necessarily
    // wrong.
    if (metadata.get(RELAYED_FOR_KEY).length > 0) return failure("UNAVAILABLE", message);
    const facts = { cluster: own.clusterId, address: own.address };
    const advice = "all nodes behind an endpoint must belong to the same cluster";
    return failure("WRONG_CLUSTER", `${message}: ${advice}`, "not-applied", facts);
  }

  #unary(method: AnyMethod, hop: Hop, call: UnaryCall, callback: UnaryCallback): void {
    let response: Buffer | undefined;
    const next = this.#open(method, hop, call, (why) => {
      if (why === null) callback(null, response);
      else callback(toGrpc(why));
    });
    next.on("data", (message: Buffer) => {
      response = message;
    });
    next.end(call.request);
  }

  /**
   * Relays a streaming call. Only one message is buffered in each direction, so that backpressure
   * propagates.
   */
  #stream(method: AnyMethod, hop: Hop, call: StreamCall & UnaryCall): void {
    const charge = this.#parts.access.chargeOf(call);
    const end = (why: Failure | null) => {
      if (!this.#streams.delete(stop) || call.cancelled) return;
      if (why === null) call.end();
      else call.emit("error", toGrpc(why));
    };
    const stop = () => {
      end(STOPPING);
      next.cancel();
    };
    // The next node sees nothing of a request until this node has all of it, and cannot be heard
    // while sending is blocked.
    const signOfLife = () => {
      const isOpen = method.requestStream && this.#streams.has(stop) && !call.cancelled;
      if (isOpen && isGreeted && call.writableLength === 0) call.write(EMPTY_FRAME);
    };
    let isGreeted = false;
    const next = this.#open(method, hop, call, end, signOfLife);
    this.#streams.add(stop);
    charge(WINDOW_BYTES);
    next.on("metadata", (metadata: Metadata) => {
      const [route] = metadata.get(NODE_KEY);
      const greeting = new Metadata();
      for (const [key, value] of Object.entries(metadata.getMap())) {
        if (key.startsWith("balsa-")) greeting.set(key, value);
      }
      if (route !== undefined) greeting.set(NODE_KEY, `${hop.from},${route}`);
      call.sendMetadata(greeting);
      isGreeted = true;
    });
    holdOneMessage(next);
    next.on("data", (message: Buffer) => {
      if (!this.#streams.has(stop) || call.cancelled) return;
      next.pause();
      call.write(message, () => next.resume());
    });
    if (!method.requestStream) return void next.end(call.request);
    holdOneMessage(call);
    const keepTransactions = () => {
      const isOpen = this.#streams.has(stop) && !next.writableEnded;
      if (isOpen && next.writableLength === 0) next.write(EMPTY_FRAME);
    };
    const arrival = new SlowArrival(() => {
      if (call.isPaused()) return;
      signOfLife();
      keepTransactions();
    });
    observeTraffic(call, (event) =>
      event === "received" ? arrival.received() : keepTransactions(),
    );
    call.on("data", (message: Buffer) => {
      arrival.reset();
      call.pause();
      next.write(message, () => {
        charge(-PREFIX_BYTES - message.length);
        call.resume();
      });
    });
    call.on("end", () => next.end());
  }

  /**
   * Starts the call on the next node. `ended` is called once, after all responses have been read.
   */
  #open(
    { path }: AnyMethod,
    hop: Hop,
    call: UnaryCall,
    ended: (why: Failure | null) => void,
    uploading: () => void = () => {},
  ): ClientDuplexStream<Buffer, Buffer> {
    const { delegation, clientAddress = "" } = this.#parts.access.callerOf(call);
    const metadata = metadataFor(
      hop.route,
      call.metadata.get(CLUSTER_ID_KEY)[0]?.toString() || undefined,
    );
    metadata.set(RELAYED_FOR_KEY, clientAddress);
    const { client, release } = this.#channelTo(hop.address, delegation, uploading);
    const options = { deadline: call.getDeadline() };
    const next = client.makeBidiStreamRequest(path, same, same, metadata, options);
    let why: Failure | null = null;
    // The same error is reported by the `status` event.
    next.on("error", () => {});
    next.on("status", (result: StatusObject) => {
      const isLost = result.code === status.UNAVAILABLE && sentFailure(result) === null;
      // gRPC never gives up on a handshake, so clients that keep retrying would wait on the same
      // one forever.
      release(
        isLost || client.getChannel().getConnectivityState(false) !== connectivityState.READY,
      );
      if (result.code !== status.OK) why = sentFailure(result) ?? lost(hop, result);
    });
    next.on("end", () => ended(why));
    call.on("cancelled", () => {
      next.cancel();
      next.resume();
    });
    return next;
  }

  /**
   * Acquires a channel, which the caller must `release`. A channel is not reused if its
   * certificates have been replaced, or if it is broken, which avoids gRPC's reconnect backoff.
   */
  #channelTo(
    address: string,
    delegation: string | null,
    uploading: () => void,
  ): { readonly client: Client; release(isBroken: boolean): void } {
    const key = `${address} ${delegation}`;
    const tls = this.#parts.tls?.credentialsFor(address)?.withToken(delegation) ?? null;
    let kept = this.#channels.get(key);
    if (kept === undefined || kept.context !== tls?.context) {
      const calls = new Set<() => void>();
      const options = { ...STREAM_OPTIONS, ...KEEPALIVE_OPTIONS };
      const client = openChannel(address, tls, options, (event) => {
        if (event === "received") return;
        // A write to a hung leader blocks too, so vouch for it only until another node is elected.
        if (event === "blocked" && this.#parts.node.status().leaderAddress !== address) return;
        for (const notify of calls) notify();
      });
      kept = { client, context: tls?.context, calls };
      this.#channels.set(key, kept);
    }
    const channel = kept;
    channel.calls.add(uploading);
    clearTimeout(channel.idle);
    const forget = () => {
      if (this.#channels.get(key) === channel) this.#channels.delete(key);
    };
    const release = (isBroken: boolean) => {
      channel.calls.delete(uploading);
      if (isBroken) forget();
      if (channel.calls.size > 0) return;
      const close = () => {
        forget();
        channel.client.close();
      };
      channel.idle = setTimeout(close, isBroken ? 0 : IDLE_MS).unref();
    };
    return { client: channel.client, release };
  }
}

function lost({ from, to }: Hop, { code, details }: StatusObject): Failure {
  const isLate = code === status.DEADLINE_EXCEEDED;
  const why = isLate ? "no answer" : connectionError(details);
  const message = `node ${from} cannot reach node ${to}: ${why}`;
  return failure(isLate ? "DEADLINE_EXCEEDED" : "UNAVAILABLE", message, "unknown");
}
