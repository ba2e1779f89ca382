/**
 * One connection to one node: a gRPC channel with a stream (Sql.Connect) that carries many requests. Used once: when it ends,
 * its pending requests are handed back, and another one is opened for the next. It never retries.
 */

import type { ServiceError } from "@grpc/grpc-js";
import {
  type ChannelOptions,
  type Client,
  type ClientDuplexStream,
  type Metadata,
  status,
} from "@grpc/grpc-js";
import { type BalsaCode, BalsaError, type Facts, isBalsaCode } from "../../model/errors.ts";
import { CancellableQueue } from "../../std/deque.ts";
import { messageOf } from "../../std/error-message.ts";
import { IdTable } from "../../std/id-table.ts";
import { clearTimeout, nextTick, performance, setImmediate, setTimeout } from "../../std/timers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import type { Method } from "../../wire/codec.ts";
import type { Request, StatusResponse } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../../wire/generated/methods.ts";
import {
  decodeServerFrame,
  encodeClientFrame,
  type RequestBody,
  requestSize,
  type ServerResponse,
} from "../../wire/sql-codec.ts";
import {
  ADDRESS_KEY,
  CLUSTER_ID_KEY,
  connectionError,
  metadataFor,
  NODE_KEY,
  same,
  sentFailure,
  tlsError,
} from "../../wire/status.ts";
import { ANSWER_MS_MAX, type Carried } from "./call.ts";
import { callUnary, openChannel, STREAM_OPTIONS } from "./channel.ts";
import { HOPELESS } from "./retry.ts";

/** A frame is closed when it has grown this large; a single larger request travels alone. */
const FRAME_BYTES = 900 * 1024;

/** Frames handed to the stream and not yet accepted by the socket; beyond that, requests are batched into a fuller frame. */
const FRAMES_UNDER_WAY_MAX = 2;

/**
 * Responses that are delivered in one turn: these, or half of the pending requests. What their callers request next is sent
 * before the rest is delivered, so that node and client work in parallel. Smaller groups cost more than that gains.
 */
const READS_MIN = 32;
const WRITES_MIN = 128;

const CHANNEL_OPTIONS = { ...STREAM_OPTIONS, "grpc-node.flow_control_window": 1024 * 1024 };

export interface ConnectionOwner {
  connectionReady(connection: Connection): void;
  /** Before each of its pending requests is reported as lost. */
  connectionLost(connection: Connection, error: BalsaError): void;
}

type Answer<T> = (error: BalsaError | null, response: T | null) => void;

/** A message about a request that was sent before. */
type Control = {
  readonly id: number;
  readonly body: RequestBody;
  readonly connection?: never;
  readonly clientAddress?: never;
};

const ID_MAX = 0xffff_ffff;

export class Connection {
  readonly address: string;
  /** Null until the node has answered, or if its cluster is not formed yet. */
  clusterId: string | null = null;
  /** Id of the node that serves the stream; 0 until it has answered. */
  node = 0;
  /** The node advertises another address than this one, which may be that of a load balancer. */
  isIndirect = false;
  /** When the node first answered. */
  readyAt = 0;
  /** The nodes that the stream passes; see `NODE_KEY`. */
  #route: string | undefined;
  /** It ends for this reason when no request is pending. */
  #retiredBecause: BalsaError | null = null;
  readonly #owner: ConnectionOwner;
  readonly #connectTimeoutMs: number;
  readonly #tls: ChannelTls | null;
  readonly #channelOptions: ChannelOptions;
  #client: Client | null = null;
  #stream: ClientDuplexStream<Buffer, Buffer> | null = null;
  #state: "new" | "connecting" | "ready" | "lost" = "new";
  #lostBecause: BalsaError | null = null;
  #connectTimer: NodeJS.Timeout | null = null;

