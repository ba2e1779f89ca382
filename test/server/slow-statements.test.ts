/** Tests that the slow statement list redacts values and has bounded size and cost. */

import { describe, expect, test } from "vitest";
import { SlowStatements } from "../../src/server/metrics/slow-statements.ts";
import { encodeBatch, encodeStatement } from "../../src/wire/statement-codec.ts";
import { withoutValues } from "../../src/wire/statement-text.ts";

const batch = (durationMs: number, ...texts: string[]) => {
  const bytes = encodeBatch(texts.map((sql) => ({ sql, args: [7] })));
  return { kind: "batch" as const, bytes, durationMs, database: `d${durationMs}` };
};

describe("redacting values", () => {
  test.each([
    [
      "SELECT  a -- b\n FROM t WHERE c='it''s' AND d=-1.5e3 AND e=x'00' AND f=?1",
      "SELECT a FROM t WHERE c=? AND d=-? AND e=? AND f=?1",
    ],
    ['SELECT "a b", t.[c] FROM t LIMIT 10', 'SELECT "a b", t.[c] FROM t LIMIT ?'],
    ["SELECT 'a secret", ""],
    [`SELECT '${"secret".repeat(300)}'`, "SELECT ? …"],
  ])("the values in %s are redacted", (sql, expected) => expect(withoutValues(sql)).toBe(expected));
});

test("executions of one statement with different values are counted together", () => {
  const slow = new SlowStatements();
  slow.add(batch(20, "INSERT INTO t VALUES (1)"), 0);
  slow.add(batch(40.4, "INSERT INTO t VALUES (2)"), 0);
  slow.add(batch(30, "DELETE FROM t", "DROP TABLE t"), 0);
  const bytes = encodeStatement({ sql: "SELECT 1" });
  slow.add({ kind: "statement", bytes, durationMs: 10, database: "main" }, 0);
  slow.add({ kind: "statement", bytes: Uint8Array.of(255), durationMs: 99, database: "main" }, 0);
  expect(slow.list()).toEqual([
    { text: "INSERT INTO t VALUES (?)", count: 2, totalMs: 60, slowestMs: 40, database: "d40.4" },
    { text: "DELETE FROM t; and 1 more", count: 1, totalMs: 30, slowestMs: 30, database: "d30" },
    { text: "SELECT ?", count: 1, totalMs: 10, slowestMs: 10, database: "main" },
  ]);
});

test("the list keeps the 100 slowest statements", () => {
  const slow = new SlowStatements();
  for (let at = 0; at < 150; at += 1) slow.add(batch(10 + at, `SELECT a${at}`), 1_000 * at);
  const texts = slow.list().map(({ text }) => text);
  expect(texts).toEqual(Array.from({ length: 100 }, (_, at) => `SELECT a${149 - at}`));
});

test("when many statements are slow, the threshold rises temporarily", () => {
  const slow = new SlowStatements();
  for (let count = 0; count < 10_000; count += 1) slow.add(batch(15, "SELECT a"), 0);
  slow.add(batch(500, "SELECT b"), 0);
  expect(slow.list()).toMatchObject([{ text: "SELECT b" }, { text: "SELECT a", count: 100 }]);
  slow.add(batch(15, "SELECT a"), 2_000);
  expect(slow.list()[1]?.count).toBe(101);
});
