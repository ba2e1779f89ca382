/**
 * The server side of a client stream (Sql.Connect), which limits pending work. It stops reading
 * when too many rows are pending, and stops fetching rows from the node when the client reads too
 * slowly.
 * Pending writes and idle reads never pause the stream, because the step, Fetch or Cancel that they
 * wait for must get through. The node limits their number instead.
 */

import type { ServerDuplexStream } from "@grpc/grpc-js";
import { BalsaError, type Failure, failure, toFailure } from "../../model/errors.ts";
import { overloaded } from "../../model/overload.ts";
import type { RunningQuery } from "../../ports/engine.ts";
import type { Monitor } from "../../ports/monitor.ts";
import type {
  ExecuteSink,
  ForwardRead,
  NodeService,
  QueryCall,
  QueryCallSink,
  RunningWrite,
  ServedBy,
  WatchSink,
} from "../../ports/node-service.ts";
import { IdTable } from "../../std/id-table.ts";
import { unreachable } from "../../std/invariant.ts";
import { SlowArrival } from "../../std/slow-arrival.ts";
import { AnswerFrames } from "../../wire/answer-frames.ts";
import { keepEncoded } from "../../wire/failure-codec.ts";
import { OpenSessionResponseCodec } from "../../wire/generated/codecs.ts";
import type {
  BeginRequest,
  QueryRequest,
  Request,
  StepRequest,
  Watch,
} from "../../wire/generated/messages.ts";
import { withTables } from "../../wire/result-codec.ts";
import {
  databaseOf,
  EMPTY_FRAME,
  lagOnWire,
  queriedDatabase,
  type ResponseBody,
} from "../../wire/sql-codec.ts";
import {
  ADDRESS_KEY,
  CLUSTER_ID_KEY,
  metadataFor,
  NODE_KEY,
  TERMS_KEY,
  toGrpc,
} from "../../wire/status.ts";
import { isReplay, lockedAtOf } from "../../wire/transaction-codec.ts";
import { type Access, ADDRESS_MAX, type Caller } from "../access/access.ts";
import type { Charge } from "../access/call-memory.ts";
import { redactFailure } from "../access/redaction.ts";
import { holdOneMessage, observeTraffic, PREFIX_BYTES } from "../grpc-calls.ts";
import type { RefusalPace } from "./refusal-pace.ts";
import { detached, RequestInbox, type TurnBudget } from "./request-inbox.ts";
import type { StreamBounds } from "./stream-bounds.ts";
import { StreamTransactions } from "./stream-transactions.ts";
import {
  type GatedWrite,
  permittedOptions,
  toOpenSession,
  toWrite,
  type WriteGate,
} from "./write-gate.ts";

/** Number of refused requests after which a stream is throttled. */
const FLOOD = 64;
/** Maximum number of chunks to prefetch for a read after its first chunk. */
const CHUNKS_AHEAD = 4;
/** Number of chunks requested initially. Most reads fit in a single chunk. */
const CHUNKS_FIRST = 1;

const STOPPING = failure("UNAVAILABLE", "the node is stopping");
const NO_ROWS = new Uint8Array(0);
/**
 * The requests that name no database. They continue an earlier request on the same stream, or ask
 * for what every caller can see in the status.
 */
const WITHOUT_DATABASE: readonly Request["body"]["kind"][] = ["step", "fetch", "cancel", "term"];

type Complete = (write: StreamWrite, body: ResponseBody) => void;

/** A pending write on this stream. Using a class avoids allocating four closures per request. */
class StreamWrite implements ExecuteSink {
  readonly id: number;
  running: RunningWrite | null = null;
  readonly #openSession: boolean;
  readonly #complete: Complete;

  constructor(id: number, openSession: boolean, complete: Complete) {
    this.id = id;
    this.#openSession = openSession;
    this.#complete = complete;
  }

