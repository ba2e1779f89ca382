/** The two calls of a live query: one reads its rows, and the other waits for its tables to change. */

import type { Row } from "../../model/value.ts";
import { performance } from "../../std/timers.ts";
import type { QueryResponse } from "../../wire/generated/messages.ts";
import type { RequestBody } from "../../wire/sql-codec.ts";
import type { Receipt } from "./call.ts";
import { AllRowsCall } from "./read-call.ts";
import type { Served } from "./served.ts";

/** Collects all rows, and also keeps them encoded so that they can be compared with the next result. */
export class WatchedRowsCall extends AllRowsCall {
  #chunks: Uint8Array[] = [];

  /** `encoded` is a single balsa.v1.RowChunk, regardless of how the node divided the rows. */
  async result() {
    const rows: Row[] = await this.promise;
    const { columns, types } = this;
    const result = { columns, types, rows, ...(this.served as Served) };
    return { result, encoded: Buffer.concat(this.#chunks) };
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

/** Waits for a change, on the node that would serve the query. Only a node that runs version 0.1.0 responds with rows. */
export class ChangeCall extends AllRowsCall {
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

  /** Expires at the next deadline check. The query then runs again, and reports the error if the cluster is unavailable. */
  override restart(): boolean {
    this.deadline = performance.now();
    return super.restart();
  }
}
