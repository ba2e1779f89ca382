/**
 * Refreshes the query planner's statistics on the leader, for `PRAGMA optimize`
 * (docs/decisions/execution.md#planner-statistics).
 *
 * Estimates depend on the layout of pages, which differs between nodes. The leader therefore rolls
 * its ANALYZE back, and logs a transaction that stores the results as values.
 */

import type { Database } from "better-sqlite3";
import { OPTIMIZE_PROCEDURE } from "../../../model/pragma.ts";
import { quoteName } from "../../../model/tokenizer.ts";
import type { WriteContext } from "../../../wire/generated/messages.ts";
import { encodeBatch, encodeScript } from "../../../wire/statement-codec.ts";
import { toStatementFailure } from "../../shared/sqlite/engine-fault.ts";
import { UNBOUNDED } from "../../shared/statement/request-limits.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";
import { type StaleTable, StaleTables } from "./stale-tables.ts";
import type { RunOutcome, StepOutcome, StepRecorder } from "./step-recorder.ts";

type StatisticsRow = [table: string, index: string | null, stat: string];

/** ANALYZE reads about twice this many entries of each index. */
const ANALYSIS_LIMIT = 1_000;
/** An automatic refresh leaves further tables to the next one, because other writes wait for it. */
const AUTOMATIC_TABLES_MAX = 8;
/** Analyzes nothing, but creates the statistics tables, and makes every connection load them. */
const LOAD = { sql: "ANALYZE main.sqlite_schema" };

export class StatisticsRefresher {
  readonly #database: Database;
  readonly #parts: TransactionParts;
  readonly #transaction: OpenTransaction;
  readonly #recorder: StepRecorder;
  readonly #stale: StaleTables;

  constructor(
    database: Database,
    parts: TransactionParts,
    transaction: OpenTransaction,
    recorder: StepRecorder,
  ) {
    this.#database = database;
    this.#parts = parts;
    this.#transaction = transaction;
    this.#recorder = recorder;
    this.#stale = new StaleTables(database);
  }

  /**
   * Replaces all stale statistics. The client receives `result`, and so sees none of the changes.
   * @returns null if no table is stale
   */
  run(context: WriteContext, result: Uint8Array, isAutomatic: boolean): StepOutcome | null {
    const { requests, functions, flush } = this.#parts;
    const limit = isAutomatic ? AUTOMATIC_TABLES_MAX : Number.POSITIVE_INFINITY;
    let tables: StaleTable[];
    let isComplete: boolean;
    try {
      ({ tables, isComplete } = this.#stale.find(limit));
    } catch (error) {
      return { kind: "failure", failure: toStatementFailure(error, 0) };
    }
    if (tables.length === 0) return null;
    requests.allowStatisticsWrites();
    // The rollback would otherwise undo the changes to the sessions that ANALYZE flushes.
    flush();
    const rows = this.#sample(tables);
    if (!Array.isArray(rows)) return rows;
    const deletions = tables.flatMap(({ name }) => [
      { sql: "DELETE FROM main.sqlite_stat1 WHERE tbl = ? COLLATE NOCASE", args: [name] },
      { sql: "DELETE FROM main.sqlite_stat4 WHERE tbl = ? COLLATE NOCASE", args: [name] },
    ]);
    const sql = "INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)";
    const statements = [LOAD, ...deletions, ...rows.map((args) => ({ sql, args })), LOAD];
    functions.beginRequest(context.timeMs, context.seed);
    this.#transaction.begin("batch");
    const stored = this.#recorder.run(encodeBatch(statements, UNBOUNDED));
    if (stored.kind === "failure") this.#transaction.rollback();
    if (stored.kind !== "answer") return stored;
    requests.statistics.refreshed(isComplete);
    return this.#recorder.commit(context, result, OPTIMIZE_PROCEDURE);
  }

  /** Returns the new rows of sqlite_stat1, or the outcome of a failed ANALYZE. */
  #sample(tables: readonly StaleTable[]): StatisticsRow[] | RunOutcome {
    const { hooks } = this.#parts.functions;
    // ANALYZE counts all rows of a table that has no complete index.
    const targets = tables.flatMap(({ name, indexes }) =>
      indexes.every(({ isPartial }) => isPartial) ? indexes.map((index) => index.name) : [name],
    );
    const script = [LOAD.sql, ...targets.map((name) => `ANALYZE main.${quoteName(name)}`)];
    this.#transaction.begin("batch");
    const outcome = hooks.withAnalysisLimit(ANALYSIS_LIMIT, () =>
      this.#recorder.run(encodeScript(script.join(";"), UNBOUNDED)),
    );
    if (outcome.kind === "broken") return outcome;
    const rows = outcome.kind === "answer" ? tables.flatMap((each) => this.#rowsOf(each)) : outcome;
    // This also discards the cached statements and the schema, with the statistics in it.
    this.#transaction.rollback();
    return rows;
  }

  /** Stores the estimate that `StaleTables` compares with, because SQLite's may be far from it. */
  #rowsOf({ name, rows, indexes }: StaleTable): StatisticsRow[] {
    const select = this.#database
      .prepare<[string, string], string>(
        "SELECT stat FROM main.sqlite_stat1 WHERE tbl = ? AND idx = ?",
      )
      .pluck();
    const found = indexes.map((index): StatisticsRow => {
      const [, ...perKey] = (select.get(name, index.name) ?? "0").split(" ").map(Number);
      perKey[0] = Math.max(perKey[0] ?? 0, index.rowsOfTypicalKey);
      // An empty index has zeros, for which SQLite's defaults are safer.
      const known = perKey.filter((number) => number > 0);
      const numbers = [index.rows, ...known.map((number) => Math.min(number, index.rows))];
      return [name, index.name, numbers.join(" ")];
    });
    const hasTotal = indexes.some(({ isPartial }) => !isPartial);
    return hasTotal ? found : [...found, [name, null, `${rows}`]];
  }
}
