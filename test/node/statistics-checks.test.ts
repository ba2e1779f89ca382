import { expect, test } from "vitest";
import { CATALOG } from "../../src/model/databases.ts";
import { StatisticsChecks } from "../../src/node/write/statistics-checks.ts";

test("each database is checked once, after a delay, and only when the node may write", () => {
  let nowMs = 0;
  const written: string[] = [];
  const checks = new StatisticsChecks({ monotonicMs: () => nowMs }, (name) => written.push(name));
  const sweep = (atMs: number, mayWrite: boolean) => {
    nowMs = atMs;
    checks.sweep(() => mayWrite);
    return written.splice(0);
  };
  for (const database of [CATALOG, "acme", "main"]) checks.add(database, Buffer.alloc(0));
  expect(sweep(100, true)).toEqual([]);
  expect(sweep(10_000, false)).toEqual([]);
  expect(sweep(20_000, true)).toEqual(["main", "acme"]);
  expect(sweep(30_000, true)).toEqual([]);
});
