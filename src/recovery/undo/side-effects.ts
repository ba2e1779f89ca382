/**
 * Finds what triggers change or delete apart from the restored values, and decides for each change
 * whether it can stay (docs/decisions/undo.md#triggers).
 */

import type { Transaction } from "../../client/index.ts";
import { type ColumnId, isVirtual, ROWID } from "../../engine/shared/history/lineage.ts";
import type { StoredValue } from "../../engine/shared/sqlite/table-reader.ts";
import { foldCase, nameAt, quoteName, tokenize } from "../../model/tokenizer.ts";
import {
  columnSql,
  type DatabaseState,
  fingerprintOf,
  hasWords,
  isSame,
  matchSql,
  type StoredRow,
  storedColumns,
  type TableSchema,
} from "./database-state.ts";
import type { PastRow, UndoTable } from "./lost-rows.ts";
import type { PlanInputs, UndoPlan } from "./plan.ts";
import { refusal } from "./refusals.ts";
import {
  type Assignment,
  assignmentOf,
  readTriggers,
  type Trigger,
  tablesDeletedBy,
  tablesInsertedBy,
  tablesWrittenBy,
} from "./triggers.ts";

/** A value that a trigger has changed. */
export interface ChangedValue {
  readonly row: PastRow;
  readonly column: ColumnId;
  readonly was: StoredValue;
  /** The trigger's value. */
  readonly value: StoredValue;
}

export type SideEffect =
  /** `repeated`: `was` is the right value, for example a count that included the restored rows. */
  | ({ readonly kind: "repeated" | "reported" | "conflict" } & ChangedValue)
  /** The key is null if a `REPLACE` has deleted rows to free a unique value. */
  | { readonly kind: "deleted"; readonly table: TableSchema; readonly key: StoredRow | null };

/** A table that triggers can write. Its `columns` are those that they can change. */
interface WatchedTable extends UndoTable {
  /** The temporary table that has the key and the old values for each write. */
  readonly log: string;
  /** The number of rows before the repair, or null if no `REPLACE` can delete any. */
  readonly count: number | null;
}

/** A row with the values to set back, which are at first those that the repair has found. */
interface WatchedRow extends PastRow {
  readonly start: StoredValue[];
}

/** One value over time. It is undefined where its row or column did not exist. */
interface ValueHistory {
  readonly before: StoredValue | undefined;
  readonly after: StoredValue | undefined;
  /** When the repair began. */
  readonly start: StoredValue;
  readonly value: StoredValue;
  /** Whether other triggers add to it too, as those of a counter do for a DELETE. */
  readonly isTwoWay: boolean;
  /** Whether an earlier undo has restored the value or its row. */
  readonly isRestored: boolean;
  /** Whether a write after the mistake has assigned the value, or replaced its row. */
  readonly isAssigned: boolean;
}

/** The relative rounding error that a sum of reals may have. */
const ROUNDING = 1e-12;

/** Logs the writes to tables that triggers can write. The logs exist only in the transaction. */
export class SideEffects {
  readonly #tx: Transaction;
  readonly #now: DatabaseState;
  readonly #inputs: PlanInputs;
  readonly #firing: readonly Trigger[];
  /** Whether the mistake's effects on a counter may have cancelled out, but the repair's do not. */
  readonly #isUnbalanced: boolean;
  /** Whether a restored table was dropped, which has fired no trigger that the repair reverses. */
  readonly #wasDropped: boolean;
  /** Whether the repair restores all that the mistake has lost, other than triggers' values. */
  #isWhole: boolean;
  /** The triggers that the repair does not fire, such as those for a DELETE. */
  #others: readonly Trigger[] = [];
  readonly #restored: Set<TableSchema>;
  readonly #tables: WatchedTable[] = [];
  readonly #cleanup: string[] = [];

