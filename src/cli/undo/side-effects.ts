/**
 * Finds the values that triggers change outside the restored ones. That is right for a counter that
 * the mistake has lowered, but not for a value that it has left alone, such as a product's stock.
 */

import type { Transaction } from "../../client/index.ts";
import { nameAt, quoteName, tokenize } from "../../model/tokenizer.ts";
import {
  type ColumnId,
  columnSql,
  type DatabaseState,
  fingerprintOf,
  isSame,
  isVirtual,
  storedColumns,
  withKeyOf,
} from "./database-state.ts";
import { tablesWrittenBy } from "./later-writes.ts";
import type { PastRow, UndoTable } from "./lost-rows.ts";
import type { PlanInputs, UndoPlan } from "./plan.ts";
import type { Trigger } from "./triggers.ts";

export interface SideEffects {
  /** The columns that must get their values back. In these rows, `before` has those values. */
  readonly unwanted: Map<PastRow, ColumnId[]>;
  /** The columns that are left to triggers, which should arrive at the values in `before`. */
  readonly left: Map<PastRow, ColumnId[]>;
}

/**
 * Records the old values of each row that is updated in a table that triggers write. The tables and
 * triggers for that exist only inside the transaction.
 *
 * @returns a function that ends the recording, and classifies the changes
 */
export async function recordSideEffects(
  tx: Transaction,
  now: DatabaseState,
  inputs: PlanInputs,
  triggers: readonly Trigger[],
): Promise<(writes: UndoPlan["writes"]) => Promise<SideEffects>> {
  const tables = await writtenTables(now, inputs, triggers);
  const logOf = (at: number) => `db_undo_${at}`;
  const valuesOf = ({ now: { key }, columns }: UndoTable) => [...key, ...columns];
  for (const [at, table] of tables.entries()) {
    const [log, ids] = [logOf(at), valuesOf(table)];
    const old = ids.map((id) => columnSql(table.now, id, "old"));
    const on = `BEFORE UPDATE ON ${quoteName(table.now.name)}`;
    await tx.batch([
      { sql: `CREATE TABLE ${log} (${ids.map((_, position) => `c${position}`)})` },
      { sql: `CREATE TRIGGER ${log}_add ${on} BEGIN INSERT INTO ${log} VALUES (${old}); END` },
    ]);
  }
  return async (writes) => {
    const effects: SideEffects = { unwanted: new Map(), left: new Map() };
    for (const [at, table] of tables.entries()) {
      const log = logOf(at);
      const columns = valuesOf(table).map((_, position) => `c${position}`);
      const key = columns.slice(0, table.now.key.length);
      const first = `rowid IN (SELECT min(rowid) FROM ${log} GROUP BY ${key})`;
      await tx.batch([
        { sql: `DROP TRIGGER ${log}_add` },
        { sql: `DELETE FROM ${log} WHERE NOT ${first}` },
      ]);
      for await (const page of now.pages(log, columns)) {
        const rows = page.map((values): PastRow => {
          const [key, before] = [
            values.slice(0, -table.columns.length),
            values.slice(-table.columns.length),
          ];
          return { table, key, columns: table.columns, before, after: before, isWanted: false };
        });
        await classify(rows, { ...inputs, now, writes }, effects);
      }
      await tx.prepare(`DROP TABLE ${log}`).run();
    }
    return effects;
  };
}

/** Returns the tables that triggers write, with only the `columns` that the triggers name. */
async function writtenTables(
  present: DatabaseState,
  { lost, mistake }: PlanInputs,
  triggers: readonly Trigger[],
): Promise<UndoTable[]> {
  const named = new Set(
    triggers.flatMap(({ sql }) => tokenize(sql).map((one) => nameAt(sql, one))),
  );
  const tables: UndoTable[] = [];
  for (const name of new Set(triggers.flatMap(({ sql }) => tablesWrittenBy(sql)))) {
    const before = await mistake.before.table(name);
    if (before === null || isVirtual(before)) continue;
    const after = withKeyOf(before, await mistake.after.table(name));
    const now = withKeyOf(before, await present.table(name));
    if (now === null || now.key.length === 0 || `${now.key}` !== `${before.key}`) continue;
    const columns = storedColumns(now).filter(
      (id) => named.has(id) && !now.key.includes(id) && before.columns.has(id),
    );
    const rows = lost.tables.find((one) => one.before === before)?.rows ?? new Map();
    if (columns.length > 0) tables.push({ before, after, now, columns, rows });
  }
  return tables;
}

/** @param rows rows of one table, in which `before` has the values from before the repair */
async function classify(
  rows: readonly PastRow[],
  { mistake, later, now, writes }: PlanInputs & { now: DatabaseState; writes: UndoPlan["writes"] },
  { unwanted, left }: SideEffects,
): Promise<void> {
  const { table, columns } = rows[0] as PastRow;
  const keys = rows.map(({ key }) => key);
  const kept = columns.filter((id) => table.after?.columns.has(id));
  const earlier = await mistake.before.find(table.before, keys, columns);
  const mistaken = table.after === null ? [] : await mistake.after.find(table.after, keys, kept);
  const present = await now.find(table.now, keys, columns);
  for (const [at, row] of rows.entries()) {
    const [before, after, values] = [earlier[at], mistaken[at], present[at]];
    if (before == null || values == null) continue;
    const own = writes.get(table.rows.get(fingerprintOf(row.key)) as PastRow) ?? [];
    const reversed: ColumnId[] = [];
    const ids = columns.filter((column, position) => {
      const [was, start, value] = [
        before[position] ?? null,
        row.before[position],
        values[position] ?? null,
      ];
      if (own.includes(column) || isSame(value, start)) return false;
      // A row or value that an earlier undo has restored already includes its children.
      const cell = [column, was, ...row.key];
      if (after == null || later.restoredAt(table.now.name, cell, isSame(start, was)) !== null)
        return true;
      const changedTo = after[kept.indexOf(column)];
      if (changedTo === undefined || isSame(was, changedTo)) return true;
      if (isSame(start, changedTo)) reversed.push(column);
      return false;
    });
    if (ids.length > 0) unwanted.set(row, ids);
    if (reversed.length > 0) left.set({ ...row, before }, reversed);
  }
}
