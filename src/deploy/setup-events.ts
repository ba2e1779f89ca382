/** How the setup of a node, on a machine or in a pod, reports to its caller and is stopped. */

import type { OperationEvent } from "../model/operator.ts";
import type { RestoredCluster } from "../recovery/restore.ts";
import type { Lines } from "../std/terminal-text.ts";

export type SetupEvent =
  | OperationEvent
  /** What the setup does or has found, as complete lines. */
  | { readonly kind: "step"; readonly text: Lines }
  /** A rebuild has filled the data directory. */
  | { readonly kind: "restored"; readonly restored: RestoredCluster };

export type OnSetupEvent = (event: SetupEvent) => void;

export interface SetupCaller {
  readonly onEvent: OnSetupEvent;
  /**
   * Runs a step that must clean up if it is stopped, with the signal that stops it. During any
   * other step, the process can simply end.
   *
   * @param kept describes the state that the stopped step leaves behind
   */
  withSignal<T>(kept: string, run: (signal: AbortSignal) => Promise<T>): Promise<T>;
}
