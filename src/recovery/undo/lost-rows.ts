/**
 * Lists the rows that a mistake has deleted or changed in the named tables, and the parents that
 * they referenced. Only their keys stay in memory, and their values are read a page at a time.
 */

import { getHeapStatistics } from "node:v8";
import { type ColumnId, ROWID, type TableLineage } from "../../engine/shared/history/lineage.ts";
import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import { DEFAULT_LIMITS } from "../../model/limits.ts";
import { formatBytes } from "../../std/format-bytes.ts";
import { groupsOf } from "../../std/groups.ts";
import {
  bytesOf,
  CHUNK,
  type DatabaseState,
  type DeclaredForeignKey,
  fingerprintOf,
  type StoredRow,
  storedColumns,
  type TableSchema,
} from "./database-state.ts";
import type { WriteHistory } from "./history.ts";
import type { Mistake, TableChange } from "./mistake.ts";
import { OTHERWISE, refusal, tooLarge } from "./refusals.ts";

/** A table in the three states. */
export interface UndoTable {
  readonly before: TableSchema;
  readonly after: TableSchema | null;
  readonly now: TableSchema;
  /** How `now` descends from `before`, if that is known. */
  readonly lineage: TableLineage | undefined;
  /** The stored columns that it had before the mistake and still has. */
  readonly columns: readonly ColumnId[];
  /** Those that the mistake has changed in any row. */
  readonly changed: readonly ColumnId[];
  /** The rows to restore, and the parents of such rows, by the fingerprint of their key. */
  readonly rows: Map<string, PastRow>;
  /** Returns the values of rows that have the same `columns`. */
  read(state: "before" | "after", rows: readonly PastRow[]): Promise<StoredRow[]>;
}

/** A row from before the mistake. */
export interface PastRow {
  readonly table: UndoTable;
  readonly key: StoredRow;
  /** The table's `columns` if the mistake has deleted the row, and otherwise its `changed`. */
  readonly columns: readonly ColumnId[];
  readonly isDeleted: boolean;
  /** False for a row that is only read as a parent. */
  readonly isWanted: boolean;
}

/** Rows of one table, with the values that these columns had before the mistake. */
export interface RowPage {
  readonly rows: readonly PastRow[];
  readonly columns: readonly ColumnId[];
  readonly values: readonly StoredRow[];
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

/** What is known about a mistake and the time since. */
export interface Comparison {
  readonly mistake: Mistake;
  readonly changes: readonly TableChange[];
  readonly history: WriteHistory;
}

/** A low estimate of the heap that a row needs until the end. */
const ROW_HEAP_BYTES = 450;
const FIRST_PAGE_ROWS = 8;

/** @throws BalsaError if the rows cannot be restored exactly, or in one transaction */
export function readLostRows(
  comparison: Comparison,
  named: readonly TableChange[],
  now: DatabaseState,
  trustsIds: boolean,
): Promise<LostRows> {
  return new LostRowReader(comparison, now, trustsIds).read(named);
}

/** Reads the earlier values of rows, in pages that grow as long as the values are small. */
export async function* pagesOf(all: Iterable<PastRow>): AsyncGenerator<RowPage> {
  for (const [columns, group] of groupsOf(all, (row) => row.columns))
    for (let [start, size] = [0, FIRST_PAGE_ROWS]; start < group.length; ) {
      const rows = group.slice(start, start + size);
      const values = await (rows[0] as PastRow).table.read("before", rows);
      const bytes = values.reduce((sum, row) => sum + bytesOf(row), 1);
      start += size;
      size = Math.min(4 * size, CHUNK.rows, Math.ceil((size * CHUNK.bytes) / bytes));
      yield { rows, columns, values };
    }
}

class LostRowReader {
  readonly #mistake: Mistake;
  readonly #changes: readonly TableChange[];
  readonly #history: WriteHistory;
  readonly #now: DatabaseState;
  readonly #trustsIds: boolean;
  /** By their origins. */
  readonly #tables = new Map<string | null, UndoTable>();

