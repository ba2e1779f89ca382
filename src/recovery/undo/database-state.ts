/**
 * Reads the schema and the exact values of one state of a database, which is a restored file or the
 * database in the cluster.
 */

import {
  type ColumnId,
  isVirtual,
  type Lineage,
  ROWID,
} from "../../engine/shared/history/lineage.ts";
import { startsOf, wordsOf } from "../../engine/shared/history/reach.ts";
import {
  moduleOf,
  ROWID_NAMES,
  type StoredValue,
} from "../../engine/shared/sqlite/table-reader.ts";
import { BalsaError } from "../../model/errors.ts";
import { PARAMETERS_MAX } from "../../model/limits.ts";
import { foldCase, quoteName } from "../../model/tokenizer.ts";
import type { Value } from "../../model/value.ts";
import { groupsOf } from "../../std/groups.ts";

export interface TableColumn {
  readonly name: string;
  /** The declared type. */
  readonly type: string;
  /** The text of the default value, or null if it has none. */
  readonly defaultSql: string | null;
  readonly isGenerated: boolean;
}

export interface DeclaredForeignKey {
  readonly columns: readonly ColumnId[];
  readonly parent: string;
  /** The parent's `origin`. */
  readonly parentOrigin: string | null;
  /** Null if the key references the parent's primary key without naming it. */
  readonly parentColumns: readonly ColumnId[] | null;
}

/** A table in one state. A column has the same id in all states, even if it has been renamed. */
export interface TableSchema {
  readonly name: string;
  /** Its name before the mistake in lower case, or null if it did not exist then. */
  readonly origin: string | null;
  readonly sql: string;
  /** The columns, including the implicit rowid if it can be read. */
  readonly columns: ReadonlyMap<ColumnId, TableColumn>;
  /**
   * The primary key, or else a unique index, or else the rowid. It is empty if columns hide all
   * names of the rowid.
   */
  readonly key: readonly ColumnId[];
  /** The collations of the key's index. */
  readonly collations: ReadonlyMap<ColumnId, string>;
  /** Whether the key is the rowid, under any name. */
  readonly isKeyRowid: boolean;
  readonly foreignKeys: readonly DeclaredForeignKey[];
}

export type StoredRow = readonly StoredValue[];

/**
 * Runs a query, and returns arrays. Both its parameters and its results have INTEGER as bigint and
 * REAL as number.
 */
export type RunQuery = (sql: string, args: readonly Value[]) => Promise<Value[][]>;

/** A column of a unique index. `column` is null for an expression. */
type IndexPart = [index: string, origin: string, column: string | null, collation: string];

/** The most rows and bytes in one statement. */
export const CHUNK = { rows: 2_000, bytes: 1024 * 1024 };
const CHUNKS_IN_FLIGHT = 4;
/** `select` needs two of SQLite's 2,000 result columns for each value. */
const SELECTED_MAX = 999;
/** The size of a parameter in a request, apart from its text or blob. */
const VALUE_BYTES = 8;

export class DatabaseState {
  readonly query: RunQuery;
  readonly #tables = new Map<string, TableSchema | null>();
  readonly #lineage: Lineage | null;
  readonly #isLocal: boolean;
  #encoding: string | null = null;

  /**
   * @param lineage null if tables and columns have the names that they had before the mistake
   * @param isLocal whether `query` replaces invalid text with U+FFFD, as better-sqlite3 does
   */
  constructor(query: RunQuery, lineage: Lineage | null, isLocal = false) {
    this.query = query;
    this.#lineage = lineage;
    this.#isLocal = isLocal;
  }

  /** Returns what has become of a table from before the mistake, or null if it is gone. */
  async successorOf(before: TableSchema): Promise<TableSchema | null> {
    const known = this.#lineage?.find(({ origin }) => origin === before.origin);
    const table = known?.exists === false ? null : await this.table(known?.name ?? before.name);
    // The rowid remains the key of a table that has since got a unique index.
    if (table === null || !before.key.includes(ROWID) || !table.columns.has(ROWID)) return table;
    return { ...table, key: [ROWID], isKeyRowid: true };
  }

  /** Returns a table's origin, and a function that maps the names of its columns to their ids. */
  #identify(table: string): [origin: string | null, idOf: (name: string) => ColumnId] {
    if (this.#lineage === null) return [foldCase(table), foldCase];
    const known = this.#lineage.find(({ name, exists }) => exists && name === foldCase(table));
    if (known === undefined) return [null, foldCase];
    const columns = [...known.columns].filter(([, { exists }]) => exists);
    const ids = new Map(columns.map(([id, { name }]) => [name, id]));
    return [known.origin, (name) => ids.get(foldCase(name)) ?? `\0new ${foldCase(name)}`];
  }