  constructor(
    tx: Transaction,
    now: DatabaseState,
    inputs: PlanInputs,
    { conflicts, writes }: UndoPlan,
    firing: readonly Trigger[],
  ) {
    this.#tx = tx;
    this.#now = now;
    this.#inputs = inputs;
    this.#firing = firing;
    this.#isUnbalanced = inputs.hasInserts || conflicts.some(({ row }) => !row.isDeleted);
    this.#restored = new Set();
    for (const { table } of writes.keys()) this.#restored.add(table.before);
    this.#wasDropped = inputs.changes.some(
      ({ before, after }) =>
        this.#restored.has(before) && (after === null || inputs.history.wasReplaced(before)),
    );
    this.#isWhole = !inputs.hasInserts && conflicts.length === 0;
  }

  /** Also covers the triggers that setting a value back can fire, and the cascades of deletes. */
  async start(): Promise<void> {
    if (this.#firing.length === 0) return;
    const all = await readTriggers(this.#now);
    this.#others = all.filter(({ name }) => !this.#firing.some((one) => one.name === name));
    const references = (await this.#now.query(
      `SELECT lower(name), lower("table") FROM sqlite_schema, pragma_foreign_key_list(name)
       WHERE sqlite_schema.type = 'table'`,
      [],
    )) as [child: string, parent: string][];
    const childrenOf = (name: string) =>
      references.flatMap(([child, parent]) => (parent === name ? [child] : []));
    // Each loop also visits the tables that it adds.
    const reached = new Set(this.#firing.map(({ table }) => table));
    const texts: string[] = [];
    for (const name of reached)
      for (const { sql } of all.filter(({ table }) => table === name)) {
        texts.push(sql);
        for (const other of tablesWrittenBy(sql)) reached.add(other);
      }
    const shrinking = new Set(texts.flatMap(tablesDeletedBy));
    for (const name of shrinking) for (const child of childrenOf(name)) shrinking.add(child);
    const words = new Set(texts.flatMap((sql) => tokenize(sql).map((one) => nameAt(sql, one))));
    for (const name of new Set([...texts.flatMap(tablesWrittenBy), ...shrinking])) {
      const table = await this.#now.table(name);
      if (table === null || isVirtual(table)) continue;
      const before = await this.#earlier(table);
      const now = (before && (await this.#now.successorOf(before))) ?? table;
      const mayReplace = words.has("replace") || hasWords(now, "conflict", "replace");
      const columns = storedColumns(now).filter(
        (id) =>
          id !== ROWID &&
          !now.key.includes(id) &&
          (words.has(foldCase(now.columns.get(id)?.name ?? id)) ||
            mayReplace ||
            shrinking.has(name)),
      );
      const log = `db_undo_${this.#tables.length}`;
      const count = mayReplace ? await this.#count(now) : null;
      const lost = this.#inputs.lost.tables.find((one) => one.now.name === now.name);
      const rows = lost?.rows ?? new Map();
      const read = async (_: string, all: readonly PastRow[]) =>
        all.map((row) => (row as WatchedRow).start);
      const states = { before: now, after: now, now, lineage: undefined };
      await this.#watch({ ...states, columns, changed: columns, rows, read, log, count });
    }
    const refilled = texts.flatMap(tablesInsertedBy);
    this.#isWhole &&= this.#inputs.changes.every(({ before, deleted, changed }) => {
      if (this.#restored.has(before) || isVirtual(before) || deleted + changed === 0) return true;
      const watched = this.#tables.find(({ now }) => now.origin === before.origin);
      return watched && (deleted === 0 || refilled.includes(foldCase(watched.now.name)));
    });
  }

  async #watch(table: WatchedTable): Promise<void> {
    const { now, columns, log } = table;
    if (now.key.length === 0) throw refusal(now.name, "it has no key, and triggers write to it");
    const name = quoteName(now.name);
    const list = (alias: string, ids = [...now.key, ...columns]) =>
      ids.map((id) => columnSql(now, id, alias));
    const isReplaced = matchSql(now, now.key, "t", (id) => columnSql(now, id, "new"));
    const entries = {
      "BEFORE UPDATE": `1, ${list("old")}`,
      "BEFORE DELETE": `1, ${list("old")}`,
      // REPLACE fires no trigger for the row that it deletes.
      "BEFORE INSERT": `1, ${list("t")} FROM ${name} AS t WHERE ${isReplaced}`,
      "AFTER INSERT": `0, ${[...list("new", [...now.key]), ...columns.map(() => "NULL")]}`,
    };
    const statements = [`CREATE TABLE ${log} (${logColumns(table)})`];
    for (const [at, [event, entry]] of Object.entries(entries).entries()) {
      const body = `BEGIN INSERT INTO ${log} SELECT ${entry}; END`;
      statements.push(`CREATE TRIGGER ${log}_${at} ${event} ON ${name} ${body}`);
      this.#cleanup.push(`DROP TRIGGER ${log}_${at}`);
    }
    this.#cleanup.push(`DROP TABLE ${log}`);
    this.#tables.push(table);
    await this.#tx.batch(statements.map((sql) => ({ sql })));
  }

  async stop(): Promise<void> {
    await this.#tx.batch(this.#cleanup.map((sql) => ({ sql })));
  }

  /** Returns the changes since `start`, except `writes` and those that just reverse the mistake. */
  async read(writes: UndoPlan["writes"]): Promise<SideEffect[]> {
    const effects: SideEffect[] = [];
    for (const table of this.#tables) {
      const { now, log, count } = table;
      const columns = logColumns(table);
      const first = `SELECT min(rowid) FROM ${log} GROUP BY ${columns.slice(1, 1 + now.key.length)}`;
      await this.#tx.prepare(`DELETE FROM ${log} WHERE rowid NOT IN (${first})`).run();
      let growth = 0;
      for await (const entries of this.#now.pages(log, columns)) {
        // New rows matter only for the count.
        const page = entries.filter(([existed]) => existed === 1n || count !== null);
        const keys = page.map((entry) => entry.slice(1, 1 + now.key.length));
        const present = await this.#now.find(now, keys, table.columns);
        const rows = new Map<WatchedRow, StoredRow | null>();
        for (const [at, [existed, ...values]] of page.entries()) {
          const [key, start] = [values.splice(0, now.key.length), values];
          const row = {
            table,
            key,
            columns: table.columns,
            start,
            isDeleted: false,
            isWanted: false,
          };
          growth += Number(present[at] != null) - Number(existed);
          if (existed === 1n) rows.set(row, present[at] ?? null);
        }
        effects.push(...(await this.#classify(table, rows, writes)));
      }
      if (count !== null && (await this.#count(now)) < count + growth)
        effects.push({ kind: "deleted", table: now, key: null });
    }
    return effects;
  }

  /** @param rows the rows as the repair found them, with their present values */
  async #classify(
    { now, columns }: WatchedTable,
    rows: ReadonlyMap<WatchedRow, StoredRow | null>,
    writes: UndoPlan["writes"],
  ): Promise<SideEffect[]> {
    const { mistake, history } = this.#inputs;
    const table = await this.#earlier(now);
    const keys = [...rows.keys()].map(({ key }) => key);
    const histories = table === null ? [] : history.of(table, keys);
    const earlier = await this.#pastRows(mistake.before, table, now, keys);
    const mistaken = await this.#pastRows(mistake.after, table, now, keys);
    const names = columns.map((id) => now.columns.get(id)?.name ?? id);
    const assignments = names.map((name) => assignmentOf(this.#firing, now.name, name));
    const opposites = names.map((name) => assignmentOf(this.#others, now.name, name));
    return [...rows].flatMap(([row, values], at): SideEffect[] => {
      const [before, after] = [earlier[at], mistaken[at]];
      const past = histories[at];
      if (values === null) {
        // Such as a total that the mistake has created, and that is zero again.
        const isMistakes =
          before == null &&
          after != null &&
          past?.successor === null &&
          past.assigned.length === 0 &&
          columns.every((id, position) => isSame(after.get(id), row.start[position]));
        return isMistakes ? [] : [{ kind: "deleted", table: now, key: row.key }];
      }
      const own = writes.get(row.table.rows.get(fingerprintOf(row.key)) as PastRow) ?? [];
      return columns.flatMap((column, position) => {
        const [start = null, value = null] = [row.start[position], values[position]];
        if (own.includes(column) || isSame(value, start)) return [];
        const kind = this.#kindOf(assignments[position] as Assignment, {
          before: before?.get(column),
          after: after?.get(column),
          start,
          value,
          isTwoWay: opposites[position] === "adds",
          isRestored: past?.restored != null || past?.restoredColumns.includes(column) === true,
          isAssigned: past?.successor != null || past?.assigned.includes(column) === true,
        });
        if (kind !== "original")
          return kind === null ? [] : [{ kind, row, column, was: start, value }];
        const was = before?.get(column) ?? null;
        row.start[position] = was;
        return [{ kind: "repeated", row, column, was, value }];
      });
    });
  }

  /**
   * Returns null for a change that reverses the mistake's own, and `original` if the value from
   * before the mistake is the right one.
   */
  #kindOf(
    assignment: Assignment,
    { before, after, start, value, isTwoWay, isRestored, isAssigned }: ValueHistory,
  ): "repeated" | "original" | "reported" | "conflict" | null {
    const { isComplete } = this.#inputs.history;
    const adds = assignment === "adds";
    if (isRestored) return isSame(start, before) || (adds && isComplete) ? "repeated" : "conflict";
    const addition = this.#wasDropped ? "conflict" : "reported";
    if (adds && isTwoWay && this.#isUnbalanced) return addition;
    if (before !== undefined && isSame(before, after))
      return (isSame(start, before) || adds) && !this.#isUnbalanced ? "repeated" : "conflict";
    const isUntouched = isSame(start, after) && !isAssigned;
    if (isSame(value, before) && !adds) return isUntouched ? null : "conflict";
    const [lost, gained] = [minus(before, after), minus(value, start)];
    const reals = [before, start].map((one) => (typeof one === "number" ? Math.abs(one) : 0));
    if (lost !== 0 && Math.abs(lost - gained) <= ROUNDING * Math.max(...reals))
      // A gap in the log can hide an earlier undo.
      return isUntouched || isComplete ? null : "reported";
    if (isUntouched && this.#isWhole && before !== undefined) return "original";
    const overshoots =
      before !== undefined && lost * gained >= 0 && Math.abs(gained) > Math.abs(lost);
    return adds && !overshoots ? addition : "conflict";
  }

  /** Reads the columns that an undo would restore, if the table had the same key in that state. */
  async #pastRows(
    state: DatabaseState,
    before: TableSchema | null,
    now: TableSchema,
    keys: readonly StoredRow[],
  ) {
    const table = before && (await state.successorOf(before));
    if (table === null || `${table.key}` !== `${now.key}`) return [];
    const columns = storedColumns(table).filter((id) => storedColumns(now).includes(id));
    const rows = await state.find(table, keys, columns);
    return rows.map((row) => row && new Map(columns.map((id, at) => [id, row[at] ?? null])));
  }

  /** Returns a table as it was before the mistake, or null if it did not exist. */
  async #earlier({ origin }: TableSchema): Promise<TableSchema | null> {
    return origin === null ? null : this.#inputs.mistake.before.table(origin);
  }

  async #count({ name }: TableSchema): Promise<number> {
    return Number((await this.#now.query(`SELECT count(*) FROM ${quoteName(name)}`, []))[0]?.[0]);
  }
}

/** A log has whether the row existed, its key, and its values. */
function logColumns({ now, columns }: WatchedTable): string[] {
  return ["existed", ...[...now.key, ...columns].map((_, at) => `c${at}`)];
}

/** Subtracts two totals, of which a missing one is zero. Returns NaN for text and blobs. */
function minus(one: StoredValue | undefined, other: StoredValue | undefined): number {
  const [first, second] = [one ?? 0n, other ?? 0n];
  if (typeof first === "bigint" && typeof second === "bigint") return Number(first - second);
  const toNumber = (value: StoredValue) =>
    typeof value === "bigint" || typeof value === "number" ? Number(value) : Number.NaN;
  return toNumber(first) - toNumber(second);
}
