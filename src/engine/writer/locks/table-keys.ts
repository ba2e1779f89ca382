/** Describes the rowids and unique keys of tables, and looks up the rows that they name. */

import type { Database, Statement } from "better-sqlite3";
import { foldCase, quoteName } from "../../../model/tokenizer.ts";
import type { SqliteValue } from "../../../wire/value-codec.ts";
import type { SchemaFacts } from "../../shared/statement/schema-facts.ts";

const OBJECT_AT = "SELECT name, tbl_name FROM main.sqlite_schema WHERE rootpage = ?";
const INDEXES = `SELECT name, "unique", origin, partial FROM temp.pragma_index_list(?, 'main')`;
const KEY_COLUMNS = "SELECT name, coll FROM temp.pragma_index_xinfo(?, 'main') WHERE key";
const COLUMNS = "SELECT name, pk FROM temp.pragma_table_info(?, 'main')";
const DEFINITION = "SELECT sql FROM main.sqlite_schema WHERE type = 'table' AND name = ?";
const SEQUENCE = "SELECT CAST(seq AS INTEGER) FROM main.sqlite_sequence WHERE name = ?";
/** Longer values share a lock with those that begin alike. */
const VALUE_LENGTH_MAX = 256;

interface IndexRow {
  readonly name: string;
  readonly unique: bigint;
  readonly origin: string;
  readonly partial: bigint;
}

/** The rowid, or the columns of a unique index. */
export interface UniqueKey {
  readonly length: number;
  /** Returns the lock keys for these values: that of the row, and that of the index entry. */
  locksOf(values: readonly SqliteValue[]): string[];
}

/** A table or an index. `key` is null if equal values do not identify a row. */
export interface Tree {
  readonly table: LockedTable;
  readonly key: UniqueKey | null;
}

export class LockedTable {
  readonly name: string;
  /** An SQL name for the rowid, or undefined if there is none. */
  readonly rowid: string | undefined;
  /** The columns that an INSERT without a list of columns fills. */
  readonly columns: readonly string[];
  /** The lowercase name of the INTEGER PRIMARY KEY, or null if there is none. */
  readonly alias: string | null;
  readonly #database: Database;
  readonly #indexes: readonly IndexRow[];
  readonly #from: string;
  #last: Statement<[], bigint | null> | null = null;
  #sequence: Statement<[], bigint | null> | null = null;
  #exists: Statement<[bigint, bigint]> | null = null;

  constructor(database: Database, name: string, facts: SchemaFacts) {
    this.#database = database;
    this.name = name;
    this.#from = `FROM main.${quoteName(name)}`;
    this.rowid = facts.rowidTables.get(foldCase(name))?.rowid;
    this.#indexes = database.prepare<[string], IndexRow>(INDEXES).all(name);
    const columns = database.prepare<[string], { name: string; pk: bigint }>(COLUMNS).all(name);
    this.columns = columns.map((column) => column.name);
    const primary = this.#primaryIndex ? undefined : columns.find(({ pk }) => pk > 0n);
    this.alias = primary === undefined ? null : foldCase(primary.name);
  }