  /** Returns null if there is no such table. */
  async table(name: string): Promise<TableSchema | null> {
    const id = foldCase(name);
    if (!this.#tables.has(id)) this.#tables.set(id, await this.#describe(name));
    return this.#tables.get(id) ?? null;
  }

  async #describe(wanted: string): Promise<TableSchema | null> {
    const ask = async <Row>(sql: string) => (await this.query(sql, [wanted])) as Row[];
    const [[found], declared, indexed, withoutRowid, references] = await Promise.all([
      ask<[name: string, sql: string]>(
        "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE",
      ),
      ask<
        [
          name: string,
          type: string,
          value: string | null,
          pk: bigint,
          hidden: bigint,
          notNull: bigint,
        ]
      >(`SELECT name, type, dflt_value, pk, hidden, "notnull" FROM pragma_table_xinfo(?)`),
      ask<IndexPart>(
        `SELECT list.name, origin, info.name, coll
         FROM pragma_index_list(?) AS list, pragma_index_xinfo(list.name) AS info
         WHERE "unique" AND NOT partial AND key`,
      ),
      // This pragma accepts the name of a table only if that has no rowid.
      ask("SELECT 1 FROM pragma_index_info(?)"),
      ask<[id: bigint, parent: string, from: string, to: string | null]>(
        `SELECT id, "table", "from", "to" FROM pragma_foreign_key_list(?) ORDER BY id, seq`,
      ),
    ]);
    if (found === undefined) return null;
    const [origin, idOf] = this.#identify(wanted);
    const columns = new Map<ColumnId, TableColumn>();
    for (const [name, type, defaultSql, , hidden] of declared)
      if (hidden !== 1n)
        columns.set(idOf(name), { name, type, defaultSql, isGenerated: hidden > 1n });
    const primary = declared
      .filter(([, , , pk]) => pk > 0n)
      .sort((one, other) => Number(one[3] - other[3]))
      .map(([name]) => idOf(name));
    const required = declared.flatMap(([name, , , , hidden, notNull]) =>
      notNull === 1n && hidden === 0n ? [name] : [],
    );
    const index =
      primary.length > 0
        ? indexed.filter(([, source]) => source === "pk")
        : identifyingIndex(indexed, required, declared.length);
    const collations = new Map(index.map(([, , name, collation]) => [idOf(name ?? ""), collation]));
    const key = primary.length > 0 ? primary : [...collations.keys()];
    const isKeyRowid = index.length === 0 && withoutRowid.length === 0;
    const rowid = ROWID_NAMES.find((one) => declared.every(([name]) => foldCase(name) !== one));
    if (rowid !== undefined && withoutRowid.length === 0 && !(isKeyRowid && primary.length > 0))
      columns.set(ROWID, { name: rowid, type: "", defaultSql: null, isGenerated: false });
    const foreignKeys = [...new Set(references.map(([id]) => id))].map((id): DeclaredForeignKey => {
      const parts = references.filter((part) => part[0] === id);
      const [, parent = "", , to] = parts[0] ?? [];
      const [parentOrigin, parentIdOf] = this.#identify(parent);
      return {
        columns: parts.map((part) => idOf(part[2])),
        parent,
        parentOrigin,
        parentColumns: to === null ? null : parts.map((part) => parentIdOf(part[3] ?? "")),
      };
    });
    return {
      name: found[0],
      origin,
      sql: found[1],
      columns,
      key: key.length > 0 || rowid === undefined ? key : [ROWID],
      collations,
      isKeyRowid,
      foreignKeys,
    };
  }

  /**
   * Returns the exact values of some SQL expressions.
   * @param rest the query after its result columns
   */
  async select(
    expressions: readonly string[],
    rest: string,
    args: readonly Value[] = [],
  ): Promise<StoredRow[]> {
    this.#encoding ??= `${(await this.query("PRAGMA encoding", []))[0]?.[0]}`;
    const encoding = this.#encoding;
    if (this.#isLocal && encoding === "UTF-8") {
      const plain = await this.query(`SELECT ${expressions.join(", ")} ${rest}`, args);
      const isLossy = (value: Value) => typeof value === "string" && value.includes("\uFFFD");
      if (!plain.some((row) => row.some(isLossy))) return plain;
    }
    // A string would lose the bytes of invalid text.
    const results = expressions.map(
      (one) =>
        `iif(typeof(${one}) = 'text', CAST(${one} AS BLOB), ${one}), typeof(${one}) = 'text'`,
    );
    const rows = await this.query(`SELECT ${results.join(", ")} ${rest}`, args);
    return rows.map((row) =>
      expressions.map((_, at) => {
        const value = row[2 * at] ?? null;
        return row[2 * at + 1] === 1n ? textOf(value as Uint8Array, encoding) : value;
      }),
    );
  }

