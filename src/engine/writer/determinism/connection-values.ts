/**
 * Manages last_insert_rowid() and changes() on the writer's connection, which all clients share.
 *
 * SQLite's built-in functions are kept, because only they behave correctly inside triggers. Before
 * a statement that may call them, they are set to the values produced by its request or, failing
 * that, sent by its client (docs/decisions/clients.md#connections).
 */

import type { Database, Statement } from "better-sqlite3";
import { unknownValue } from "../../../model/connection.ts";
import type { Hooks } from "../../shared/sqlite/hooks.ts";
import { ROWID_MAX } from "../../shared/sqlite/max-rowid.ts";

/** A value is null if the request has not set it or if it is unknown. */
export interface LastValues {
  rowid: bigint | null;
  changes: number | null;
}

/** A sentinel value meaning that a statement inserted nothing. No row may have this rowid. */
const NO_ROWID = ROWID_MAX;

/** The table never has more than one row. */
const SCRATCH = "CREATE TEMP TABLE balsa_scratch(id INTEGER PRIMARY KEY)";

export class ConnectionValues {
  readonly #hooks: Hooks;
  readonly #setChanges: Statement;
  readonly #totalChanges: Statement<unknown[], number>;
  readonly #values: Statement<unknown[], [changes: bigint, rowid: bigint]>;
  #ownChanges = 0;

  constructor(database: Database, hooks: Hooks) {
    this.#hooks = hooks;
    database.exec(SCRATCH);
    this.#setChanges = database.prepare(`
      WITH RECURSIVE rest(n) AS (SELECT :changes UNION ALL SELECT n - 1 FROM rest WHERE n > 1)
      REPLACE INTO temp.balsa_scratch SELECT 1 FROM rest WHERE n > 0`);
    this.#totalChanges = database
      .prepare<unknown[], number>("SELECT total_changes()")
      .pluck(true)
      .safeIntegers(false);
    this.#values = database
      .prepare<unknown[], [bigint, bigint]>("SELECT changes(), last_insert_rowid()")
      .raw(true);
  }

  /** SQLite's total_changes(), excluding the changes made by this class and the change feed. */
  get totalChanges(): number {
    return (this.#totalChanges.get() ?? 0) - this.#ownChanges;
  }

  addOwnChanges(count: number): void {
    this.#ownChanges += count;
  }

  /** Runs code whose changes do not count. */
  ignore(run: () => void): void {
    const before = this.totalChanges;
    run();
    const counted = this.totalChanges - before;
    this.#ownChanges += counted;
  }

  get changes(): number {
    return Number(this.#values.get()?.[0]);
  }

  /**
   * Sets last_insert_rowid() before an insert, so that `readRowid` can detect whether a row was
   * inserted.
   */
  setRowid(rowid: bigint | null): void {
    this.#hooks.setRowid(rowid ?? NO_ROWID);
  }

  /**
   * Sets both values before a statement. `reads` indicates which functions the statement may call
   * before setting them itself.
   *
   * @throws BalsaError REFUSED if a required value is unknown
   */
  set({ rowid, changes }: LastValues, reads: { rowid: boolean; changes: boolean }): void {
    if (reads.rowid && rowid === null) throw unknownValue("last_insert_rowid");
    if (reads.changes && changes === null) throw unknownValue("changes");
    // The only way to set changes() is to change that many rows.
    const count = reads.changes ? (changes ?? 0) : 0;
    this.#ownChanges += this.#setChanges.run({ changes: count }).changes;
    this.setRowid(rowid);
  }

  /**
   * Returns the rowid after an insert, or null if it is still unset. better-sqlite3 may have
   * rounded the `reported` value.
   */
  readRowid(reported?: number | bigint): bigint | null {
    const isExact = reported !== undefined && Number.isSafeInteger(reported);
    const rowid = isExact ? BigInt(reported) : (this.#values.get()?.[1] ?? NO_ROWID);
    return rowid === NO_ROWID ? null : rowid;
  }
}
