/**
 * The errors of a roll-forward, which both its file worker and the command that restores create.
 */

import { BalsaError } from "../../../model/errors.ts";
import type { LogIndex } from "../../../raft/entry.ts";

/**
 * Thrown when a roll-forward produces different results than the cluster did. Its code is INTERNAL.
 */
export class RollForwardDiffers extends BalsaError {
  constructor(message: string) {
    super("INTERNAL", message);
  }
}

/**
 * Builds the error for an entry written by a newer build. Starting from an older copy of the
 * database would not help.
 */
export function unknownEntryError(index: LogIndex, detail: string): BalsaError {
  const message = `cannot apply log entry ${index}: ${detail}, or restore only up to --index ${index - 1}`;
  return new BalsaError("PROTOCOL", message);
}
