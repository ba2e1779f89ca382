/**
 * A connection to one node: a gRPC channel with a single stream (Sql.Connect) that multiplexes
 * requests. A connection never retries or reconnects. When it closes, it hands its pending requests
 * back to their owner.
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
import { explainSlowLookup } from "../../std/host-lookup.ts";
import { IdTable } from "../../std/id-table.ts";
import { SlowArrival } from "../../std/slow-arrival.ts";
import { clearTimeout, nextTick, performance, setImmediate, setTimeout } from "../../std/timers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import type { Method } from "../../wire/codec.ts";
import type { Request, StatusResponse } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS, SQL_METHODS } from "../../wire/generated/methods.ts";
import {
  decodeServerFrame,
  EMPTY_FRAME,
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
  protocolConflict,
  same,
  sentFailure,
  TERMS_KEY,
  tlsError,
} from "../../wire/status.ts";
import { ANSWER_MS_MAX, type Carried } from "../call/call.ts";
import { LeaseWitness } from "../call/lease-witness.ts";
import { FATAL_CODES, pauseMs } from "../call/retry.ts";
import { inOwnTurn } from "../tracking/turns.ts";
import { callUnary, openChannel, STREAM_OPTIONS } from "./channel.ts";
import { ReadProber } from "./read-prober.ts";

/** Maximum frame size. A request that is larger than this gets a frame of its own. */
const FRAME_BYTES = 900 * 1024;

/**
 * Maximum number of frames that the socket has not accepted yet. Further requests are batched into
 * a larger frame.
 */
const FRAMES_IN_FLIGHT_MAX = 2;

/**
 * Minimum number of responses delivered per event loop turn; a turn delivers this many or half of
 * the pending requests, whichever is more. Follow-up requests are sent before the remaining
 * responses are delivered, so the node and the client work in parallel. With smaller groups, the
 * overhead would outweigh the benefit.
 */
const READS_MIN = 32;
const WRITES_MIN = 128;

/** How much longer an overdue connection attempt may take. */
const OVERDUE_MS_MAX = 20_000;

/** Failures that reveal no data, and so need no confirmation. */
const DATALESS_CODES = new Set<string>(["CANCELLED", "DEADLINE_EXCEEDED", "OVERLOADED"]);

const CHANNEL_OPTIONS = { ...STREAM_OPTIONS, "grpc-node.flow_control_window": 1024 * 1024 };

export interface ConnectionOwner {
  connectionReady(connection: Connection): void;
  /** Called before the connection's pending requests are reported as lost. */
  connectionLost(connection: Connection, error: BalsaError): void;
  /**
   * Called when a connection attempt times out. Returns whether it should continue without its
   * requests, so that it may still become ready.
   */
  connectionOverdue?(connection: Connection, error: BalsaError): boolean;
  /** Returns the ready connections to all nodes, and reopens any that are missing. */
  connections?(): Connection[];
  /** Called when a voter responds to a probe with a later term than the leader's. */
  termReported?(term: number): void;
}

type Answer<T> = (error: BalsaError | null, response: T | null) => void;

/** A message about a previously sent request. */
type Control = {
  readonly id: number;
  readonly body: RequestBody;
  readonly connection?: never;
  readonly clientAddress?: never;
};

const ID_MAX = 0xffff_ffff;

export class Connection {
  readonly address: string;
  /** Null if the node has not responded yet or its cluster has not formed yet. */
  clusterId: string | null = null;
  /** ID of the node that serves the stream, or 0 until it has responded. */
  node = 0;
  /**
   * Whether the node advertises a different address, which suggests that this address is a load
   * balancer.
   */
  isIndirect = false;
  /** When the node first responded. */
  readyAt = 0;
  /** The shortest time that the node has taken to send its greeting or to answer a probe. */
  roundTripMs = 0;
  #openedAt = 0;
  /**
   * Both are undefined unless the node answers a `TermRequest`. Older nodes grant leases by
   * default, even where the clocks cannot be trusted.
   */
  lease: LeaseWitness | undefined = undefined;
  prober: ReadProber | undefined = undefined;
  /** The nodes that the stream passes through; see `NODE_KEY`. */
  #route: string | undefined;
  /** If set, the connection closes with this error once no requests are pending. */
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

