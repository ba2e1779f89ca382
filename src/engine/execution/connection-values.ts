/**
 * last_insert_rowid() and changes() on the writer's connection, which all clients share.
 *
 * SQLite's own functions stay in place, because only they are right inside triggers. Before a statement that may call them, they
 * are set to the values that its request has produced, or else to those that its client has sent (docs/decisions/connections.md).
 */

import type { Database, Statement } from "better-sqlite3";
import { unknownValue } from "../../model/connection.ts";
import { ROWID_MAX } from "./max-rowid.ts";

/** Null: not set by the request, or not known. */
export interface LastValues {
  rowid: bigint | null;
  changes: number | null;
}

/** No row can have it, so it shows that a statement has inserted none. */
const NO_ROWID = ROWID_MAX;

/** The table never has more than one row. */
const SCRATCH = "CREATE TEMP TABLE balsa_scratch(value UNIQUE)";
const REPLACE = "INSERT OR REPLACE INTO temp.balsa_scratch(rowid, value)";

export class ConnectionValues {
  readonly #setRowid: Statement;
  readonly #setChanges: Statement;
  readonly #totalChanges: Statement<unknown[], number>;
  readonly #values: Statement<unknown[], [changes: bigint, rowid: bigint]>;
  /** SQLite's last_insert_rowid(); null: it may be left over from another request. */
  #native: bigint | null = null;
  #ownChanges = 0;

  constructor(database: Database) {
    database.exec(SCRATCH);
    this.#setRowid = database.prepare(`${REPLACE} VALUES (?, 0)`);
    this.#setChanges = database.prepare(`
      WITH RECURSIVE rest(n) AS (SELECT :changes UNION ALL SELECT n - 1 FROM rest WHERE n > 1)
      ${REPLACE} SELECT :rowid, 0 FROM rest WHERE n > 0`);
    this.#totalChanges = database
      .prepare<unknown[], number>("SELECT total_changes()")
      .pluck(true)
      .safeIntegers(false);
    this.#values = database
      .prepare<unknown[], [bigint, bigint]>("SELECT changes(), last_insert_rowid()")
      .raw(true);
  }

  /** SQLite's total_changes(), without the changes that this class has made. */
  get totalChanges(): number {
    return (this.#totalChanges.get() ?? 0) - this.#ownChanges;
  }

  get changes(): number {
    return Number(this.#values.get()?.[0]);
  }

  /** Call it after anything but an insert has run. */
  invalidate(): void {
    this.#native = null;
  }

  /** Before an insert: sets last_insert_rowid(), so that `readRowid` shows whether it has inserted a row. */
  setRowid(rowid: bigint | null): void {
    if (this.#native === (rowid ?? NO_ROWID)) return;
    this.#native = rowid ?? NO_ROWID;
    this.#setRowid.run(this.#native);
    this.#ownChanges += 1;
  }

  /**
   * Before a statement that may call the functions. `reads`: those that it may call before it has set them itself.
   *
   * @throws BalsaError REFUSED if the value of one of these is not known
   */
  set({ rowid, changes }: LastValues, reads: { rowid: boolean; changes: boolean }): void {
    if (reads.rowid && rowid === null) throw unknownValue("last_insert_rowid");
    if (reads.changes && changes === null) throw unknownValue("changes");
    this.setRowid(rowid);
    // The only way to set changes() is to change as many rows.
    const count = reads.changes ? (changes ?? 0) : 0;
    this.#ownChanges += this.#setChanges.run({ changes: count, rowid: this.#native }).changes;
  }

  /** After an insert. `reported`: by better-sqlite3, which may have rounded it. @returns null: still not set */
  readRowid(reported?: number | bigint): bigint | null {
    const isExact = reported !== undefined && Number.isSafeInteger(reported);
    this.#native = isExact ? BigInt(reported) : (this.#values.get()?.[1] ?? NO_ROWID);
    return this.#native === NO_ROWID ? null : this.#native;
  }
}
