/** The kinds of write that a node passes to its writer process. */

import type { WriteOptions } from "../wire/generated/messages.ts";
import type { Setting } from "./settings.ts";

/** The action that the writer process executes. */
export type WriteAction =
  /**
   * Executes `batch`, an encoded balsa.v1.Batch. `isCall` tells the node that it is a procedure
   * call.
   */
  | { readonly kind: "batch"; readonly batch: Uint8Array; readonly isCall?: boolean }
  | { readonly kind: "openSession" }
  /** Changes a setting. This runs between transactions. */
  | { readonly kind: "setting"; readonly setting: Setting }
  /**
   * Resolves the transaction with this session and sequence number. If it has not been committed,
   * it never will be.
   */
  | { readonly kind: "resolveTransaction" }
  /**
   * Opens an interactive transaction, during which its database receives only that transaction's
   * steps. `batch` is the first step, or empty. The result is that step's result, or empty if the
   * step must be resent separately, as after a failure.
   */
  | { readonly kind: "begin"; readonly batch: Uint8Array }
  | StepAction
  | RowsAction;

/**
 * A request of the transaction `lockOwner`, which locks rows. It is scheduled like a plain write.
 * `batch` is as for "begin" and "run", and is empty otherwise.
 */
export interface RowsAction {
  readonly kind: "rows";
  readonly step: StepAction["kind"] | "begin";
  readonly batch: Uint8Array;
}

/** A step of the open interactive transaction. */
export type StepAction =
  | { readonly kind: "run"; readonly batch: Uint8Array }
  | { readonly kind: "savepoint" | "release" | "rollbackTo" | "commit" | "rollback" };

/**
 * How long the writes of one database may run between two COMMITs, before the other databases get
 * their turn.
 */
export const TURN_MS = 150;

/**
 * An interactive transaction can move to a side writer until its steps reach this size, because the
 * writer keeps a copy of them for that purpose.
 */
export const MOVABLE_BYTES_MAX = 32 * 1024 * 1024;

const STEPS = new Set(["run", "savepoint", "release", "rollbackTo", "commit", "rollback"]);

export function isStep(action: WriteAction): action is StepAction {
  return STEPS.has(action.kind);
}

/** Returns the size of the action's batch in bytes, or 0 if it has none. */
export function batchBytes(action: WriteAction): number {
  return "batch" in action ? action.batch.length : 0;
}

/**
 * Returns the options with foreign keys off. Such a write runs in its own SQLite transaction and is
 * checked at the end.
 */
export function withoutForeignKeys(options: WriteOptions | undefined): WriteOptions {
  return { ...options, foreignKeys: false };
}
