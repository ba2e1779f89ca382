/**
 * Relays a gRPC call to the node that its header `balsa-node` names, for clients that cannot choose a node.
 * A call whose header `balsa-cluster-id` names another cluster is refused.
 * Messages pass undecoded. The other node checks the caller's credentials and limits, and the call ends when either side ends.
 */

import {
  type Client,
  type ClientDuplexStream,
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
import type { Method } from "../wire/codec.ts";
import { CLUSTER_METHODS } from "../wire/generated/methods.ts";
import {
  CLUSTER_ID_KEY,
  connectionError,
  metadataFor,
  NODE_KEY,
  RELAYED_FOR_KEY,
  same,
  sentFailure,
  toGrpc,
} from "../wire/status.ts";
import type { Access } from "./access/access.ts";
import {
  holdOneMessage,
  notRelayed,
  PREFIX_BYTES,
  type UnaryCall,
  type UnaryCallback,
} from "./grpc-calls.ts";
import type { NodeTls } from "./node-tls.ts";

/** `leader`, or one or two ids: the call passes the first node on its way to the second. */
const ROUTE = /^(?:leader|[1-9]\d{0,14}(?:,[1-9]\d{0,14})?)$/;
/** HTTP/2's default window: what the other node may send ahead of a client that does not read. */
const WINDOW_BYTES = 64 * 1024;
/** How long a channel without calls stays open. */
const IDLE_MS = 5_000;

const STOPPING = failure("UNAVAILABLE", "the node that relays the call is stopping", "unknown");

type AnyMethod = Omit<Method<unknown, unknown>, "request" | "response">;
type StreamCall = ServerDuplexStream<Buffer, Buffer>;

/** The next node of a call. */
interface Hop {
  readonly from: number;
  readonly to: number;
  readonly address: string;
  /** The header for that node. */
  readonly route: string;
}

interface Channel {
  readonly client: Client;
  calls: number;
  idle?: NodeJS.Timeout;
}

export interface RelayParts {
  readonly node: Pick<NodeService, "status" | "isRemoved">;
  readonly access: Pick<Access, "callerOf" | "chargeOf">;
  readonly tls: NodeTls | null;
}

export class Relay {
  readonly #parts: RelayParts;
  /** By address and credentials, so that the other node counts each connection towards one user's share. */
  readonly #channels = new Map<string, Channel>();
  /** Each function ends one open stream. */
  readonly #streams = new Set<() => void>();
  #isClosed = false;

  constructor(parts: RelayParts) {
    this.#parts = parts;
  }

  /** Returns a service that passes the calls for this node to `local`, and relays the others. */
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

  /** Ends all streams, so that their clients connect to another node. Unary calls may finish. */
  close(): void {
    this.#isClosed = true;
    for (const stop of this.#streams) stop();
    for (const { client } of this.#channels.values()) client.close();
    this.#channels.clear();
  }

  /** Null: the call is for this node. */
  #hopOf(metadata: Metadata, { path }: AnyMethod): Hop | Failure | null {
    const foreign = this.#refuseForeign(metadata);
    if (foreign !== null) return foreign;
    const header = metadata.get(NODE_KEY).join(",");
    if (header === "" || header === "any") return null;
    if (!ROUTE.test(header)) {
      return failure(
        "INVALID_ARGUMENT",
        `the header ${NODE_KEY} must be a node's id, leader or any`,
      );
    }
    const own = this.#parts.node.status();
    const route = header === "leader" ? [own.leader] : header.split(",").map(Number);
    if (route[0] === own.id) route.shift();
    else if (metadata.get(RELAYED_FOR_KEY).length > 0) {
      return notRelayed(own, `node ${own.id} answers at the address of node ${route[0]}`);
    }
    const [to] = route;
    if (to === undefined) return null;
    if (to === 0) return failure("NO_LEADER", `node ${own.id} knows no leader`);
    if (this.#isClosed) return notRelayed(own, STOPPING.message);
    if (this.#parts.node.isRemoved) {
      return notRelayed(own, `node ${own.id} was removed from the cluster`);
    }
    const member = own.members.find(({ id }) => id === to);
    if (member === undefined || member.address === "") {
      return notRelayed(own, `node ${own.id} knows no node ${to}`);
    }
    // A node that has halted or not joined yet still has a status.
    if (!member.connected && path !== CLUSTER_METHODS.status.path) {
      return notRelayed(own, `node ${to} is not connected to node ${own.id}`);
    }
    return { from: own.id, to, address: member.address, route: route.join(",") };
  }

  /** A node of no cluster has nothing to change or hand out, and passes the header on. */
  #refuseForeign(metadata: Metadata): Failure | null {
    const [meant] = metadata.get(CLUSTER_ID_KEY);
    if (meant === undefined) return null;
    const own = this.#parts.node.status();
    if (own.clusterId === "" || own.clusterId === meant) return null;
    const message = `node ${own.id} at ${own.address} belongs to cluster ${own.clusterId}, not to ${meant}`;
    // A member's address was given to this node, which says nothing about the client's endpoints.
    if (metadata.get(RELAYED_FOR_KEY).length > 0) return failure("UNAVAILABLE", message);
    const facts = { cluster: own.clusterId, address: own.address };
    const advice = "an endpoint must lead to the nodes of one cluster";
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

  /** Holds one message in each direction, so that a slow side slows down the other. */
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
    const next = this.#open(method, hop, call, end);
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
    });
    holdOneMessage(next);
    next.on("data", (message: Buffer) => {
      if (!this.#streams.has(stop) || call.cancelled) return;
      next.pause();
      call.write(message, () => next.resume());
    });
    if (!method.requestStream) return void next.end(call.request);
    holdOneMessage(call);
    call.on("data", (message: Buffer) => {
      call.pause();
      next.write(message, () => {
        charge(-PREFIX_BYTES - message.length);
        call.resume();
      });
    });
    call.on("end", () => next.end());
  }

  /** Starts the call at the next node. `ended` is called once, after all responses were read. */
  #open(
    { path }: AnyMethod,
    hop: Hop,
    call: UnaryCall,
    ended: (why: Failure | null) => void,
  ): ClientDuplexStream<Buffer, Buffer> {
    const { delegation, clientAddress = "" } = this.#parts.access.callerOf(call);
    const metadata = metadataFor(hop.route, call.metadata.get(CLUSTER_ID_KEY)[0]?.toString());
    metadata.set(RELAYED_FOR_KEY, clientAddress);
    const { client, release } = this.#channelTo(hop.address, delegation);
    const options = { deadline: call.getDeadline() };
    const next = client.makeBidiStreamRequest(path, same, same, metadata, options);
    let why: Failure | null = null;
    // The status has the same error.
    next.on("error", () => {});
    next.on("status", (result: StatusObject) => {
      release(result.code === status.UNAVAILABLE && sentFailure(result) === null);
      if (result.code !== status.OK) why = sentFailure(result) ?? lost(hop, result);
    });
    next.on("end", () => ended(why));
    call.on("cancelled", () => {
      next.cancel();
      next.resume();
    });
    return next;
  }

  /** `release` must follow. A broken channel is not used again, because gRPC would wait before it reconnects. */
  #channelTo(
    address: string,
    delegation: string | null,
  ): { readonly client: Client; release(isBroken: boolean): void } {
    const key = `${address} ${delegation}`;
    const tls = this.#parts.tls?.credentialsFor(address)?.withToken(delegation) ?? null;
    const channel = this.#channels.get(key) ?? {
      client: openChannel(address, tls, { ...STREAM_OPTIONS, ...KEEPALIVE_OPTIONS }),
      calls: 0,
    };
    this.#channels.set(key, channel);
    channel.calls += 1;
    clearTimeout(channel.idle);
    const forget = () => {
      if (this.#channels.get(key) === channel) this.#channels.delete(key);
    };
    const release = (isBroken: boolean) => {
      channel.calls -= 1;
      if (isBroken) forget();
      if (channel.calls > 0) return;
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
