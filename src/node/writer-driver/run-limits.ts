/** Decides when the leader stops a running request, and why. */

import { writeTimeout } from "../../model/database-tokens.ts";
import { type Failure, failure } from "../../model/errors.ts";
import type { Writer } from "../../ports/engine.ts";
import { LONG_WRITE_MS } from "./writer-follower.ts";

export type StopReason =
  | { readonly cause: "cancel" }
  | { readonly cause: "deadline"; readonly error: Failure }
  /** The request runs again after a COMMIT: in a side writer if it `moves`. */
  | { readonly cause: "long_write"; readonly moves: boolean };

export const STOP_REASONS = {
  cancel: "a write was cancelled",
  deadline: "a write exceeded its deadline",
  long_write: "a long write delayed other writes",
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
/**
 * While another database needs the writer, a request moves to a side writer after this long rather
 * than after `LONG_WRITE_MS`.
 */
const CONTENDED_MS = 150;
/** It gets longer if it would then have to wait for the end of another long write. */
const NO_SIDE_WRITER_MS = 300;

/** Everything that the decision depends on. */
export interface RunningRequest {
  readonly ranMs: number;
  /** See `SLOW_CPU_MS_MIN`. */
  readonly isSlow: boolean;
  readonly isDiscarded: boolean;
  /** Whether its caller's deadline has passed. */
  readonly isExpired: boolean;
  /** What it is doing, and the node's time limit for that. */
  readonly limit: { readonly what: "write" | "procedure"; readonly ms: number };
  readonly isImporting: boolean;
  /** The time limit of its database. */
  readonly ownLimit: Writer["timeLimit"];
  readonly isUntrusted: boolean | undefined;
  /** Whether a side writer could take it, and the cluster has other databases. */
  readonly isMovable: boolean;
  /** Whether that side writer could start now. */
  readonly hasSideWriter: boolean;
  /** Whether another database needs the writer. */
  readonly isContended: boolean;
  /**
   * Whether reads cannot see earlier writes, because SQLite cannot commit them while it is running.
   */
  readonly blocksCommit: boolean;
}

/** Returns null if the request may go on. */
export function reasonToStop(request: RunningRequest): StopReason | null {
  const { ranMs, isSlow, limit, ownLimit } = request;
  if (request.isDiscarded) return { cause: "cancel" };
  if (isSlow && ownLimit !== undefined && ownLimit.usedMs >= ownLimit.limitMs)
    return { cause: "deadline", error: writeTimeout(ownLimit.limitMs, request.isUntrusted) };
  if (ranMs >= limit.ms || (isSlow && request.isExpired)) {
    const subject = request.isImporting ? "import of the procedures" : limit.what;
    const message = `the ${subject} was stopped after ${Math.round(ranMs)} ms; ${describeLimit(limit)}`;
    return { cause: "deadline", error: failure("DEADLINE_EXCEEDED", message) };
  }
  if (!isSlow || request.isImporting) return null;
  const { isMovable: moves, blocksCommit } = request;
  const contendedMs = request.hasSideWriter ? CONTENDED_MS : NO_SIDE_WRITER_MS;
  const afterMs = moves && (request.isContended || blocksCommit) ? contendedMs : LONG_WRITE_MS;
  // Waiting for a write with a short limit costs less than running it twice.
  if (ranMs < afterMs || (ownLimit?.limitMs ?? Infinity) <= 2 * afterMs) return null;
  return moves || blocksCommit ? { cause: "long_write", moves } : null;
}

function describeLimit({ what, ms }: RunningRequest["limit"]): string {
  if (ms === Infinity)
    return "its caller has cancelled it, or must allow more time (deadlineMs, --deadline-ms)";
  const limit = `the node's limit is ${ms} ms (${what}DeadlineMs, balsa serve --${what}-deadline-ms)`;
  return what === "write" ? `${limit}, unless an administrator sends it with longRunning` : limit;
}
