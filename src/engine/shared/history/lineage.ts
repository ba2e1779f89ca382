/**
 * Follows tables and columns by identity through schema changes, by comparing the schema before and
 * after each one (docs/decisions/undo.md#tables-and-columns).
 */

import { createHash } from "node:crypto";
import type { Database } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import { ROWID_NAMES } from "../sqlite/table-reader.ts";

/** A column's name in lower case, as of the time before a mistake, or `ROWID`. */
export type ColumnId = string;

/** The implicit rowid, whatever its name is. No column's name contains NUL. */
export const ROWID: ColumnId = "\0rowid";

/** What has become of a table or column. All names are in lower case. */
export interface Descent {
  /** Its present name, or its last one. */
  readonly name: string;
  readonly exists: boolean;
  /** Whether the mistake has dropped it, so that it is expected to be created again. */
  readonly isAwaited: boolean;
  /** Whether nothing but the name suggests that it is still the same. */
  readonly isDoubtful: boolean;
}

export interface TableLineage extends Descent {
  /** Its name before the mistake. */
  readonly origin: string;
  /** Its earlier names, because a rebuild may begin by renaming the old table. */
  readonly aliases: readonly string[];
  /** Whether the mistake has dropped it, and put another table in its place. */
  readonly wasReplaced?: boolean;
  readonly sql: string;
  readonly key: readonly ColumnId[];
  readonly columns: ReadonlyMap<ColumnId, Descent>;
}

/** The tables that existed before a mistake. */
export type Lineage = readonly TableLineage[];

/** The definition and the columns of each table. */
export type Layout = ReadonlyMap<string, { readonly sql: string; readonly columns: string[] }>;

/** The hash of a table's keys, and that of each column that has any values. */
export interface ContentHashes {
  readonly keys: string;
  readonly columns: ReadonlyMap<string, string>;
}

/** One statement that has changed the schema. */
export interface SchemaChange {
  readonly earlier: Layout;
  readonly layout: Layout;
  readonly isMistake: boolean;
  readonly copies: {
    isEdited(table: string): boolean;
    isCopiedByName(table: string, origin: string, column: string): boolean;
  };
  /** Returns what a table contained when it was last dropped. */
  contentAtDrop(table: TableLineage): ContentHashes | null;
  content(table: TableLineage): ContentHashes | null;
  /** Reports that a table has got a successor whose rows are not known to be the same. */
  refilled(table: TableLineage): void;
}

/** @param known a layout whose columns are reused for the tables that have not changed */
export function readLayout(database: Database, known: Layout = new Map()): Layout {
  const tables = database
    .prepare<[], [string, string]>("SELECT name, sql FROM main.sqlite_schema WHERE type = 'table'")
    .raw()
    .all();
  const names = database
    .prepare<[string], string>(
      "SELECT name FROM temp.pragma_table_xinfo(?, 'main') WHERE hidden <> 1",
    )
    .pluck();
  return new Map(
    tables.map(([name, sql]) => {
      const same = known.get(foldCase(name));
      const table = same?.sql === sql ? same : { sql, columns: names.all(name).map(foldCase) };
      return [foldCase(name), table];
    }),
  );
}

export function beginLineage(layout: Layout, name: string, key: readonly ColumnId[]): TableLineage {
  const { sql = "", columns = [] } = layout.get(name) ?? {};
  const descent = (one: string) => ({
    name: one,
    exists: true,
    isAwaited: false,
    isDoubtful: false,
  });
  const descents = new Map(columns.map((id) => [id, descent(id)]));
  return { ...descent(name), origin: name, aliases: [], sql, key, columns: descents };
}

/** Marks what is missing at the end of the mistake. */
export function awaitMissing(table: TableLineage): TableLineage {
  const columns = [...table.columns].map(
    ([id, column]) => [id, { ...column, isAwaited: !(table.exists && column.exists) }] as const,
  );
  return { ...table, isAwaited: !table.exists, columns: new Map(columns) };
}

/** Returns the present names of a table's key, or null if it no longer has all of these columns. */
export function keyNames(table: TableLineage, layout: Layout): string[] | null {
  const { sql = "", columns = [] } = layout.get(table.name) ?? {};
  const names = table.key.map((id) => {
    if (id !== ROWID)
      return table.columns.get(id)?.exists ? table.columns.get(id)?.name : undefined;
    const hasRowid = !/\bwithout\s+rowid\b[^)]*$/i.test(sql);
    return hasRowid ? ROWID_NAMES.find((one) => !columns.includes(one)) : undefined;
  });
  const isComplete = table.exists && names.length > 0 && !names.includes(undefined);
  return isComplete ? (names as string[]) : null;
}

