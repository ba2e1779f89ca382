/** Finds the followed tables of a schema, and builds the SQL that reads their rows for the feed. */

import type { Database } from "better-sqlite3";
import { BalsaError } from "../../../model/errors.ts";
import { foldCase, quoteName, tokenize } from "../../../model/tokenizer.ts";
import type { TableHeading } from "../../../wire/change-codec.ts";
import { moduleOf, rowidName } from "../sqlite/table-reader.ts";
import { SHADOWS } from "../statement/schema-facts.ts";
import { usesReplace } from "../statement/statement-shape.ts";
import type { FeedSettings } from "./feed-tables.ts";

/** SQLite passes at most 1,000 arguments to a function, and a row may need one more. */
const COLUMNS_MAX = 999;

export interface FeedColumn {
  readonly name: string;
  readonly type: string;
  readonly pk: number;
  readonly notnull: number;
  readonly dflt_value: string | null;
  /** Nonzero for a generated column. */
  readonly hidden: number;
}

export interface UniqueIndex {
  /** Null if a constraint has created the index. */
  readonly sql: string | null;
  readonly origin: string;
  /** The name is null for an expression. */
  readonly parts: readonly { readonly name: string | null; readonly coll: string }[];
}

export interface FeedTable {
  readonly heading: TableHeading;
  readonly columns: readonly FeedColumn[];
  readonly uniques: readonly UniqueIndex[];
  /** A name of the rowid, or null for a WITHOUT ROWID table. */
  readonly rowid: string | null;
  /** Whether a constraint has ON CONFLICT REPLACE. */
  readonly replaces: boolean;
}

export interface ListedTable {
  readonly name: string;
  /** The definitions of the table and its indexes. */
  readonly definition: string;
  readonly isVirtual: boolean;
}

/** Returns the user's tables in the order of the schema, by their lowercase names. */
export function listTables(database: Database): Map<string, ListedTable> {
  const rows = database
    .prepare<[], [number | bigint, string, string]>(
      `SELECT rootpage, tbl_name, sql FROM main.sqlite_schema
       WHERE type IN ('table', 'index') AND sql IS NOT NULL ORDER BY type DESC, rowid`,
    )
    .raw()
    .all();
  const modules = rows.flatMap(([page, name, sql]) => {
    const module = Number(page) === 0 ? moduleOf(sql) : null;
    return module === null ? [] : { owner: foldCase(name), endings: SHADOWS[module] };
  });
  const tables = new Map<string, ListedTable>();
  for (const [, name, sql] of rows) {
    const folded = foldCase(name);
    if (/^(sqlite|balsa)_/.test(folded)) continue;
    // An extension's module may use any ending.
    const isVirtual = modules.some(
      ({ owner, endings }) =>
        folded === owner ||
        (folded.startsWith(`${owner}_`) &&
          endings?.includes(folded.slice(owner.length + 1)) !== false),
    );
    const known = tables.get(folded) ?? { name, definition: "", isVirtual };
    tables.set(folded, { ...known, definition: `${known.definition}${sql};` });
  }
  return tables;
}

export function listFollowed(database: Database, settings: FeedSettings): ListedTable[] {
  const names = new Set(settings.names);
  return [...listTables(database)].flatMap(([folded, table]) =>
    table.isVirtual || names.has(folded) === settings.followsAll ? [] : table,
  );
}

export function cannotFollow(table: string, why: string): BalsaError {
  const advice = `to follow the other tables, first run PRAGMA unfollow_changes(${quoteName(table)})`;
  const message = `the change feed cannot follow "${table}", because ${why}; ${advice}`;
  return new BalsaError("REFUSED", message, { facts: { table } });
}

/** @throws BalsaError REFUSED if the table cannot be followed */
export function describeFollowed(database: Database, table: string): FeedTable {
  const all = <R>(sql: string, name: string) =>
    database.prepare<[string], R>(sql).safeIntegers(false).all(name);
  const columns = all<FeedColumn>(
    `SELECT name, type, pk, "notnull", dflt_value, hidden FROM temp.pragma_table_xinfo(?, 'main')`,
    table,
  );
  if (columns.length > COLUMNS_MAX)
    throw cannotFollow(table, `it has more than ${COLUMNS_MAX} columns`);
  const partsOf = (index: string) =>
    all<{ name: string | null; coll: string; key: number; cid: number }>(
      "SELECT name, coll, key, cid FROM temp.pragma_index_xinfo(?, 'main')",
      index,
    );
  const indexes = all<{ name: string; origin: string; sql: string | null }>(
    `SELECT list.name, origin, sql FROM temp.pragma_index_list(?, 'main') AS list
     LEFT JOIN main.sqlite_schema USING (name) WHERE "unique" ORDER BY list.name`,
    table,
  ).map(({ name, origin, sql }) => ({ sql, origin, parts: partsOf(name) }));
  const uniques = indexes.map((index) => ({
    ...index,
    parts: index.parts.filter(({ key }) => key),
  }));
  const primary = uniques.find(({ origin }) => origin === "pk");
  const hasRowid = indexes.every(({ parts }) => parts.some(({ cid }) => cid === -1));
  const alias = primary === undefined ? columns.find(({ pk }) => pk > 0)?.name : undefined;
  const rowid = hasRowid ? (alias ?? rowidName(columns.map((one) => ({ ...one, pk: 0 })))) : null;
  if (rowid === undefined) throw cannotFollow(table, "its columns hide all names of its rowid");
  const key = primary?.parts.map(({ name }) => name ?? "") ?? [rowid ?? ""];
  const collations = primary?.parts.map(({ coll }) => coll.toUpperCase()) ?? [];
  const names = columns.map(({ name }) => name);
  const isNullable = ({ name, notnull }: FeedColumn) => notnull === 0 && key.includes(name);
  const heading: TableHeading = {
    table,
    columns: primary === undefined && alias === undefined ? [...key, ...names] : names,
    key,
    ...(collations.some((name) => name !== "BINARY") && { collations }),
    ...(hasRowid && primary !== undefined && columns.some(isNullable) && { isKeyNullable: true }),
  };
  const [{ sql = "" } = {}] = all<{ sql: string }>(
    "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND name = ?",
    table,
  );
  return { heading, columns, uniques, rowid, replaces: usesReplace(sql, tokenize(sql)) };
}

/**
 * Returns the expressions that identify a row. See `TableHeading.isKeyNullable` for the last one.
 * @param prefix such as `NEW.`
 */
export function keyValues({ heading, rowid }: FeedTable, prefix = ""): string[] {
  const values = heading.key.map((name) => prefix + quoteName(name));
  if (heading.isKeyNullable !== true) return values;
  const hasNull = values.map((value) => `${value} IS NULL`).join(" OR ");
  return [...values, `CASE WHEN ${hasNull} THEN ${prefix}${quoteName(rowid ?? "")} END`];
}

export function packedKey(table: FeedTable, prefix = ""): string {
  return `balsa_pack(${keyValues(table, prefix).join()})`;
}

export function packedRow(table: FeedTable): string {
  const { columns, key } = table.heading;
  return `balsa_pack(${[...columns.map(quoteName), ...keyValues(table).slice(key.length)].join()})`;
}

/** Returns the COLLATE clause under which a column of the key is unique. */
export function collateOf({ collations }: TableHeading, at: number): string {
  return `COLLATE ${quoteName(collations?.[at] ?? "BINARY")}`;
}
