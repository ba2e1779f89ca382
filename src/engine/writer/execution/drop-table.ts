/**
 * Runs DROP TABLE without foreign key actions or checks, so that rebuilding a table never deletes
 * the rows that refer to it (docs/decisions/clients.md#foreign-keys). foreign-keys.ts checks at the
 * commit that those rows have a parent again.
 *
 * SQLite cannot disable single foreign keys, so the keys are temporarily pointed at a nonexistent
 * table instead.
 */

import type { Database } from "better-sqlite3";
import { foldCase, isOperator, nameAt, tokenize, wordOf } from "../../../model/tokenizer.ts";
import type { StatementShape } from "../../shared/statement/statement-shape.ts";
import { rewriteSchema } from "./schema-editor.ts";

/** A table with a foreign key that references another table. */
interface Child {
  readonly rowid: bigint;
  readonly name: string;
  readonly sql: string;
  /** The table's `sql` with the parent replaced by a nonexistent table. */
  readonly detached: string;
}

/**
 * Returns the lowercase table name from `DROP TABLE [IF EXISTS] [schema.]name`, or null for any
 * other statement.
 */
export function droppedTable(shape: StatementShape): string | null {
  return shape.verb === "drop" ? targetTable(shape) : null;
}

/** Like `droppedTable`, for an ALTER TABLE that does anything but add a column. */
export function reshapedTable(shape: StatementShape): string | null {
  const { verb, names } = shape;
  return verb === "alter" && (names.has("drop") || names.has("rename")) ? targetTable(shape) : null;
}

function targetTable({ explain, text }: StatementShape): string | null {
  if (explain) return null;
  const tokens = tokenize(text).filter(({ kind }) => kind !== "semicolon");
  if (wordOf(text, tokens[1]) !== "table") return null;
  const at = wordOf(text, tokens[2]) === "if" && tokens.length > 4 ? 4 : 2;
  return nameAt(text, tokens[isOperator(text, tokens[at + 1], ".") ? at + 2 : at]);
}

export class DroppedTables {
  readonly #database: Database;

  constructor(database: Database) {
    this.#database = database;
  }

  /**
   * Runs DROP TABLE for the given table. If it throws, the caller must roll back and reload the
   * schema.
   *
   * @returns whether foreign keys that refer to the table were hidden from SQLite
   */
  drop(table: string, areKeysOn: boolean, run: () => void): boolean {
    return this.#detach(this.#childrenOf(table), areKeysOn, run);
  }

  /**
   * Runs statements that drop, recreate and refill a table, keeping SQLite's violation count
   * accurate.
   */
  rebuild(table: string, areKeysOn: boolean, run: () => void): void {
    const others = this.#childrenOf(table).filter(({ name }) => foldCase(name) !== table);
    this.#detach(others, areKeysOn, run);
  }

  #detach(children: readonly Child[], areKeysOn: boolean, run: () => void): boolean {
    const isHidden = children.length > 0 && areKeysOn;
    if (isHidden)
      rewriteSchema(
        this.#database,
        children.map(({ rowid, detached }) => ({ rowid, sql: detached })),
      );
    run();
    if (isHidden) rewriteSchema(this.#database, children);
    return isHidden;
  }

  #childrenOf(table: string): Child[] {
    // In the schema, a quote in a name may be doubled.
    const [unquoted] = table.split(/["'`]/);
    const candidates = this.#database
      .prepare<unknown[], Omit<Child, "detached">>(
        `SELECT rowid, name, sql FROM main.sqlite_schema
         WHERE type = 'table' AND sql LIKE '%references%' AND instr(lower(sql), ?)`,
      )
      .all(unquoted);
    return candidates
      .map((row) => ({ ...row, detached: withoutParent(row.sql, table) }))
      .filter(({ sql, detached }) => sql !== detached);
  }
}

function withoutParent(sql: string, parent: string): string {
  const tokens = tokenize(sql);
  return tokens.reduceRight((text, token, at) => {
    const isParent = wordOf(sql, tokens[at - 1]) === "references" && nameAt(sql, token) === parent;
    return isParent ? `${text.slice(0, token.start)} balsa_none ${text.slice(token.end)}` : text;
  }, sql);
}
