/** How reads, writes and transactions describe themselves for `activity.ts`. */

import type { ActiveRequest } from "../ports/activity.ts";

export interface Listable {
  /** Called only on demand. */
  describe(): RequestFacts;
}

export interface RequestFacts extends Pick<ActiveRequest, "kind" | "sql" | "cancel"> {
  readonly sender: { readonly user?: string; readonly clientAddress?: string | undefined };
  /** Monotonic time of its arrival. */
  readonly startedAtMs: number;
}
