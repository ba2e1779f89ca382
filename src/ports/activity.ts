/** The requests that a node is processing, for `balsa activity` and `balsa cancel`. */

import type { Failure } from "../model/errors.ts";
import type { Activity } from "../wire/generated/messages.ts";

/** The SQL of a request: an encoded balsa.v1.Batch, or a balsa.v1.Statement. */
export interface EncodedSql {
  readonly kind: "batch" | "statement";
  readonly bytes: Uint8Array;
}

/** One request as it is now. Valid only in the turn of the event loop in which it was listed. */
export interface ActiveRequest extends Pick<Activity, "kind" | "state" | "ageMs" | "blocks"> {
  /** The same for as long as the request lasts, and never that of another one. */
  id(): string;
  /** Id of the request that holds the writer for which this one waits; empty: none. */
  readonly blockedBy: string;
  /** Empty: no credentials were needed. */
  readonly user: string;
  /** HOST:PORT; empty: the node's own request. */
  readonly client: string;
  /** Of a transaction: its latest statement. Null: it has none. */
  readonly sql: EncodedSql | null;
  /** Ends it with this failure and without an effect. Null: that is not possible, or no longer. */
  readonly cancel: ((why: Failure) => void) | null;
}