  /** Yields all rows of a table that has a rowid, and no column of that name. */
  async *pages(table: string, columns: readonly string[]): AsyncGenerator<StoredRow[]> {
    const rest = `FROM ${table} WHERE rowid > ? ORDER BY rowid LIMIT ?`;
    for (let [last, size] = [0n, BigInt(CHUNK.rows)]; ; ) {
      const page = await this.select(["rowid", ...columns], rest, [last, size]).catch((error) => {
        if (!isLimit(error, "resultBytes") || size === 1n) throw error;
        size /= 2n;
        return null;
      });
      if (page === null) continue;
      if (page.length === 0) return;
      last = page.at(-1)?.[0] as bigint;
      yield page.map((row) => row.slice(1));
    }
  }

  /**
   * Looks up a row for each of `keys`, which are values of the columns `by`.
   * @returns the values of `columns`, or null where there is no row
   */
  async find(
    table: TableSchema,
    keys: readonly StoredRow[],
    columns: readonly ColumnId[],
    by = table.key,
  ): Promise<(StoredRow | null)[]> {
    if (columns.length > SELECTED_MAX) {
      const left = await this.find(table, keys, columns.slice(0, SELECTED_MAX), by);
      const right = await this.find(table, keys, columns.slice(SELECTED_MAX), by);
      return left.map((row, at) => (row && right[at] ? [...row, ...right[at]] : null));
    }
    const found: (StoredRow | null)[] = keys.map(() => null);
    const expressions = ["v.column1", ...columns.map((id) => columnSql(table, id, "t"))];
    const match = matchSql(table, by, "t", (_, at) => `v.column${at + 2}`);
    const read = async (rows: readonly StoredRow[]): Promise<void> => {
      const { sql, args } = valuesSql(rows);
      const rest = `FROM ${sql} AS v CROSS JOIN ${quoteName(table.name)} AS t ON ${match}`;
      try {
        for (const [at, ...row] of await this.select(expressions, rest, args))
          found[Number(at)] = row;
      } catch (error) {
        if (!isLimit(error, "resultBytes") || rows.length === 1) throw error;
        await read(rows.slice(0, rows.length >> 1));
        await read(rows.slice(rows.length >> 1));
      }
    };
    const numbered = (key: StoredRow, at: number) => [BigInt(at), ...key];
    const chunks = chunksOf(keys.map(numbered), (row) => row);
    await inParallel(chunks, read);
    return found;
  }
}

/**
 * Returns the unique index that stands in for a missing primary key, as in the join tables of ORMs.
 * Its columns are either NOT NULL, or all that the table has.
 */
function identifyingIndex(
  parts: IndexPart[],
  required: string[],
  columnCount: number,
): IndexPart[] {
  const indexes = [...groupsOf(parts, ([index]) => index).values()].filter((index) =>
    index.every(
      ([, , column]) =>
        column !== null && (required.includes(column) || index.length === columnCount),
    ),
  );
  // Every state of the database must choose the same one.
  const textOf = (index: IndexPart[]) => `${index.map(([, , column]) => column)}`;
  return indexes.sort((one, other) => textOf(one).localeCompare(textOf(other)))[0] ?? [];
}

/** Returns the collation of each column of the key, in lower case. */
export function keyCollations({ key, collations }: TableSchema): string[] {
  return key.map((id) => foldCase(collations.get(id) ?? "binary"));
}

/** Returns the `content` option of a full-text table that does not store its own text, or null. */
export function contentOf(sql: string): string | null {
  if (!isVirtual({ sql }) || !/^fts[45]$/i.test(moduleOf(sql) ?? "")) return null;
  return optionOf(sql, "content");
}

/** Returns an option of a virtual table in lower case, or null if it has none. */
export function optionOf(sql: string, name: string): string | null {
  const words = wordsOf(sql);
  const [at] = startsOf(words, [name, "="]);
  if (at === undefined) return null;
  return [",", ")"].includes(words[at + 2] ?? ")") ? "" : (words[at + 2] as string);
}

export function hasWords({ sql }: TableSchema, ...wanted: readonly string[]): boolean {
  return startsOf(wordsOf(sql), wanted).length > 0;
}

/** Returns the columns that a write can set. */
export function storedColumns({ columns }: TableSchema): ColumnId[] {
  return [...columns].flatMap(([id, { isGenerated }]) => (isGenerated ? [] : [id]));
}

export function isLimit(error: unknown, limit: string): boolean {
  return error instanceof BalsaError && error.facts["limit"] === limit;
}

