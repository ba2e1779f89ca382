/**
 * Filters out the statements in a sqlite3 dump that write to SQLite's internal tables, which a
 * cluster rejects.
 */

import { CliError, EXIT, type Output } from "./result.ts";

/** Matches writes to the query planner's statistics, which only ANALYZE may change. */
const STATISTICS = /^(analyze\s+"?sqlite_|(delete\s+from|insert\s+into)\s+"?sqlite_stat\d)/i;
/**
 * Newer dumps wrap the rows of sqlite_sequence in these statements, but the table exists without
 * them.
 */
const REDUNDANT =
  /^(pragma\s+writable_schema\s*=\s*(on|off|0|1)$|create\s+table\s+if\s+not\s+exists\s+sqlite_sequence\b)/i;
const VIRTUAL_TABLE = /^insert\s+into\s+"?sqlite_(schema|master)\b.*'create virtual table/is;

export class DumpInternals {
  readonly #output: Pick<Output, "err">;
  #hadStatistics = false;

  constructor(output: Pick<Output, "err">) {
    this.#output = output;
  }

  /**
   * Returns whether to skip a statement.
   * @throws CliError for a virtual table, with `place` as the message prefix
   */
  skips(text: string, place = ""): boolean {
    if (VIRTUAL_TABLE.test(text)) {
      const message =
        "the dump creates virtual tables by writing to the schema, which a cluster does not allow. " +
        "Load it with sqlite3 into a new file " +
        "and create a cluster from that (balsa import), or replace these lines with CREATE VIRTUAL TABLE";
      throw new CliError(EXIT.failed, place + message);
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