  get #primaryIndex(): IndexRow | undefined {
    return this.#indexes.find(({ origin }) => origin === "pk");
  }

  /** Returns the lock key of the row with this rowid, or with this key in a WITHOUT ROWID table. */
  rowLock(values: readonly SqliteValue[]): string {
    return `${this.name}\0\0${values.map(textOf).join("\0")}`;
  }

  /** Returns the key of one of the table's indexes, or its own if `name` is the table's. */
  keyOf(name: string): UniqueKey | null {
    const isTable = name === this.name;
    if (isTable && this.rowid !== undefined)
      return { length: 1, locksOf: (values) => [this.rowLock(values)] };
    const index = isTable ? this.#primaryIndex : this.#indexes.find((one) => one.name === name);
    if (index?.unique !== 1n || index.partial === 1n) return null;
    const columns = this.#columnsOf(index);
    const identity = this.rowid ?? this.#columnsOf(this.#primaryIndex)?.map((one) => one.name);
    if (columns === null || identity === undefined) return null;
    const where = columns.map((one) => `${one.name} = ? COLLATE ${quoteName(one.coll)}`);
    const sql = `SELECT ${identity} ${this.#from} WHERE ${where.join(" AND ")}`;
    const find = this.#database.prepare<unknown[], SqliteValue[]>(sql).raw(true);
    const ignoresCase = columns.some(({ coll }) => foldCase(coll) === "nocase");
    const locksOf = (values: readonly SqliteValue[]) => {
      const text = values.map(textOf).join("\0");
      const entry = `${this.name}\0${index.name}\0${ignoresCase ? foldCase(text) : text}`;
      const row = find.get(values);
      return row === undefined ? [entry] : [entry, this.rowLock(row)];
    };
    return { length: columns.length, locksOf };
  }

  /** Returns an index's quoted column names, or null if it includes an expression. */
  #columnsOf(index: IndexRow | undefined): { name: string; coll: string }[] | null {
    if (index === undefined) return null;
    const query = this.#database.prepare<[string], { name: string; coll: string }>(KEY_COLUMNS);
    const columns = query.all(index.name);
    if (columns.some(({ name }) => name === null)) return null;
    return columns.map(({ name, coll }) => ({ name: quoteName(name), coll }));
  }

  /** Returns the rowid that SQLite would choose next. */
  nextRowid(): bigint {
    if (this.#last === null) {
      const prepare = (sql: string) => this.#database.prepare<unknown[], bigint>(sql).pluck(true);
      if (/\bautoincrement\b/i.test(`${prepare(DEFINITION).get(this.name)}`))
        this.#sequence = prepare(SEQUENCE).bind(this.name);
      this.#last = prepare(`SELECT max(${this.rowid}) ${this.#from}`);
    }
    const last = this.#last.get() ?? 0n;
    const sequence = this.#sequence === null ? last : (this.#sequence.get() ?? 0n);
    return (sequence > last ? sequence : last) + 1n;
  }

  /** Whether any row has a rowid in this range, including both ends. */
  hasRow(first: bigint, last = first): boolean {
    const sql = () => `SELECT 1 ${this.#from} WHERE ${this.rowid} BETWEEN ? AND ?`;
    this.#exists ??= this.#database.prepare(sql());
    return this.#exists.get(first, last) !== undefined;
  }

  /** Whether new rows may have these rowids. AUTOINCREMENT also excludes those of deleted rows. */
  isUnused(first: bigint, last: bigint): boolean {
    return first >= this.nextRowid() || (this.#sequence === null && !this.hasRow(first, last));
  }
}

/** The tables and indexes of one schema. They are read when they are first used. */
export class TableKeys {
  readonly facts: SchemaFacts;
  readonly #database: Database;
  readonly #tables = new Map<string, LockedTable>();
  readonly #trees = new Map<bigint, Tree | null>();

  constructor(database: Database, facts: SchemaFacts) {
    this.#database = database;
    this.facts = facts;
  }

  table(name: string): LockedTable {
    const table = this.#tables.get(name) ?? new LockedTable(this.#database, name, this.facts);
    this.#tables.set(name, table);
    return table;
  }

  /** Returns the table or index with this root page, or null for sqlite_schema. */
  treeAt(page: bigint): Tree | null {
    let tree = this.#trees.get(page);
    if (tree !== undefined) return tree;
    const query = this.#database.prepare<[bigint], [string, string]>(OBJECT_AT).raw(true);
    const [name, tableName] = query.get(page) ?? [];
    const table = tableName === undefined ? null : this.table(tableName);
    tree = table && { table, key: table.keyOf(name as string) };
    this.#trees.set(page, tree);
    return tree;
  }
}

/** Ignores the type, because a column's affinity may convert a number into text, or the reverse. */
function textOf(value: SqliteValue): string {
  if (!(value instanceof Uint8Array)) return `${value}`.slice(0, VALUE_LENGTH_MAX);
  return Buffer.from(value.subarray(0, VALUE_LENGTH_MAX)).toString("latin1");
}
