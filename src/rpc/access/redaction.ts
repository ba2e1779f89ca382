/**
 * Reduces failures and the status to what a token that is limited to one database may see. A node's
 * description of its own problems can quote the name, SQL or data of any database, so only the
 * codes and fields that are listed here pass.
 */

import { BALSA_CODES, type BalsaCode, type Failure, isBalsaCode } from "../../model/errors.ts";
import type { StatusResponse } from "../../wire/generated/messages.ts";

/**
 * The codes whose messages describe only the request itself or the cluster's leadership. So do all
 * of SQLite's.
 */
const SHOWN_CODES: ReadonlySet<string> = new Set<BalsaCode>([
  "CANCELLED",
  "CURSOR_LOST",
  "DATABASE_BROKEN",
  "DATABASE_FROZEN",
  "DATABASE_MOVED",
  "DATABASE_REPAIRING",
  "INVALID_ARGUMENT",
  "LEADERSHIP_LOST",
  "LIMIT_EXCEEDED",
  "NO_LEADER",
  "NO_SUCH_DATABASE",
  "NO_SUCH_PROCEDURE",
  "NOT_LEADER",
  "OUT_OF_ORDER",
  "OVERLOADED",
  "PERMISSION_DENIED",
  "PROCEDURE_FAILED",
  "PROTOCOL",
  "REFUSED",
  "SEQUENCE_EXPIRED",
  "SESSION_EXPIRED",
  "SNAPSHOT_TOO_OLD",
  "TRANSACTION_ABORTED",
  "TRANSACTION_TIMEOUT",
  "UNAUTHENTICATED",
  "WRONG_CLUSTER",
]);
/** The facts that clients use to decide whether and where to retry. */
const SHOWN_FACTS: ReadonlySet<string> = new Set([
  "address",
  "last",
  "leader",
  "relay",
  "waitedFor",
]);

const HIDDEN = "details are hidden from a token that is limited to one database";

export function redactFailure(why: Failure): Failure {
  const { code } = why;
  if (!isBalsaCode(code) || SHOWN_CODES.has(code)) return why;
  // The request itself ran for too long.
  if (code === "DEADLINE_EXCEEDED" && ("limit" in why.facts || "ranMs" in why.facts)) return why;
  return withoutDetails(why);
}

/** Hides the details of a failure, whatever its code is. */
export function withoutDetails(why: Failure): Failure {
  const { code, outcome, statementIndex } = why;
  const facts = Object.entries(why.facts).filter(([name]) => SHOWN_FACTS.has(name));
  const message = isBalsaCode(code) ? `${BALSA_CODES[code]} (${HIDDEN})` : HIDDEN;
  return { code, message, outcome, statementIndex, facts: Object.fromEntries(facts) };
}

/** Keeps what a client needs in order to find the leader and the nodes that are serving. */
export function redactStatus(status: StatusResponse): StatusResponse {
  const { id, role, term, leader, leaderAddress, address, clusterId, members, caller } = status;
  const { lastIndex, commitIndex, appliedIndex, configurationIndex, lagMs } = status;
  const { version, engineVersion, ownEngineVersion, proceduresVersion, extensions } = status;
  return {
    ...{ id, role, term, leader, leaderAddress, address, clusterId, members, caller },
    ...{ lastIndex, commitIndex, appliedIndex, configurationIndex, lagMs },
    ...{ version, engineVersion, ownEngineVersion, proceduresVersion, extensions },
    ...{ databaseBytes: 0, pid: 0, highestId: 0, settings: [], problems: [] },
    unavailableReason: status.unavailableReason === undefined ? undefined : HIDDEN,
  };
}