  done(result: Uint8Array, index: number): void {
    if (!this.#openSession) this.#complete(this, { kind: "execute", result, index });
    else this.#complete(this, { kind: "openSession", ...OpenSessionResponseCodec.decode(result) });
  }

  failed(failure: Failure): void {
    this.#complete(this, { kind: "failure", failure });
  }
}

/** Receives the events of a read. */
interface QueryOwner {
  chunk(query: StreamQuery, rows: Uint8Array, done: boolean, served: ServedBy): void;
  refused(query: StreamQuery, failure: Failure): void;
}

/** A pending read on this stream. Using a class avoids allocating closures per request. */
class StreamQuery implements QueryCallSink {
  readonly id: number;
  running: RunningQuery | null = null;
  /**
   * Number of additional chunks that the client will accept, or Infinity if it did not set a
   * window.
   */
  credit: number;
  /** Number of chunks requested from the node that have not arrived yet. */
  granted: number;
  readonly #owner: QueryOwner;

  constructor(id: number, credit: number, granted: number, owner: QueryOwner) {
    this.id = id;
    this.credit = credit;
    this.granted = granted;
    this.#owner = owner;
  }

  chunk(rows: Uint8Array, done: boolean, served: ServedBy): void {
    this.#owner.chunk(this, rows, done, served);
  }

  failed(failure: Failure): void {
    this.#owner.refused(this, failure);
  }
}

export interface ConnectStreamParts {
  readonly node: NodeService;
  readonly gate: WriteGate;
  readonly monitor: Pick<Monitor, "sent">;
  readonly bounds: StreamBounds;
  /** Shared by all streams of the node. */
  readonly turn: TurnBudget;
  readonly pace: RefusalPace;
  readonly caller: Caller;
  readonly charge: Charge;
  readonly access: Pick<Access, "writeDenial" | "databaseDenial">;
  /** Called when the stream has ended. */
  ended(): void;
}

export class ConnectStream implements QueryOwner {
  readonly #call: ServerDuplexStream<Buffer, Buffer>;
  readonly #parts: ConnectStreamParts;
  readonly #writes = new IdTable<StreamWrite>();
  readonly #queries = new IdTable<StreamQuery>();
  readonly #watches = new Map<number, { cancel(): void }>();
  readonly #transactions: StreamTransactions;
  readonly #inbox: RequestInbox;
  readonly #forwardRead: ForwardRead;
  /** A transaction is not idle while its next step may be arriving. */
  readonly #arrival = new SlowArrival(() => this.#transactions.keepAlive());
  /**
   * While requests keep arriving and none is answered, the client's status requests may be stuck
   * behind them.
   */
  readonly #unanswered = new SlowArrival(() => this.#sendEmpty());
  /** Size of the messages in `#inbox`. */
  #inboxBytes = 0;
  #granted = 0;
  readonly #answers = new AnswerFrames();
  /** Total size of `#answers` and of the frames that the socket has not accepted yet. */
  #answerBytes = 0;
  #flushing = false;
  /**
   * Set while the client is reading too slowly. In the meantime, no rows are fetched and no
   * requests are read.
   */
  #congested = false;
  #paused = false;
  /** Number of requests refused since the stream was last throttled. */
  #refused = 0;
  #isThrottled = false;
  /**
   * Whether the client has finished sending. The stream becomes half-closed once all of its
   * requests have started.
   */
  #endSeen = false;
  #halfClosed = false;
  #draining = false;
  #over = false;

