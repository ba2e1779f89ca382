/**
 * What the log says about the time since a mistake. Comparing values cannot tell a row that was
 * updated from a new one that has taken its id, or from one that an earlier undo has restored.
 */

import { hash } from "node:crypto";
import type { Archive } from "../../archive/archive.ts";
import { DROPPED_SQL, findWrites, REPLACED_SQL } from "../../archive/search.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase, isOperator, nameAt, tokenize, wordOf } from "../../model/tokenizer.ts";
import type { LogIndex } from "../../raft/entry.ts";
import type { BoundStatement } from "../../wire/statement-codec.ts";
import { fingerprintOf, type StoredRow } from "./database-state.ts";

/** The first and last write of a mistake. */
export interface WriteRange {
  readonly first: LogIndex;
  readonly last: LogIndex;
}

/**
 * Returns the comment that begins a statement of an undo, by which a later undo finds its rows.
 * @param keyLength how many of an updated row's values are its key, or 0 for an insert
 */
export function undoComment(valuesPerRow: number, keyLength: number): string {
  return `/* balsa database undo (${valuesPerRow}, ${keyLength}) */`;
}

const UNDO_COMMENT = /^\/\* balsa database undo \(([1-9]\d*), (\d+)\) \*\//;

/** The words before the name of a table that a statement deletes rows from, or writes. */
const DELETES = ["delete from", "replace into", "update or replace"];
const DROPS = ["drop table if exists", "drop table"];
const UPDATES = ["", " or abort", " or fail", " or ignore", " or rollback"].map(
  (or) => `update${or}`,
);
const WRITES = [...DELETES, "into", ...UPDATES];

/** Returns the tables, in lower case, whose names follow one of these phrases. */
function tablesAfter(sql: string, phrases: readonly string[]): string[] {
  const tokens = tokenize(sql);
  const words = tokens.map((token) => wordOf(sql, token));
  return phrases.flatMap((phrase) => {
    const wanted = phrase.split(" ");
    return words.flatMap((_, start) => {
      if (!wanted.every((word, at) => words[start + at] === word)) return [];
      const at = start + wanted.length;
      if (words[at] === "or" && wanted.at(-1) === "update") return [];
      const hasSchema = isOperator(sql, tokens[at + 1], ".");
      return nameAt(sql, tokens[hasSchema ? at + 2 : at]) ?? [];
    });
  });
}

/** Returns the tables, in lower case, that a statement or trigger deletes rows from. */
export function tablesDeletedBy(sql: string): string[] {
  return tablesAfter(sql, DELETES);
}

/** Returns the tables, in lower case, that a statement or trigger inserts into. */
export function tablesInsertedBy(sql: string): string[] {
  return tablesAfter(sql, ["into"]);
}

/** Returns the tables, in lower case, that a statement or trigger writes. */
export function tablesWrittenBy(sql: string): string[] {
  return tablesAfter(sql, WRITES);
}

export class LaterWrites {
  readonly #database: string;
  readonly #mistake: WriteRange;
  readonly #program: string;
  /** The newest write that has been read. */
  #readIndex: LogIndex;
  /** Up to this write anything may have happened, because of a gap or a replaced database. */
  #unknownIndex = 0;
  /** The newest write that deletes from each table. */
  readonly #deletes = new Map<string, LogIndex>();
  readonly #dropped = new Set<string>();
  /** The tables that the mistake's own statements delete from, empty, and insert into. */
  readonly ofMistake = {
    deletes: new Set<string>(),
    empties: new Set<string>(),
    inserts: new Set<string>(),
  };
  readonly #parsed = new Set<string>();
  /** The newest write that has restored each row or value. */
  readonly #restored = new Map<string, LogIndex>();

  /** @param program how a message names the command line */
  constructor(database: string, mistake: WriteRange, program: string) {
    this.#program = program;
    this.#database = database;
    this.#mistake = mistake;
    this.#readIndex = mistake.first - 1;
  }

