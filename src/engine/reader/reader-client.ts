/**
 * The node's side of one reader process.
 *
 * The process executes its queries in order. This class records them, and for how long the first one has run.
 */

import { invariant } from "../../std/invariant.ts";
import type { EngineProcess } from "../ipc/child-process.ts";
import type { ChildSupply } from "../ipc/child-supply.ts";
import { POKED } from "../ipc/frames.ts";
import {
  decodeEntryId,
  decodeFailure,
  decodeText,
  encodeCount,
  FROM_READER,
  TO_READER,
} from "../ipc/pipe-messages.ts";
import type { PooledQuery } from "./pooled-query.ts";

/** Queries in the pipe or in the process: enough that it never waits for the node. */
const IN_FLIGHT_MAX = 64;
/** Queries of one turn that go to the same reader even if another is idle: a wake-up costs more than they do. */
const TOGETHER_MAX = 32;
/** Chunks of one stream that the process may compute ahead. */
const AHEAD_MAX = 4;
/** A cancelled query may run on for this time. */
const CANCEL_MS_MAX = 100;
/** Interval of the memory checks during a long query. */
const MEMORY_MS = 25;

interface SentQuery {
  readonly id: number;
  /** Null if it was cancelled or moved to another reader. The process still answers it. */
  query: PooledQuery | null;
  /** Maximum execution time. */
  deadlineMs: number;
  /** Chunks requested and not received. */
  ahead: number;
}

export interface ReaderEvents {
  ready(): void;
  /** A query has ended, or a chunk was received. */
  progressed(): void;
  /** Memory of the process in bytes; reported during a long query. */
  memoryUsed(reader: ReaderClient, bytes: number): void;
  /** The running query turned out to be a stream: those behind it must move. */
  redistribute(reader: ReaderClient): void;
  exited(reader: ReaderClient, reason: string): void;
}

export class ReaderClient {
  readonly #supply: ChildSupply;
  readonly #events: ReaderEvents;
  #child: EngineProcess | null = null;
  #nextId = 1;
  readonly #sent: SentQuery[] = [];
  isReady = false;
  #isClosing = false;
  /** The first query has delivered a chunk and is not done. */
  isStreaming = false;
  #streamSinceMs = 0;
  /** The last log entry in the snapshot from which the process sends chunks. */
  #appliedIndex = 0;
  /** Execution time of the first query until `#runningSinceMs`; of a stream, since its last chunk. */
  #ranMs = 0;
  #runningSinceMs = 0;
  #receivedAtMs = 0;
  #idleSinceMs = 0;
  /** The process holds back no answer, so it is executing the first query. */
  #isFlushed = false;
  /** The first query takes long: the reader accepts no others. */
  isStalled = false;
  /** The first query was past its deadline at the last check. */
  isOverdue = false;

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

  /** Has a long query or a stream. */
  get isOccupied(): boolean {
    return this.isStreaming || this.isStalled;
  }

  /** The query that the process executes; null if there is none or it was cancelled. */
  get running(): PooledQuery | null {
    return this.#sent[0]?.query ?? null;
  }

  /** The running query, and those behind it. */
  get queries(): PooledQuery[] {
    return this.#sent.flatMap(({ query }) => query ?? []);
  }

  /** Is it certain that the process executes the first query? It may hold back answers to it and those behind it. */
  get isCertain(): boolean {
    return this.#isFlushed || this.#sent.length === 1;
  }

  get deadlineMs(): number {
    return this.#sent[0]?.deadlineMs ?? Number.POSITIVE_INFINITY;
  }

  accepts(query: PooledQuery): boolean {
    if (!this.isReady || this.isOccupied) return false;
    if (query.alone) return this.#sent.length === 0;
    return this.#sent.length < IN_FLIGHT_MAX && this.running?.alone !== true;
  }

  /** Queries of this turn of the event loop are being collected for it, and there is room for more. */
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
    this.#sent.push({ id, query, deadlineMs: query.deadlineMs, ahead });
    if (this.#sent.length === 1) this.#begin(performance.now());
    // A shorter frame for the most frequent case.
    if (ahead === 1) this.#child?.send(TO_READER.queryOnce, id, query.statement);
    else this.#child?.send(TO_READER.query, id, encodeCount(ahead), query.statement);
  }

