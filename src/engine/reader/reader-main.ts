/**
 * The main loop of a reader process, which executes queries in order, one at a time.
 *
 * A multi-chunk query occupies the process until it finishes, because the connection stays on that
 * query's snapshot. A query error is sent as the query's response. Any other error terminates the
 * process.
 */

import { performance } from "node:perf_hooks";
import { MAIN } from "../../model/databases.ts";
import { toFailure } from "../../model/errors.ts";
import type { CatalogRead } from "../../ports/engine.ts";
import { messageOf } from "../../std/error-message.ts";
import { invariant } from "../../std/invariant.ts";
import { ChildChannel } from "../shared/ipc/child-channel.ts";
import type { ReaderEngine, ResultChunk } from "../shared/ipc/child-engines.ts";
import {
  decodeCount,
  decodeJson,
  decodeText,
  encodeEntryId,
  encodeJson,
  FROM_READER,
  TO_READER,
} from "../shared/ipc/pipe-messages.ts";
import { SampleEncoder } from "../shared/ipc/sample-frames.ts";
import { statementMeter } from "../shared/statement/statement-meter.ts";

/**
 * After running queries for this long, the reader checks with the node before continuing, because
 * the node may have reassigned or cancelled the remaining queries.
 */
const SLOW_MS = 5;
/**
 * Responses are buffered for at most this long, so that the node can process them while the reader
 * continues.
 */
const HOLD_MS_MAX = 0.25;

/** The database that a query reads, and the token that it must check, if any. */
interface Target {
  /** Whether the limits of the database's tokens apply. */
  readonly isTenant: boolean;
  readonly database: string;
  readonly token: string | undefined;
}

interface Query {
  readonly id: number;
  /**
   * An encoded balsa.v1.Statement, which is empty for a read-only transaction, or a read of the
   * catalog.
   */
  readonly request: Uint8Array | CatalogRead;
  readonly target: Target;
  /** The number of chunks that may still be sent. */
  credit: number;
  cancelled: boolean;
  /** The pending batches of a read-only transaction, which has no statement of its own. */
  readonly steps: Uint8Array[];
}

function mayContinue({ request, steps, credit }: Query): boolean {
  return request instanceof Uint8Array && request.length === 0 ? steps.length > 0 : credit > 0;
}

export function runReader(open: () => ReaderEngine, measuresStatements = false): never {
  let loop: ReaderLoop | null = null;
  const channel = new ChildChannel((type, id, payload) => loop?.take(type, id, payload));
  try {
    loop = new ReaderLoop(channel, open(), measuresStatements ? new SampleEncoder() : null);
    channel.send(FROM_READER.ready, 0);
    for (;;) loop.turn();
  } catch (error) {
    return channel.end(FROM_READER.fault, 0, Buffer.from(messageOf(error)));
  }
}

class ReaderLoop {
  readonly #channel: ChildChannel;
  readonly #engine: ReaderEngine;
  /** Null if the statement statistics are off. */
  readonly #samples: SampleEncoder | null;
  #queue: Query[] = [];
  #running: Query | null = null;
  #mayContinue = true;
  /** The target of the queries that arrive next. */
  #target: Target = { database: MAIN, token: undefined, isTenant: false };
  /** The number of remaining queries that will use the open snapshot. */
  #snapshotUses = 0;
  /** The applied index that was last sent to the node. */
  #appliedIndex = 0;

  constructor(channel: ChildChannel, engine: ReaderEngine, samples: SampleEncoder | null) {
    this.#samples = samples;
    this.#channel = channel;
    this.#engine = engine;
  }

  /** Handles a frame, which may arrive during a query. */
  take(type: number, id: number, payload: Uint8Array): void {
    switch (type) {
      case TO_READER.use: {
        const text = decodeText(payload);
        const space = text.indexOf(" ");
        this.#target = {
          database: text.slice(space + 1),
          token: text.slice(0, space) || undefined,
          isTenant: id === 1,
        };
        return;
      }
      case TO_READER.query:
        return this.#enqueue(id, payload.subarray(4), decodeCount(payload));
      case TO_READER.queryOnce:
        return this.#enqueue(id, payload, 1);
      case TO_READER.queryCatalog:
        return this.#enqueue(id, decodeJson(payload), 1);
      case TO_READER.fetch:
        if (this.#running?.id === id) this.#running.credit += decodeCount(payload);
        return;
      case TO_READER.step:
        // Copy the payload, because the frame's buffer will be reused.
        if (this.#running?.id === id) this.#running.steps.push(Buffer.from(payload));
        return;
      case TO_READER.cancel:
        return this.#cancel(id);
      case TO_READER.go:
        this.#mayContinue = true;
        return;
      case TO_READER.closeDropped:
        return this.#engine.closeDropped?.();
      case TO_READER.close:
        this.#engine.close();
        return this.#channel.end(FROM_READER.closed, 0);
      default:
        invariant(false, `a frame of unknown type ${type}`);
    }
  }

  #enqueue(id: number, request: Query["request"], credit: number): void {
    this.#queue.push({ id, request, target: this.#target, credit, cancelled: false, steps: [] });
  }