  /** Requests that have been sent or are waiting to be sent. */
  readonly #pending = new IdTable<Carried>();
  #lastId = 0;
  /** When a request was last given up without a response. */
  #droppedAt = 0;
  readonly #outbox = new CancellableQueue<Carried | Control>(
    ({ connection }) => connection === null,
  );
  #flushScheduled = false;
  #framesInFlight = 0;
  /** Responses that have not been delivered yet. */
  #inbox: ServerResponse[] = [];
  /** Number of responses to deliver per turn, or 0 if no turn is scheduled. */
  #groupSize = 0;

  /**
   * While a large response arrives, an empty frame keeps the node from treating a transaction as
   * idle.
   */
  readonly #arrival = new SlowArrival(() => {
    if (this.isReady && this.#framesInFlight === 0) this.#write(EMPTY_FRAME);
  });

  /**
   * When the node last sent or accepted any part of a message, or when it was last sent a request
   * after it had answered all others.
   */
  lastHeardAt = 0;
  /**
   * Like `lastHeardAt`, but only for responses, since even a leader without a majority shows other
   * signs of life.
   */
  lastServedAt = 0;
  /** When a blocked write last kept this process from reading what the node has sent. */
  lastBlockedAt = 0;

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

  /** Whether the connection is ready and has not been retired. */
  get isOpenForCalls(): boolean {
    return this.isReady && this.#retiredBecause === null;
  }

  get isLost(): boolean {
    return this.#state === "lost";
  }

  /** Number of requests that have not been sent yet. */
  get gathered(): number {
    return this.#outbox.size;
  }

  /** Number of requests awaiting a response. */
  get outstanding(): number {
    return this.#pending.size;
  }

  /** Returns the requests awaiting a response, in no particular order. */
  requests(): Carried[] {
    return this.#pending.values();
  }

  /** @param node `leader` asks the node at the address to relay the stream to its leader */
  open(node: "leader" | "any" = "any"): void {
    this.#state = "connecting";
    this.#openedAt = performance.now();
    const client = openChannel(this.address, this.#tls, this.#channelOptions, (event) => {
      if (event === "blocked") this.lastBlockedAt = performance.now();
      else this.lastHeardAt = performance.now();
      if (event === "received") this.#arrival.received();
    });
    this.#client = client;
    this.#connectTimer = setTimeout(() => this.#onConnectTimeout(), this.#connectTimeoutMs);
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
      this.#end(new BalsaError("UNAVAILABLE", `${this.address}: the node closed the stream`));
    });
  }

  #onConnectTimeout(): void {
    const what = explainSlowLookup(this.address) ?? "no Balsa node responded";
    const text = `${this.address}: ${what} within ${this.#connectTimeoutMs} ms`;
    const error = new BalsaError("UNAVAILABLE", text);
    if (this.#owner.connectionOverdue?.(this, error) !== true) return this.#end(error);
    this.#connectTimer = setTimeout(() => this.#end(error), OVERDUE_MS_MAX);
    reportLost(this.#takePending(), error, false);
  }

  /**
   * Handles the node's headers. No request is sent before they arrive, so a failure to connect
   * means that nothing was applied.
   */
  #onGreeting(metadata: Metadata): void {
    // Any other headers come from a load balancer's error page.
    if (this.#state !== "connecting" || !isGreeting(metadata)) return;
    const conflict = protocolConflict(metadata, "node");
    if (conflict !== null)
      return this.#end(new BalsaError("PROTOCOL", `${this.address}: ${conflict}`));
    this.#route = metadata.get(NODE_KEY).join("") || undefined;
    this.node = Number(this.#route?.split(",").at(-1) ?? 0);
    this.isIndirect = metadata.get(ADDRESS_KEY).some((address) => address !== this.address);
    this.clusterId = metadata.get(CLUSTER_ID_KEY).join("") || null;
    if (metadata.get(TERMS_KEY).length > 0) {
      this.lease = new LeaseWitness();
      this.prober = new ReadProber({
        targets: () => this.#owner.connections?.().filter(({ prober }) => prober) ?? [],
        redeliver: (responses) => this.#redeliver(responses),
        holdAgain: (responses) => {
          for (const response of responses) this.#onResponse(response);
        },
        resend: (id) => this.#resend(id),
        termReported: (term) => this.#owner.termReported?.(term),
      });
    }
    this.#state = "ready";
    this.#stopConnectTimer();
    this.lastHeardAt = performance.now();
    this.readyAt = this.lastHeardAt;
    this.roundTripMs = this.readyAt - this.#openedAt;
    this.#owner.connectionReady(this);
    this.#flush();
  }

  send(call: Carried): void {
    // Otherwise calls with short deadlines would keep a silence from ever growing long enough.
    if (this.#pending.size === 0 && this.#droppedAt <= this.lastHeardAt) this.#served();
    // IDs cycle through all 32 bits so that a late response cannot match a newer request.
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

  /** Drops a call, cancelling it on the node if necessary. Returns whether it had been sent. */
  drop(call: Carried): boolean {
    if (call.connection !== this) return false;
    this.#release(call);
    if (call.isSent) {
      this.#droppedAt = performance.now();
      this.#control(call.id, { kind: "cancel" });
    } else this.#outbox.cancelled();
    return call.isSent;
  }

  #control(id: number, body: RequestBody): void {
    if (this.#state === "lost") return;
    this.#outbox.push({ id, body });
    this.#schedule();
  }

  /**
   * Requests the node's status outside the stream. The callback is invoked once, and never
   * synchronously.
   */
  status(timeoutMs: number, answer: Answer<StatusResponse>): void {
    this.#callCluster(CLUSTER_METHODS.status, {}, timeoutMs, answer);
  }

  /**
   * Requests the status over the same route as the stream, and reports the first conclusive
   * response.
   * A load balancer may pick a node that cannot relay the request, so two or three copies are sent.
   * The number is random because a fixed sequence of calls could fall into step with round-robin
   * balancing and hit the same node on every attempt. A refusal to relay says nothing about the
   * stream's node, so while requests are pending, a refused copy is sent again until the timeout.
   * An idle stream fails immediately instead, because it is cheap to replace.
   */
  probe(timeoutMs: number, answer: Answer<StatusResponse>): void {
    let pending = this.isIndirect ? 2 + Math.round(Math.random()) : 1;
    const sentAt = performance.now();
    const untilMs = sentAt + timeoutMs;
    const send = (leftMs: number) =>
      this.#callCluster(CLUSTER_METHODS.status, {}, leftMs, answered, this.#route);
    const answered: Answer<StatusResponse> = (error, status) => {
      const leftMs = untilMs - performance.now();
      if (error?.facts["relay"] !== undefined && this.outstanding > 0 && leftMs > 0)
        return void setTimeout(() => pending > 0 && copies.push(send(leftMs)), pauseMs(0));
      pending -= 1;
      if (pending < 0 || (pending > 0 && error !== null && !FATAL_CODES.has(error.code))) return;
      pending = 0;
      for (const copy of copies) copy?.cancel();
      if (status !== null)
        this.roundTripMs = Math.min(this.roundTripMs, performance.now() - sentAt);
      answer(error, status);
    };
    const copies = Array.from({ length: pending }, () => send(timeoutMs));
  }

  /**
   * Waits until the archive contains all log entries up to `index`. The callback is invoked as for
   * `status`.
   */
  archive(index: number, database: string, timeoutMs: number, answer: Answer<object>): void {
    // The node's own error is more informative than a client-side timeout.
    const nodeMs = Math.ceil(timeoutMs - Math.min(ANSWER_MS_MAX, timeoutMs / 4));
    this.#callCluster(
      CLUSTER_METHODS.archive,
      { index, database, timeoutMs: nodeMs },
      timeoutMs,
      answer,
    );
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

  /** Closes the connection and reports its pending requests as lost. */
  close(reason: BalsaError): void {
    this.#end(reason);
  }

  /**
   * Ends the stream, and waits up to `waitMs` until the node has processed the remaining messages.
   * No request may be pending or sent afterward.
   */
  finish(waitMs: number): Promise<void> {
    const stream = this.#stream;
    if (stream === null || !this.isReady) return Promise.resolve();
    while (this.#outbox.first() !== undefined) this.#write(this.#nextFrame(performance.now()));
    return new Promise((resolve) => {
      const timer = setTimeout(resolve, waitMs);
      stream.once("status", () => {
        clearTimeout(timer);
        resolve();
      });
      stream.end();
    });
  }

  /** Closes the connection once its pending requests have completed. */
  retire(reason: BalsaError): void {
    this.#retiredBecause = reason;
    if (this.#pending.size === 0) this.#end(reason);
  }

  #schedule(): void {
    if (this.#flushScheduled || this.#state !== "ready") return;
    this.#flushScheduled = true;
    // Send one frame once all answered callers have resumed, before more responses are delivered.
    if (this.#inbox.length > 0) inOwnTurn(() => flushConnection(this));
    else setImmediate(flushConnection, this);
  }

  /** Sends the gathered requests without waiting for the end of the turn. */
  flushNow(): void {
    this.#flushScheduled = false;
    this.#flush();
  }

  #flush(): void {
    if (this.#state !== "ready") return;
    const now = performance.now();
    while (this.#framesInFlight < FRAMES_IN_FLIGHT_MAX && this.#outbox.first() !== undefined) {
      this.#write(this.#nextFrame(now));
    }
    this.prober?.flush();
  }

  #write(frame: Buffer): void {
    this.#framesInFlight += 1;
    this.#stream?.write(frame, this.#onWritten);
  }

  #onWritten = (): void => {
    this.#framesInFlight -= 1;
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
    this.#arrival.reset();
    if (frame.length === 0) return;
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
    const message = `${this.address}: cannot decode a response: ${text}`;
    this.#inbox = [];
    this.#end(new BalsaError("PROTOCOL", message, { cause: error }));
  }

  /**
   * Delivers a group of responses. The next group is delivered after their callers' follow-up
   * requests have been sent.
   */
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

  /** Puts responses that the prober has held ahead of those that arrived later. */
  #redeliver(responses: ServerResponse[]): void {
    this.#inbox = this.#inbox.length === 0 ? responses : responses.concat(this.#inbox);
    if (this.#groupSize === 0) this.takeGroupNow();
  }

  /** Like `#takeGroup`, but a malformed response ends the connection. */
  takeGroupNow(): void {
    // The connection has ended.
    if (this.#inbox.length === 0) return;
    try {
      this.#takeGroup();
    } catch (error) {
      this.#unreadable(error);
    }
  }

  #onResponse(response: ServerResponse): void {
    const { id, body } = response;
    const call = this.#pending.get(id);
    if (call === null) return; // a late response to a call that was dropped
    if (!this.#mayDeliver(call, response)) return;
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

  /** Holds a response that is not confirmed yet, or sends its read again if it never will be. */
  #mayDeliver(call: Carried, response: ServerResponse): boolean {
    const { body } = response;
    if (body.kind === "query" && body.quorum !== undefined) {
      // The leader has asked a majority itself.
      call.ticket = null;
      this.prober?.learn(body.quorum);
    }
    const { ticket = null } = call;
    if (ticket === null || ticket.confirmations.isConfirmed(ticket.probe)) return true;
    if (body.kind === "failure" && DATALESS_CODES.has(body.failure.code)) return true;
    this.prober?.hold(ticket, response, call.sentAt ?? 0);
    return false;
  }

  #resend(id: number): void {
    const call = this.#pending.get(id);
    if (call === null) return;
    this.drop(call);
    this.send(call);
  }

  /** Delivers responses received before the connection ended. */
  #takeRest(): void {
    const rest = this.#inbox;
    this.#inbox = [];
    try {
      for (const response of rest) this.#onResponse(response);
    } catch {
      // The response is malformed, so its call and the remaining calls are lost with the
      // connection.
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
    this.prober?.close();
    this.#state = "lost";
    this.#lostBecause = error;
    this.#stopConnectTimer();
    const calls = this.#takePending();
    this.#stream?.cancel();
    this.#client?.close();
    this.#owner.connectionLost(this, error);
    reportLost(calls, error, wasReady);
  }

  /** Removes all requests, and returns them in the order of their IDs. */
  #takePending(): Carried[] {
    const calls = this.#pending.values().sort((a, b) => a.id - b.id);
    this.#pending.clear();
    this.#outbox.drain();
    return calls;
  }

  #stopConnectTimer(): void {
    if (this.#connectTimer !== null) clearTimeout(this.#connectTimer);
    this.#connectTimer = null;
  }
}

function reportLost(calls: readonly Carried[], error: BalsaError, wasReady: boolean): void {
  for (const call of calls) {
    call.connection = null;
    call.owner.lost(call, error, wasReady && call.isSent ? "sent" : "unsent");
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
 * Maps a gRPC error to PROTOCOL if TLS fails or the server is not a Balsa node, and to UNAVAILABLE
 * if nothing responds.
 */
function toBalsaError(address: string, error: ServiceError | null): BalsaError {
  const atAddress = (code: BalsaCode, message: string, facts: Facts = {}) =>
    new BalsaError(code, `${address}: ${message}`, { facts: { ...facts, endpoint: address } });
  const sent = error === null ? null : sentFailure(error);
  if (sent !== null) {
    const { code, message, facts } = sent;
    return atAddress(isBalsaCode(code) ? code : "PROTOCOL", message, facts);
  }
  const details = connectionError(error?.details ?? "no response");
  const tls = error === null ? null : tlsError(error);
  if (tls !== null) return atAddress("PROTOCOL", tls);
  if (/status code 50[234]/.test(details)) {
    return atAddress("UNAVAILABLE", `the load balancer cannot reach any node (${details})`);
  }
  const isOther =
    error?.code === status.UNIMPLEMENTED ||
    /protocol error|HTTP\/?1|http status|content-type/i.test(details);
  if (!isOther) return atAddress("UNAVAILABLE", details);
  return atAddress("PROTOCOL", `something other than a Balsa node is listening there (${details})`);
}