  constructor(call: ServerDuplexStream<Buffer, Buffer>, parts: ConnectStreamParts) {
    this.#call = call;
    this.#parts = parts;
    this.#forwardRead = parts.gate.readForwarderOf(parts.caller);
    this.#inbox = new RequestInbox(
      {
        begin: (request) => {
          if (!this.#over) this.#dispatch(request);
        },
        mayBegin: () => this.#mayBegin(),
        emptied: () => this.#caughtUp(),
        failed: (error) => this.#failBy(error),
      },
      parts.turn,
    );
    this.#transactions = new StreamTransactions({
      node: parts.node,
      maxOpen: parts.bounds.transactions,
      answer: (id, body) => this.#answer(id, body),
    });
  }

  start(): void {
    const call = this.#call;
    holdOneMessage(call);
    // Send the headers immediately, so that the client can confirm that the stream is open before
    // sending a write.
    const { id, address, clusterId } = this.#parts.node.status();
    const metadata = metadataFor(id);
    if (clusterId !== undefined) metadata.set(CLUSTER_ID_KEY, clusterId);
    metadata.set(ADDRESS_KEY, address);
    metadata.set(TERMS_KEY, "1");
    call.sendMetadata(metadata);
    // nginx holds headers back until a message follows.
    this.#sendEmpty();
    observeTraffic(call, (event) => {
      if (event !== "received") return this.#transactions.keepAlive();
      this.#arrival.received();
      this.#unanswered.received();
    });
    call.on("data", (bytes: Buffer) => this.#receive(bytes));
    // When a client disconnects, `end` is emitted first, immediately followed by `cancelled`.
    call.on("end", () => setImmediate(() => this.#halfClose()));
    call.on("cancelled", () => this.#abandon());
    call.on("error", () => this.#abandon());
    call.on("close", () => this.#abandon());
  }

  /** Refuses new requests, and ends the stream once the pending ones have finished. */
  drain(): void {
    this.#draining = true;
    for (const id of this.#watches.keys()) {
      this.#answer(id, { kind: "failure", failure: STOPPING });
      this.#cancel(id);
    }
    this.#endIfIdle();
  }

  /**
   * Whether received requests may start. Pending writes never block them, since a write may be
   * waiting for a queued step.
   */
  #mayBegin(): boolean {
    return !this.#congested && this.#granted <= this.#parts.bounds.chunks;
  }

  /** Called when all received requests have started. */
  #caughtUp(): void {
    this.#parts.charge(-this.#inboxBytes);
    this.#inboxBytes = 0;
    this.#regulate();
    if (this.#endSeen && !this.#halfClosed) this.#halfClose();
    else this.#endIfIdle();
  }

  /**
   * Handles the end of the client's input. No more Fetch messages can arrive, so open reads are
   * given unlimited credit.
   */
  #halfClose(): void {
    this.#endSeen = true;
    if (this.#over || !this.#inbox.isEmpty) return;
    this.#halfClosed = true;
    // No more steps can arrive.
    this.#transactions.cancelAll();
    for (const query of this.#queries.values()) {
      query.credit = Number.POSITIVE_INFINITY;
      this.#grant(query);
    }
    this.#endIfIdle();
  }

  // --- requests ----------------------------------------------------------------------------------

  #receive(bytes: Buffer): void {
    if (this.#over) return;
    this.#arrival.reset();
    if (bytes.length === 0) this.#transactions.keepAlive();
    this.#inboxBytes += PREFIX_BYTES + bytes.length;
    this.#inbox.add(bytes);
    this.#regulate();
  }

  #dispatch({ id, body, clientAddress: named }: Request): void {
    const { caller } = this.#parts;
    if (!this.#admitToDatabase(id, body)) return;
    const isNamed = named !== undefined && caller.isRelay === true && named.length <= ADDRESS_MAX;
    const clientAddress = isNamed && named !== "" ? named : caller.clientAddress;
    switch (body.kind) {
      case "execute":
        return this.#execute(id, toWrite(body, caller, clientAddress));
      case "openSession":
        return this.#execute(id, toOpenSession(body, caller, clientAddress));
      case "begin":
        return this.#begin(id, body, clientAddress);
      case "step":
        return this.#step(id, body);
      case "query":
        if (body.watch !== undefined) return this.#watch(id, body.watch, body.database);
        return this.#query(id, body, clientAddress);
      case "fetch": {
        const query = this.#queries.get(id);
        if (query === null) return;
        query.credit += body.chunks;
        this.#grant(query);
        return;
      }
      case "cancel":
        return this.#cancel(id);
      case "term":
        if (this.#admit(id)) this.#answer(id, { kind: "term", ...this.#parts.node.reportTerm() });
        return;
      default:
        return unreachable(body);
    }
  }

  /**
   * Refuses a request unless it is for a database that the caller may use. Returns false if it was
   * refused.
   */
  #admitToDatabase(id: number, body: Request["body"]): boolean {
    if (WITHOUT_DATABASE.includes(body.kind)) return true;
    const { access, caller } = this.#parts;
    const denial = access.databaseDenial(caller, databaseOf(body));
    return denial === null || (this.#admit(id) && !this.#isRefused(id, denial));
  }

  /** Returns false if the request was refused. @throws BalsaError PROTOCOL if the id is in use */
  #admit(id: number): boolean {
    const isRead = this.#queries.has(id) || this.#watches.has(id);
    if (isRead || this.#writes.has(id) || this.#transactions.has(id)) {
      throw new BalsaError("PROTOCOL", `request id ${id} is in use on this stream`);
    }
    if (!this.#draining) return true;
    this.#answer(id, { kind: "failure", failure: STOPPING });
    return false;
  }

  /**
   * Refuses the request with `failure` unless it is null.
   * @returns whether the request was refused
   */
  #isRefused(id: number, failure: Failure | null): boolean {
    if (failure === null) return false;
    keepEncoded(failure);
    this.#refused += 1;
    this.#answer(id, { kind: "failure", failure });
    return true;
  }

  #execute(id: number, request: GatedWrite): void {
    const { node, gate, access, caller } = this.#parts;
    if (!this.#admit(id)) return;
    const refusal = access.writeDenial(caller) ?? node.overloaded("write", caller.user);
    if (this.#isRefused(id, refusal ?? gate.overloaded(request))) return;
    const write = new StreamWrite(id, request.action.kind === "openSession", this.#complete);
    this.#writes.add(write);
    write.running = gate.execute(request, write);
  }

  #begin(id: number, request: BeginRequest, clientAddress: string | undefined): void {
    const { access, caller } = this.#parts;
    if (!this.#admit(id)) return;
    if (!request.readOnly && this.#isRefused(id, access.writeDenial(caller))) return;
    const { user, token } = caller;
    // The request is extended in place, because a spread is slow.
    const call = Object.assign(request, {
      isReplay: isReplay(request.batch),
      lockedAt: lockedAtOf(request.batch),
      batch: detached(request.batch),
      writeOptions: permittedOptions(request.writeOptions, caller),
      user,
      token,
      clientAddress,
    });
    this.#transactions.begin(id, call);
  }

  #step(id: number, request: StepRequest): void {
    if (!this.#admit(id)) return;
    const write = new StreamWrite(id, false, this.#complete);
    this.#writes.add(write);
    write.running = this.#transactions.step({ ...request, batch: detached(request.batch) }, write);
  }

  #complete = (write: StreamWrite, body: ResponseBody): void => {
    if (this.#writes.get(write.id) !== write) return;
    this.#writes.delete(write.id);
    this.#answer(write.id, body);
  };

  #query(id: number, request: QueryRequest, clientAddress: string | undefined): void {
    const { node, bounds, caller } = this.#parts;
    if (!this.#admit(id) || this.#isRefused(id, node.overloaded("read", caller.user))) return;
    if (this.#queries.size >= bounds.openQueries) {
      this.#answer(id, { kind: "failure", failure: overloaded("streamReads", bounds.openQueries) });
      return;
    }
    const asked = request.window === 0 ? Number.POSITIVE_INFINITY : request.window;
    const first = Math.min(asked, CHUNKS_FIRST);
    const query = new StreamQuery(id, asked - first, first, this);
    this.#granted += first;
    this.#queries.add(query);
    // Avoid a spread here, because adding a field to one is slow in V8.
    const call: QueryCall = {
      statement: detached(request.statement),
      consistency: request.consistency,
      atLeast: request.atLeast,
      maxStalenessMs: request.maxStalenessMs,
      timeoutMs: request.timeoutMs,
      window: first,
      maxWaitMs: request.maxWaitMs,
      lease: request.lease,
      quorumTerm: request.quorumTerm,
      quorumIndex: request.quorumIndex,
      database: queriedDatabase(request),
      catalog: request.catalog,
      databaseToken: caller.database === undefined ? undefined : caller.token,
      user: caller.user,
      clientAddress,
      forward: this.#forwardRead,
    };
    query.running = node.query(call, query);
    if (this.#congested) query.running.hold?.(true);
  }

  #watch(id: number, watch: Watch, database: string | undefined): void {
    if (!this.#admit(id)) return;
    const { node, caller } = this.#parts;
    const end = (body: ResponseBody): void => {
      this.#watches.delete(id);
      this.#answer(id, body);
    };
    const sink: WatchSink = {
      changed: (served, databases) =>
        end({
          kind: "query",
          chunk: databases.length === 0 ? NO_ROWS : withTables(NO_ROWS, databases),
          done: true,
          ...served,
          lagMs: lagOnWire(served.lagMs),
        }),
      failed: (failure) => end({ kind: "failure", failure }),
    };
    this.#watches.set(id, node.awaitChange({ ...watch, database, user: caller.user }, sink));
  }

  /** Called by a `StreamQuery`. */
  chunk(query: StreamQuery, chunk: Uint8Array, done: boolean, served: ServedBy): void {
    const { id } = query;
    if (this.#queries.get(id) !== query) return;
    query.granted -= 1;
    this.#granted -= 1;
    if (this.#mayBegin()) this.#inbox.resume();
    const { node, index, lease, quorum } = served;
    if (done) this.#forgetQuery(id, query);
    if (this.#over) return;
    const lagMs = lagOnWire(served.lagMs);
    const body = { kind: "query", chunk, done, node, index, lagMs, lease, quorum } as const;
    this.#gathered(this.#answers.add(id, body));
    if (!done) this.#grant(query);
  }

  /** Called by a `StreamQuery`. */
  refused(query: StreamQuery, failure: Failure): void {
    const { id } = query;
    if (this.#queries.get(id) !== query) return;
    this.#forgetQuery(id, query);
    this.#answer(id, { kind: "failure", failure });
  }

  /** Requests as many chunks from the node as the client and the stream can accept. */
  #grant(query: StreamQuery): void {
    if (this.#congested || query.running === null) return;
    const chunks = Math.min(CHUNKS_AHEAD - query.granted, query.credit);
    if (chunks <= 0) return;
    query.credit -= chunks;
    query.granted += chunks;
    this.#granted += chunks;
    query.running.fetch(chunks);
  }

  #cancel(id: number): void {
    const write = this.#writes.get(id);
    if (write !== null) {
      this.#writes.delete(id);
      write.running?.cancel();
    }
    const query = this.#queries.get(id);
    if (query !== null) {
      this.#forgetQuery(id, query);
      query.running?.cancel();
    }
    this.#watches.get(id)?.cancel();
    this.#watches.delete(id);
    this.#transactions.cancel(id);
    this.#endIfIdle();
  }

  #forgetQuery(id: number, query: StreamQuery): void {
    this.#queries.delete(id);
    this.#granted -= query.granted;
    query.granted = 0;
    if (this.#mayBegin()) this.#inbox.resume();
  }

  // --- answers -----------------------------------------------------------------------------------

  #answer(id: number, body: ResponseBody): void {
    if (this.#over) return;
    if (body.kind !== "failure") return this.#gathered(this.#answers.add(id, body));
    const { monitor, caller } = this.#parts;
    monitor.sent(body.failure);
    const failure = caller.database === undefined ? body.failure : redactFailure(body.failure);
    this.#gathered(this.#answers.add(id, { kind: "failure", failure }));
  }

  /**
   * Accounts for a queued response and schedules a flush, so that all responses from one event loop
   * turn are sent together.
   */
  #gathered(bytes: number): void {
    this.#answerBytes += bytes;
    if (this.#answerBytes > this.#parts.bounds.answerBytes) this.#congest(true);
    if (this.#flushing) return;
    this.#flushing = true;
    setImmediate(() => {
      this.#flushing = false;
      this.#flush();
    });
  }

  #flush(): void {
    if (this.#over) return;
    for (const frame of this.#answers.take()) this.#send(frame);
    this.#regulate();
    this.#endIfIdle();
  }

  /**
   * Sends a sign of life, unless other frames are waiting or a third-party client might not expect
   * it.
   */
  #sendEmpty(): void {
    const call = this.#call;
    if (this.#over || call.writableLength > 0) return;
    if (call.metadata.get(NODE_KEY).length > 0) call.write(EMPTY_FRAME);
  }

  #send(frame: Buffer): void {
    this.#unanswered.reset();
    this.#parts.charge(frame.length);
    this.#call.write(frame, () => {
      this.#parts.charge(-frame.length);
      this.#answerBytes -= frame.length;
      this.#relieve();
    });
  }

  #relieve(): void {
    if (this.#over) return;
    if (this.#congested && this.#answerBytes <= this.#parts.bounds.answerBytes / 2) {
      this.#congest(false);
      for (const query of this.#queries.values()) this.#grant(query);
    }
    this.#regulate();
    if (this.#mayBegin()) this.#inbox.resume();
  }

  #congest(isCongested: boolean): void {
    if (this.#congested === isCongested) return;
    this.#congested = isCongested;
    for (const { running } of this.#queries.values()) running?.hold?.(isCongested);
  }

  // --- backpressure and end ----------------------------------------------------------------------

  /**
   * Pauses or resumes reading. Reads that are waiting for a Fetch are not counted, since pausing
   * would deadlock them.
   */
  #regulate(): void {
    if (this.#over) return;
    const utilization = this.#granted / this.#parts.bounds.chunks;
    if (this.#refused >= FLOOD && this.#inbox.isEmpty) this.#throttle();
    const mayRead = this.#inbox.isEmpty && !this.#congested && !this.#isThrottled;
    if (!this.#paused && (!mayRead || utilization > 1)) {
      this.#paused = true;
      this.#call.pause();
    } else if (this.#paused && mayRead && utilization <= 0.5) {
      this.#paused = false;
      this.#call.resume();
    }
  }

  /**
   * Pauses reading after many refusals, unless a transaction is open, because other writes are
   * waiting for its next step.
   */
  #throttle(): void {
    const restMs = this.#parts.pace.rest(this.#refused);
    this.#refused = 0;
    if (restMs < 1 || this.#isThrottled || this.#transactions.size > 0) return;
    this.#isThrottled = true;
    setTimeout(() => {
      this.#isThrottled = false;
      this.#regulate();
    }, restMs).unref();
  }

  #endIfIdle(): void {
    if (this.#over || !(this.#halfClosed || this.#draining) || !this.#inbox.isEmpty) return;
    if (this.#writes.size > 0 || this.#queries.size > 0 || !this.#answers.isEmpty) return;
    if (this.#transactions.size > 0 || this.#watches.size > 0) return;
    this.#over = true;
    this.#call.end();
    this.#parts.ended();
  }

  /** Ends the stream after a malformed message. */
  #failBy(error: unknown): void {
    if (!(error instanceof BalsaError)) throw error;
    const failure = toFailure(error);
    this.#flush();
    if (this.#over) return;
    this.#withdrawAll();
    this.#call.emit("error", toGrpc(failure));
  }

  /** Abandons all pending work after the client has disconnected. */
  #abandon(): void {
    if (!this.#over) this.#withdrawAll();
  }

  #withdrawAll(): void {
    this.#over = true;
    this.#inbox.clear();
    const [writes, queries] = [this.#writes.values(), this.#queries.values()];
    this.#writes.clear();
    this.#queries.clear();
    this.#answers.take();
    for (const { running } of writes) running?.cancel("disconnected");
    for (const { running } of queries) running?.cancel();
    for (const watch of this.#watches.values()) watch.cancel();
    this.#watches.clear();
    this.#transactions.cancelAll();
    this.#parts.ended();
  }
}
