/**
 * Sends calls to nodes and retries them. Each call completes exactly once: on a response, a
 * rejection, its deadline, its abort signal, or when the client closes. All objects derived from
 * one `connect` call share a client.
 */

import { CATALOG, databaseNameOf, NO_BLOB_TABLES } from "../../model/databases.ts";
import type { SqlError } from "../../model/errors.ts";
import { BalsaError, type Failure, toFailure } from "../../model/errors.ts";
import { DEFAULT_LIMITS, type Limits } from "../../model/limits.ts";
import type { Row } from "../../model/value.ts";
import { withoutForeignKeys } from "../../model/write-action.ts";
import type { Semaphore } from "../../std/semaphore.ts";
import { performance, sleep } from "../../std/timers.ts";
import { isCatalogChange } from "../../wire/catalog-codec.ts";
import type {
  CatalogQuery,
  ExecuteResponse,
  QueryRequest,
  StatusRequest,
  WriteOptions,
} from "../../wire/generated/messages.ts";
import type { Rowid } from "../../wire/result-codec.ts";
import { encodeScript, encodeStatement, fromOutsideUtc } from "../../wire/statement-codec.ts";
import { type ClusterStatus, type EndpointStatus, summarize } from "../admin/status.ts";
import { NodeCalls, type NodeRoute, Pools, survey } from "../admin/survey.ts";
import {
  CALL_BYTES,
  type Call,
  type CallerTerms,
  type CallOwner,
  type CallTerms,
} from "../call/call.ts";
import { Deadlines, type DeadlinesOwner } from "../call/deadlines.ts";
import { cancelledError, closedError, deadlineError } from "../call/outcome.ts";
import {
  AllRowsCall,
  FirstRowCall,
  type ReadCall,
  type ReadTerms,
  RowStream,
} from "../call/read-call.ts";
import {
  type BeginEvents,
  IdempotentCall,
  ResolveTransactionCall,
  type StepEvents,
  type StepToSend,
  TransactionBeginCall,
  TransactionStepCall,
} from "../call/transaction-call.ts";
import { ChangeCall } from "../call/watch-call.ts";
import { NumberedCall, WriteCall } from "../call/write-call.ts";
import { Connection } from "../connection/connection.ts";
import {
  CALL_DEFAULTS,
  type ClientOptions,
  inDatabase,
  type ResolvedCallOptions,
  type ResolvedTransactionOptions,
} from "../options/options.ts";
import { type ClusterLink, currentLink } from "../routing/cluster-link.ts";
import { DatabaseRoutes, type RoutesOwner } from "../routing/database-routes.ts";
import { FailedAttempts } from "../routing/failed-attempts.ts";
import type { Router } from "../routing/router.ts";
import { lostHolder } from "../tracking/lock-holders.ts";
import {
  isInTransaction,
  noteOuterRead,
  outsideScopes,
  refuseInside,
} from "../tracking/transaction-scope.ts";
import { TurnOrder } from "../tracking/turn-order.ts";
import { SessionOpener } from "../write-order/session-opener.ts";
import { discardIdle, WriteQueues } from "../write-order/write-queue.ts";
import { awaitArchived } from "./await-archived.ts";
import { BLOB_TABLES } from "./blob-tables.ts";
import type { LocalNode } from "./local-node.ts";
import { isOutsideUtc } from "./time-zone.ts";

/**
 * How often `close` checks whether all work has finished. Polling adds no overhead to the calls.
 */
const CLOSE_POLL_MS = 2;

/** How long `close` waits for a node to receive the cancellation of a write. */
const CANCEL_MS_MAX = 1_000;

/** The deadline for the requests with which the client follows a move. */
const PROBE_MS = 5_000;

const NOTHING = new Uint8Array(0);

/** How many connect timeouts `status` spends while no node answers. */
const STATUS_TIMEOUTS_MAX = 5;

export interface WriteResponse extends ExecuteResponse {
  /**
   * The value of last_insert_rowid() before the write, if the caller emulates a SQLite connection.
   */
  readonly rowidBefore?: Rowid;
}

