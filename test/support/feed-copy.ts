/** A consumer's copy of the followed tables, which checks every change against what it has. */

import { deepStrictEqual, ok } from "node:assert";
import type { Change } from "../../src/model/changes.ts";
import type { Row } from "../../src/model/value.ts";

/** A text that differs if any value or type differs. */
function textOf(values: readonly unknown[]): string {
  return JSON.stringify(
    values.map((value) =>
      value instanceof Uint8Array
        ? `blob ${Buffer.from(value).toString("base64")}`
        : `${typeof value} ${value}`,
    ),
  );
}

export function sortedRows(rows: Iterable<Row>): string[] {
  return Array.from(rows, (row) => textOf(Object.entries(row).flat())).sort();
}

export class FeedCopy {
  /** The rows of each table by key. A key with NULL can have several. */
  readonly tables = new Map<string, Map<string, Row[]>>();
  /** The columns of each table. */
  readonly columns = new Map<string, readonly string[]>();
  count = 0;

  apply(changes: readonly Change[]): void {
    for (const change of changes) {
      this.count += 1;
      const { table } = change;
      if (change.operation === "reset") this.tables.set(table, new Map());
      const rows = this.tables.get(table);
      ok(rows, `${change.operation} of the unknown table ${table}`);
      if ("columns" in change) this.columns.set(table, change.columns);
      if (change.operation === "drop") this.tables.delete(table);
      else if (change.operation === "addColumns")
        for (const row of [...rows.values()].flat()) Object.assign(row, change.added);
      else if (change.operation !== "reset") {
        const keyOf = (row: Row) => textOf(change.key.map((name) => row[name]));
        if (change.old !== null) {
          const same = rows.get(keyOf(change.old)) ?? [];
          const [wanted] = sortedRows([change.old]);
          const at = same.findIndex((row) => sortedRows([row])[0] === wanted);
          if (at < 0) deepStrictEqual(same, [change.old], `an old row of ${table} differs`);
          same.splice(at, 1);
        }
        if (change.new === null) continue;
        const row = change.new;
        const same = rows.get(keyOf(row)) ?? [];
        const hasNull = change.key.some((name) => row[name] === null);
        ok(same.length === 0 || hasNull, `${table} has the key ${keyOf(row)} already`);
        rows.set(keyOf(row), [...same, { ...row }]);
      }
    }
  }

  rowsOf(table: string): string[] {
    return sortedRows([...(this.tables.get(table)?.values() ?? [])].flat());
  }
}
