/**
 * Reads the rows that a mistake has deleted or changed in the named tables, and the parents that
 * they referenced. None of this depends on later writes, so it is read once, without a lock.
 */

import { getHeapStatistics } from "node:v8";
import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import { OperatorError } from "../../model/operator.ts";
import { foldCase } from "../../model/tokenizer.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import {
  bytesOf,
  type ColumnId,
  chunksOf,
  type DatabaseState,
  type DeclaredForeignKey,
  fingerprintOf,
  ROWID,
  type StoredRow,
  storedColumns,
  type TableSchema,
  withKeyOf,
} from "./database-state.ts";
import type { LaterWrites } from "./later-writes.ts";
import type { Mistake, TableChange } from "./mistake.ts";

/** A table in the three states. */
export interface UndoTable {
  readonly before: TableSchema;
  readonly after: TableSchema | null;
  readonly now: TableSchema;
  /** The stored columns that it had before the mistake and still has. */
  readonly columns: readonly ColumnId[];
  /** The rows to restore, and the parents of such rows, by the fingerprint of their key. */
  readonly rows: Map<string, PastRow>;
}

/** A row from before the mistake. */
export interface PastRow {
  readonly table: UndoTable;
  readonly key: StoredRow;
  /** The columns of `before` and `after`. Many rows share one array. */
  readonly columns: readonly ColumnId[];
  readonly before: StoredRow;
  /** Null if the mistake has deleted the row. */
  readonly after: StoredRow | null;
  /** False for a row that is only read as a parent. */
  readonly isWanted: boolean;
}

/** The rows that referenced one parent before the mistake, and have lost that reference. */
export interface Reference {
  readonly foreignKey: DeclaredForeignKey;
  readonly children: PastRow[];
  readonly values: StoredRow;
  /** The parent's columns that have these values. */
  readonly parentColumns: readonly ColumnId[];
  /** Null if the children were orphans. */
  readonly parent: PastRow | null;
}

export interface LostRows {
  /** Parents come before their children, except in a cycle. */
  readonly tables: readonly UndoTable[];
  readonly references: readonly Reference[];
}

/** A low estimate of the heap that a row needs until the end, apart from its text and blobs. */
const HEAP_BYTES = { row: 1_000, value: 100 };
const OTHERWISE = "get a copy with balsa database rewind, and repair the table with SQL";

/** @throws BalsaError if the rows cannot be restored exactly, or in one transaction */
export function readLostRows(
  mistake: Mistake,
  changes: { readonly all: readonly TableChange[]; readonly named: readonly TableChange[] },
  now: DatabaseState,
  later: LaterWrites,
): Promise<LostRows> {
  return new LostRowReader(mistake, changes.all, now, later).read(changes.named);
}

export function tooLarge(what: string): OperatorError {
  const advice =
    "Name fewer tables at a time, parents first, or raise the nodes' --max-transaction-bytes, " +
    "or use balsa database rewind --replace";
  return new OperatorError("REFUSED", `${what}; nothing was changed. ${advice}`);
}

/** @param schema the statements that defined the table before the mistake */
export function refusal(table: string, why: string, schema: readonly string[] = []): OperatorError {
  const message = `nothing was changed, because ${table} cannot be restored: ${why}`;
  if (schema.length === 0) return new OperatorError("REFUSED", message);
  const lines = schema.flatMap((sql) => `${sql};`.split("\n")).map((line) => `  ${line}\n`);
  return new OperatorError("REFUSED", [`${message}. It was:\n`, lines]);
}

class LostRowReader {
  readonly #mistake: Mistake;
  readonly #changes: readonly TableChange[];
  readonly #now: DatabaseState;
  readonly #later: LaterWrites;
  readonly #tables = new Map<string, UndoTable>();
  readonly #heapBytesMax = getHeapStatistics().heap_size_limit;
  #heapBytes = 0;

  constructor(
    mistake: Mistake,
    changes: readonly TableChange[],
    now: DatabaseState,
    later: LaterWrites,
  ) {
    this.#mistake = mistake;
    this.#changes = changes;
    this.#now = now;
    this.#later = later;
  }

