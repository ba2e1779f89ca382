/**
 * Rejects rows that have the largest possible rowid, 2^63 − 1, and recognizes an exhausted AUTOINCREMENT sequence.
 *
 * If a table contains such a row, SQLite picks random rowids for new rows, and these would differ between nodes. Unlike random(),
 * that source of randomness cannot be replaced. The update hook reports the row even if it exists only briefly.
 */

import type { Database, Statement } from "better-sqlite3";
import { BalsaError } from "../../model/errors.ts";
import { quoteName } from "../../model/tokenizer.ts";
import { EVENT, type Hooks } from "../hooks/hooks.ts";
import type { SchemaFacts } from "../statement/schema-facts.ts";

export const ROWID_MAX = 2n ** 63n - 1n;

/** A single statement could use up the rowids after this one. */
export const NEAR_END = ROWID_MAX - 2n ** 32n;

const LARGE_SEQUENCE = `SELECT 1 FROM main.sqlite_sequence WHERE CAST(seq AS INTEGER) > ${NEAR_END}`;
const SEQUENCE_NAMES = "SELECT lower(name) FROM main.sqlite_sequence WHERE typeof(name) = 'text'";

export class MaxRowidGuard {
  readonly #database: Database;
  readonly #hooks: Hooks;
  /** Null before the first write. It stays true once a sequence has been near its end, which a rollback can bring back. */
  #wasNearEnd: boolean | null = null;
  #findLarge: Statement | null = null;
  /** Set this if the latest write cannot have ignored a row. The update hook misses such a row, but it advances the sequence. */
  hasSeenAllRows = false;
  /** Whether an AUTOINCREMENT sequence was nearly exhausted before the latest write (see `beforeWrite`). */
  isSequenceAtEnd = false;

  constructor(database: Database, hooks: Hooks) {
    this.#database = database;
    this.#hooks = hooks;
  }

  /** Returns an error if the collected events include the largest rowid. The request must then be rolled back. */
  takeRefusal(): BalsaError | null {
    if (!this.#hooks.take(EVENT.wroteLargestRowid)) return null;
    const message =
      `a row would have the largest rowid, ${ROWID_MAX}: SQLite would then choose random rowids, which differ between ` +
      "nodes; use a smaller one";
    return new BalsaError("REFUSED", message);
  }

  /** @throws the result of `takeRefusal`, if there is one */
  check(): void {
    const refusal = this.takeRefusal();
    if (refusal !== null) throw refusal;
  }

  /**
   * Updates `isSequenceAtEnd`. SQLite reports an exhausted sequence as a full disk, and may then roll back the changes that
   * exhausted it, so the cause cannot be determined afterwards.
   */
  beforeWrite({ rowidTables }: SchemaFacts): void {
    const mayBeAtEnd = this.#hooks.take(EVENT.movedSequence) || this.#wasNearEnd !== false;
    const mustCheck = (mayBeAtEnd || !this.hasSeenAllRows) && rowidTables.has("sqlite_sequence");
    this.isSequenceAtEnd =
      mustCheck && (this.#hasLargeSequence() || (mayBeAtEnd && this.#hasLargeRowid(rowidTables)));
    this.#wasNearEnd ||= this.isSequenceAtEnd;
    this.hasSeenAllRows = false;
  }

  #hasLargeSequence(): boolean {
    this.#findLarge ??= this.#database.prepare(LARGE_SEQUENCE);
    return this.#findLarge.get() !== undefined;
  }

  /** Updating a key can raise the largest rowid of a table without raising its sequence. */
  #hasLargeRowid(rowidTables: SchemaFacts["rowidTables"]): boolean {
    const tables = this.#database.prepare<[], string>(SEQUENCE_NAMES).pluck(true).all();
    return tables.some((table) => {
      const rowid = rowidTables.get(table)?.rowid;
      const search = `SELECT 1 FROM main.${quoteName(table)} WHERE ${rowid} > ${NEAR_END}`;
      return rowid !== undefined && this.#database.prepare(search).get() !== undefined;
    });
  }
}
