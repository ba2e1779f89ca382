/** What a transaction and held-steps.ts, which executes its steps, have in common. */

import { BalsaError, type SqlError } from "../../model/errors.ts";
import type { Served } from "../call/served.ts";
import type { StepRowids } from "../tracking/rowids.ts";

export interface StepResponse {
  /** Encoded balsa.v1.BatchResult. */
  readonly result: Uint8Array;
  /**
   * Values of last_insert_rowid() that may still change, or null if the values in the result are
   * final.
   */
  readonly rowids: StepRowids | null;
}

export interface TransactionEnds {
  /** Called if no node could begin the transaction. */
  readonly onRefusal: (error: BalsaError | SqlError) => void;
  /** Called if the transaction ends before its commit has been answered. */
  readonly onEnd: (error: BalsaError | SqlError) => void;
}

export const NO_NODE: Served = { node: 0, index: 0, lagMs: null };

/**
 * Creates the error for a statement that is still pending or only starts when its transaction's
 * function has finished.
 */
export function notAwaited(): BalsaError {
  const message = "the transaction has ended: await each statement in it";
  return new BalsaError("INVALID_ARGUMENT", message);
}
