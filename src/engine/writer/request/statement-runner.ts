/**
 * Runs one prepared statement of a request, encodes its result, and tracks last_insert_rowid() and
 * changes().
 */

import type { Database, RunResult } from "better-sqlite3";
import type { BatchResultWriter } from "../../../wire/result-codec.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import { isViolation } from "../../shared/sqlite/engine-fault.ts";
import type { Hooks } from "../../shared/sqlite/hooks.ts";
import type { MaxRowidGuard } from "../../shared/sqlite/max-rowid.ts";
import {
  connectionUseOf,
  givesOneRow,
  isCapturedSingleInsert,
} from "../../shared/statement/bytecode.ts";
import type { PreparedStatement } from "../../shared/statement/prepared-statement.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";
import { statementMeter } from "../../shared/statement/statement-meter.ts";
import {
  countsChanges,
  type RowidRule,
  rowidRule,
  usesConnectionState,
} from "../../shared/statement/statement-rules.ts";
import type { ConnectionValues } from "../determinism/connection-values.ts";
import { type RequestProgress, resultTooLarge } from "./request-outcome.ts";

interface RunnerParts {
  readonly hooks: Hooks;
  readonly values: ConnectionValues;
  readonly maxRowid: MaxRowidGuard;
  readonly writer: BatchResultWriter;
  touchSavepoint(): void;
}

export class StatementRunner {
  readonly #database: Database;
  readonly #hooks: Hooks;
  readonly #values: ConnectionValues;
  readonly #maxRowid: MaxRowidGuard;
  readonly #writer: BatchResultWriter;
  readonly #touchSavepoint: () => void;

  constructor(database: Database, parts: RunnerParts) {
    this.#database = database;
    this.#hooks = parts.hooks;
    this.#values = parts.values;
    this.#maxRowid = parts.maxRowid;
    this.#writer = parts.writer;
    this.#touchSavepoint = parts.touchSavepoint;
  }

  /**
   * Executes a statement and encodes its result.
   * @returns the number of rows that it changed directly
   */
  run(
    prepared: PreparedStatement,
    args: readonly unknown[],
    progress: RequestProgress,
    facts: SchemaFacts,
  ): number {
    const rule = rowidRule(prepared, facts);
    const isSet = this.#setValues(prepared, progress, facts, rule);
    const counts = countsChanges(prepared);
    if (counts) progress.changes = 0;
    let info: { readonly changes: number; readonly lastInsertRowid?: number | bigint };
    try {
      info =
        prepared.columns === null
          ? this.#runWithoutRows(prepared, args)
          : this.#runRows(prepared, args, progress);
    } catch (error) {
      // With FAIL, changes() may be nonzero.
      if (counts && isViolation(error)) progress.changes = this.#values.changes;
      // As in SQLite, last_insert_rowid() keeps the rowid of a row that was rolled back.
      const isUnstored =
        isViolation(error) &&
        error.code === "SQLITE_CONSTRAINT_FOREIGNKEY" &&
        isCapturedSingleInsert(this.#database, prepared);
      if (isSet && rule !== "keeps" && !isUnstored) progress.rowid = this.#values.readRowid();
      throw error;
    }
    this.#hooks.collect();
    this.#maxRowid.check();
    const { changes } = info;
    // If a statement inserts nothing and the rowid was not set first, SQLite returns the rowid from
    // an earlier request.
    if (rule !== "keeps" && (isSet || changes > 0)) {
      const rowid = this.#values.readRowid(info.lastInsertRowid);
      // A DELETE changes the rowid only if a virtual table inserts into its shadow tables.
      if ((rowid !== progress.rowid || rule === "inserts") && changes > 0)
        progress.isRowidInternal =
          counts && prepared.shape.target === null && facts.hasContentlessDelete;
      progress.rowid = rowid;
    }
    // A new virtual table inserts rows into its shadow tables, which SQLite counts.
    const isCounted = counts || (rule === "ask" && changes > 0);
    if (isCounted) progress.changes = changes;
    if (counts && prepared.columns === null) statementMeter.addRows(changes);
    this.#writer.endResult(isCounted ? changes : null, progress.rowid);
    return changes;
  }

  /**
   * Sets last_insert_rowid() and changes() if the statement needs them.
   * @returns whether last_insert_rowid() was set
   */
  #setValues(
    prepared: PreparedStatement,
    { rowid, changes, connection, transaction }: RequestProgress,
    facts: SchemaFacts,
    rule: RowidRule,
  ): boolean {
    if (facts.usesConnectionState || usesConnectionState(prepared)) {
      // Flush virtual tables now. Otherwise they could flush when the statement starts, which would
      // overwrite changes().
      if (facts.needsSavepoint) this.#touchSavepoint();
      const values = {
        rowid: rowid ?? connection?.rowid ?? null,
        changes: changes ?? connection?.changes ?? null,
      };
      this.#values.set(values, connectionUseOf(this.#database, prepared));
      return true;
    }
    // Only a caller that can continue after a failure needs the rowid of a failed insert.
    const canContinue = connection !== undefined || transaction !== null;
    if (rule === "keeps" || (rule === "inserts" && !canContinue)) return false;
    this.#values.setRowid(rowid);
    return true;
  }

  #runWithoutRows({ statement, shape }: PreparedStatement, args: readonly unknown[]): RunResult {
    this.#writer.beginResult();
    if (shape.pragma?.name !== "incremental_vacuum") return statement.run(...args);
    // `run` would stop after the first page.
    this.#database.exec(statement.source);
    return { changes: 0, lastInsertRowid: 0 };
  }

  #runRows(
    prepared: PreparedStatement,
    args: readonly unknown[],
    { resultBytes, transaction }: RequestProgress,
  ): { readonly changes: number } {
    const { length } = this.#writer;
    this.#writer.beginResult(prepared.header);
    for (const row of this.#rowsOf(prepared, args)) {
      this.#writer.row(row);
      statementMeter.addRows(1);
      if (this.#writer.length > resultBytes) throw resultTooLarge(resultBytes);
      if (transaction?.isOneRowEnough === true && prepared.class === "readonly") break;
    }
    statementMeter.addBytes(this.#writer.length - length);
    return { changes: countsChanges(prepared) ? this.#values.changes : 0 };
  }

  /**
   * Returns the rows. For queries with at most one row, an array is returned because it is faster
   * than an iterator.
   */
  #rowsOf(prepared: PreparedStatement, args: readonly unknown[]): Iterable<SqliteValue[]> {
    const { statement } = prepared;
    const isSmall = prepared.class === "readonly" && givesOneRow(this.#database, prepared);
    return isSmall ? statement.all(...args) : statement.iterate(...args);
  }
}
