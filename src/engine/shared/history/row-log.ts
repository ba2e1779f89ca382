/**
 * A scratch file that lists which rows a replay has inserted and deleted, and which of their
 * columns it has assigned. The file worker writes it, and an undo reads it between two steps.
 */

import type { Database, Statement } from "better-sqlite3";
import { foldCase } from "../../../model/tokenizer.ts";
import type { LogIndex } from "../../../raft/entry.ts";
import { openConnection } from "../sqlite/page-checksums.ts";
import type { StoredValue } from "../sqlite/table-reader.ts";
import type { ColumnId } from "./lineage.ts";

export interface RowEvent {
  readonly index: LogIndex;
  /**
   * `move`: an undo has restored the row under another rowid. `miss`: a statement would have
   * updated or deleted the row, if the mistake had not deleted or changed it.
   */
  readonly kind: "insert" | "delete" | "assign" | "move" | "miss";
  /** The assigned column, or "" for the other kinds. */
  readonly column: ColumnId;
  /** If an undo has caused the event, the first write that it has reversed, and otherwise 0. */
  readonly undone: LogIndex;
}

/** The most writes that are recorded as missing one row. */
export const MISSES_MAX = 3;

/** The collations for which `keyText` is right. */
export const KNOWN_COLLATIONS = ["binary", "nocase", "rtrim"];

/** Encodes a key, so that the keys that its index considers equal have the same text. */
export function keyText(key: readonly StoredValue[], collations: readonly string[]): string {
  let text = "";
  for (const [at, stored] of key.entries()) {
    const isInvalid = typeof stored === "object" && stored !== null && "text" in stored;
    const value = isInvalid ? Buffer.from(stored.text).toString() : stored;
    if (typeof value === "string") {
      const trimmed = collations[at] === "rtrim" ? value.replace(/ +$/, "") : value;
      text += JSON.stringify(collations[at] === "nocase" ? foldCase(trimmed) : trimmed);
    } else if (value instanceof Uint8Array) text += `x${Buffer.from(value).toString("base64")},`;
    else text += `${Number.isInteger(value) ? BigInt(value as number) : value},`;
  }
  return text;
}

/** Returns the comment after the verb by which a later replay recognizes an undo's statement. */
export function undoComment(first: LogIndex, moved: readonly StoredValue[] = []): string {
  return `/* balsa database undo ${[first, ...moved].join(" ")} */`;
}

/** Returns the arguments of `undoComment`, or null for a statement without that comment. */
export function readUndoComment(sql: string): { first: LogIndex; moved: bigint[] } | null {
  const [, first, moved = ""] = /^\w+ \/\* balsa database undo (\d+)([ \d-]*) \*\//.exec(sql) ?? [];
  if (first === undefined) return null;
  return { first: Number(first), moved: (moved.match(/-?\d+/g) ?? []).map(BigInt) };
}

const SCHEMA = `
  PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY;
  CREATE TABLE IF NOT EXISTS event (position INTEGER PRIMARY KEY, tbl, key, entry, kind, col, undone);
  CREATE INDEX IF NOT EXISTS event_of_row ON event (tbl, key)`;

/** A table is named by its `origin`, and a key by its `keyText`. */
export class RowLog {
  readonly #file: Database;
  readonly #add: Statement;
  readonly #ofRow: Statement<[string, string], RowEvent>;

  constructor(path: string) {
    this.#file = openConnection(path).exec(SCHEMA);
    this.#add = this.#file.prepare("INSERT INTO event VALUES (NULL, ?, ?, ?, ?, ?, ?)");
    this.#ofRow = this.#file.prepare(
      `SELECT entry AS "index", kind, col AS "column", undone FROM event
       WHERE tbl = ? AND key = ? ORDER BY position`,
    );
  }

  add(table: string, key: string, { index, kind, column, undone }: RowEvent): void {
    if (!this.#file.inTransaction) this.#file.exec("BEGIN");
    this.#add.run(table, key, index, kind, column, undone);
  }

  commit(): void {
    if (this.#file.inTransaction) this.#file.exec("COMMIT");
  }

  /** The position of the last event, or 0. */
  get end(): number {
    return this.#file.prepare<[], number>("SELECT max(position) FROM event").pluck().get() ?? 0;
  }

  truncate(end: number): void {
    this.#file.prepare("DELETE FROM event WHERE position > ?").run(end);
  }

  /** Returns each row's events, oldest first. */
  eventsOf(table: string, keys: readonly string[]): RowEvent[][] {
    // Locking the file for each row would take longer than the lookup.
    return this.#file.transaction(() => keys.map((key) => this.#ofRow.all(table, key)))();
  }

  /** Returns the keys of a table that have events after a position. */
  keysSince(table: string, position: number): Set<string> {
    const sql = "SELECT key FROM event NOT INDEXED WHERE position > ? AND tbl = ?";
    return new Set(this.#file.prepare<unknown[], string>(sql).pluck().iterate(position, table));
  }

  close(): void {
    this.#file.close();
  }
}
