/**
 * The interface between a transaction and the two ways to execute its steps: held-steps.ts and
 * optimistic-steps.ts.
 */

import { BalsaError, type SqlError } from "../../model/errors.ts";
import type { InnerStepKind } from "../../wire/generated/messages.ts";
import type { Served } from "../connection/served.ts";
import type { StepRowids } from "./rowids.ts";
import type { OuterReadGuard } from "./transaction-scope.ts";

export interface StepResponse {
  /** Encoded balsa.v1.BatchResult. */
  readonly result: Uint8Array;
  /**
   * Values of last_insert_rowid() that may still change, or null if the values in the result are
   * final.
   */
  readonly rowids: StepRowids | null;
}

export interface TransactionSteps extends OuterReadGuard {
  readonly served: Served;
  /**
   * Executes a step; steps take effect in call order. `batch` is an encoded balsa.v1.Batch for
   * "run" and empty otherwise.
   */
  step(kind: InnerStepKind, batch: Uint8Array): Promise<StepResponse>;
  /**
   * Rolls back. Resolves if all data that the steps have read is confirmed as committed, and
   * rejects otherwise.
   */
  rollback(): Promise<void>;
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
