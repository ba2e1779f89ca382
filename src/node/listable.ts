/** The interface through which `activity.ts` inspects reads, writes and transactions. */

import type { ActiveRequest } from "../ports/activity.ts";
import type { WriteOptions } from "../wire/generated/messages.ts";

export interface Listable {
  /** Describes the request. This is called on demand, not for every request. */
  describe(): RequestFacts;
}

export interface RequestFacts extends Pick<ActiveRequest, "kind" | "sql" | "cancel"> {
  readonly sender: {
    readonly user?: string;
    readonly clientAddress?: string | undefined;
    /** The database of a read. That of a write is in its options. */
    readonly database?: string | undefined;
    readonly writeOptions?: WriteOptions | undefined;
  };
  /** The monotonic time at which the request arrived. */
  readonly startedAtMs: number;
}