  turn(): void {
    this.#channel.receive();
    this.#channel.setActivity(this.#engine.cacheBytes ?? 0, 0, 0);
    const batch = this.#queue;
    let nowMs = performance.now();
    let checkedAtMs = nowMs;
    for (let query = batch.shift(); query !== undefined; query = batch.shift()) {
      // A thread is slow to start, and a reader without queries notices a closed pipe without it.
      this.#channel.startWatchdog();
      this.#channel.flushIfDue(nowMs, HOLD_MS_MAX);
      this.#holdSnapshot(batch.length + 1);
      this.#running = query;
      const streamed = this.#run(query);
      this.#running = null;
      nowMs = performance.now();
      const slow = streamed || nowMs - checkedAtMs > SLOW_MS;
      this.#snapshotUses -= 1;
      if (slow || this.#snapshotUses === 0) this.#releaseSnapshot();
      if (slow && batch.length > 0) {
        this.#waitForGo();
        nowMs = performance.now();
        checkedAtMs = nowMs;
      }
    }
    this.#releaseSnapshot();
    // No remaining query refers to the buffer.
    this.#channel.reuse();
  }

  /**
   * Opens one snapshot for all queries that have arrived.
   * This pays off even for a single query, because schema facts stay valid within a snapshot and
   * need not be reloaded.
   */
  #holdSnapshot(present: number): void {
    if (this.#snapshotUses > 0) return;
    this.#snapshotUses = present;
    this.#engine.hold();
  }

  #releaseSnapshot(): void {
    this.#snapshotUses = 0;
    this.#engine.release();
  }

  #cancel(id: number): void {
    if (this.#running?.id === id) {
      this.#running.cancelled = true;
      return;
    }
    const at = this.#queue.findIndex((query) => query.id === id);
    if (at < 0) return;
    this.#queue.splice(at, 1);
    this.#channel.send(FROM_READER.dropped, id);
  }

  /** Runs a query to completion. @returns whether it produced more than one chunk */
  #run(query: Query): boolean {
    let chunk = this.#step(query, "start");
    if (chunk === null || chunk.done) return false;
    while (chunk !== null && !chunk.done) {
      // Fetch and cancel frames are received only here, which is often enough because the credit is
      // only a few chunks.
      while (!mayContinue(query) && !query.cancelled) this.#channel.receive();
      if (query.cancelled) {
        this.#engine.stop();
        this.#channel.send(FROM_READER.dropped, query.id);
        return true;
      }
      chunk = this.#step(query, "next");
    }
    return true;
  }

  #start({ request, target }: Query): ResultChunk {
    return request instanceof Uint8Array
      ? this.#engine.start(request, target.database, target.token, target.isTenant)
      : this.#engine.readCatalog(request);
  }

  /** Computes one chunk and sends it. @returns null if the query failed */
  #step(query: Query, verb: "start" | "next"): ResultChunk | null {
    const engine = this.#engine;
    if (this.#samples !== null) statementMeter.begin(performance.now());
    let chunk: ResultChunk;
    try {
      chunk = verb === "start" ? this.#start(query) : engine.next(query.steps.shift());
    } catch (error) {
      this.#sendSamples(query, false);
      this.#channel.send(FROM_READER.failed, query.id, encodeJson(toFailure(error)));
      return null;
    }
    if (engine.appliedIndex !== this.#appliedIndex) {
      this.#appliedIndex = engine.appliedIndex;
      const entry = encodeEntryId({ index: engine.appliedIndex, term: 0 });
      this.#channel.send(FROM_READER.snapshot, 0, entry);
    }
    query.credit = Math.max(0, query.credit - 1);
    const packed = this.#sendSamples(query, chunk.done);
    const type = chunk.done ? FROM_READER.last : FROM_READER.chunk;
    if (packed === null) this.#channel.send(type, query.id, chunk.bytes);
    else this.#channel.send(FROM_READER.lastMeasured, packed, chunk.bytes);
    if (!chunk.done) this.#channel.flush();
    return chunk;
  }

  /** Sends the samples of the last step, or returns them packed, for its response. */
  #sendSamples({ id }: Query, isLast: boolean): number | null {
    if (this.#samples === null) return null;
    const samples = statementMeter.end(performance.now());
    const packed = isLast ? this.#samples.pack(samples[0]) : null;
    if (packed === null && samples.length > 0)
      this.#channel.send(FROM_READER.measured, id, this.#samples.encode(samples));
    return packed;
  }

  #waitForGo(): void {
    this.#mayContinue = false;
    this.#channel.send(FROM_READER.sync, 0);
    while (!this.#mayContinue) this.#channel.receive();
  }
}