  /** Requests more chunks of a stream, as its client allows. */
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

  /** @returns whether the query was sent to this reader */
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

  /** Cancels all queries but the first, and returns them for other readers. */
  takeBackWaiting(): PooledQuery[] {
    const queries = this.#sent.slice(1).flatMap(({ query }) => query ?? []);
    for (const query of queries) this.cancel(query);
    return queries;
  }

  /** Returns all queries, because the process has ended or will be killed. */
  takeBackAll(): PooledQuery[] {
    const { queries } = this;
    this.#sent.length = 0;
    return queries;
  }

  /** Execution time of the first query, without the time that it waited for its client. */
  ranMs(nowMs: number): number {
    if (this.#sent.length === 0) return 0;
    return this.#ranMs + (this.isPaused ? 0 : nowMs - this.#runningSinceMs);
  }

  /** Age of the snapshot that a stream holds; 0 without a stream. */
  snapshotMs(nowMs: number): number {
    return this.isStreaming ? nowMs - this.#streamSinceMs : 0;
  }

  /** For how long a stream has waited for its client. */
  pausedMs(nowMs: number): number {
    return this.isPaused ? nowMs - this.#runningSinceMs : 0;
  }

  idleMs(nowMs: number): number {
    return this.#sent.length === 0 ? nowMs - this.#idleSinceMs : 0;
  }

  /** Requests the answers that the process holds back, and then its memory periodically. */
  pokeIfSilent(nowMs: number, afterMs: number): void {
    if (this.isPaused) return;
    const silentMs = nowMs - this.#receivedAtMs;
    if (silentMs >= (this.#isFlushed ? MEMORY_MS : afterMs)) this.#child?.poke();
  }

  kill(why: string): void {
    this.#isClosing = true;
    this.#child?.kill(why);
  }

  /** Ends the process; kills it if it executes a query. */
  close(): void {
    if (this.#sent.length > 0) return this.kill("closed while a query ran");
    this.#isClosing = true;
    this.#child?.send(TO_READER.close, 0);
  }

  /** Does a stream wait for its client? */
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
    // At least two at once if possible: each request costs a wake-up of the process.
    if (more < Math.min(2, query.credit)) return;
    if (first.ahead === 0) this.#runningSinceMs = performance.now();
    first.ahead += more;
    this.#child?.send(TO_READER.fetch, first.id, encodeCount(more));
  }

  #receive(type: number, id: number, payload: Uint8Array): void {
    if (this.#isClosing && type !== FROM_READER.closed) return;
    const nowMs = performance.now();
    this.#receivedAtMs = nowMs;
    this.#isFlushed = type === POKED;
    switch (type) {
      case POKED:
        return this.#events.memoryUsed(this, id * 1024);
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
        this.#end(id, nowMs)?.deliver(payload, true, this.#appliedIndex);
        return this.#events.progressed();
      case FROM_READER.failed:
        this.#end(id, nowMs)?.fail(decodeFailure(payload));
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

  #receiveChunk(id: number, payload: Uint8Array, nowMs: number): void {
    const first = this.#sent[0];
    invariant(first?.id === id, `a chunk of query ${id}, which does not run`);
    // Such a chunk is never held back.
    this.#isFlushed = true;
    first.ahead -= 1;
    // The statements of a read-only transaction share its deadline. A stream has the whole deadline for each chunk.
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
    // The sink may have cancelled it.
    if (first.query !== null && !first.query.ended) this.#refill(first, first.query);
    if (isFirstChunk) this.#events.redistribute(this);
    this.#events.progressed();
  }

  /** Removes a query that the process has answered. @returns it, unless it was cancelled or moved */
  #end(id: number, nowMs: number): PooledQuery | null {
    // Answers come in order, except for queries that were cancelled before they started.
    const at = this.#sent[0]?.id === id ? 0 : this.#sent.findIndex((sent) => sent.id === id);
    invariant(at >= 0, `an answer to query ${id}, which was not sent`);
    const sent = at === 0 ? this.#sent.shift() : this.#sent.splice(at, 1)[0];
    if (at === 0) this.#begin(nowMs);
    if (this.#sent.length === 0) this.#idleSinceMs = nowMs;
    return sent?.query ?? null;
  }
}
