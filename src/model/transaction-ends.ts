/** Reasons for the end of an interactive transaction that both the leader and the client use. */

import { BalsaError, type Failure, failure } from "./errors.ts";
import { PART_BYTES, STEP_BYTES } from "./limits.ts";

/**
 * The `facts.reason` of a transaction that was rolled back because the leader's writer crashed or
 * was replaced.
 */
export const WRITER_EXITED = "the writer process exited";

/** With more steps, a transaction that locks rows takes the lock of its database. */
export const ROW_STEPS_MAX = 50;

/** The time that a commit gets, in addition to its deadline, to replicate each MiB. */
const COMMIT_MS_PER_PART = 1_000;

/**
 * The size of the steps that a transaction has sent. Its time limits grow with it, so that they
 * stop a slow transaction but not a large one.
 */
export class TransactionSize {
  bytes = 0;

  /** @returns true if the step completes another MiB, which starts `totalMs` again */
  add(batch: Uint8Array): boolean {
    const before = this.#parts;
    this.bytes += STEP_BYTES + batch.length;
    return this.#parts > before;
  }

  /** How much longer than its deadline the commit may take. */
  get commitMs(): number {
    return this.#parts * COMMIT_MS_PER_PART;
  }

  get #parts(): number {
    return Math.floor(this.bytes / PART_BYTES);
  }
}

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
