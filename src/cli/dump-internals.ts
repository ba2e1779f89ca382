/** The statements with which a dump of sqlite3 fills SQLite's own tables. A cluster refuses them. */

import { CliError, EXIT, type Output } from "./result.ts";

/** Statistics of the query planner, which only ANALYZE may write. */
const STATISTICS = /^(analyze\s+"?sqlite_|(delete\s+from|insert\s+into)\s+"?sqlite_stat\d)/i;
/** Newer dumps have these around the rows of sqlite_sequence, which exists without them. */
const NEEDLESS =
  /^(pragma\s+writable_schema\s*=\s*(on|off|0|1)$|create\s+table\s+if\s+not\s+exists\s+sqlite_sequence\b)/i;
const VIRTUAL_TABLE = /^insert\s+into\s+"?sqlite_(schema|master)\b.*'create virtual table/is;

export class DumpInternals {
  readonly #output: Pick<Output, "err">;
  #hadStatistics = false;

  constructor(output: Pick<Output, "err">) {
    this.#output = output;
  }

  /** Whether a statement is left out. @throws CliError for a virtual table; `place` begins its message */
  skips(text: string, place = ""): boolean {
    if (VIRTUAL_TABLE.test(text)) {
      const message =
        "the dump creates virtual tables by writing to the schema, which a cluster refuses. " +
        "Load it with sqlite3 into a new file " +
        "and create a cluster from that (balsa import), or replace these lines by CREATE VIRTUAL TABLE";
      throw new CliError(EXIT.failed, place + message);
    }
    if (!STATISTICS.test(text)) return NEEDLESS.test(text);
    if (!this.#hadStatistics) {
      this.#output.err(
        "The statistics of the query planner were skipped; create them with: balsa sql ANALYZE\n",
      );
    }
    this.#hadStatistics = true;
    return true;
  }
}