  constructor({ mistake, changes, history }: Comparison, now: DatabaseState, trustsIds: boolean) {
    this.#mistake = mistake;
    this.#changes = changes;
    this.#history = history;
    this.#now = now;
    this.#trustsIds = trustsIds;
  }

  async read(changes: readonly TableChange[]): Promise<LostRows> {
    const named: [TableChange, UndoTable][] = [];
    for (const change of changes) named.push([change, await this.#check(change)]);
    requireHeap(changes.reduce((sum, { deleted, changed }) => sum + deleted + changed, 0));
    for (const [change, table] of named) {
      if (change.deleted > 0)
        addRows(table, await this.#mistake.keys(change, "deleted"), true, true);
      if (change.changed > 0)
        addRows(table, await this.#mistake.keys(change, "changed"), false, true);
    }
    let references: Reference[] = [];
    for (const [, table] of named)
      for (const foreignKey of table.now.foreignKeys)
        references = references.concat(await this.#references(table, foreignKey));
    return { tables: parentsFirst(this.#tables), references };
  }

  /** Checks that the table can take the rows as they were. */
  async #check(change: TableChange): Promise<UndoTable> {
    const { before, deleted, obstacle } = change;
    if (obstacle !== null) throw refusal(before.name, `${obstacle}. Leave it out, or ${OTHERWISE}`);
    if (this.#history.source.state.rekeyed.has(before.origin ?? "")) {
      const why = "the mistake has changed keys, so the rows would exist under both";
      throw refusal(before.name, `${why}. Leave it out, or ${OTHERWISE}`);
    }
    const table = await this.#table(before);
    const needed = (deleted > 0 ? storedColumns(before) : change.columns).filter(
      (id) => id !== ROWID,
    );
    const listOf = (ids: ColumnId[]) => ids.map((id) => before.columns.get(id)?.name).join(", ");
    const missing = needed.filter((id) => !table.columns.includes(id));
    if (missing.length > 0) {
      const why = `it no longer has the columns ${listOf(missing)}`;
      throw refusal(before.name, `${why}. Add them again, and repeat the command`, [before.sql]);
    }
    const doubtful = needed.filter((id) => table.lineage?.columns.get(id)?.isDoubtful);
    if (doubtful.length > 0 && !this.#trustsIds) {
      const why = `a later write has dropped the columns ${listOf(doubtful)}, and others have their names now`;
      throw refusal(
        before.name,
        `${why}. If they mean the same, and the migration has not assigned them, add --trust-ids`,
        [before.sql],
      );
    }
    return table;
  }

  async #table(before: TableSchema): Promise<UndoTable> {
    const { name, origin } = before;
    const known = this.#tables.get(origin);
    if (known !== undefined) return known;
    const after = await this.#mistake.after.successorOf(before);
    const now = await this.#now.successorOf(before);
    if (now === null) {
      const advice = "Stop the app so that new rows do not take the old ids, and create it again";
      const definition = await this.#mistake.definitionOf(name);
      throw refusal(name, `it does not exist now. ${advice}`, definition);
    }
    const isSameKey = ({ key }: TableSchema) => key.length > 0 && `${key}` === `${before.key}`;
    if (!isSameKey(now) || !isSameKey(after ?? now))
      throw refusal(
        name,
        `its primary key or unique index is no longer the same. Change that back, or ${OTHERWISE}`,
        [before.sql],
      );
    const lineage = this.#history.lineage?.find((one) => one.origin === origin);
    const mayBeRebuilt = lineage?.isDoubtful === true || !this.#history.isComplete;
    if (mayBeRebuilt && after !== null && before.key.includes(ROWID)) {
      const why = "it has no primary key, and its rowids may have changed since";
      throw refusal(name, `${why}. Leave it out, or ${OTHERWISE}`);
    }
    if (mayBeRebuilt && !this.#trustsIds) {
      const why = "a later write has put a table with other keys in its place";
      throw refusal(name, `${why}. If a key still means the same row, add --trust-ids`);
    }
    const stored = new Set(storedColumns(now));
    const columns = storedColumns(before).filter((id) => stored.has(id));
    const change = this.#changes.find((one) => one.before === before);
    const changed = change?.columns.filter((id) => stored.has(id)) ?? [];
    const table: UndoTable = {
      ...{ before, after, now, lineage, columns, changed, rows: new Map() },
      read: (state, rows) => this.#read(table, state, rows),
    };
    this.#tables.set(origin, table);
    return table;
  }

  async #read(
    { before, after, now }: UndoTable,
    state: "before" | "after",
    rows: readonly PastRow[],
  ): Promise<StoredRow[]> {
    const [keys, columns] = [rows.map(({ key }) => key), rows[0]?.columns ?? []];
    if (state === "before" || after === null)
      return (await this.#mistake.before.find(before, keys, columns)) as StoredRow[];
    // A column that was dropped and added again has its default until it is written.
    const defaults = new Map<ColumnId, StoredValue>();
    for (const [id, column] of now.columns)
      if (!after.columns.has(id) && columns.includes(id))
        defaults.set(id, await this.#mistake.defaultOf(column));
    const kept = columns.filter((id) => !defaults.has(id));
    const found = (await this.#mistake.after.find(after, keys, kept)) as StoredRow[];
    if (defaults.size === 0) return found;
    return found.map((row) =>
      columns.map((id) => (defaults.has(id) ? defaults.get(id) : row[kept.indexOf(id)]) ?? null),
    );
  }

  /** Finds the parents that the table's lost rows had through one foreign key. */
  async #references(table: UndoTable, foreignKey: DeclaredForeignKey): Promise<Reference[]> {
    const { before: past } = this.#mistake;
    const { columns } = foreignKey;
    if (!columns.every((id) => table.before.columns.has(id))) return [];
    const children = [...table.rows.values()].filter(
      (row) => row.isWanted && (row.isDeleted || row.columns.some((id) => columns.includes(id))),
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
    const { parentOrigin } = foreignKey;
    const schema = parentOrigin === null ? null : await past.table(parentOrigin);
    const parentColumns = foreignKey.parentColumns ?? schema?.key ?? [];
    if (schema === null || !parentColumns.every((id) => schema.columns.has(id))) {
      const why = `it references ${foreignKey.parent} by a key that did not exist before the mistake`;
      throw refusal(table.now.name, `${why}. Change that back, or ${OTHERWISE}`);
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
    addRows(table, deleted, true, false);
    addRows(table, survivors, false, false);
  }
}

function addRows(
  table: UndoTable,
  keys: readonly StoredRow[],
  isDeleted: boolean,
  isWanted: boolean,
) {
  const columns = isDeleted ? table.columns : table.changed;
  for (const key of keys)
    table.rows.set(fingerprintOf(key), { table, key, columns, isDeleted, isWanted });
}

function requireHeap(rows: number): void {
  const limit = getHeapStatistics().heap_size_limit;
  if (rows * ROW_HEAP_BYTES <= limit) return;
  const sizes = `${formatBytes(limit)} of memory (NODE_OPTIONS=--max-old-space-size=MiB)`;
  const transaction = `by default, a transaction carries ${formatBytes(DEFAULT_LIMITS.transactionBytes)}`;
  throw tooLarge(`the rows need more than this command's ${sizes}, and ${transaction}`);
}

function parentsFirst(tables: ReadonlyMap<string | null, UndoTable>): UndoTable[] {
  const [seen, sorted] = [new Set<UndoTable>(), [] as UndoTable[]];
  const visit = (table: UndoTable | undefined): void => {
    if (table === undefined || seen.has(table)) return;
    seen.add(table);
    for (const { parentOrigin } of table.now.foreignKeys) visit(tables.get(parentOrigin));
    sorted.push(table);
  };
  for (const table of tables.values()) visit(table);
  return sorted;
}
