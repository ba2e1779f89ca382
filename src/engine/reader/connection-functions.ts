/**
 * Makes last_insert_rowid(), changes() and PRAGMA foreign_keys return the client's values on a
 * read-only connection.
 */

import type { Database } from "better-sqlite3";
import { type ConnectionState, unknownValue } from "../../model/connection.ts";
import { BalsaError } from "../../model/errors.ts";

export class ConnectionFunctions {
  /**
   * The caller's connection state, or undefined if the caller has no connection. Set it before each
   * query.
   */
  state: ConnectionState | undefined;

  constructor(database: Database) {
    const known = (name: "last_insert_rowid" | "changes", value?: bigint | number | null) => {
      if (value === null || value === undefined) throw unknownValue(name);
      return BigInt(value);
    };
    database.function("last_insert_rowid", () => known("last_insert_rowid", this.state?.rowid));
    database.function("changes", () => known("changes", this.state?.changes));
    // This function implements PRAGMA foreign_keys (see `readerPragmaText`).
    database.function("balsa_keys_off", () => (this.state?.keys === "off" ? 1n : 0n));
    database.function("total_changes", () => {
      const message =
        "total_changes() is not allowed: all clients share the writer's connection; use changes() or RETURNING";
      throw new BalsaError("REFUSED", message);
    });
  }
}
