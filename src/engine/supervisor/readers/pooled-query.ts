/** A query in the reader pool, with its limits and the number of attempts. */

import { MAIN } from "../../../model/databases.ts";
import type { Failure } from "../../../model/errors.ts";
import { ANONYMOUS } from "../../../model/users.ts";
import type { CatalogRead, QuerySink, ReaderLimits, RunningQuery } from "../../../ports/engine.ts";

export interface QueryOwner {
  fetched(query: PooledQuery): void;
  stepped(query: PooledQuery, batch: Uint8Array): void;
  /** Called when the client stops applying backpressure to the query. */
  released(query: PooledQuery): void;
  cancelled(query: PooledQuery): void;
  runningMs(query: PooledQuery): number;
}

export class PooledQuery implements RunningQuery {
  readonly statement: Uint8Array;
  readonly deadlineMs: number;
  readonly user: string;
  readonly database: string;
  /** See `QueryCall`. It is empty if there is none. */
  readonly databaseToken: string;
  readonly catalog: CatalogRead | undefined;
  readonly sink: QuerySink;
  readonly #owner: QueryOwner;
  /** The number of chunks that may still be delivered. */
  credit: number;
  /** True once a chunk has been delivered, after which the query cannot be retried. */
  started = false;
  ended = false;
  /** True while the client is applying backpressure, which keeps the query from starting. */
  isHeld: boolean;
  /** True while the query is in the pool's queue. */
  isWaiting = false;
  /** True if the query may have crashed a reader, in which case it runs in isolation. */
  alone = false;
  /** The number of readers that died or were killed while this query was assigned to them. */
  attempts = 0;
  /** The least memory that a reader has used while it executed this query. */
  leastMemoryBytes = Number.POSITIVE_INFINITY;

  constructor(
    statement: Uint8Array,
    limits: ReaderLimits,
    parts: { readonly sink: QuerySink; readonly owner: QueryOwner },
  ) {
    this.statement = statement;
    this.deadlineMs = limits.deadlineMs;
    this.user = limits.user ?? ANONYMOUS;
    this.database = limits.database ?? MAIN;
    this.databaseToken = limits.databaseToken ?? "";
    this.catalog = limits.catalog;
    this.credit = Math.max(1, limits.window);
    this.isHeld = limits.isHeld === true;
    this.sink = parts.sink;
    this.#owner = parts.owner;
  }

  fetch(chunks: number): void {
    if (this.ended) return;
    this.credit += chunks;
    this.#owner.fetched(this);
  }

  step(batch: Uint8Array): void {
    if (this.ended) return;
    this.credit += 1;
    this.#owner.stepped(this, batch);
  }

  hold(isHeld: boolean): void {
    if (this.ended || this.isHeld === isHeld) return;
    this.isHeld = isHeld;
    if (!isHeld) this.#owner.released(this);
  }

  runningMs(): number {
    return this.#owner.runningMs(this);
  }

  cancel(): void {
    if (this.ended) return;
    this.ended = true;
    this.#owner.cancelled(this);
  }

  deliver(bytes: Uint8Array, done: boolean, index: number): void {
    if (this.ended) return;
    this.started = true;
    this.credit -= 1;
    if (done) this.ended = true;
    this.sink.chunk(bytes, done, index);
  }

  fail(failure: Failure): void {
    if (this.ended) return;
    this.ended = true;
    this.sink.failed(failure);
  }
}
