/** Errors of calls that end without a response, with the outcome of a write. */

import {
  BalsaError,
  type Failure,
  isBalsaCode,
  type SqlError,
  toError,
  withSql,
} from "../../model/errors.ts";
import type { Call } from "./call.ts";
import { HOPELESS } from "./retry.ts";

/** A node's final refusal. An earlier attempt may still have been applied. */
export function refusalError(call: Call, failure: Failure): BalsaError | SqlError {
  // SQLite's errors come after deduplication, and the client has excluded that an earlier attempt is still applied.
  if (!isBalsaCode(failure.code))
    return withSql(toError(failure), call.sqlAt(failure.statementIndex));
  if (failure.outcome === "applied") return toError(failure);
  return toError({ ...failure, outcome: isOpen(call) ? "unknown" : failure.outcome });
}

/**
 * The deadline has passed. One code for all calls that the cluster could not serve in time, whatever the reason was, unless only
 * another configuration of the client would help. `unavailable`: why no node could be reached, if none could.
 */
export function deadlineError(call: Call, unavailable: BalsaError | null): BalsaError {
  const last = (call.attempts === 0 ? unavailable : null) ?? call.lastFailure;
  const waited = `after ${Math.round(call.deadlineMs)} ms`;
  const outcome = isOpen(call) ? "unknown" : "not-applied";
  if (last === null) {
    const message = `no answer ${waited}${consequence(call)}`;
    return new BalsaError("DEADLINE_EXCEEDED", message, { outcome });
  }
  const { code, message, facts } = last;
  const isMisconfigured = isBalsaCode(code) && HOPELESS.has(code);
  const text = `gave up ${waited}; the last attempt failed with ${code}: ${message}`;
  return new BalsaError(isMisconfigured ? code : "DEADLINE_EXCEEDED", text + consequence(call), {
    outcome,
    facts: { ...facts, last: code },
  });
}

export function cancelledError(call: Call): BalsaError {
  return new BalsaError("CANCELLED", `the caller gave up${consequence(call)}`, {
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
  if (isOpen(call)) return "; the write may have been applied, or be applied yet";
  const isRead = call.readConsistency !== null || call.kind === "step";
  return isRead ? "" : "; nothing took effect";
}
