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
import { LOAD_STATISTICS } from "../request/statistics-demand.ts";
import type { OpenTransaction, TransactionParts } from "./open-transaction.ts";
import { type StaleTable, StaleTables } from "./stale-tables.ts";
import type { RunOutcome, StepOutcome, StepRecorder } from "./step-recorder.ts";

type StatisticsRow = [table: string, index: string | null, stat: string];

/** ANALYZE reads about twice this many entries of each index. */
const ANALYSIS_LIMIT = 1_000;
/** An automatic refresh leaves further tables to the next one, because other writes wait for it. */
const AUTOMATIC_TABLES_MAX = 8;
/** A statement deletes or inserts at most this many rows, to stay within a request's limits. */
const STATEMENT_ROWS_MAX = 200;
const LOAD = { sql: LOAD_STATISTICS };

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
    functions.beginRequest(context.timeMs, context.seed);
    this.#transaction.begin("batch");
    for (const statement of [LOAD, ...replacementsOf(tables, rows), LOAD]) {
      const stored = this.#recorder.run(encodeBatch([statement], UNBOUNDED));
      if (stored.kind === "failure") this.#transaction.rollback();
      if (stored.kind !== "answer") return stored;
    }
    requests.statistics.refreshed(isComplete);
    return this.#recorder.commit(context, result, OPTIMIZE_PROCEDURE);
  }

  /**
   * Executes a batch that deletes statistics as a transaction, to which the recorder can add the
   * step that reloads them.
   */
  runDeletion(context: WriteContext, batch: Uint8Array): StepOutcome {
    this.#parts.functions.beginRequest(context.timeMs, context.seed);
    this.#parts.flush();
    this.#transaction.begin("batch");
    const outcome = this.#recorder.run(batch);
    if (outcome.kind === "failure") this.#transaction.rollback();
    return outcome.kind === "answer" ? this.#recorder.commit(context, outcome.result) : outcome;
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

/** Returns the statements that replace the tables' statistics with the given rows. */
function replacementsOf(tables: readonly StaleTable[], rows: readonly StatisticsRow[]) {
  const deletions = groupsOf(tables.map(({ name }) => name)).flatMap((args) =>
    ["sqlite_stat1", "sqlite_stat4"].map((table) => ({
      sql: `DELETE FROM main.${table} WHERE tbl COLLATE NOCASE IN (${args.map(() => "?")})`,
      args,
    })),
  );
  const insertions = groupsOf(rows).map((group) => ({
    sql: `INSERT INTO main.sqlite_stat1 VALUES ${group.map(() => "(?, ?, ?)")}`,
    args: group.flat(),
  }));
  return [...deletions, ...insertions];
}

function groupsOf<T>(items: readonly T[]): T[][] {
  return Array.from({ length: Math.ceil(items.length / STATEMENT_ROWS_MAX) }, (_, at) =>
    items.slice(at * STATEMENT_ROWS_MAX, (at + 1) * STATEMENT_ROWS_MAX),
  );
}