/** An action on one cluster's catalog. */
export type OnCluster = (client: Client, identity?: string) => Promise<void>;

/** Chooses the cluster for each action on a database, and keeps the list of their names. */
export interface DatabasePlacer {
  /** Returns a client for each cluster, starting with the one that has main. */
  clusters(options: ResolvedCallOptions): Promise<Client[]>;
  list(options: ResolvedCallOptions): Promise<string[]>;
  create(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void>;
  drop(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void>;
  onOwner(name: string, options: ResolvedCallOptions, run: OnCluster): Promise<void>;
}

export class Client implements CallOwner, DeadlinesOwner {
  /**
   * Callbacks invoked for each new client. A test cluster uses them to find the clients of the
   * service under test.
   */
  static readonly observers = new Set<(client: Client) => void>();
  readonly options: ClientOptions;
  /**
   * A new object for each call to `interrupt`, or null if the client has never been interrupted.
   */
  interruption: { readonly message: string } | null = null;
  /** The limits in the form that the encoders expect. */
  readonly requestLimits: Limits;
  readonly #pools = new Pools();
  /** Nodes then refuse `'localtime'` and `'utc'`, which they can evaluate only in UTC. */
  readonly #isOutsideUtc = isOutsideUtc();
  /** Null unless the client is from `connectShards`. */
  readonly placer: DatabasePlacer | null = null;
  /** Null unless this is the client of an embedded node. */
  readonly local: LocalNode | null = null;
  readonly routes: DatabaseRoutes;
  /** The router for the client's own endpoints. */
  readonly #router: Router;
  readonly #deadlines: Deadlines;
  readonly #sessions = new SessionOpener({
    owner: this,
    start: (call) => {
      call.link = this.routes.linkOf(call);
      this.#deadlines.add(call);
      this.#dispatch(call);
    },
    settle: (call) => this.#settle(call),
    isClosed: () => this.#closed,
  });
  readonly #writes = new WriteQueues({
    openSession: (queue, deadline, first) => this.#sessions.openSession(queue, deadline, first),
    send: (call) => this.send(call),
  });
  readonly #orders = new Map<string, TurnOrder>();
  /** A function for each live query that ends it. */
  readonly watches = new Set<() => void>();
  readonly #attempts = new FailedAttempts({
    dispatch: (call) => this.#dispatch(call),
    settle: (call) => this.#settle(call),
    followsMove: (call, failure) => this.routes.refused(call, failure),
    renewsSession: (call) => this.#writes.of(call).sessionExpired(call),
    outOfOrder: (call) => this.#writes.of(call).outOfOrder(call),
    resolve: (call, terms) => this.resolveTransaction(call, terms),
  });
  /** The connections on which a write was cancelled. Closing one would not stop the write. */
  #cancelledOn: Connection[] = [];
  readonly #seen: { index: number };
  /** Number of multi-call operations in progress, such as transactions. */
  #operations = 0;
  /** Whether `close` has been called. */
  #isClosing = false;
  #closed = false;

  /** @param seen holds `seenIndex`, and may be shared with other clients of the same cluster */
  constructor(options: ClientOptions, seen = { index: 0 }) {
    this.options = options;
    this.#seen = seen;
    this.requestLimits = { ...DEFAULT_LIMITS, ...options.limits };
    const owner: RoutesOwner = {
      dispatch: (call) => this.#dispatch(call),
      reject: (call, failure) => this.#attempts.reject(call, failure),
      pause: (call) => this.#attempts.pause(call),
      probe: (link, database, batch) => {
        const terms = { ...inDatabase(CALL_DEFAULTS, database), deadlineMs: PROBE_MS };
        const call =
          batch === undefined
            ? this.#readLatest(terms, link)
            : this.#submit(new IdempotentCall(this, termsOf(batch, terms), batch), link);
        return call.promise.then(() => null, toFailure);
      },
    };
    this.routes = new DatabaseRoutes(owner, options);
    this.#router = this.routes.home.router;
    this.#deadlines = new Deadlines(this, options.silenceMs);
    for (const observe of Client.observers) observe(this);
  }

  /** The highest log index in any response so far. */
  get seenIndex(): number {
    return this.#seen.index;
  }

  saw(index: number): void {
    if (index > this.#seen.index) this.#seen.index = index;
  }

  /** Returns the order of the calls to a database. Do not keep it, because it may be replaced. */
  orderOf(options: ResolvedCallOptions): TurnOrder {
    const name = databaseNameOf(options);
    let order = this.#orders.get(name);
    if (order !== undefined) return order;
    discardIdle(this.#orders);
    order = new TurnOrder();
    this.#orders.set(name, order);
    return order;
  }

  // --- requests ----------------------------------------------------------------------------------

  /**
   * Executes an encoded balsa.v1.Batch. This method is not async because an extra promise would
   * cost each write three turns of the microtask queue.
   */
  write(
    batch: Uint8Array,
    options: ResolvedCallOptions,
    kind: "write" | "readBatch" = "write",
  ): Promise<WriteResponse> {
    refuseInside(this, "a write", options);
    this.checkOpen(options);
    const { tracker } = options;
    if (tracker === undefined) return this.#write(batch, options);
    return this.operation(options, () =>
      tracker.track(kind, async (call) => {
        const { result, index } = await call.send(batch, (bytes) => this.#write(bytes, options));
        return { result, index, rowidBefore: call.rowidBefore };
      }),
    );
  }

  #write(batch: Uint8Array, options: ResolvedCallOptions): Promise<ExecuteResponse> {
    // The catalog has its own sessions, so that it can be changed while main is out of service.
    const isCatalog = isCatalogChange(batch);
    const own = isCatalog ? { ...options, writeOptions: { database: CATALOG } } : options;
    const terms = termsOf(batch, own, this.#withZone(own.writeOptions));
    const call = new WriteCall(this, terms, batch);
    // A tracked call has already waited for its place.
    if (!isCatalog && options.tracker === undefined) {
      const order = this.orderOf(options);
      const turn = order.current();
      call.after = order.beforeWrite(turn);
      turn.writes.add(call);
    }
    return this.#submit(call).promise;
  }

  #withZone(options: WriteOptions | undefined): WriteOptions | undefined {
    return this.#isOutsideUtc ? { outsideUtc: true, ...options } : options;
  }

  /** Adds the time zone to a read, which has no `WriteOptions`. */
  #readWithZone(bytes: Uint8Array, kind: "statement" | "batch"): Uint8Array {
    return this.#isOutsideUtc ? fromOutsideUtc(bytes, kind) : bytes;
  }

  /**
   * Creates the blob tables, ahead of this client's waiting writes and regardless of its limits.
   */
  createBlobTables(terms: CallerTerms): Promise<ExecuteResponse> {
    const script = encodeScript(BLOB_TABLES, this.requestLimits);
    const call = new IdempotentCall(this, termsOf(script, terms), script);
    call.isReplay = true;
    return this.#submit(call).promise;
  }

  /**
   * Begins a transaction. `batch` is its first step and may be empty. The caller must always call
   * `endTransaction` for the first attempt, which is passed as `replayed` to all later ones.
   */
  begin(
    { call: options, foreignKeys, readOnly }: ResolvedTransactionOptions,
    batch: Uint8Array,
    replayed: TransactionBeginCall | null,
    events: BeginEvents,
  ): TransactionBeginCall {
    const writeOptions = foreignKeys
      ? options.writeOptions
      : withoutForeignKeys(options.writeOptions);
    const { consistency, atLeast, maxStalenessMs } = this.#query(NOTHING, options);
    // It has all fields, because adding one to a spread object is slow.
    const request = {
      kind: "begin",
      session: 0,
      sequence: 0,
      acknowledgedThrough: 0,
      follows: undefined,
      timeoutMs: 0,
      idleMs: options.idleMs,
      totalMs: options.totalMs,
      locksRows: options.locking === "rows" || undefined,
      readOnly,
      consistency,
      atLeast,
      maxStalenessMs,
      writeOptions: this.#withZone(writeOptions),
      batch: readOnly ? this.#readWithZone(batch, "batch") : batch,
    } as const;
    const terms = Object.assign(termsOf(batch, options), { request });
    return this.#submit(new TransactionBeginCall(this, terms, replayed, events));
  }

  /** Sends a step immediately on the transaction's connection. */
  step(
    begin: TransactionBeginCall,
    step: StepToSend,
    options: ResolvedCallOptions,
    events: StepEvents,
  ): void {
    const sent =
      begin.readConsistency === null
        ? step
        : { ...step, batch: this.#readWithZone(step.batch, "batch") };
    const call = new TransactionStepCall(begin, termsOf(step.batch, options), sent, events);
    this.#submit(call, currentLink(begin));
  }

  /**
   * Looks up the outcome of a write by its sequence number. A write that has not been applied by
   * then never will be.
   */
  resolveTransaction(numbered: NumberedCall, terms: CallerTerms): Promise<ExecuteResponse> {
    return this.#submit(new ResolveTransactionCall(numbered, termsOf(NOTHING, terms))).promise;
  }

  /** Rolls back the transaction if it is still open, and releases its sequence number. */
  endTransaction(numbered: TransactionBeginCall): void {
    this.abandon(numbered);
    if (numbered.readConsistency === null) this.#writes.of(numbered).settled(numbered);
  }

  /** Returns the limits on blob chunks in flight: that of the database, and that of its cluster. */
  blobChunks(options: ResolvedCallOptions): readonly Semaphore[] {
    return [this.#writes.ordered(options).blobChunks, this.routes.linkOf(options).blobChunks];
  }

  /** Executes an encoded balsa.v1.Statement as a read and collects all rows. */
  read(statement: Uint8Array, options: ResolvedCallOptions): AllRowsCall {
    const { resultBytes } = this.options.limits;
    const call = new AllRowsCall(this, this.#readTerms(statement, options), resultBytes);
    return this.#submitRead(call, options);
  }

  /** Submits a read at its place in the turn's order. */
  #submitRead<C extends ReadCall>(
    call: C,
    options: ResolvedCallOptions,
    refused: BalsaError | null = null,
  ): C {
    if (options.tracker !== undefined || call.consistency === "stale")
      return this.#submit(call, undefined, refused);
    const turn = this.orderOf(options).current();
    const writes = turn.beforeRead();
    if (writes !== null) call.after = Promise.all([call.after, writes]);
    this.#submit(call, undefined, refused);
    if (!call.settled) turn.reads.add(call);
    return call;
  }

  /** Like `read`, with another kind of call, or with further fields in the request. */
  readWith<C extends AllRowsCall>(
    Kind: new (...args: ConstructorParameters<typeof AllRowsCall>) => C,
    statement: Uint8Array,
    options: ResolvedCallOptions,
    fields?: Pick<QueryRequest, "watch" | "catalog" | "database">,
    pinned?: ClusterLink,
  ): C {
    const terms = this.#readTerms(statement, options);
    const request = { ...terms.request, ...fields };
    return this.#submit(
      new Kind(this, { ...terms, request }, this.options.limits.resultBytes),
      pinned,
    );
  }

  /** Reads the list of databases. @returns the parsed answer, and the log index that it reflects */
  async readCatalog<T>(
    catalog: CatalogQuery,
    options: ResolvedCallOptions,
  ): Promise<{ readonly answer: T; readonly index: number }> {
    const own = { ...options, raw: false, writeOptions: { database: CATALOG } };
    this.checkOpen(own);
    const call = this.readWith(AllRowsCall, NOTHING, own, { catalog, database: undefined });
    const [row] = await call.promise;
    return { answer: JSON.parse(`${row?.["json"]}`), index: call.served?.index ?? 0 };
  }

  /** Executes an encoded balsa.v1.Statement as a read and returns the first row. */
  readFirst(statement: Uint8Array, options: ResolvedCallOptions): Promise<Row | undefined> {
    const { resultBytes } = this.options.limits;
    const call = new FirstRowCall(this, this.#readTerms(statement, options), resultBytes);
    return this.#submitRead(call, options).promise;
  }

  stream(statement: Uint8Array, options: ResolvedCallOptions): RowStream {
    const refusal = this.#refusal(options);
    const start = (stream: RowStream) => this.#submitRead(stream, options, refusal);
    return new RowStream(this, this.#readTerms(statement, options), start);
  }

  #readTerms(statement: Uint8Array, options: ResolvedCallOptions): ReadTerms {
    const { deadlineMs, signal, clientAddress, observed, integers, raw, writeOptions } = options;
    const after = noteOuterRead(this, options);
    const request = this.#query(statement, options);
    const bytes = statement.length + CALL_BYTES;
    const now = performance.now();
    return {
      now,
      deadlineMs,
      signal,
      clientAddress,
      observed,
      bytes,
      request,
      integers,
      raw,
      writeOptions,
      after,
    };
  }

  /**
   * Builds a read request. A transaction's BeginRequest copies the fields that it has in common
   * with a read.
   */
  #query(statement: Uint8Array, options: ResolvedCallOptions): ReadTerms["request"] {
    const { consistency } = options;
    return {
      kind: "query",
      statement: this.#readWithZone(statement, "statement"),
      consistency,
      atLeast: consistency === "session" ? Math.max(this.#seen.index, options.atLeast) : 0,
      maxStalenessMs: consistency === "stale" ? options.maxStalenessMs : 0,
      timeoutMs: 0,
      window: 0,
      maxWaitMs: undefined,
      lease: undefined,
      quorumTerm: undefined,
      quorumIndex: undefined,
      database: options.writeOptions?.database,
    };
  }

  /** Requests the status of every known node. */
  async status(options: ResolvedCallOptions, request?: StatusRequest): Promise<ClusterStatus> {
    if (this.#closed) throw closedError(null);
    if (options.signal?.aborted === true) {
      throw new BalsaError("CANCELLED", "the call was cancelled", { cause: options.signal.reason });
    }
    const { endpoints, discover, tls, connectTimeoutMs } = this.options;
    let timeoutMs = 0;
    const relayed = new NodeCalls(tls);
    const ask = (route: NodeRoute): Promise<EndpointStatus> =>
      route.node === undefined && request === undefined
        ? this.#statusOf(route.endpoint, timeoutMs)
        : relayed.status(route, timeoutMs, request);
    const known = this.#router.members.map(({ address }) => address);
    const [pools, { deadlineMs }] = [this.#pools, options];
    const deadlineAt = performance.now() + deadlineMs;
    const endsAt = Math.min(deadlineAt, performance.now() + STATUS_TIMEOUTS_MAX * connectTimeoutMs);
    let answers: EndpointStatus[];
    let mayBeSlow: boolean;
    // If no node answers in time, the link may be slow, which the router learns meanwhile.
    do {
      const startedAt = performance.now();
      timeoutMs = Math.min(deadlineAt - startedAt, this.#router.connectTimeoutMs);
      answers = await survey({ endpoints, known, pools, discover, deadlineMs, ask });
      const now = performance.now();
      const nextMs = this.#router.connectTimeoutMs;
      mayBeSlow =
        (now - startedAt > timeoutMs / 2 || nextMs > timeoutMs) && now + timeoutMs < endsAt;
    } while (mayBeSlow && !this.#isClosing && answers.every(({ status }) => status === null));
    relayed.close();
    return summarize(answers, endpoints);
  }

  /** Waits until the archive can restore a database with all log entries up to `index`. */
  async archived(
    index: number,
    options: ResolvedCallOptions,
    database = databaseNameOf(options),
  ): Promise<void> {
    if (this.#closed) throw closedError(null);
    const { deadlineMs, signal } = options;
    const wait = (router: Router, through: number) =>
      awaitArchived(router, { index: through, database, deadlineMs, signal }, () => this.#closed);
    if (this.routes.refresh === null && this.routes.linkOf(options) === this.routes.home)
      return wait(this.#router, index);
    // The index may be from the database's previous cluster, so this waits for all writes to its
    // current one.
    const latest = this.#readLatest(options);
    await latest.promise;
    await wait(currentLink(latest).router, latest.served?.index ?? 0);
  }

  #readLatest(options: ResolvedCallOptions, pinned?: ClusterLink): AllRowsCall {
    const statement = encodeStatement({ sql: "SELECT 1" });
    const latest = { ...options, consistency: "linearizable" } as const;
    return outsideScopes(() => this.readWith(AllRowsCall, statement, latest, undefined, pinned));
  }

  #statusOf(endpoint: string, timeoutMs: number): Promise<EndpointStatus> {
    return new Promise((resolve) => {
      this.#router.connect(endpoint).status(timeoutMs, (error, status) => {
        if (status !== null) {
          this.#router.learn(status);
          resolve({ endpoint, status, error: null });
        } else {
          const unknown = new BalsaError("UNAVAILABLE", `${endpoint}: no response`);
          resolve({ endpoint, status: null, error: error ?? unknown });
        }
      });
    });
  }

  // --- dispatch ----------------------------------------------------------------------------------

  /** @param pinned the cluster for a call that must not follow its database */
  #submit<C extends Call>(call: C, pinned?: ClusterLink, refused: BalsaError | null = null): C {
    call.link = pinned ?? this.routes.linkOf(call);
    call.isPinned = pinned !== undefined;
    const refusal = refused ?? this.#admit(call);
    if (refusal !== null) {
      call.settled = true;
      call.after?.catch(() => {});
      call.fail(refusal);
      return call;
    }
    count(call, 1);
    this.#deadlines.add(call);
    if (call.after === null) this.#start(call);
    else
      call.after.then(
        () => {
          if (call.settled) return;
          call.resume(performance.now());
          this.#start(call);
        },
        (error: BalsaError) => call.settled || this.#fail(call, error),
      );
    return call;
  }

  #start(call: Call): void {
    if (isQueued(call) && call.session === null) this.#writes.of(call).add(call);
    else if (this.local === null || call.link !== this.routes.home) this.#dispatch(call);
    else this.local.serve(call, () => this.#dispatch(call));
  }

  #admit(call: Call): BalsaError | SqlError | null {
    const link = currentLink(call);
    if (this.#closed) return closedError(null);
    if (link.router.conflict !== null) return link.router.conflict;
    if (call.signal?.aborted === true) return cancelledError(call);
    // The pending writes may be waiting for the write that a replay, a step or a lookup belongs to.
    const isPart = call instanceof TransactionStepCall || call instanceof ResolveTransactionCall;
    if (!isCounted(call) || call.isReplay || isPart) return null;
    return link.overload(call);
  }

  #dispatch(call: Call): void {
    if (!isQueued(call)) this.send(call);
    else if (!call.settled) this.#writes.of(call).resend(call);
  }

  /** Makes one attempt, or parks the call until that is possible. */
  send(call: Call): void {
    if (call.settled || this.#closed) return;
    if (!call.isPinned && this.routes.defers(call)) return;
    const link = call.isPinned ? currentLink(call) : this.routes.linkOf(call);
    if (link !== currentLink(call)) {
      count(call, -1);
      call.link = link;
      count(call, 1);
    }
    const connection =
      call instanceof TransactionStepCall ? call.begin.connection : link.route(call);
    if (connection === null) {
      if (call instanceof TransactionStepCall)
        return this.#fail(call, new BalsaError("TRANSACTION_ABORTED", "the transaction has ended"));
      link.parked.add(call);
      return this.routes.parked(call);
    }
    const holder =
      isQueued(call) && !call.isReplay ? lostHolder(this, databaseNameOf(call), link.router) : null;
    if (holder !== null) return void holder.waiters.push(() => this.#dispatch(call));
    call.epoch = link.router.epoch;
    if (call.observed !== undefined && connection instanceof Connection) {
      call.observed.address = connection.address;
    }
    connection.send(call);
  }

  /** Fails a step that was never sent because its transaction has ended. */
  #fail(call: Call, error: BalsaError): void {
    this.#settle(call);
    call.fail(error);
  }

  answered(call: Call): void {
    if (call.kind !== "read") currentLink(call).router.confirmed();
    this.#settle(call);
  }

  abandon(call: Call): void {
    if (call.settled) return;
    call.connection?.drop(call);
    this.#settle(call);
  }

  rescheduled(call: Call): void {
    if (!call.settled) this.#deadlines.moved(call);
  }

  #settle(call: Call): void {
    if (call.settled) return;
    call.settled = true;
    call.onEnd?.();
    count(call, -1);
    this.#deadlines.remove(call);
    currentLink(call).parked.delete(call);
    this.#attempts.forget(call);
    if (call instanceof NumberedCall && !call.keepsNumber) this.#writes.of(call).settled(call);
  }

  lost(call: Call, error: BalsaError, sent: "sent" | "unsent"): void {
    this.#attempts.lost(call, error, sent);
  }

  refused(call: Call, failure: Failure, from: string): void {
    this.local?.sawUnindexed();
    const refuse = () => this.#attempts.refused(call, failure, from);
    const isPlain = call instanceof WriteCall && !call.keepsNumber && !call.hasCreatedBlobTables;
    if (!isPlain || failure.message !== NO_BLOB_TABLES) return refuse();
    // The write keeps its place, because the leader refuses those that follow it.
    call.hasCreatedBlobTables = true;
    this.createBlobTables(call).then(() => this.#dispatch(call), refuse);
  }

  // --- sessions, and events from the deadline timer ----------------------------------------------

  /** Opens a session for `adoptSession` in the same database. This client does not use it. */
  reserveSession({ deadlineMs, writeOptions }: ResolvedCallOptions): Promise<number> {
    return this.#sessions.reserve(deadlineMs, { writeOptions });
  }

  /**
   * Makes a new client use a reserved session. If several clients adopt it and send the same write,
   * it takes effect once.
   */
  adoptSession(id: number, options: ResolvedCallOptions): void {
    this.#writes.ordered(options).adopt(id);
  }

  expired(call: Call): void {
    if (call instanceof NumberedCall && call.session === null)
      call.lastFailure ??= this.#sessions.lastFailure(this.#writes.of(call));
    const error = this.#withdraw(call, () =>
      deadlineError(call, currentLink(call).router.unavailableError()),
    );
    call.fail(error);
  }

  aborted(call: Call): void {
    call.fail(this.#withdraw(call, () => cancelledError(call)));
  }

  /**
   * Removes an unanswered call and returns its error, which depends on whether the call was sent.
   */
  #withdraw(call: Call, makeError: () => BalsaError): BalsaError {
    const { connection } = call;
    if (connection?.drop(call) === true) {
      if (call.kind === "write" && connection instanceof Connection) {
        const others = this.#cancelledOn.filter((one) => one !== connection && !one.isLost);
        this.#cancelledOn = [...others, connection];
      }
      call.attempts += 1;
      call.uncertain = true;
    }
    const error = makeError();
    this.#settle(call);
    return error;
  }

  tick(now: number): number {
    return Math.min(...this.#links.map(({ router }) => router.checkSilence(now)));
  }

  get hasPending(): boolean {
    return this.#links.some((link) => link.pendingRequests > 0);
  }

  get #links(): ClusterLink[] {
    return [...this.routes.links.values()];
  }

  // --- closing -----------------------------------------------------------------------------------

  /**
   * Checks that the client can accept a call.
   *
   * @throws BalsaError CLOSED after `close`, unless the call is part of a running operation
   * @throws BalsaError CANCELLED if the call is part of an operation that began before `interrupt`
   */
  checkOpen(options: ResolvedCallOptions): void {
    const refusal = this.#refusal(options);
    if (refusal !== null) throw refusal;
  }

  #refusal({ operation }: ResolvedCallOptions): BalsaError | null {
    if (operation !== undefined && operation.interruption !== this.interruption) {
      return new BalsaError("CANCELLED", this.interruption?.message ?? "");
    }
    const isClosed = this.#isClosing && operation?.isOpen !== true && !isInTransaction();
    return isClosed ? closedError(null) : null;
  }

  /**
   * Begins a multi-call operation. Until `end` is called, `close` waits and calls made with the
   * `steps` options are accepted.
   */
  beginOperation(options: ResolvedCallOptions) {
    this.checkOpen(options);
    this.#operations += 1;
    const operation = { isOpen: true, interruption: this.interruption };
    const end = (): void => {
      operation.isOpen = false;
      this.#operations -= 1;
    };
    return { steps: { ...options, operation }, end };
  }

  /** Runs an async function as a multi-call operation; see `beginOperation`. */
  operation<T>(
    options: ResolvedCallOptions,
    run: (steps: ResolvedCallOptions) => Promise<T>,
  ): Promise<T> {
    const { steps, end } = this.beginOperation(options);
    // A second handler on the promise would hide the caller from an error's stack.
    return run(steps).finally(end);
  }

  /**
   * Fails pending calls and later steps of running operations with CANCELLED. Open transactions
   * fail when they end. The client remains usable.
   */
  interrupt(message: string): void {
    this.interruption = { message };
    for (const call of this.#deadlines.calls()) {
      if (call.settled) continue;
      const { outcome } = this.#withdraw(call, () => cancelledError(call));
      call.fail(new BalsaError("CANCELLED", message, { outcome }));
    }
  }

  /**
   * Rejects new calls and waits up to `waitMs` for pending ones, then fails the rest with CLOSED
   * and closes all connections.
   */
  async close(waitMs = 0): Promise<void> {
    this.#isClosing = true;
    for (const end of this.watches) end();
    const deadline = performance.now() + waitMs;
    const isBusy = () => !this.#closed && (this.#operations > 0 || this.hasPending);
    while (isBusy() && performance.now() < deadline) await sleep(CLOSE_POLL_MS);
    if (this.#closed) return;
    this.#closed = true;
    this.#attempts.close();
    for (const call of this.#deadlines.calls()) {
      if (call.settled) continue;
      call.fail(this.#withdraw(call, () => closedError(call)));
    }
    this.#deadlines.close();
    if (this.#cancelledOn.length > 0)
      await Promise.all(this.#cancelledOn.map((connection) => connection.finish(CANCEL_MS_MAX)));
    await Promise.all(this.#links.map((link) => link.close(closedError(null))));
  }
}

/**
 * Whether the call counts toward the limits on pending requests. The nodes limit waiting live
 * queries.
 */
function isCounted(call: Call): boolean {
  return call.kind !== "open-session" && !(call instanceof ChangeCall);
}

/** Adds a call to the pending requests of its cluster, or removes it. */
function count(call: Call, sign: 1 | -1): void {
  if (isCounted(call)) currentLink(call).count(call, sign);
}

/** Whether the call is sent through its database's `WriteQueue`. */
function isQueued(call: Call): call is NumberedCall {
  return call instanceof NumberedCall && call.readConsistency === null;
}

function termsOf(
  bytes: Uint8Array,
  terms: CallerTerms,
  writeOptions = terms.writeOptions,
): CallTerms {
  const { deadlineMs, signal, clientAddress, observed } = terms;
  return {
    now: performance.now(),
    deadlineMs,
    signal,
    writeOptions,
    clientAddress,
    observed,
    bytes: bytes.length + CALL_BYTES,
  };
}
