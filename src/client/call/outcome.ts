/** Creates the errors for failed calls, including whether a write may have been applied. */

import {
  BalsaError,
  type Failure,
  isBalsaCode,
  type SqlError,
  toError,
  withSql,
} from "../../model/errors.ts";
import { withRecipe } from "../../model/missing-functions.ts";
import type { Call } from "./call.ts";
import { FATAL_CODES } from "./retry.ts";

/**
 * Creates the error for a node's final rejection. An earlier attempt may still have been applied.
 */
export function refusalError(call: Call, failure: Failure): BalsaError | SqlError {
  // SQLite errors occur after deduplication, and the client has ensured that no earlier attempt can
  // still be applied.
  if (!isBalsaCode(failure.code)) {
    const error = toError({ ...failure, message: withRecipe(failure.message) });
    return withSql(error, call.sqlAt(failure.statementIndex));
  }
  if (failure.outcome === "applied") return toError(failure);
  return toError({ ...failure, outcome: isOpen(call) ? "unknown" : failure.outcome });
}

/**
 * Creates the error for an expired deadline. The code is DEADLINE_EXCEEDED regardless of the cause,
 * unless the client is misconfigured. If no node could be reached, `unavailable` gives the reason.
 */
export function deadlineError(call: Call, unavailable: BalsaError | null): BalsaError {
  const last = (call.attempts === 0 ? unavailable : null) ?? call.lastFailure;
  const waitedMs =
    call.after === null
      ? Math.min(call.deadlineMs, call.deadline - call.startedAt)
      : call.deadlineMs;
  const waited = `after ${Math.round(waitedMs)} ms`;
  const outcome = isOpen(call) ? "unknown" : "not-applied";
  if (last === null) {
    const message = `no response ${waited}${consequence(call)}`;
    return new BalsaError("DEADLINE_EXCEEDED", message, { outcome });
  }
  const { code, message, facts } = last;
  const isMisconfigured = isBalsaCode(code) && FATAL_CODES.has(code);
  const isNews = unavailable !== null && !unavailable.message.includes(message);
  const since = isNews ? `; no further attempt was possible: ${unavailable.message}` : "";
  const text = `gave up ${waited}; the last attempt failed with ${code}: ${message}${since}`;
  return new BalsaError(isMisconfigured ? code : "DEADLINE_EXCEEDED", text + consequence(call), {
    outcome,
    facts: { ...facts, last: code },
  });
}

export function cancelledError(call: Call): BalsaError {
  return new BalsaError("CANCELLED", `the call was cancelled${consequence(call)}`, {
    outcome: isOpen(call) ? "unknown" : "not-applied",
    cause: call.signal?.reason,
  });
}

export function closedError(call: Call | null): BalsaError {
  if (call === null) return new BalsaError("CLOSED", "the client is closed");
  return new BalsaError("CLOSED", `the client was closed${consequence(call)}`, {
    outcome: isOpen(call) ? "unknown" : "not-applied",
  });
}

function isOpen(call: Call): boolean {
  return call.kind === "write" && call.uncertain;
}

function consequence(call: Call): string {
  if (isOpen(call)) return "; the write may have been applied or may still be applied";
  const isRead = call.readConsistency !== null || call.kind === "step";
  return isRead ? "" : "; nothing took effect";
}