/** Returns null if the rows have no key by which to order them. */
export function hashContent(
  database: Database,
  table: TableLineage,
  layout: Layout,
): ContentHashes | null {
  const key = keyNames(table, layout)?.map(quoteName);
  if (key === undefined) return null;
  const hashesOf = (columns: readonly string[]) => {
    const hashes = columns.map(() => ({ hash: createHash("sha1"), hasValue: false }));
    const sql = `SELECT ${columns} FROM main.${quoteName(table.name)} ORDER BY ${key}`;
    for (const row of database.prepare<[], unknown[]>(sql).raw().safeIntegers().iterate())
      for (const [at, one] of hashes.entries()) {
        const value = row[at];
        const data = value instanceof Uint8Array ? value : `${value}`;
        one.hash.update(`${typeof value}${data.length}:`).update(data);
        one.hasValue ||= value !== null;
      }
    return hashes.map(({ hash, hasValue }) => (hasValue ? hash.digest("base64") : ""));
  };
  const names = layout.get(table.name)?.columns ?? [];
  const hashes = hashesOf(names.map(quoteName));
  const columns = names.flatMap((name, at) => (hashes[at] ? [[name, hashes[at]] as const] : []));
  return { keys: hashesOf(key).join(), columns: new Map(columns) };
}

/** Returns the lineage after a schema change. */
export function followChange(lineage: Lineage, change: SchemaChange): Lineage {
  const followed = lineage.map((table) => (table.exists ? followTable(table, change) : table));
  const taken = new Set(followed.flatMap(({ name, exists }) => (exists ? [name] : [])));
  return followed.map((table) => {
    if (table.exists) return table;
    const isFree = (name: string) => change.layout.has(name) && !taken.has(name);
    const name = [table.name, ...table.aliases].find(isFree);
    if (name === undefined) return table;
    taken.add(name);
    return adoptTable(table, name, change);
  });
}

function followTable(table: TableLineage, { earlier, layout, isMistake }: SchemaChange) {
  // Only a rename both removes and adds a name. That of a virtual table precedes its shadow tables.
  const added = [...layout.keys()].find((one) => !earlier.has(one));
  const name = layout.has(table.name) ? table.name : added;
  if (name === undefined) return { ...table, exists: false };
  const [was = [], { sql = "", columns: is = [] } = {}] = [
    earlier.get(table.name)?.columns,
    layout.get(name),
  ];
  if (sql === table.sql) return table;
  const columns = new Map<ColumnId, Descent>();
  for (const [id, column] of table.columns) {
    // One statement adds, drops or renames a column, and a renamed one keeps its position.
    const next = was.length === is.length ? is[was.indexOf(column.name)] : column.name;
    const exists = column.exists && next !== undefined && is.includes(next);
    columns.set(id, exists ? { ...column, name: next } : { ...column, exists });
  }
  const taken = new Set([...columns.values()].flatMap((one) => (one.exists ? [one.name] : [])));
  for (const [id, column] of columns) {
    if (column.exists || !is.includes(column.name) || taken.has(column.name)) continue;
    taken.add(column.name);
    const isExpected = isMistake || (column.isAwaited && is.length > was.length);
    columns.set(id, { ...column, exists: true, isDoubtful: !isExpected });
  }
  const aliases = name === table.name ? table.aliases : [table.name, ...table.aliases];
  return { ...table, name, aliases, sql, columns };
}

/**
 * Continues a dropped table with the one that has taken its name. Unless the mistake has dropped
 * it, a column must have been copied under its own name, and have the same content.
 */
function adoptTable(table: TableLineage, name: string, change: SchemaChange): TableLineage {
  const { sql = "", columns: names = [] } = change.layout.get(name) ?? {};
  const free = new Set(names);
  const columns = new Map(table.columns);
  const survivorsFirst = [...columns].sort(([, a], [, b]) => Number(b.exists) - Number(a.exists));
  for (const [id, column] of survivorsFirst)
    columns.set(id, { ...column, exists: free.delete(column.name) });
  const wasReplaced = table.wasReplaced === true || change.isMistake;
  const successor = { ...table, name, exists: true, wasReplaced, sql, columns };
  const [was, is] = [change.contentAtDrop(table), change.content(successor)];
  const hasSameKeys = was !== null && was.keys === is?.keys;
  const isExpected = change.isMistake || table.isAwaited;
  if (!hasSameKeys && isExpected) change.refilled(successor);
  // Without a key, a copied row that has got another rowid would seem to have been deleted.
  const isRenumbered = !hasSameKeys && table.key.includes(ROWID) && is?.keys !== "";
  if (isExpected) return { ...successor, isDoubtful: table.isDoubtful || isRenumbered };
  for (const [id, column] of columns) {
    const isCopy =
      was?.columns.get(column.name) === is?.columns.get(column.name) &&
      change.copies.isCopiedByName(name, table.origin, column.name);
    const isAdded = column.isAwaited && table.columns.get(id)?.exists === false;
    if (!(isCopy || isAdded) || change.copies.isEdited(name))
      columns.set(id, { ...column, isDoubtful: true });
  }
  return { ...successor, isDoubtful: table.isDoubtful || !hasSameKeys };
}

export function isVirtual({ sql }: { readonly sql: string }): boolean {
  return /^CREATE VIRTUAL/i.test(sql);
}
