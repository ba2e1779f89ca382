/** How the libraries behind the commands report to an operator: errors, notices and progress. */

import { joinLines, type Lines } from "../std/terminal-text.ts";
import { BalsaError } from "./errors.ts";

/**
 * An error whose message is complete advice, which is shown without its code and may have several
 * lines.
 */
export class OperatorError extends BalsaError {
  /**
   * @param code INVALID_ARGUMENT if the caller's arguments are wrong, UNAVAILABLE if the cluster
   *   cannot be reached, and REFUSED for any other failure
   */
  constructor(
    code: "INVALID_ARGUMENT" | "UNAVAILABLE" | "REFUSED",
    message: Lines,
    cause?: unknown,
  ) {
    super(code, joinLines(message), { cause });
  }
}

export interface ProgressUpdate {
  /** The current step, such as `copying`. */
  readonly step: string;
  /** Omitted if the step has no measurable progress. */
  readonly done?: number;
  /** Omitted or null if the total is unknown. */
  readonly total?: number | null;
  /** Unit of `done` and `total`, in the plural. Defaults to `bytes`. */
  readonly unit?: string;
}

export type OperationEvent =
  /** Replaces the previous progress. Null means that the step has ended. */
  | { readonly kind: "progress"; readonly progress: ProgressUpdate | null }
  /** Something to know while the operation continues. The text has no final line break. */
  | { readonly kind: "notice" | "warning"; readonly text: Lines };

/** Receives the events of a long operation. */
export type OnEvent = (event: OperationEvent) => void;
