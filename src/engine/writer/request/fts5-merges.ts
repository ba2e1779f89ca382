/**
 * Decides when to merge the full-text indexes of a database that is near its size limit.
 *
 * FTS5 deletes a row by adding entries, and frees both only when it merges their segments, which
 * takes further writes. The merge is an ordinary write that the leader adds after the deletion.
 */

import type { Database } from "better-sqlite3";
import { quoteName } from "../../../model/tokenizer.ts";
import { encodeScript } from "../../../wire/statement-codec.ts";
import { UNBOUNDED } from "../../shared/statement/request-limits.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";

/** A merge reads the whole index, so it waits until this part of the rows has been deleted. */
const DELETED_PART = 1 / 8;
/** A merge stops once it has written this many pages of 4 KiB, because other writes wait for it. */
const MERGE_PAGES = 2048;

export class Fts5Merges {
  readonly #database: Database;
  readonly #facts: () => SchemaFacts;
  /** The most rows that each table had before a deletion since its last merge. */
  readonly #rowsMax = new Map<string, number>();
  #hasDeleted = false;

  constructor(database: Database, facts: () => SchemaFacts) {
    this.#database = database;
    this.#facts = facts;
  }

  beforeDeletion(): void {
    if (this.#hasDeleted) return;
    this.#hasDeleted = true;
    for (const table of this.#facts().fts5Tables)
      this.#rowsMax.set(table, Math.max(this.#rowsMax.get(table) ?? 0, this.#rowsOf(table)));
  }

  /**
   * Call this after a write. Returns the encoded balsa.v1.Batch with the merges that are due, or
   * null.
   */
  takeDue(): Uint8Array | null {
    if (!this.#hasDeleted) return null;
    this.#hasDeleted = false;
    const due = this.#facts().fts5Tables.filter((table) => {
      const rowsMax = this.#rowsMax.get(table) ?? 0;
      return rowsMax > 0 && this.#rowsOf(table) <= rowsMax * (1 - DELETED_PART);
    });
    if (due.length === 0) return null;
    for (const table of due) this.#rowsMax.delete(table);
    // A negative number makes FTS5 merge all segments into one.
    const merge = (name: string) =>
      `INSERT INTO ${name} (${name}, rank) VALUES ('merge', -${MERGE_PAGES});`;
    return encodeScript(due.map(quoteName).map(merge).join(""), UNBOUNDED);
  }

  /** Reads the number of rows, which is the first varint of the index's "averages" record. */
  #rowsOf(table: string): number {
    const sql = `SELECT block FROM main.${quoteName(`${table}_data`)} WHERE id = 1`;
    let rows = 0;
    for (const byte of this.#database.prepare<[], Buffer>(sql).pluck().get() ?? []) {
      rows = rows * 128 + (byte & 0x7f);
      if (byte < 0x80) break;
    }
    return rows;
  }
}
