/**
 * Filters out the statements in a sqlite3 dump that write to SQLite's internal tables, which a
 * cluster rejects.
 */

import { CliError, EXIT, type Output } from "../result.ts";

/** Matches writes to the query planner's statistics, which only ANALYZE may change. */
const STATISTICS = /^(analyze\s+"?sqlite_|(delete\s+from|insert\s+into)\s+"?sqlite_stat\d)/i;
/**
 * Newer dumps wrap the rows of sqlite_sequence in these statements, but the table exists without
 * them.
 */
const REDUNDANT =
  /^(pragma\s+writable_schema\s*=\s*(on|off|0|1)$|create\s+table\s+if\s+not\s+exists\s+sqlite_sequence\b)/i;
const VIRTUAL_TABLE = /^insert\s+into\s+"?sqlite_(schema|master)\b.*'create virtual table/is;

/** The way in for any dump that the shell cannot run. */
export const IMPORT_ADVICE =
  "To load a dump of a whole database, run sqlite3 new.db < FILE, and then balsa database import NAME new.db";

export class DumpInternals {
  readonly #output: Pick<Output, "err">;
  #hadStatistics = false;

  constructor(output: Pick<Output, "err">) {
    this.#output = output;
  }

  /**
   * Returns whether to skip a statement.
   * @throws CliError for a virtual table
   */
  skips(text: string): boolean {
    if (VIRTUAL_TABLE.test(text)) {
      const why =
        "the dump creates virtual tables by writing to the schema, which a cluster does not allow";
      throw new CliError(EXIT.failed, `${why}. ${IMPORT_ADVICE}`);
    }
    if (!STATISTICS.test(text)) return REDUNDANT.test(text);
    if (!this.#hadStatistics) {
      this.#output.err(
        "Skipped the query planner statistics; recreate them with: balsa sql ANALYZE\n",
      );
    }
    this.#hadStatistics = true;
    return true;
  }
}