  /**
   * Reads the writes that have arrived since the previous call.
   * @param isCurrent whether the archive has all writes so far
   * @throws BalsaError if the database has been dropped
   */
  async read(archive: Archive, isCurrent: boolean): Promise<void> {
    const query = { database: this.#database, after: this.#readIndex };
    if (!isCurrent) this.#unknownIndex = Number.POSITIVE_INFINITY;
    for await (const event of findWrites(archive, query)) {
      if (event.kind === "gap") this.#unknownIndex = Math.max(this.#unknownIndex, event.last);
      if (event.kind !== "write") continue;
      this.#readIndex = Math.max(this.#readIndex, event.write.index);
      for (const statement of event.statements) this.#add(statement, event.write.index);
    }
  }

  #add({ sql, args }: BoundStatement, index: LogIndex): void {
    if (sql === DROPPED_SQL) {
      const advice = `To get it back: ${this.#program} database rewind ${this.#database} --before ${index}`;
      const message = `write ${index} has dropped the database ${this.#database}. ${advice}`;
      throw new OperatorError("REFUSED", message);
    }
    if (sql === REPLACED_SQL) this.#unknownIndex = Math.max(this.#unknownIndex, index);
    if (args.kind === "positional") this.#addRestored(sql, args.values, index);
    if (
      index <= this.#mistake.last &&
      /\b(delete|drop|into)\b/i.test(sql) &&
      !this.#parsed.has(sql)
    ) {
      this.#parsed.add(sql);
      for (const table of tablesAfter(sql, ["delete from", ...DROPS])) {
        this.ofMistake.deletes.add(table);
        if (!/\bwhere\b/i.test(sql)) this.ofMistake.empties.add(table);
      }
      for (const table of tablesInsertedBy(sql)) this.ofMistake.inserts.add(table);
    }
    if (!/\b(delete|replace|drop|rename)\b/i.test(sql)) return;
    const isRenamed = /\brename\s+to\b/i.test(sql);
    const dropped = tablesAfter(sql, isRenamed ? ["alter table", "rename to"] : DROPS);
    for (const table of dropped) this.#dropped.add(table);
    for (const table of [...dropped, ...tablesDeletedBy(sql)]) note(this.#deletes, table, index);
  }

  #addRestored(sql: string, args: StoredRow, index: LogIndex): void {
    const [, width = 0, keyLength = 0] = UNDO_COMMENT.exec(sql)?.map(Number) ?? [];
    if (width === 0) return;
    const [table = ""] = tablesWrittenBy(sql);
    const tokens = tokenize(sql);
    const assigned = tokens.flatMap((token, at) =>
      isOperator(sql, tokens[at + 1], "=") ? [nameAt(sql, token)] : [],
    );
    for (let start = 0; start < args.length; start += width) {
      const values = args.slice(start, start + width);
      const key = values.splice(width - keyLength);
      const cells = values.map((value, at) => [assigned[at] ?? null, value, ...key]);
      for (const one of keyLength === 0 ? [values] : cells)
        note(this.#restored, rowHash(table, one), index);
    }
  }

  /** Whether all writes since the mistake are known. */
  get isComplete(): boolean {
    return this.#unknownIndex === 0;
  }

  /** Whether a statement after this write may have deleted rows of the table. */
  mayHaveDeleted(table: string, after = this.#mistake.last): boolean {
    return Math.max(this.#unknownIndex, this.#deletes.get(foldCase(table)) ?? 0) > after;
  }

  /** Whether the mistake or a later write may have put another table in this one's place. */
  mayHaveRebuilt(table: string): boolean {
    return !this.isComplete || this.#dropped.has(foldCase(table));
  }

  /**
   * Returns the write in which an undo has restored something, or null if none has.
   * @param row an inserted row, or an updated column followed by its value and the key of its row
   * @param ignoresRewinds whether an undo counts although the database has been replaced since
   */
  restoredAt(table: string, row: StoredRow, ignoresRewinds = false): LogIndex | null {
    if (this.#restored.size === 0) return null;
    const index = this.#restored.get(rowHash(foldCase(table), row)) ?? 0;
    return index > Math.max(ignoresRewinds ? 0 : this.#unknownIndex, this.#mistake.last)
      ? index
      : null;
  }
}

function note(newest: Map<string, LogIndex>, key: string, index: LogIndex): void {
  newest.set(key, Math.max(index, newest.get(key) ?? 0));
}

function rowHash(table: string, row: StoredRow): string {
  return hash("sha256", fingerprintOf([table, ...row]), "base64");
}
