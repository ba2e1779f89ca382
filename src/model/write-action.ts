/** The kinds of writes, from a node's service to its writer process. */

import type { WriteOptions } from "../wire/generated/messages.ts";
import type { Setting } from "./settings.ts";

/** The action that the writer process executes. */
export type WriteAction =
  /** `batch`: encoded balsa.v1.Batch. */
  | { readonly kind: "batch"; readonly batch: Uint8Array }
  | { readonly kind: "openSession" }
  /** Between transactions. */
  | { readonly kind: "setting"; readonly setting: Setting }
  /** Decides the outcome of the transaction of this session and sequence: unless it was committed, it never will be. */
  | { readonly kind: "resolveTransaction" }
  /**
   * Opens the interactive transaction. While it is open, the writer gets only its steps. `batch`: its first step, or empty. The
   * result is that of the step, or empty if it must be sent again as a step of its own, for example because it failed.
   */
  | { readonly kind: "begin"; readonly batch: Uint8Array }
  | StepAction;

/** A step of the open interactive transaction. */
export type StepAction =
  | { readonly kind: "run"; readonly batch: Uint8Array }
  | { readonly kind: "savepoint" | "release" | "rollbackTo" | "commit" | "rollback" };

/** Bytes of the action's batch; 0 if it has none. */
export function batchBytes(action: WriteAction): number {
  return "batch" in action ? action.batch.length : 0;
}

/** The options with foreign keys turned off. Such a write runs in a SQLite transaction of its own, and checks them at its end. */
export function withoutForeignKeys(options: WriteOptions | undefined): WriteOptions {
  return { ...options, foreignKeys: false };
}
