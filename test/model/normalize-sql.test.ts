/** Tests the text under which the statistics count a statement. */

import Sqlite from "better-sqlite3";
import { expect, test } from "vitest";
import { INVALID_SQL, normalizeSql } from "../../src/model/normalize-sql.ts";

/** Each normalized text, with statements that must become it. */
const GROUPS: { readonly [text: string]: readonly string[] } = {
  "SELECT a FROM t WHERE a = ?": [
    "SELECT a FROM t WHERE a = 1;",
    "SELECT a FROM t WHERE a = -1.5e3 -- secret",
    "/* secret */ SELECT a\n  FROM t WHERE a = 'it''s'",
    "SELECT a FROM t WHERE a = x'00'",
    "SELECT a FROM t WHERE a = :a",
    "SELECT a FROM t WHERE a = ?7",
    "SELECT a FROM t WHERE a = TRUE",
  ],
  "SELECT a FROM t WHERE a IN (?) AND b NOT IN (?)": [
    "SELECT a FROM t WHERE a IN () AND b NOT IN (1)",
    "SELECT a FROM t WHERE a IN ( 1,2, -3, NULL ) AND b NOT IN ($1, $2)",
  ],
  "SELECT a FROM t WHERE (a, b) IN (VALUES (?, ?))": [
    "SELECT a FROM t WHERE (a, b) IN (VALUES (1, 2))",
    "SELECT a FROM t WHERE (a, b) IN (VALUES (1, 2), (3, 4))",
  ],
  "INSERT INTO t (a, b) VALUES (?, lower(?)) ON CONFLICT DO UPDATE SET a = ?, b = ?": [
    "INSERT INTO t (a, b) VALUES(NULL, lower('A')) ON CONFLICT DO UPDATE SET a = 1, b = NULL",
    "INSERT INTO t (a, b) VALUES (1, lower(?)), (2, lower(?)) ON CONFLICT DO UPDATE SET a = ?, b = ?",
  ],
  "insert into t (a, b) select ? as `a`, ? as `b`": [
    "insert into t (a, b) select ? as `a`, ? as `b` union all select NULL as `a`, ? as `b` union all select ? as `a`, ? as `b`",
  ],
  "SELECT a - ?, -b, ? FROM t WHERE a BETWEEN ? AND ? AND b IS NOT NULL": [
    "SELECT a - 1, -b, - 2 FROM t WHERE a BETWEEN -1 AND +1 AND b IS NOT NULL",
  ],
  "SELECT a, b FROM t GROUP BY 1, 2 ORDER BY 2 DESC, a + ? LIMIT ?, ?": [
    "SELECT a, b FROM t GROUP BY 1, 2 ORDER BY 2 DESC, a + 7 LIMIT 5, 10",
  ],
  "SELECT a FROM t WHERE (a, b) IN (SELECT a, a FROM t) OR ? IN (a, b)": [
    "SELECT a FROM t WHERE (a, b) IN (SELECT a, a FROM t) OR 1 IN (a, b)",
  ],
  "SELECT CAST(? AS DECIMAL(10,2)), char(?)": ["SELECT CAST(1 AS DECIMAL(10,2)), char(65)"],
  "INSERT INTO t DEFAULT VALUES RETURNING a, a": ["INSERT INTO t DEFAULT VALUES RETURNING a, a"],
};

test.each(Object.entries(GROUPS))("statements that differ in values become %s", (text, all) => {
  expect(all.map(normalizeSql)).toEqual(all.map(() => text));
  const db = new Sqlite().exec("CREATE TABLE t (a UNIQUE, b)");
  expect(() => db.prepare(text)).not.toThrow();
});

test.each(["SELECT 'O'Brien secret'", "SELECT (secret"])("the text of %s is not kept", (sql) => {
  expect(normalizeSql(sql)).toBe(INVALID_SQL);
});

test("a long statement is cut after its lists have been shortened", () => {
  const rows = Array.from({ length: 50_000 }, (_, at) => `(${at}, 'x')`);
  expect(normalizeSql(`INSERT INTO t VALUES ${rows}`)).toBe("INSERT INTO t VALUES (?, ?)");
  expect(normalizeSql(`SELECT ${"a, ".repeat(9_000)} b`)).toMatch(/^SELECT .{9993} …$/);
});
