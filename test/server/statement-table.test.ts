/** Tests how the statement statistics age, and what they keep when their memory is full. */

import { expect, test } from "vitest";
import { StatementTable } from "../../src/server/metrics/statement-table.ts";

const MINUTE_MS = 60_000;

function add(table: StatementTable, text: string, totalMs: number, database = "main", nowMs = 0) {
  const row = table.rowOf(text, database, nowMs);
  row.calls += 1;
  row.totalMs += totalMs;
}

test("a flood of rare statements displaces neither a slow one nor a new frequent one", () => {
  const table = new StatementTable(0);
  add(table, "slow", 500);
  for (let at = 0; at < 50_000; at += 1) {
    add(table, `rare ${at}`, 1);
    if (at >= 25_000 && at % 5 === 0) add(table, "frequent", 0.05);
  }
  const { rows } = table.list(undefined, 0);
  expect(rows.length).toBeLessThan(16_000);
  expect(rows[0]).toMatchObject({ text: "slow", calls: 1 });
  expect(rows[1]?.text).toBe("frequent");
  expect(rows[1]?.calls).toBeGreaterThan(4_900);
});

test("with too many databases, a statement's total stays exact and its costly database known", () => {
  const table = new StatementTable(0);
  add(table, "query", 500, "large");
  for (let at = 0; at < 30_000; at += 1) add(table, "query", 1, `tenant-${at}`);
  expect(table.list(undefined, 0).rows).toMatchObject([{ calls: 30_001, totalMs: 30_500 }]);
  expect(table.list("large", 0).rows).toMatchObject([{ calls: 1, database: "large" }]);
  expect(table.list("tenant-9000", 0)).toMatchObject({ rows: [], isIncomplete: true });
  expect(table.list(undefined, 0).isIncomplete).toBe(false);
});

test("the totals cover the last 45 to 60 minutes, also after a long pause", () => {
  const table = new StatementTable(0);
  const at = (minutes: number) => {
    const { rows, sinceMs } = table.list(undefined, minutes * MINUTE_MS);
    return [rows[0]?.calls ?? 0, sinceMs / MINUTE_MS];
  };
  for (const minutes of [1, 20, 50]) add(table, "query", 1, "main", minutes * MINUTE_MS);
  expect([at(59), at(60), at(80)]).toEqual([
    [3, 0],
    [2, 15],
    [1, 30],
  ]);
  expect(at(1_000)).toEqual([0, 945]);
});
