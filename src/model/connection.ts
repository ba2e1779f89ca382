/** The state of a caller's SQLite connection, which its client sends with each request (docs/decisions/connections.md). */

import { BalsaError } from "./errors.ts";

/**
 * `PRAGMA foreign_keys` of a connection.
 * - `default`: as the cluster's setting.
 * - `unknown`: a libSQL stream that has not set it. Its client may have turned the keys off on an earlier stream.
 */
export type ConnectionKeys = "default" | "off" | "unknown";

export const CONNECTION_KEYS: readonly ConnectionKeys[] = ["default", "off", "unknown"];

/** As balsa.v1.ConnectionState. Null: the value is not known. */
export interface ConnectionState {
  /** last_insert_rowid() before the request or transaction. */
  readonly rowid: bigint | null;
  /** changes() before the request or transaction. */
  readonly changes: number | null;
  readonly keys: ConnectionKeys;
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
