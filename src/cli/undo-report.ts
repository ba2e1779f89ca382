/** The lines that `balsa database undo` prints. */

import type { ColumnId } from "../engine/shared/history/lineage.ts";
import type { StoredValue } from "../engine/shared/sqlite/table-reader.ts";
import { foldCase, quoteText } from "../model/tokenizer.ts";
import { boundValue, type StoredRow, type TableSchema } from "../recovery/undo/database-state.ts";
import type { PastRow } from "../recovery/undo/lost-rows.ts";
import type { TableChange } from "../recovery/undo/mistake.ts";
import type { Conflict, ParentProblem, UndoPlan } from "../recovery/undo/plan.ts";
import type { TriggerChange } from "../recovery/undo/repair.ts";
import type { SideEffect } from "../recovery/undo/side-effects.ts";
import { groupsOf } from "../std/groups.ts";
import { cellText } from "./cell.ts";

/** The most characters or bytes of a value. */
const VALUE_SHOWN = 60;
/** The most examples for a column that triggers have changed. */
const EXAMPLES_MAX = 5;

const PARENT_PROBLEMS: { readonly [problem in ParentProblem]: string } = {
  missing: "does not exist now",
  notNamed: "was deleted too; name its table as well",
  skipped: "is not restored",
  reused: "is another row now",
  doubtful: "may be another row now",
};

export function countText(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

function valueText(stored: StoredValue | undefined): string {
  const value = boundValue(stored ?? null);
  if (value === null || typeof value === "number" || typeof value === "bigint")
    return cellText(value);
  const start = value.slice(0, VALUE_SHOWN);
  const more = value.length > VALUE_SHOWN ? "…" : "";
  return cellText(typeof start === "string" ? quoteText(start) : start) + more;
}

function namesText({ columns }: TableSchema, ids: Iterable<ColumnId>): string {
  return [...ids].map((id) => cellText(columns.get(id)?.name ?? id)).join(", ");
}

/** Returns text such as `orders (id = 7)`. */
function rowText(table: TableSchema, columns: readonly ColumnId[], values: StoredRow): string {
  const parts = columns.map((id, at) => `${namesText(table, [id])} = ${valueText(values[at])}`);
  return `${cellText(table.name)} (${parts.join(", ")})`;
}

function keyText({ table: { now }, key }: PastRow): string {
  return rowText(now, now.key, key);
}

/** Returns text such as `orders: deleted 3 rows, changed note in 1 row`. */
export function changeText(change: TableChange): string {
  const { before, after, deleted, changed, inserted, columns, obstacle } = change;
  const name = cellText(before.name);
  if (obstacle !== null) return `${name}: changed, but cannot be restored, because ${obstacle}`;
  if (after === null) return `${name}: dropped, with ${countText(deleted, "row")}`;
  const dropped = columns.filter((id) => !after.columns.has(id));
  const updated = columns.filter((id) => after.columns.has(id));
  const parts = [
    deleted > 0 && `deleted ${countText(deleted, "row")}`,
    dropped.length > 0 && `dropped ${namesText(before, dropped)}`,
    updated.length > 0 && `changed ${namesText(before, updated)} in ${countText(changed, "row")}`,
    inserted > 0 && `inserted ${countText(inserted, "row")}, which an undo does not delete`,
  ];
  return `${name}: ${parts.filter((part) => part !== false).join("; ")}`;
}

/** Returns a line for each table, such as `orders: 3 deleted rows, and note in 1 row`. */
export function planLines({ writes }: UndoPlan): string[] {
  return [...groupsOf(writes.keys(), (row) => row.table)].map(([{ now }, rows]) => {
    const updated = rows.filter(({ isDeleted }) => !isDeleted);
    const columns = new Set(updated.flatMap((row) => writes.get(row) ?? []));
    const parts = [
      rows.length > updated.length && countText(rows.length - updated.length, "deleted row"),
      updated.length > 0 && `${namesText(now, columns)} in ${countText(updated.length, "row")}`,
    ];
    return `${cellText(now.name)}: ${parts.filter((part) => part !== false).join(", and ")}`;
  });
}

export function conflictText({ row, cause }: Conflict): string {
  const start = `${keyText(row)}:`;
  switch (cause.kind) {
    case "written": {
      const [name, was] = [namesText(row.table.now, [cause.column]), valueText(cause.was)];
      return `${start} ${name} was ${was}, and has since been set to ${valueText(cause.now)}`;
    }
    case "deleted":
      return `${start} the row has since been deleted`;
    case "missed":
      return `${start} write ${cause.write} would have updated or deleted the row`;
    case "reused":
      return `${start} another row has this key now`;
    case "doubtful":
      return `${start} the row with this ${row.table.now.isKeyRowid ? "id" : "key"} may be a new one`;
    case "rejected":
      return `${start} ${cellText(cause.message)}`;
    case "parent": {
      const { parent, parentColumns, values, foreignKey } = cause.reference;
      const table = parent?.table.before;
      const name =
        table === undefined
          ? `in ${cellText(foldCase(foreignKey.parent))}`
          : rowText(table, parentColumns, values);
      return `${start} its parent ${name} ${PARENT_PROBLEMS[cause.problem]}`;
    }
  }
}

/** Returns text such as `chats (id = 1): a trigger changes last from 'b' to 'a'`. */
export function effectText(effect: SideEffect): string {
  if (effect.kind === "deleted") {
    const { table, key } = effect;
    return key === null
      ? `${cellText(table.name)}: a trigger replaces rows that have the same unique values`
      : `${rowText(table, table.key, key)}: a trigger deletes the row`;
  }
  const { row, column, was, value } = effect;
  const values = `from ${valueText(was)} to ${valueText(value)}`;
  return `${keyText(row)}: a trigger changes ${namesText(row.table.now, [column])} ${values}`;
}

/** Returns a line for each column that triggers have changed, followed by examples. */
export function triggerLines(changes: readonly TriggerChange[]): string[] {
  const kindOf = ({ row, column, isSetBack }: TriggerChange) =>
    JSON.stringify([row.table.now.name, column, isSetBack]);
  return [...groupsOf(changes, kindOf).values()].flatMap((group) => {
    const { row, column, isSetBack } = group[0] as TriggerChange;
    const name = `${cellText(row.table.now.name)}.${namesText(row.table.now, [column])}`;
    const result = isSetBack ? "it was set back" : "its addition remains";
    const examples = group.slice(0, EXAMPLES_MAX).map((one) => {
      return `  ${keyText(one.row)}: from ${valueText(one.was)} to ${valueText(one.value)}`;
    });
    const rows = countText(group.length, "row");
    return [`A trigger changed ${name} in ${rows}, and ${result}:`, ...examples];
  });
}
