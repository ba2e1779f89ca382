/** Adds up statement statistics, which a node does for its databases and a client for the nodes. */

import { addSample } from "../model/statement-sample.ts";
import type { StatementTotals } from "./generated/messages.ts";

export type StatementRow = { -readonly [Name in keyof StatementTotals]: StatementTotals[Name] };

export function emptyRow(text: string, database: string): StatementRow {
  return {
    text,
    database,
    calls: 0,
    errors: 0,
    rows: 0,
    bytes: 0,
    totalMs: 0,
    maxMs: 0,
    waitMs: 0,
    blockingMs: 0,
    idleMs: 0,
  };
}

export function addTotals(sum: StatementRow, row: StatementTotals): void {
  addSample(sum, row);
  sum.waitMs += row.waitMs;
  sum.blockingMs += row.blockingMs;
  sum.idleMs += row.idleMs;
}

/** The time for which a statement has occupied a process or a lock. */
export function costOf({ totalMs, idleMs }: StatementTotals): number {
  return totalMs + idleMs;
}

/** Returns one row for each text, costliest first, with the database of its costliest part. */
export function sumByText(rows: readonly StatementTotals[]): StatementRow[] {
  const byCost = (one: StatementTotals, other: StatementTotals) => costOf(other) - costOf(one);
  const sums = new Map<string, StatementRow>();
  for (const row of rows.toSorted(byCost)) {
    const sum = sums.get(row.text) ?? emptyRow(row.text, "");
    sum.database ||= row.database;
    addTotals(sum, row);
    sums.set(row.text, sum);
  }
  return [...sums.values()].sort(byCost);
}