  async read(changes: readonly TableChange[]): Promise<LostRows> {
    const named: [TableChange, UndoTable][] = [];
    for (const change of changes) named.push([change, await this.#check(change)]);
    for (const [change, table] of named) {
      if (change.deleted > 0)
        await this.#add(table, await this.#mistake.keys(change, "deleted"), null, true);
      if (change.changed > 0)
        await this.#add(table, await this.#mistake.keys(change, "changed"), change.columns, true);
    }
    let references: Reference[] = [];
    for (const [, table] of named)
      for (const foreignKey of table.now.foreignKeys)
        references = references.concat(await this.#references(table, foreignKey));
    return { tables: parentsFirst(this.#tables), references };
  }

  /** Checks that the table can take the rows as they were. */
  async #check(change: TableChange): Promise<UndoTable> {
    const { before, after, deleted, changed, obstacle } = change;
    if (obstacle !== null) throw refusal(before.name, `${obstacle}. Leave it out, or ${OTHERWISE}`);
    const table = await this.#table(before);
    const needed = (deleted > 0 ? storedColumns(before) : change.columns).filter(
      (id) => id !== ROWID,
    );
    const missing = needed.filter((id) => !table.columns.includes(id));
    if (missing.length > 0) {
      const list = missing.map((id) => before.columns.get(id)?.name).join(", ");
      const advice = "Add them again, or rename them back, and repeat the command";
      throw refusal(before.name, `it no longer has the columns ${list}. ${advice}`, [before.sql]);
    }
    if (after !== null && before.key.includes(ROWID) && this.#later.mayHaveRebuilt(before.name)) {
      const why = "it has no primary key, and its rowids may have changed since";
      throw refusal(before.name, `${why}. Leave it out, or ${OTHERWISE}`);
    }
    const values = deleted * needed.length + 2 * changed * change.columns.length;
    this.#useHeap((deleted + changed) * HEAP_BYTES.row + values * HEAP_BYTES.value);
    return table;
  }

  async #table(before: TableSchema): Promise<UndoTable> {
    const { name } = before;
    const known = this.#tables.get(foldCase(name));
    if (known !== undefined) return known;
    const after = withKeyOf(before, await this.#mistake.after.table(name));
    const now = withKeyOf(before, await this.#now.table(name));
    if (now === null) {
      const advice =
        "Rename it back, or stop the app so that new rows do not take the old ids, and create it again";
      throw refusal(
        name,
        `it does not exist now. ${advice}`,
        await this.#mistake.definitionOf(name),
      );
    }
    const isSameKey = ({ key }: TableSchema) => key.length > 0 && `${key}` === `${before.key}`;
    if (!isSameKey(now) || !isSameKey(after ?? now))
      throw refusal(
        name,
        `its primary key or unique index is no longer the same. Change that back, or ${OTHERWISE}`,
        [before.sql],
      );
    const columns = storedColumns(before).filter((id) => storedColumns(now).includes(id));
    const table = { before, after, now, columns, rows: new Map() };
    this.#tables.set(foldCase(name), table);
    return table;
  }

  /** @param changed the columns to read of rows that have survived, or null for deleted rows */
  async #add(
    table: UndoTable,
    keys: readonly StoredRow[],
    changed: readonly ColumnId[] | null,
    isWanted: boolean,
  ): Promise<void> {
    const columns = changed ?? table.columns;
    const defaults = new Map<ColumnId, StoredValue>();
    for (const [id, column] of table.now.columns)
      if (changed?.includes(id) === true && table.after?.columns.has(id) !== true)
        defaults.set(id, await this.#mistake.defaultOf(column));
    const kept = columns.filter((id) => !defaults.has(id));
    // A column that was dropped and added again has its default until it is written.
    const complete = (row: StoredRow) =>
      columns.map((id) => (defaults.has(id) ? defaults.get(id) : row[kept.indexOf(id)]) ?? null);
    for (const chunk of chunksOf(keys, (key) => key)) {
      const earlier = await this.#mistake.before.find(table.before, chunk, columns);
      const later =
        changed === null || table.after === null
          ? []
          : await this.#mistake.after.find(table.after, chunk, kept);
      for (const [at, key] of chunk.entries()) {
        const [before, found] = [earlier[at] ?? [], later[at] ?? null];
        const after = found === null || defaults.size === 0 ? found : complete(found);
        table.rows.set(fingerprintOf(key), { table, key, columns, before, after, isWanted });
        // The present values, and those that are read back, need as much again.
        this.#useHeap(3 * bytesOf(before) + bytesOf(after ?? []));
      }
    }
  }

  #useHeap(bytes: number): void {
    this.#heapBytes += bytes;
    const limit = this.#heapBytesMax;
    if (this.#heapBytes <= limit) return;
    const sizes = `${formatBytes(limit)} of memory (NODE_OPTIONS=--max-old-space-size=MiB)`;
    const transaction = `by default, a transaction carries ${formatBytes(DEFAULT_LIMITS.transactionBytes)}`;
    throw tooLarge(`the rows need more than this command's ${sizes}, and ${transaction}`);
  }

  /** Finds the parents that the table's lost rows had through one foreign key. */
  async #references(table: UndoTable, foreignKey: DeclaredForeignKey): Promise<Reference[]> {
    const { before: past } = this.#mistake;
    const { columns } = foreignKey;
    if (!columns.every((id) => table.before.columns.has(id))) return [];
    const children = [...table.rows.values()].filter(
      (row) =>
        row.isWanted && (row.after === null || row.columns.some((id) => columns.includes(id))),
    );
    const keys = children.map(({ key }) => key);
    const groups = new Map<string, { values: StoredRow; children: PastRow[] }>();
    for (const [at, values] of (await past.find(table.before, keys, columns)).entries()) {
      if (values === null || values.includes(null)) continue;
      const group = groups.get(fingerprintOf(values)) ?? { values, children: [] };
      groups.set(fingerprintOf(values), group);
      group.children.push(children[at] as PastRow);
    }
    if (groups.size === 0) return [];
    const schema = await past.table(foreignKey.parent);
    const parentColumns = foreignKey.parentColumns ?? schema?.key ?? [];
    if (schema === null || !parentColumns.every((id) => schema.columns.has(id))) {
      const why = `it references ${foreignKey.parent} by a key that did not exist before the mistake`;
      throw refusal(table.now.name, `${why}. Rename that back, or ${OTHERWISE}`);
    }
    const parents = await this.#table(schema);
    const values = [...groups.values()].map((group) => group.values);
    const parentKeys = await past.find(schema, values, schema.key, parentColumns);
    await this.#addParents(
      parents,
      parentKeys.filter((key) => key !== null),
    );
    return [...groups.values()].map((group, at) => {
      const key = parentKeys[at] ?? null;
      const parent = key === null ? null : (parents.rows.get(fingerprintOf(key)) ?? null);
      return { ...group, foreignKey, parentColumns, parent };
    });
  }

  async #addParents(table: UndoTable, all: readonly StoredRow[]): Promise<void> {
    const keys = all.filter((key) => !table.rows.has(fingerprintOf(key)));
    const found = table.after === null ? [] : await this.#mistake.after.find(table.after, keys, []);
    const deleted = keys.filter((_, at) => found[at] == null);
    const survivors = keys.filter((_, at) => found[at] != null);
    await this.#add(table, deleted, null, false);
    const changed = this.#changes.find(({ before }) => before === table.before)?.columns ?? [];
    const columns = changed.filter((id) => table.columns.includes(id));
    await this.#add(table, survivors, columns, false);
  }
}

function parentsFirst(tables: ReadonlyMap<string, UndoTable>): UndoTable[] {
  const [seen, sorted] = [new Set<UndoTable>(), [] as UndoTable[]];
  const visit = (table: UndoTable | undefined): void => {
    if (table === undefined || seen.has(table)) return;
    seen.add(table);
    for (const { parent } of table.now.foreignKeys) visit(tables.get(foldCase(parent)));
    sorted.push(table);
  };
  for (const table of tables.values()) visit(table);
  return sorted;
}
