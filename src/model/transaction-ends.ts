/** Reasons for the end of an interactive transaction that both the leader and the client use. */

import { BalsaError } from "./errors.ts";

/** The `facts.reason` of a transaction that was rolled back because the leader's writer crashed or was replaced. */
export const WRITER_EXITED = "the writer process exited";

export function totalTimeout(totalMs: number): BalsaError {
  const limit = "totalMs, at most --transaction-total-ms";
  const message = `the transaction was rolled back: it was open for ${totalMs} ms (${limit}); split it into shorter transactions`;
  const facts = { limit: "totalMs", value: `${totalMs}` };
  return new BalsaError("TRANSACTION_TIMEOUT", message, { facts });
}
