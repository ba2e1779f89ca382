/** Reasons for the end of an interactive transaction that both the leader and the client use. */

import { BalsaError, type Failure, failure } from "./errors.ts";

/**
 * The `facts.reason` of a transaction that was rolled back because the leader's writer crashed or
 * was replaced.
 */
export const WRITER_EXITED = "the writer process exited";

export function totalTimeout(totalMs: number): BalsaError {
  const limit = "totalMs, at most --transaction-total-ms";
  const message = `the transaction was rolled back: it was open for ${totalMs} ms (${limit}); split it into shorter transactions`;
  const facts = { limit: "totalMs", value: `${totalMs}` };
  return new BalsaError("TRANSACTION_TIMEOUT", message, { facts });
}

/** Builds the error for a transaction that had no effect and is safe to retry. */
export function aborted(reason: string): Failure {
  const message = `the transaction was rolled back: ${reason}; it is safe to retry`;
  return failure("TRANSACTION_ABORTED", message, "not-applied", { reason });
}

/**
 * Builds the error for a transaction rolled back by a failed statement. Clients do not retry, since
 * it would fail again.
 */
export function rolledBackByStatement({ code, message, statementIndex }: Failure): Failure {
  const text = `the transaction was rolled back by a statement that failed: ${message}`;
  return failure("TRANSACTION_ABORTED", text, "not-applied", {
    reason: "statement",
    code,
    message,
    ...(statementIndex > 0 && { statementIndex: `${statementIndex}` }),
  });
}
