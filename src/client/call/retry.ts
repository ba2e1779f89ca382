/** Retry rules for each error code, and the backoff between attempts. */

import type { BalsaCode } from "../../model/errors.ts";

/**
 * - `elsewhere`: not executed; retry immediately on another node.
 * - `later`: not executed; retry after a pause.
 * - `same`: possibly executed. A read is retried; a write is retried with the same session and
 *   sequence number, so that it takes effect once.
 * - `session`: not executed because the session expired; a write moves to a new session unless the
 *   outcome of an earlier attempt is unknown.
 * - `never`: a retry would fail the same way.
 */
export type RetryRule = "elsewhere" | "later" | "same" | "session" | "never";

export const RETRY: Readonly<Record<BalsaCode, RetryRule>> = {
  INVALID_ARGUMENT: "never",
  REFUSED: "never",
  UNAUTHENTICATED: "never",
  PERMISSION_DENIED: "never",
  LIMIT_EXCEEDED: "never",
  NOT_LEADER: "elsewhere",
  NO_LEADER: "later",
  LEADERSHIP_LOST: "same",
  UNAVAILABLE: "same",
  OVERLOADED: "later",
  NO_SPACE: "later",
  PROCESS_CRASHED: "never",
  DEADLINE_EXCEEDED: "never",
  CANCELLED: "never",
  SESSION_EXPIRED: "session",
  SEQUENCE_EXPIRED: "never",
  OUT_OF_ORDER: "later",
  SNAPSHOT_TOO_OLD: "never",
  CURSOR_LOST: "never",
  NO_SUCH_BLOB: "never",
  NO_SUCH_DATABASE: "never",
  DATABASE_EXISTS: "never",
  DATABASE_FROZEN: "later",
  DATABASE_MOVED: "never",
  DATABASE_REPAIRING: "later",
  DATABASE_BROKEN: "never",
  NO_SUCH_PROCEDURE: "never",
  PROCEDURE_FAILED: "never",
  TRANSACTION_TIMEOUT: "never",
  TRANSACTION_ABORTED: "never",
  NESTED_CALL: "never",
  CLOSED: "same",
  PROTOCOL: "elsewhere",
  WRONG_CLUSTER: "elsewhere",
  NOT_SERVING: "elsewhere",
  FILE_CHANGED: "elsewhere",
  INTERNAL: "never",
};

/** Connection errors that a retry cannot fix. If all nodes return one, calls fail immediately. */
export const FATAL_CODES: ReadonlySet<BalsaCode> = new Set<BalsaCode>([
  "PROTOCOL",
  "WRONG_CLUSTER",
  "UNAUTHENTICATED",
  "PERMISSION_DENIED",
]);

/**
 * How long NO_SPACE is retried. This is enough for a node with free space to take over or for the
 * WAL to be truncated.
 */
export const NO_SPACE_RETRY_MS = 3_000;

/** Minimum and maximum backoff between attempts. */
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 500;

/**
 * Returns the backoff before the next attempt: a sixth of the time already spent, with ±25% jitter.
 * The end of a short outage is therefore detected quickly, while a long outage causes only two
 * attempts per second.
 */
export function pauseMs(spentMs: number, random: number = Math.random()): number {
  const pause = Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS_MIN, spentMs / 6));
  return pause * (0.75 + random / 2);
}
