/** The limits after which the leader stops a running request, and the reasons that it reports. */

import type { Failure } from "../../model/errors.ts";

/** A running request that the writer has been asked to interrupt. */
export interface Stop {
  /** The request's error, or null if it runs again after a COMMIT. */
  readonly error: Failure | null;
  readonly cause: keyof typeof STOP_REASONS;
  /** The monotonic time and the writer's `busyMs` at which the process is killed instead. */
  readonly killAtMs: number;
  readonly killAtBusyMs: number;
}

export const STOP_REASONS = {
  cancel: "a write was cancelled",
  deadline: "a write exceeded its deadline",
  long_write: "a long write delayed the commit of earlier writes",
} as const;
/**
 * How much time and CPU time an interrupt may take. SQLite cannot interrupt a function call, or a
 * procedure's JavaScript.
 */
export const INTERRUPT_MS_MAX = 2_000;
export const INTERRUPT_CPU_MS_MAX = 250;
/**
 * A request is allowed to run for at least this long, even if its deadline passed while it was
 * queued.
 */
export const RUN_MS_MIN = 250;
/**
 * A request counts as slow only once it has used this much CPU time. Until then, it is waiting for
 * a core or for the disk, and a new writer would have to wait too, and would add to the load.
 */
export const SLOW_CPU_MS_MIN = 100;
/**
 * How long a setting change waits before preempting an open transaction. The wait is doubled for a
 * running statement.
 */
export const SETTING_WAIT_MS = 2_000;

export function describeLimit(what: string, limitMs: number): string {
  if (limitMs === Infinity)
    return "its caller has cancelled it, or must allow more time (deadlineMs, --deadline-ms)";
  const limit = `the node's limit is ${limitMs} ms (${what}DeadlineMs, balsa serve --${what}-deadline-ms)`;
  return what === "write" ? `${limit}, unless an administrator sends it with longRunning` : limit;
}
