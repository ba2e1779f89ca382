/** How the libraries behind the commands report to an operator: errors, notices and progress. */

import { messageOf } from "../std/error-message.ts";
import { hideSecrets } from "../std/secrets.ts";
import { joinLines, type Lines } from "../std/terminal-text.ts";
import { nextTurn } from "../std/timers.ts";
import { BalsaError, SqlError } from "./errors.ts";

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

/**
 * Rethrows an error from a local operation, so that a local UNAVAILABLE error (a locked directory,
 * for example) is not reported as an unreachable cluster.
 */
export function failLocally(error: unknown): never {
  if (!(error instanceof BalsaError) || error instanceof OperatorError) throw error;
  const code = error.code === "INVALID_ARGUMENT" ? error.code : "REFUSED";
  throw new OperatorError(code, error.message, error);
}

/** Formats any error for an operator. Only an OperatorError can have several lines. */
export function describeError(error: unknown): string {
  const text = hideSecrets(messageOf(error));
  if (error instanceof OperatorError) return text;
  const message = text.replaceAll("\n", "\\n");
  if (!(error instanceof BalsaError || error instanceof SqlError)) return message;
  const at = error.statementIndex;
  return `${error.code}: ${at > 0 ? `statement ${at + 1}: ` : ""}${message}`;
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

/** How the caller of a long operation follows and stops it. */
export interface Operation {
  /** SQLite calls cannot be interrupted, so the operation stops after the current one. */
  readonly signal: AbortSignal;
  readonly onEvent: OnEvent;
}

/**
 * Throws the signal's reason if it is aborted. It first yields, so that an abort that was requested
 * while SQLite was blocking the thread takes effect.
 */
export async function checkAborted(signal: AbortSignal): Promise<void> {
  await nextTurn();
  signal.throwIfAborted();
}
