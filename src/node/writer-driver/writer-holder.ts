/**
 * Describes what a write is waiting for: the running request, or the transaction that has its
 * database's lock.
 */

import type { HoldingTransaction, WriteRequest } from "./write-request.ts";

export interface WriterHolder {
  readonly request: WriteRequest | HoldingTransaction;
  readonly heldMs: number;
  /** An `idle` transaction is waiting for its client, and a `waiting` one for the writer. */
  readonly state: "running" | "waiting" | "idle";
  /** Set if it locks rows. `heldMs` is then the time for which a request has waited for it. */
  readonly locksRows?: true;
  /** Set if it is in a side writer, where it delays only its own database. */
  readonly isAside?: true;
}

/**
 * Describes the holder without its user, address or SQL, so that the text is safe to show to any
 * user.
 */
export function describeHolder(id: string, holder: WriterHolder): string {
  const { request, heldMs, state, locksRows, isAside } = holder;
  const what = `${state === "idle" ? "idle " : ""}${request.describe().kind} ${id}`;
  const held = locksRows ? "a lock" : isAside ? "its database" : "the writer";
  return `${what} has held ${held} for ${(heldMs / 1_000).toFixed(1)} s`;
}
