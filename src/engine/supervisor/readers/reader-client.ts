/**
 * The node's side of one reader process.
 *
 * The process executes its queries in order. This class tracks those queries and how long the first
 * has been running.
 */

import { databaseOfUser } from "../../../model/database-tokens.ts";
import { MAIN } from "../../../model/databases.ts";
import type { StatementSample } from "../../../model/statement-sample.ts";
import { invariant } from "../../../std/invariant.ts";
import { POKED } from "../../shared/ipc/frames.ts";
import {
  decodeEntryId,
  decodeJson,
  decodeText,
  encodeCount,
  encodeJson,
  FROM_READER,
  TO_READER,
} from "../../shared/ipc/pipe-messages.ts";
import { SampleDecoder } from "../../shared/ipc/sample-frames.ts";
import type { EngineProcess } from "../children/child-process.ts";
import type { ChildSupply } from "../children/child-supply.ts";
import type { PooledQuery } from "./pooled-query.ts";
import { WarmUp } from "./warm-up.ts";

/**
 * Maximum number of queries in flight. This is enough to ensure that the process never has to wait
 * for the node.
 */
const IN_FLIGHT_MAX = 64;
/**
 * Up to this many queries from one event loop turn go to the same reader even if another is idle,
 * because waking a reader costs more than running them.
 */
const TOGETHER_MAX = 32;
/** Maximum number of chunks that the process may prefetch for a stream. */
const AHEAD_MAX = 4;
/** How long a cancelled query may keep running. */
const CANCEL_MS_MAX = 100;
/** The interval between memory checks during a long query. */
const MEMORY_MS = 10;

interface SentQuery {
  readonly id: number;
  readonly user: string;
  /**
   * The query, or null if it was cancelled or moved to another reader. The process sends a response
   * either way.
   */
  query: PooledQuery | null;
  /** Maximum execution time. */
  deadlineMs: number;
  /** The number of chunks that have been requested but not received. */
  ahead: number;
}

export interface ReaderEvents {
  ready(): void;
  /** Called when a query has ended or a chunk has been received. */
  progressed(): void;
  /** Called during a long query, when the reader's `memoryBytes` has been updated. */
  memoryUsed(reader: ReaderClient): void;
  /**
   * The running query has turned out to be a stream, so the queries behind it must move to other
   * readers.
   */
  redistribute(reader: ReaderClient): void;
  exited(reader: ReaderClient, reason: string): void;
}

export class ReaderClient {
  readonly warmUp = new WarmUp();
  readonly #supply: ChildSupply;
  readonly #events: ReaderEvents;
  #child: EngineProcess | null = null;
  #nextId = 1;
  /** The database and the token of the last query that was sent. */
  #database = MAIN;
  #databaseToken = "";
  #isTenant = false;
  readonly #sent: SentQuery[] = [];
  readonly #decoder = new SampleDecoder();
  isReady = false;
  #isClosing = false;
  /** True if the first query has delivered a chunk and is not done yet. */
  isStreaming = false;
  #streamSinceMs = 0;
  /** The last log entry in the snapshot that the process is currently reading. */
  #appliedIndex = 0;
  /**
   * The first query's execution time up to `#runningSinceMs`. For a stream, it is counted from the
   * last chunk.
   */
  #ranMs = 0;
  #runningSinceMs = 0;
  #receivedAtMs = 0;
  #idleSinceMs = 0;
  /**
   * True if the process has no buffered responses, which means that it is executing the first
   * query.
   */
  #isFlushed = false;
  /** True if the first query is slow, in which case the reader accepts no further queries. */
  isStalled = false;
  /** True if the first query was past its deadline at the last check. */
  isOverdue = false;
  /**
   * The resident memory without open databases that the process last reported, or 0 if it has never
   * run a long query.
   */
  memoryBytes = 0;

  constructor(supply: ChildSupply, events: ReaderEvents) {
    this.#supply = supply;
    this.#events = events;
  }

