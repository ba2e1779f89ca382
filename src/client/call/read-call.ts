/**
 * Pending reads, which return the first row for `get`, all rows for `all`, or a stream for
 * `iterate`. Nodes send only a few chunks ahead of the consumer.
 */

import { BalsaError, type SqlError } from "../../model/errors.ts";
import { limitExceeded } from "../../model/limits.ts";
import type { Consistency } from "../../model/statement.ts";
import type { IntegerMode, Row } from "../../model/value.ts";
import { performance } from "../../std/timers.ts";
import type { QueryResponse } from "../../wire/generated/messages.ts";
import { decodeChunkTypes, decodeObjectChunk, decodeRowChunk } from "../../wire/result-codec.ts";
import type { RequestBody, ResponseBody } from "../../wire/sql-codec.ts";
import { peekStatement } from "../../wire/statement-codec.ts";
import { answerOf } from "./answer.ts";
import { Call, type CallOwner, type CallTerms, type Receipt, unexpected } from "./call.ts";
import type { ProbeTicket } from "./confirmations.ts";
import { type Served, servedOf } from "./served.ts";

/**
 * How many chunks a node may send ahead, and how many are consumed before the client requests more.
 */
const WINDOW_CHUNKS = 8;
const REFILL_CHUNKS = 4;

export interface ReadTerms extends CallTerms {
  /** Its `timeoutMs`, `window`, `maxWaitMs`, lease and quorum are set for each attempt. */
  readonly request: Extract<RequestBody, { kind: "query" }>;
  readonly integers: IntegerMode;
  /** Whether rows are arrays of values. */
  readonly raw: boolean;
  /** See `noteOuterRead`. */
  readonly after: Promise<void> | null;
}

export abstract class ReadCall extends Call {
  readonly kind = "read";
  readonly consistency: Consistency;
  protected terms: ReadTerms;
  /** Set by the first response. */
  served: Served | null = null;
  /** How long the current attempt may wait on its node, or undefined for no limit. */
  maxWaitMs: number | undefined = undefined;
  /** Whether the current attempt went to a follower because the leader is busy. */
  isSpread = false;
  /** Whether a node has returned an earlier attempt. */
  wasReturned = false;
  ticket: ProbeTicket | null = null;
  sentAt = 0;
  #columns: readonly string[] | null = null;
  #firstChunk: Uint8Array | null = null;
  #types: readonly (string | null)[] | null = null;
  #consumed = 0;

  constructor(owner: CallOwner, terms: ReadTerms) {
    super(owner, terms);
    this.terms = terms;
    this.consistency = terms.request.consistency;
    this.after = terms.after;
  }

  /** A session read must also see the writes that it has waited for. */
  override resume(now: number): void {
    super.resume(now);
    if (this.consistency !== "session") return;
    const atLeast = Math.max(this.request.atLeast, this.owner.seenIndex);
    this.terms = { ...this.terms, request: { ...this.request, atLeast } };
  }

  get request(): ReadTerms["request"] {
    return this.terms.request;
  }

  /** Number of chunks that may arrive before any is consumed. */
  protected get window(): number {
    return WINDOW_CHUNKS;
  }

  /**
   * Whether the read can start again on another node at any time. A moved read is linearizable,
   * which satisfies `atLeast` only if that index is known to be committed.
   */
  get isMovable(): boolean {
    return this.terms.request.atLeast <= this.owner.seenIndex;
  }

  override get readConsistency(): Consistency {
    return this.consistency;
  }

  body(now: number): RequestBody {
    const { window, maxWaitMs } = this;
    // An error can reveal the leader's data without an index, so `atLeast` is not enough on a
    // follower.
    const consistency = this.isSpread ? "linearizable" : this.consistencyFor(this.consistency);
    const timeoutMs = this.timeoutMs(now);
    const carrier = consistency === "linearizable" ? this.connection : null;
    const lease = carrier?.lease?.idAt(now);
    const prober = carrier?.prober?.isActive(now) === true ? carrier.prober : null;
    this.ticket = prober?.ticket() ?? null;
    const quorum = this.ticket?.confirmations.quorum;
    this.sentAt = now;
    return {
      ...this.terms.request,
      consistency,
      timeoutMs,
      window,
      maxWaitMs,
      lease,
      quorumTerm: prober === null ? undefined : (quorum?.term ?? 0),
      quorumIndex: quorum?.index,
    };
  }

  receive(response: ResponseBody): Receipt {
    if (response.kind !== "query") throw unexpected(response.kind);
    this.saw(response.index);
    if (response.lease !== undefined) this.connection?.lease?.granted(response.lease, this.sentAt);
    this.served ??= servedOf(response);
    return this.take(response);
  }

