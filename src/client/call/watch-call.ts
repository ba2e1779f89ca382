/**
 * The two calls of a live query: one reads its rows, and the other waits for its tables to change.
 */

import type { Row } from "../../model/value.ts";
import { performance } from "../../std/timers.ts";
import type { QueryResponse } from "../../wire/generated/messages.ts";
import { decodeChunkTables } from "../../wire/result-codec.ts";
import type { RequestBody } from "../../wire/sql-codec.ts";
import type { Call, Receipt } from "./call.ts";
import { AllRowsCall } from "./read-call.ts";
import type { Served } from "./served.ts";

/** How long the first attempt of a run may wait on a node, which may be cut off. */
const WAIT_MS = 250;

/**
 * Limits the wait on every node, so that another one is tried. The limit grows in case all nodes
 * are slow.
 */
class ImpatientCall extends AllRowsCall {
  override body(now: number): RequestBody {
    const maxWaitMs = this.maxWaitMs ?? Math.max(WAIT_MS, Math.ceil(now - this.startedAt));
    return Object.assign(super.body(now), { maxWaitMs });
  }
}

/** Reads a page of a change feed. It has no size limit, because the consumer cannot skip a row. */
export class FeedCall extends ImpatientCall {
  constructor(...[owner, terms]: ConstructorParameters<typeof AllRowsCall>) {
    super(owner, terms, Number.POSITIVE_INFINITY);
  }
}

/**
 * Collects all rows, and also keeps them encoded so that they can be compared with the next result.
 */
export class WatchedRowsCall extends ImpatientCall {
  #chunks: Uint8Array[] = [];

  /** `encoded` is a single balsa.v1.RowChunk, regardless of how the node divided the rows. */
  async result() {
    const rows: Row[] = await this.promise;
    const { columns, types } = this;
    const result = { columns, types, rows, ...(this.served as Served) };
    return { result, call: this as Call, encoded: Buffer.concat(this.#chunks) };
  }

  protected override take(response: QueryResponse): Receipt {
    this.#chunks.push(response.chunk);
    return super.take(response);
  }

  override restart(): boolean {
    this.#chunks = [];
    return super.restart();
  }
}

/** Waits for a change, on the node that would serve the query. */
export class ChangeCall extends AllRowsCall {
  /** See `WatchSink.changed`. */
  databases: readonly string[] = [];

  protected override take(response: QueryResponse): Receipt {
    this.databases = decodeChunkTables(response.chunk);
    return super.take(response);
  }

  override get isMovable(): boolean {
    return false;
  }

  override body(now: number): RequestBody {
    return {
      ...this.terms.request,
      consistency: "stale",
      maxStalenessMs: 0,
      timeoutMs: this.timeoutMs(now),
    };
  }

  /**
   * Expires at the next deadline check. The query then runs again, which shows whether the cluster
   * is available.
   */
  override restart(): boolean {
    this.deadline = performance.now();
    return super.restart();
  }
}