  /** Sent or to be sent. */
  readonly #pending = new IdTable<Carried>();
  #lastId = 0;
  readonly #outbox = new CancellableQueue<Carried | Control>(
    ({ connection }) => connection === null,
  );
  #flushScheduled = false;
  #framesUnderWay = 0;
  /** Responses that are not delivered yet. */
  #inbox: ServerResponse[] = [];
  /** How many of them each turn delivers; 0: no turn is scheduled. */
  #groupSize = 0;

  /** When the node last sent anything, or received a request while none was pending. */
  lastHeardAt = 0;
  /** The same without answers to `status`, which a leader without a majority gives too. */
  lastServedAt = 0;

  constructor(
    address: string,
    owner: ConnectionOwner,
    connectTimeoutMs: number,
    tls: ChannelTls | null = null,
    channelOptions: ChannelOptions = {},
  ) {
    this.address = address;
    this.#owner = owner;
    this.#connectTimeoutMs = connectTimeoutMs;
    this.#tls = tls;
    this.#channelOptions = { ...CHANNEL_OPTIONS, ...channelOptions };
  }

  get isReady(): boolean {
    return this.#state === "ready";
  }

  get isLost(): boolean {
    return this.#state === "lost";
  }

  /** Requests that are not sent yet. */
  get gathered(): number {
    return this.#outbox.size;
  }

  /** Requests without a response. */
  get outstanding(): number {
    return this.#pending.size;
  }

  /** Those without a response, in no order. */
  requests(): Carried[] {
    return this.#pending.values();
  }

  /** @param node `leader`: the node at the address relays the stream to its leader */
  open(node: "leader" | "any" = "any"): void {
    this.#state = "connecting";
    const client = openChannel(this.address, this.#tls, this.#channelOptions);
    this.#client = client;
    this.#connectTimer = setTimeout(() => {
      const text = `no Balsa node answered within ${this.#connectTimeoutMs} ms`;
      this.#end(new BalsaError("UNAVAILABLE", `${this.address}: ${text}`));
    }, this.#connectTimeoutMs);
    const stream: ClientDuplexStream<Buffer, Buffer> = client.makeBidiStreamRequest(
      SQL_METHODS.connect.path,
      same,
      same,
      metadataFor(node),
      {},
    );
    this.#stream = stream;
    stream.on("metadata", (metadata) => this.#onGreeting(metadata));
    stream.on("data", (frame: Buffer) => this.#onFrame(frame));
    stream.on("error", (error: ServiceError) => this.#end(toBalsaError(this.address, error)));
    stream.on("end", () => {
      this.#end(new BalsaError("UNAVAILABLE", `${this.address}: the node ended the stream`));
    });
  }

  /** A node sends its headers at once. No request is sent before, so that one that fails to connect was not applied. */
  #onGreeting(metadata: Metadata): void {
    // Other headers are those of a load balancer's error page.
    if (this.#state !== "connecting" || !isGreeting(metadata)) return;
    this.#route = metadata.get(NODE_KEY).join("");
    this.node = Number(this.#route.split(",").at(-1));
    this.isIndirect = metadata.get(ADDRESS_KEY).some((address) => address !== this.address);
    this.clusterId = metadata.get(CLUSTER_ID_KEY).join("") || null;
    this.#state = "ready";
    this.#stopConnectTimer();
    this.lastHeardAt = performance.now();
    this.readyAt = this.lastHeardAt;
    this.#owner.connectionReady(this);
    this.#flush();
  }

  send(call: Carried): void {
    if (this.#pending.size === 0) this.#served();
    // Ids run through 32 bits, so that a late response finds no other request.
    do this.#lastId = this.#lastId === ID_MAX ? 1 : this.#lastId + 1;
    while (this.#pending.has(this.#lastId));
    call.id = this.#lastId;
    call.connection = this;
    call.isSent = false;
    this.#pending.add(call);
    this.#outbox.push(call);
    this.#schedule();
  }

  /** Requests more chunks of a read. */
  fetch(call: Carried, chunks: number): void {
    if (call.connection === this) this.#control(call.id, { kind: "fetch", chunks });
  }

  /** Drops a call, and cancels it at the node if it was sent. Returns whether it was. */
  drop(call: Carried): boolean {
    if (call.connection !== this) return false;
    this.#release(call);
    if (call.isSent) this.#control(call.id, { kind: "cancel" });
    else this.#outbox.cancelled();
    return call.isSent;
  }

  #control(id: number, body: RequestBody): void {
    if (this.#state === "lost") return;
    this.#outbox.push({ id, body });
    this.#schedule();
  }

  /** Requests the node's status, outside the stream. Answers once, never inside this call. */
  status(timeoutMs: number, answer: Answer<StatusResponse>): void {
    this.#callCluster(CLUSTER_METHODS.status, {}, timeoutMs, answer);
  }

  /**
   * Requests the status along the route of the stream, and reports the first conclusive answer.
   * A load balancer may pass the request to a node that cannot relay it, so it gets two or three copies. The number is random
   * because a fixed sequence of calls can stay in step with round robin, and reach the same useless node on every attempt.
   */
  probe(timeoutMs: number, answer: Answer<StatusResponse>): void {
    let pending = this.isIndirect ? 2 + Math.round(Math.random()) : 1;
    const answered: Answer<StatusResponse> = (error, status) => {
      pending -= 1;
      if (pending < 0 || (pending > 0 && error !== null && !HOPELESS.has(error.code))) return;
      pending = 0;
      for (const copy of copies) copy?.cancel();
      answer(error, status);
    };
    const copies = Array.from({ length: pending }, () =>
      this.#callCluster(CLUSTER_METHODS.status, {}, timeoutMs, answered, this.#route),
    );
  }

  /** Waits until the archive contains all log entries up to `index`. Answers like `status`. */
  archive(index: number, timeoutMs: number, answer: Answer<object>): void {
    // The node's own error has more detail than an expired deadline here.
    const nodeMs = Math.ceil(timeoutMs - Math.min(ANSWER_MS_MAX, timeoutMs / 10));
    this.#callCluster(CLUSTER_METHODS.archive, { index, timeoutMs: nodeMs }, timeoutMs, answer);
  }

  /** Calls a method of balsa.v1.Cluster. */
  #callCluster<R, T>(
    method: Method<R, T>,
    request: R,
    timeoutMs: number,
    answer: Answer<T>,
    route?: string,
  ): { cancel(): void } | null {
    const client = this.#client;
    if (client === null || this.#state === "lost") {
      nextTick(answer, this.#lostBecause, null);
      return null;
    }
    const target = { node: route, cluster: this.clusterId ?? undefined };
    return callUnary(
      client,
      { path: method.path, request: method.request.encode(request), timeoutMs, ...target },
      method.response.decode,
      (error, response) => {
        if (error !== null || response === undefined) {
          answer(this.#lostBecause ?? toBalsaError(this.address, error), null);
          return;
        }
        this.lastHeardAt = performance.now();
        answer(null, response);
      },
    );
  }

  /** Ends it; pending requests are lost for this reason. */
  close(reason: BalsaError): void {
    this.#end(reason);
  }

  /** Ends it once its pending requests are answered. */
  retire(reason: BalsaError): void {
    this.#retiredBecause = reason;
    if (this.#pending.size === 0) this.#end(reason);
  }

  #schedule(): void {
    if (this.#flushScheduled || this.#state !== "ready") return;
    this.#flushScheduled = true;
    // All requests of this turn travel in one frame, before more responses are delivered.
    if (this.#inbox.length > 0) nextTick(flushConnection, this);
    else setImmediate(flushConnection, this);
  }

  /** Called only by `flushConnection`. */
  flushNow(): void {
    this.#flushScheduled = false;
    this.#flush();
  }

  #flush(): void {
    const stream = this.#stream;
    if (stream === null || this.#state !== "ready") return;
    const now = performance.now();
    while (this.#framesUnderWay < FRAMES_UNDER_WAY_MAX && this.#outbox.first() !== undefined) {
      this.#framesUnderWay += 1;
      stream.write(this.#nextFrame(now), this.#onWritten);
    }
  }

  #onWritten = (): void => {
    this.#framesUnderWay -= 1;
    if (this.#outbox.length > 0) this.#schedule();
  };

  #nextFrame(now: number): Buffer {
    const outbox = this.#outbox;
    const requests: Request[] = [];
    let bytes = 0;
    for (let item = outbox.first(); item !== undefined; item = outbox.first()) {
      const body = typeof item.body === "function" ? item.body(now) : item.body;
      bytes += requestSize(body);
      if (requests.length > 0 && bytes > FRAME_BYTES) break;
      requests.push({ id: item.id, body, clientAddress: item.clientAddress });
      if ("isSent" in item) item.isSent = true;
      outbox.shift();
    }
    return encodeClientFrame(requests);
  }

  #served(): void {
    this.lastHeardAt = performance.now();
    this.lastServedAt = this.lastHeardAt;
  }

  #onFrame(frame: Buffer): void {
    this.#served();
    try {
      const responses = decodeServerFrame(frame);
      this.#inbox = this.#inbox.length === 0 ? responses : this.#inbox.concat(responses);
      if (this.#groupSize === 0) this.#takeGroup();
    } catch (error) {
      this.#unreadable(error);
    }
  }

  #unreadable(error: unknown): void {
    const text = messageOf(error);
    const message = `${this.address}: an answer cannot be read: ${text}`;
    this.#inbox = [];
    this.#end(new BalsaError("PROTOCOL", message, { cause: error }));
  }

  /** Delivers a group of responses; the next group follows when what their callers request now is sent. */
  #takeGroup(): void {
    const inbox = this.#inbox;
    if (this.#groupSize === 0) {
      const least = inbox[0]?.body.kind === "query" ? READS_MIN : WRITES_MIN;
      this.#groupSize = Math.max(least, Math.ceil(this.#pending.size / 2));
    }
    const group = inbox.length <= this.#groupSize ? inbox : inbox.slice(0, this.#groupSize);
    this.#inbox = group === inbox ? [] : inbox.slice(group.length);
    if (this.#inbox.length === 0) this.#groupSize = 0;
    else setImmediate(takeGroup, this);
    for (const response of group) this.#onResponse(response);
  }

  /** Called only by `takeGroup`. */
  takeGroupNow(): void {
    // The connection has ended.
    if (this.#inbox.length === 0) return;
    try {
      this.#takeGroup();
    } catch (error) {
      this.#unreadable(error);
    }
  }

  #onResponse({ id, body }: ServerResponse): void {
    const call = this.#pending.get(id);
    if (call === null) return; // a late response to a call that was dropped
    if (body.kind === "failure") {
      this.#release(call);
      call.owner.refused(call, body.failure, this.address);
      return;
    }
    const receipt = call.receive(body);
    if (receipt === "more") return;
    this.#release(call);
    if (receipt === "enough") this.#control(id, { kind: "cancel" });
    call.owner.answered(call);
  }

  /** Delivers responses received before the connection ended. */
  #takeRest(): void {
    const rest = this.#inbox;
    this.#inbox = [];
    try {
      for (const response of rest) this.#onResponse(response);
    } catch {
      // This one is malformed: its call and the remaining ones are lost with the connection.
    }
  }

  #release(call: Carried): void {
    this.#pending.delete(call.id);
    call.connection = null;
    if (this.#retiredBecause !== null) nextTick(retire, this, this.#retiredBecause);
  }

  #end(error: BalsaError): void {
    if (this.#state === "lost") return;
    const wasReady = this.#state === "ready";
    this.#takeRest();
    this.#state = "lost";
    this.#lostBecause = error;
    this.#stopConnectTimer();
    const calls = this.#pending.values().sort((a, b) => a.id - b.id);
    this.#pending.clear();
    this.#outbox.drain();
    this.#stream?.cancel();
    this.#client?.close();
    this.#owner.connectionLost(this, error);
    for (const call of calls) {
      call.connection = null;
      call.owner.lost(call, error, wasReady && call.isSent ? "sent" : "unsent");
    }
  }

  #stopConnectTimer(): void {
    if (this.#connectTimer !== null) clearTimeout(this.#connectTimer);
    this.#connectTimer = null;
  }
}

function flushConnection(connection: Connection): void {
  connection.flushNow();
}

function retire(connection: Connection, reason: BalsaError): void {
  connection.retire(reason);
}

function isGreeting(metadata: Metadata): boolean {
  return metadata.get(NODE_KEY).length + metadata.get(CLUSTER_ID_KEY).length > 0;
}

function takeGroup(connection: Connection): void {
  connection.takeGroupNow();
}

/**
 * Maps a gRPC error: PROTOCOL if something other than a Balsa node answers, or one with which TLS fails; UNAVAILABLE if
 * nothing answers.
 */
function toBalsaError(address: string, error: ServiceError | null): BalsaError {
  const atAddress = (code: BalsaCode, message: string, facts: Facts = {}) =>
    new BalsaError(code, `${address}: ${message}`, { facts: { ...facts, endpoint: address } });
  const failure = error === null ? null : sentFailure(error);
  if (failure !== null) {
    const { code, message, facts } = failure;
    return atAddress(isBalsaCode(code) ? code : "PROTOCOL", message, facts);
  }
  const details = connectionError(error?.details ?? "no answer");
  const tls = error === null ? null : tlsError(error);
  if (tls !== null) return atAddress("PROTOCOL", tls);
  if (/status code 50[234]/.test(details)) {
    return atAddress("UNAVAILABLE", `the load balancer reaches no node (${details})`);
  }
  const isOther =
    error?.code === status.UNIMPLEMENTED ||
    /protocol error|HTTP\/?1|http status|content-type/i.test(details);
  if (!isOther) return atAddress("UNAVAILABLE", details);
  return atAddress("PROTOCOL", `something other than a Balsa node answers there (${details})`);
}