  override sqlAt(): string | undefined {
    return peekStatement(this.terms.request.statement) || undefined;
  }

  protected abstract take(response: QueryResponse): Receipt;

  get columns(): readonly string[] {
    return this.#columns ?? [];
  }

  get types(): readonly (string | null)[] {
    if (this.#firstChunk === null) return [];
    this.#types ??= decodeChunkTypes(this.#firstChunk);
    return this.#types;
  }

  /**
   * Decodes the rows of the next chunk. Throws INVALID_ARGUMENT for an integer that `integers` does
   * not allow.
   */
  protected decode(bytes: Uint8Array): Row[] {
    const { integers, raw } = this.terms;
    const { columns, rows } = raw
      ? decodeRowChunk(bytes, integers)
      : decodeObjectChunk(bytes, integers, this.columns);
    this.#columns ??= columns;
    this.#firstChunk ??= bytes;
    // With `raw`, the caller declares that the rows are arrays.
    return rows as readonly object[] as Row[];
  }

  /** Counts a consumed chunk, and requests more after every `REFILL_CHUNKS` chunks. */
  protected consumed(): void {
    this.#consumed += 1;
    if (this.#consumed < REFILL_CHUNKS) return;
    this.connection?.fetch(this, this.#consumed);
    this.#consumed = 0;
  }

  override restart(): boolean {
    this.served = null;
    this.#columns = null;
    this.#firstChunk = null;
    this.#types = null;
    this.#consumed = 0;
    return true;
  }
}

/** A read that resolves once, with either its first row or all rows. */
abstract class ValueRead<T> extends ReadCall {
  readonly promise: Promise<T>;
  readonly #resultBytesMax: number;
  #resultBytes = 0;
  #resolve!: (value: T) => void;
  #reject!: (error: BalsaError | SqlError) => void;

  constructor(owner: CallOwner, terms: ReadTerms, resultBytesMax: number) {
    super(owner, terms);
    this.#resultBytesMax = resultBytesMax;
    this.promise = answerOf((resolve, reject) => {
      this.#resolve = resolve;
      this.#reject = reject;
    });
  }

  /**
   * Collects a chunk's rows, and returns whether the result is complete. If it is not, more chunks
   * have been requested.
   */
  protected abstract gather(rows: Row[], done: boolean): boolean;

  protected answer(value: T): void {
    this.#resolve(value);
  }

  protected take({ chunk, done }: QueryResponse): Receipt {
    const end = done ? "last" : "enough";
    this.#resultBytes += chunk.length;
    if (this.#resultBytes > this.#resultBytesMax) {
      this.fail(tooLarge(this.#resultBytesMax));
      return end;
    }
    try {
      if (!this.gather(this.decode(chunk), done)) return "more";
    } catch (error) {
      this.fail(toCallError(error));
    }
    return end;
  }

  override restart(): boolean {
    this.#resultBytes = 0;
    return super.restart();
  }

  fail(error: BalsaError | SqlError): void {
    this.#reject(error);
  }
}

/** Returns the first row, or undefined if there is none. */
export class FirstRowCall extends ValueRead<Row | undefined> {
  protected override get window(): number {
    return 1;
  }

  protected gather(rows: Row[], done: boolean): boolean {
    if (rows.length === 0 && !done) {
      this.connection?.fetch(this, 1);
      return false;
    }
    this.answer(rows[0]);
    return true;
  }
}

/** Collects all rows. */
export class AllRowsCall extends ValueRead<Row[]> {
  #rows: Row[] = [];

  protected gather(rows: Row[], done: boolean): boolean {
    if (this.#rows.length === 0) this.#rows = rows;
    else for (const row of rows) this.#rows.push(row);
    if (done) this.answer(this.#rows);
    else this.consumed();
    return done;
  }

  override restart(): boolean {
    this.#rows = [];
    return super.restart();
  }
}

interface Waiter {
  readonly resolve: (result: IteratorResult<Row, undefined>) => void;
  readonly reject: (error: BalsaError | SqlError) => void;
}

/**
 * A stream of rows that are fetched as they are consumed, starting with the first `next`. The
 * deadline applies only while a row is awaited, so a slow consumer cannot exceed it.
 */
export class RowStream extends ReadCall implements AsyncIterableIterator<Row, undefined> {
  readonly #start: (call: RowStream) => void;
  #state: "new" | "running" | "received" | "over" = "new";
  #chunks: Uint8Array[] = [];
  #rows: readonly Row[] = [];
  #at = 0;
  #hasDelivered = false;
  #error: BalsaError | SqlError | null = null;
  #waiters: Waiter[] = [];

  constructor(owner: CallOwner, terms: ReadTerms, start: (call: RowStream) => void) {
    super(owner, terms);
    this.#start = start;
  }

  /** A stream that has delivered rows cannot be restarted, so it would fail with its follower. */
  override get isMovable(): boolean {
    return false;
  }

  /** The first row pins the snapshot. */
  override untilEnd(): Promise<void> | null {
    return this.#hasDelivered ? null : super.untilEnd();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  next(): Promise<IteratorResult<Row, undefined>> {
    const row = this.#waiters.length === 0 ? this.#nextRow() : undefined;
    if (row !== undefined) return Promise.resolve({ value: row, done: false });
    if (this.#error !== null) {
      const error = this.#error;
      this.#error = null;
      return answerOf((_resolve, reject) => reject(error));
    }
    if (this.#state === "over") return Promise.resolve({ value: undefined, done: true });
    const promise = answerOf<IteratorResult<Row, undefined>>((resolve, reject) => {
      this.#waiters.push({ resolve, reject });
    });
    this.deadline = performance.now() + this.deadlineMs;
    if (this.#state === "new") {
      this.#state = "running";
      this.#start(this);
    } else this.owner.rescheduled(this);
    return promise;
  }

  /** Ends the stream early, so that the node stops reading. */
  return(): Promise<IteratorResult<Row, undefined>> {
    const wasRunning = this.#state === "running";
    this.#finish();
    if (wasRunning) this.owner.abandon(this);
    return Promise.resolve({ value: undefined, done: true });
  }

  protected take({ chunk, done }: QueryResponse): Receipt {
    this.#chunks.push(chunk);
    if (done) this.#state = "received";
    this.#serve();
    return done ? "last" : "more";
  }

  /** Resolves pending `next` calls. */
  #serve(): void {
    while (this.#waiters.length > 0) {
      const row = this.#nextRow();
      if (row === undefined) break;
      this.#waiters.shift()?.resolve({ value: row, done: false });
    }
    if (this.#hasDelivered) this.onEnd?.();
    if (this.#state === "over") this.#endWaiters();
    else if (this.#waiters.length === 0) this.deadline = Number.POSITIVE_INFINITY;
    else {
      this.deadline = performance.now() + this.deadlineMs;
      this.owner.rescheduled(this);
    }
  }

  /**
   * Returns the next buffered row, or undefined if there is none. Sets the state to `over` after
   * the last row.
   */
  #nextRow(): Row | undefined {
    for (;;) {
      const row = this.#rows[this.#at];
      if (row !== undefined) {
        this.#at += 1;
        this.#hasDelivered = true;
        return row;
      }
      const chunk = this.#chunks.shift();
      if (chunk === undefined) {
        if (this.#state === "received") this.#state = "over";
        return undefined;
      }
      this.#at = 0;
      this.#rows = [];
      this.#rows = this.#decodeOrFail(chunk);
      this.consumed();
    }
  }

  #decodeOrFail(chunk: Uint8Array): Row[] {
    try {
      return this.decode(chunk);
    } catch (error) {
      const wasRunning = this.#state === "running";
      this.fail(error instanceof BalsaError ? error : unexpected(String(error)));
      if (wasRunning) this.owner.abandon(this);
      return [];
    }
  }

  override restart(): boolean {
    if (this.#hasDelivered) return false;
    this.#chunks = [];
    this.#rows = [];
    this.#at = 0;
    return super.restart();
  }

  fail(error: BalsaError | SqlError): void {
    if (this.#state === "over") return;
    const [first] = this.#waiters;
    this.#waiters = this.#waiters.slice(1);
    if (first === undefined) this.#error = error;
    else first.reject(error);
    this.#finish();
  }

  #finish(): void {
    this.#state = "over";
    this.#chunks = [];
    this.#rows = [];
    this.#at = 0;
    this.#endWaiters();
  }

  #endWaiters(): void {
    for (const { resolve } of this.#waiters) resolve({ value: undefined, done: true });
    this.#waiters = [];
  }
}

/**
 * A value conversion error fails only the call, whereas a malformed response fails the connection.
 */
function toCallError(error: unknown): BalsaError {
  if (error instanceof BalsaError && error.code !== "PROTOCOL") return error;
  throw error;
}

function tooLarge(max: number): BalsaError {
  const advice =
    "read in parts with LIMIT; with Balsa's client, use iterate() or raise limits.resultBytes";
  return limitExceeded("resultBytes", max, "the result", advice);
}