  get pid(): number {
    return this.#child?.pid ?? 0;
  }

  get inFlight(): number {
    return this.#sent.length;
  }

  /** Whether the reader is running a long query or a stream. */
  get isOccupied(): boolean {
    return this.isStreaming || this.isStalled;
  }

  /** The query that the process is executing, or null if there is none or it was cancelled. */
  get running(): PooledQuery | null {
    return this.#sent[0]?.query ?? null;
  }

  /** The user of the query that the process is executing, even if it was cancelled. */
  get user(): string {
    return this.#sent[0]?.user ?? "";
  }

  /** The running query, followed by those queued behind it. */
  get queries(): PooledQuery[] {
    return this.#sent.flatMap(({ query }) => query ?? []);
  }

  /**
   * Whether the process is known to be executing the first query. Otherwise it may have finished
   * and buffered the response.
   */
  get isCertain(): boolean {
    return this.#isFlushed || this.#sent.length === 1;
  }

  get deadlineMs(): number {
    return this.#sent[0]?.deadlineMs ?? Number.POSITIVE_INFINITY;
  }

  serves(user: string): boolean {
    return this.#sent.some(({ query }) => query?.user === user);
  }

  accepts(query: PooledQuery): boolean {
    if (!this.isReady || this.isOccupied) return false;
    if (query.alone) return this.#sent.length === 0;
    return this.#sent.length < IN_FLIGHT_MAX && this.running?.alone !== true;
  }

  /**
   * Whether queries from this event loop turn are being collected for this reader, and there is
   * room for more.
   */
  get isGathering(): boolean {
    return this.#child?.isGathering === true && this.#sent.length < TOGETHER_MAX;
  }

