/** The requests that a node is processing, for `balsa activity` and `balsa cancel`. */

import type { Failure } from "../model/errors.ts";
import type { Activity } from "../wire/generated/messages.ts";

/** The SQL of a request: an encoded balsa.v1.Batch, or a balsa.v1.Statement. */
export interface EncodedSql {
  readonly kind: "batch" | "statement";
  readonly bytes: Uint8Array;
}

/** A view of one request, valid only during the event loop turn in which it was listed. */
export interface ActiveRequest
  extends Pick<Activity, "kind" | "state" | "ageMs" | "blocks" | "database"> {
  /** Returns an id that is stable for the lifetime of the request and is never reused. */
  id(): string;
  /**
   * The id of the request that is blocking this one by holding the writer, or null if there is
   * none.
   */
  readonly blockedBy: string | null;
  /** The request's user, or ANONYMOUS if no credentials were needed. */
  readonly user: string;
  /** The client's HOST:PORT, or null for the node's own requests. */
  readonly client: string | null;
  /** The request's SQL, or null if it has none. For a transaction, this is its latest statement. */
  readonly sql: EncodedSql | null;
  /**
   * Cancels the request so that it has no effect. Null if the request cannot be cancelled at this
   * point.
   */
  readonly cancel: ((why: Failure) => void) | null;
}