function textOf(value: Uint8Array, encoding: string): StoredValue {
  const bytes = Buffer.from(value.buffer, value.byteOffset, value.length);
  const units = encoding === "UTF-16be" ? Buffer.from(bytes).swap16() : bytes;
  const text = units.toString(encoding === "UTF-8" ? "utf8" : "utf16le");
  // Only well-formed text survives the way to a node, which is UTF-8.
  const isExact =
    encoding === "UTF-8"
      ? !text.includes("\uFFFD") || Buffer.from(text).equals(bytes)
      : !/\p{Cs}|[\uFEFF\uFFFE\uFFFF]/u.test(text);
  return isExact ? text : { text: bytes };
}

/** Returns a column's quoted name, after the alias of its table if there is one. */
export function columnSql(table: TableSchema, id: ColumnId, alias?: string): string {
  return (alias === undefined ? "" : `${alias}.`) + quoteName(table.columns.get(id)?.name ?? id);
}

/** Returns the condition that some columns equal other expressions, as their index defines it. */
export function matchSql(
  table: TableSchema,
  columns: readonly ColumnId[],
  alias: string,
  other: (id: ColumnId, at: number) => string,
): string {
  const parts = columns.map((id, at) => {
    const collation = table.collations.get(id);
    const clause = collation === undefined ? "" : ` COLLATE ${quoteName(collation)}`;
    return `${columnSql(table, id, alias)} = ${other(id, at)}${clause}`;
  });
  return parts.join(" AND ");
}

/** Returns a subquery with these rows as parameters. Its columns are `column1` and so on. */
export function valuesSql(rows: readonly StoredRow[]): { sql: string; args: Value[] } {
  const args: Value[] = [];
  let sql = "";
  for (const row of rows) {
    let text = "";
    for (const value of row) {
      // The plus sign removes the affinity, which would apply to the other rows too.
      text += isInvalidText(value) ? ",+CAST(? AS TEXT)" : ",?";
      args.push(boundValue(value));
    }
    sql += `,(${text.slice(1)})`;
  }
  return { sql: `(VALUES ${sql.slice(1)})`, args };
}

function isInvalidText(value: StoredValue): value is { readonly text: Uint8Array } {
  return typeof value === "object" && value !== null && "text" in value;
}

export function boundValue(value: StoredValue): Value {
  return isInvalidText(value) ? value.text : value;
}

/** Estimates the size of a row in a request. */
export function bytesOf(row: StoredRow): number {
  let bytes = VALUE_BYTES * row.length;
  for (const value of row)
    if (typeof value === "string") bytes += Buffer.byteLength(value);
    else if (typeof value === "object")
      bytes += (boundValue(value) as Uint8Array | null)?.length ?? 0;
  return bytes;
}

/** Divides items into chunks whose values fit in one statement. */
export function* chunksOf<T>(items: Iterable<T>, valuesOf: (item: T) => StoredRow): Generator<T[]> {
  let [chunk, bytes, parameters]: [T[], number, number] = [[], 0, 0];
  for (const item of items) {
    const row = valuesOf(item);
    const size = bytesOf(row);
    const isFull =
      chunk.length === CHUNK.rows ||
      bytes + size > CHUNK.bytes ||
      parameters + row.length > PARAMETERS_MAX;
    if (isFull && chunk.length > 0) {
      yield chunk;
      [chunk, bytes, parameters] = [[], 0, 0];
    }
    chunk.push(item);
    bytes += size;
    parameters += row.length;
  }
  if (chunk.length > 0) yield chunk;
}

/** Sends the next chunks while the node works on one, which shortens the time under the lock. */
export async function inParallel<T>(
  chunks: Generator<T> | AsyncGenerator<T>,
  send: (chunk: T) => Promise<void>,
) {
  const work = async () => {
    for await (const chunk of chunks) await send(chunk);
  };
  await Promise.all(Array.from({ length: CHUNKS_IN_FLIGHT }, work));
}

/** Whether two values have the same type and bytes. */
export function isSame(one: StoredValue | undefined, other: StoredValue | undefined): boolean {
  if (typeof one !== "object" || typeof other !== "object" || one === null || other === null)
    return Object.is(one, other);
  const [first, second] = [boundValue(one), boundValue(other)] as [Uint8Array, Uint8Array];
  return isInvalidText(one) === isInvalidText(other) && Buffer.compare(first, second) === 0;
}

/** Encodes bound values as a string that only the same values have. */
export function fingerprintOf(row: StoredRow): string {
  const parts = row.map(boundValue).map((value) => {
    if (value instanceof Uint8Array) return `x${Buffer.from(value).toString("base64")}`;
    return typeof value === "string" ? JSON.stringify(value) : `${typeof value}${value}`;
  });
  return parts.join();
}