  start(): void {
    this.#child = this.#supply.take("reader", {
      frame: (type, id, payload) => this.#receive(type, id, payload),
      exited: (reason) => this.#events.exited(this, reason),
    });
  }

  send(query: PooledQuery): void {
    const id = this.#nextId;
    this.#nextId = (this.#nextId % 0xffff_ffff) + 1;
    const ahead = Math.min(query.credit, AHEAD_MAX);
    this.#sent.push({ id, user: query.user, query, deadlineMs: query.deadlineMs, ahead });
    if (this.#sent.length === 1) this.#begin(performance.now());
    if (query.catalog !== undefined)
      return this.#child?.send(TO_READER.queryCatalog, id, encodeJson(query.catalog));
    const isTenant = databaseOfUser(query.user) !== null;
    if (
      query.database !== this.#database ||
      query.databaseToken !== this.#databaseToken ||
      isTenant !== this.#isTenant
    ) {
      this.#isTenant = isTenant;
      this.#database = query.database;
      this.#databaseToken = query.databaseToken;
      // The token comes first, because the name is the client's text and may contain spaces.
      this.#child?.send(
        TO_READER.use,
        Number(isTenant),
        Buffer.from(`${query.databaseToken} ${query.database}`),
      );
    }
    // Use a shorter frame for the most common case.
    if (ahead === 1) this.#child?.send(TO_READER.queryOnce, id, query.statement);
    else this.#child?.send(TO_READER.query, id, encodeCount(ahead), query.statement);
  }

  /** Requests further chunks of a stream, up to the number that its client allows. */
  fetch(query: PooledQuery): void {
    const first = this.#sent[0];
    if (first?.query === query && this.isStreaming) this.#refill(first, query);
  }

  /** Executes a batch in the snapshot of a read-only transaction. */
  step(query: PooledQuery, batch: Uint8Array): void {
    const first = this.#sent[0];
    if (first?.query !== query || !this.isStreaming) return;
    if (first.ahead === 0) this.#runningSinceMs = performance.now();
    first.ahead += 1;
    this.#child?.send(TO_READER.step, first.id, batch);
  }

  /** Cancels a query. @returns whether the query had been sent to this reader */
  cancel(query: PooledQuery): boolean {
    const sent = this.#sent.find((candidate) => candidate.query === query);
    if (sent === undefined) return false;
    const nowMs = performance.now();
    if (sent === this.#sent[0]) {
      this.#ranMs = this.ranMs(nowMs);
      this.#runningSinceMs = nowMs;
      sent.deadlineMs = this.#ranMs;
    } else sent.deadlineMs = 0;
    sent.deadlineMs += CANCEL_MS_MAX;
    sent.query = null;
    this.#child?.send(TO_READER.cancel, sent.id);
    return true;
  }

  /**
   * Cancels all queries except the first, and returns them so that they can be reassigned to other
   * readers.
   */
  takeBackWaiting(): PooledQuery[] {
    const queries = this.#sent.slice(1).flatMap(({ query }) => query ?? []);
    for (const query of queries) this.cancel(query);
    return queries;
  }

  /** Removes and returns all queries, because the process has exited or is about to be killed. */
  takeBackAll(): PooledQuery[] {
    const { queries } = this;
    this.#sent.length = 0;
    return queries;
  }

  /**
   * Returns the first query's execution time, excluding the time that it spent waiting for its
   * client.
   */
  ranMs(nowMs: number): number {
    if (this.#sent.length === 0) return 0;
    return this.#ranMs + (this.isPaused ? 0 : nowMs - this.#runningSinceMs);
  }

  /** See `RunningQuery.runningMs`. */
  runningMs(query: PooledQuery): number {
    const isRunning = this.running === query && this.isCertain && !this.isPaused;
    return isRunning ? performance.now() - this.#runningSinceMs : 0;
  }

  /** Returns the age of the snapshot that a stream holds, or 0 if there is no stream. */
  snapshotMs(nowMs: number): number {
    return this.isStreaming ? nowMs - this.#streamSinceMs : 0;
  }

  /** Returns how long a stream has been waiting for its client. */
  pausedMs(nowMs: number): number {
    return this.isPaused ? nowMs - this.#runningSinceMs : 0;
  }

  idleMs(nowMs: number): number {
    return this.#sent.length === 0 ? nowMs - this.#idleSinceMs : 0;
  }

  /**
   * Asks an unresponsive process to flush its buffered responses, and then polls its memory use.
   */
  pokeIfSilent(nowMs: number, afterMs: number): void {
    if (this.isPaused) return;
    const silentMs = nowMs - this.#receivedAtMs;
    if (silentMs >= (this.#isFlushed ? MEMORY_MS : afterMs)) this.#child?.poke();
  }

  kill(why: string): void {
    this.#isClosing = true;
    this.#child?.kill(why);
  }

  closeDropped(): void {
    if (this.isReady) this.#child?.send(TO_READER.closeDropped, 0);
  }

  /** Stops the process, killing it if it is executing a query. */
  close(): void {
    if (this.#sent.length > 0) return this.kill("closed while a query was running");
    this.#isClosing = true;
    this.#child?.send(TO_READER.close, 0);
  }

  /** Whether a stream is waiting for its client. */
  get isPaused(): boolean {
    return this.isStreaming && this.#sent[0]?.ahead === 0 && this.running !== null;
  }

  #begin(nowMs: number): void {
    this.#runningSinceMs = nowMs;
    this.#receivedAtMs = nowMs;
    this.#ranMs = 0;
    this.isStreaming = false;
    this.isStalled = false;
    this.isOverdue = false;
  }

  #refill(first: SentQuery, query: PooledQuery): void {
    const more = Math.min(query.credit, AHEAD_MAX) - first.ahead;
    // Request at least two chunks at a time if possible, because each request wakes up the process.
    if (more < Math.min(2, query.credit)) return;
    if (first.ahead === 0) this.#runningSinceMs = performance.now();
    first.ahead += more;
    this.#child?.send(TO_READER.fetch, first.id, encodeCount(more));
  }

  #receive(type: number, id: number, payload: Uint8Array): void {
    if (this.#isClosing && type !== FROM_READER.closed) return;
    if (type === FROM_READER.measured) return this.#measured(id, this.#decoder.decode(payload));
    const nowMs = performance.now();
    this.#receivedAtMs = nowMs;
    this.#isFlushed = type === POKED;
    switch (type) {
      case POKED:
        // The reader reports its `cacheBytes` after its CPU time.
        this.memoryBytes = id * 1024 - Buffer.from(payload).readDoubleLE(8);
        return this.#events.memoryUsed(this);
      case FROM_READER.ready:
        this.isReady = true;
        this.#idleSinceMs = nowMs;
        return this.#events.ready();
      case FROM_READER.snapshot:
        this.#appliedIndex = decodeEntryId(payload).index;
        return;
      case FROM_READER.chunk:
        return this.#receiveChunk(id, payload, nowMs);
      case FROM_READER.last:
        return this.#receiveLast(id, payload, nowMs);
      case FROM_READER.lastMeasured:
        this.running?.sink.measured?.(this.#decoder.unpack(id, payload.length));
        return this.#receiveLast(this.#sent[0]?.id ?? 0, payload, nowMs);
      case FROM_READER.failed:
        this.#end(id, nowMs)?.fail(decodeJson(payload));
        return this.#events.progressed();
      case FROM_READER.dropped:
        this.#end(id, nowMs);
        return this.#events.progressed();
      case FROM_READER.sync:
        return this.#child?.send(TO_READER.go, 0);
      case FROM_READER.fault:
        return this.#child?.expectExit(decodeText(payload));
      case FROM_READER.closed:
        return this.#child?.expectExit("closed");
      default:
        invariant(false, `a frame of unknown type ${type} from a reader`);
    }
  }

  #receiveLast(id: number, rows: Uint8Array, nowMs: number): void {
    this.warmUp.answered(this.running?.database ?? MAIN, this.isOccupied, nowMs);
    this.#end(id, nowMs)?.deliver(rows, true, this.#appliedIndex);
    this.#events.progressed();
  }

  #measured(id: number, samples: StatementSample[]): void {
    if (this.#sent[0]?.id === id) this.running?.sink.measured?.(samples);
  }

  #receiveChunk(id: number, payload: Uint8Array, nowMs: number): void {
    const first = this.#sent[0];
    invariant(first?.id === id, `a chunk of query ${id}, which is not running`);
    // The process never buffers a chunk of an unfinished query.
    this.#isFlushed = true;
    first.ahead -= 1;
    // The statements in a read-only transaction share one deadline. A stream's deadline restarts
    // with each chunk.
    const isStream = first.query !== null && first.query.statement.length > 0;
    this.#ranMs = isStream ? 0 : this.#ranMs + nowMs - this.#runningSinceMs;
    if (isStream) this.isOverdue = false;
    this.#runningSinceMs = nowMs;
    const isFirstChunk = !this.isStreaming;
    if (isFirstChunk) {
      this.isStreaming = true;
      this.#streamSinceMs = nowMs;
    }
    first.query?.deliver(payload, false, this.#appliedIndex);
    // The sink may have cancelled the query.
    if (first.query !== null && !first.query.ended) this.#refill(first, first.query);
    if (isFirstChunk) this.#events.redistribute(this);
    this.#events.progressed();
  }

  /**
   * Removes a query that the process has finished.
   * @returns the query, or null if it was cancelled or moved
   */
  #end(id: number, nowMs: number): PooledQuery | null {
    // Responses arrive in order, except for queries that were cancelled before they started.
    const at = this.#sent[0]?.id === id ? 0 : this.#sent.findIndex((sent) => sent.id === id);
    invariant(at >= 0, `an answer to query ${id}, which was not sent`);
    const sent = at === 0 ? this.#sent.shift() : this.#sent.splice(at, 1)[0];
    if (at === 0) this.#begin(nowMs);
    if (this.#sent.length === 0) this.#idleSinceMs = nowMs;
    return sent?.query ?? null;
  }
}
