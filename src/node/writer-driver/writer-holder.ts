/** Describes the request or transaction that currently blocks all other writes. */

import type { HoldingTransaction, WriteRequest } from "./write-request.ts";

export interface WriterHolder {
  readonly request: WriteRequest | HoldingTransaction;
  readonly heldMs: number;
  /** True for a transaction that is waiting for its client. */
  readonly isIdle: boolean;
}

/** Describes the holder without its user, address or SQL, so that the text is safe to show to any user. */
export function describeHolder(id: string, { request, heldMs, isIdle }: WriterHolder): string {
  const what = `${isIdle ? "idle " : ""}${request.describe().kind} ${id}`;
  return `${what} has held the writer for ${(heldMs / 1_000).toFixed(1)} s`;
}
