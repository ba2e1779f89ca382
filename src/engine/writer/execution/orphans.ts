/**
 * Counts the rows that violate a foreign key, one key at a time. `PRAGMA foreign_key_check` can
 * only check all keys of a table.
 */

import type { Database } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import { isCompileError } from "../../shared/hazards/column-names.ts";

export interface ForeignKey {
  readonly child: string;
  /** The lowercase name of the referenced table, which may not exist. */
  readonly parent: string;
  readonly from: string[];
  /** The referenced columns. It is empty if they are the parent's primary key. */
  readonly to: string[];
  /** Whether it has an ON DELETE clause other than NO ACTION. */
  readonly hasDeleteAction: boolean;
}

type KeyRow = [
  child: string,
  isFirst: bigint,
  parent: string,
  from: string,
  to: string | null,
  onDelete: string,
];

const KEYS = `
  SELECT s.name, k.seq = 0, lower(k."table"), k."from", k."to", k.on_delete
  FROM main.sqlite_schema s, temp.pragma_foreign_key_list(s.name, 'main') k
  WHERE s.type = 'table' AND instr(lower(s.sql), ?) ORDER BY s.name, k.id, k.seq`;
/** The index of a primary key may have other collations than its columns. A rowid has no index. */
const PRIMARY_KEY = `
  SELECT c.name, (
    SELECT x.coll FROM temp.pragma_index_list(:table, 'main') i, temp.pragma_index_xinfo(i.name, 'main') x
    WHERE i.origin = 'pk' AND x.cid = c.cid)
  FROM temp.pragma_table_info(:table, 'main') c WHERE c.pk > 0 ORDER BY c.pk`;

/** The foreign keys of a database that does not change while this object is used. */
export class Orphans {
  readonly keys: ForeignKey[] = [];
  readonly #database: Database;
  readonly #tables: ReadonlySet<string>;
  readonly #counts = new Map<ForeignKey, number | null>();

  /** @param parentName skips the tables that cannot refer to this lowercase name */
  constructor(database: Database, parentName = "") {
    this.#database = database;
    this.#tables = new Set(tableNames(database).values());
    // In the schema, a quote in a name may be doubled.
    const [unquoted] = parentName.split(/["'`]/);
    const rows = database
      .prepare<unknown[], KeyRow>(KEYS)
      .raw()
      .all(unquoted || "references");
    for (const [child, isFirst, parent, from, to, onDelete] of rows) {
      const hasDeleteAction = onDelete !== "NO ACTION";
      if (isFirst) this.keys.push({ child, parent, from: [], to: [], hasDeleteAction });
      this.keys.at(-1)?.from.push(from);
      if (to !== null) this.keys.at(-1)?.to.push(to);
    }
  }

  hasTable(name: string): boolean {
    return this.#tables.has(foldCase(name));
  }

  /** Returns the tables with a key that does not match its parent's columns. It reads no rows. */
  mismatched(): string[] {
    const children = new Set(this.keys.map(({ child }) => child));
    return [...children].filter((child) => orNull(() => this.#compileCheck(child)) === null);
  }

  /** Returns the number of rows without a parent, or null if the key cannot be checked. */
  count(key: ForeignKey): number | null {
    if (!this.#counts.has(key))
      this.#counts.set(
        key,
        orNull(() => this.#scan(key)),
      );
    return this.#counts.get(key) ?? null;
  }

  /** Whether any row refers to a parent through the key. */
  isUsed({ child, from }: ForeignKey): boolean {
    const isSet = from.map((column) => `${quoteName(column)} NOT NULL`).join(" AND ");
    const rows = this.#database.prepare(`SELECT 1 FROM main.${quoteName(child)} WHERE ${isSet}`);
    return rows.get() !== undefined;
  }

  /** Returns the lowercase names of the columns that a key refers to. */
  parentColumns({ parent: table, to }: ForeignKey): string[] {
    if (to.length > 0) return to.map(foldCase);
    return this.#database.prepare<object, string>(PRIMARY_KEY).pluck().all({ table }).map(foldCase);
  }

  /** @throws SQLite's error if a key of the table does not match its parent */
  #compileCheck(child: string): object {
    return this.#database.prepare(`PRAGMA main.foreign_key_check(${quoteName(child)})`);
  }

  #scan(key: ForeignKey): number {
    this.#compileCheck(key.child);
    const from = key.from.map((column) => `child.${quoteName(column)}`);
    const conditions = from.map((column) => `${column} NOT NULL`);
    let tables = `main.${quoteName(key.child)} AS child`;
    if (this.hasTable(key.parent)) {
      const to = this.#referenced(key).map((column) => `parent.${column}`);
      // The plus removes the child's affinity, so that the parent's applies, as for a foreign key.
      const matches = to.map((column, at) => `${column} = +${from[at]}`);
      // A join keeps its place in the parent, which makes it much faster than a subquery.
      tables += ` LEFT JOIN main.${quoteName(key.parent)} AS parent ON ${matches.join(" AND ")}`;
      conditions.push(`${to[0]} IS NULL`);
    }
    const rows = `${tables} WHERE ${conditions.join(" AND ")}`;
    return Number(this.#database.prepare(`SELECT count(*) FROM ${rows}`).pluck().get());
  }

  #referenced({ parent: table, to }: ForeignKey): string[] {
    if (to.length > 0) return to.map(quoteName);
    const columns = this.#database.prepare<object, [string, string | null]>(PRIMARY_KEY).raw();
    return columns
      .all({ table })
      .map(([name, collation]) => `${quoteName(name)} COLLATE ${quoteName(collation ?? "BINARY")}`);
  }
}

/** Returns the lowercase name of each table by its rowid in the schema, which a renaming keeps. */
export function tableNames(database: Database): Map<bigint, string> {
  const tables = "SELECT rowid, lower(name) FROM main.sqlite_schema WHERE type = 'table'";
  return new Map(database.prepare<[], [bigint, string]>(tables).raw().all());
}

/** Returns null if a statement does not compile. */
export function orNull<T>(run: () => T): T | null {
  try {
    return run();
  } catch (error) {
    if (isCompileError(error)) return null;
    throw error;
  }
}
