/**
 * The state of a caller's SQLite connection, which the client sends with each request
 * (docs/decisions/clients.md#connections).
 */

import { BalsaError } from "./errors.ts";

/**
 * A connection's `PRAGMA foreign_keys` state.
 * - `default`: the cluster's setting applies.
 * - `unknown`: a libSQL stream has not set the pragma, but its client may have turned foreign keys
 *   off on an earlier stream.
 */
export type ConnectionKeys = "default" | "off" | "unknown";

export const CONNECTION_KEYS: readonly ConnectionKeys[] = ["default", "off", "unknown"];

/** Mirrors balsa.v1.ConnectionState. A null field means that the value is unknown. */
export interface ConnectionState {
  /** The value of last_insert_rowid() before the request or transaction. */
  readonly rowid: bigint | null;
  /** The value of changes() before the request or transaction. */
  readonly changes: number | null;
  readonly keys: ConnectionKeys;
  /** The value of `PRAGMA legacy_alter_table`. Default false. */
  readonly isLegacyAlter?: boolean;
}

const INSTEAD = {
  last_insert_rowid: "use RETURNING, or the rowid in the result of the INSERT",
  changes: "use the number of changes in the result of the write",
};

export function unknownValue(name: keyof typeof INSTEAD): BalsaError {
  const message =
    `${name}() has no value here, because the statement that set it used another connection, or ran concurrently ` +
    `with other statements, or failed: send both in one transaction, batch or script, or ${INSTEAD[name]}`;
  return new BalsaError("REFUSED", message);
}

export function legacyAlterLeft(): BalsaError {
  const message =
    "PRAGMA legacy_alter_table would not last beyond this request: send it in one script with the " +
    "statements that need it, and set it back at the end";
  return new BalsaError("REFUSED", message);
}
