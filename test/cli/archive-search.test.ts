/** Tests for which statements the search suggests an undo. */

import { expect, test } from "vitest";
import { DROPPED_SQL, mayLoseData } from "../../src/archive/search.ts";
import { likeliestMistakes } from "../../src/cli/commands/archive-search.ts";

test.each([
  "DELETE FROM t",
  "/* job */ update t set a = 1",
  "WITH old AS (SELECT 1) DELETE FROM t WHERE id IN old",
  "INSERT OR REPLACE INTO t VALUES (1)",
  "INSERT INTO t VALUES (1) ON CONFLICT DO UPDATE SET a = 1",
  "DROP TABLE t",
  "ALTER TABLE t DROP COLUMN a",
  DROPPED_SQL,
])("%s can lose data", (sql) => expect(mayLoseData(sql)).toBe(true));

test.each([
  "CREATE TABLE t (a REFERENCES u ON DELETE CASCADE)",
  "CREATE TRIGGER x AFTER INSERT ON t BEGIN DELETE FROM u; END",
  "ALTER TABLE t ADD a REFERENCES u ON UPDATE CASCADE",
  "INSERT INTO t VALUES ('delete', replace('a', 'b', 'c'))",
  "DROP INDEX i",
])("%s loses no data", (sql) => expect(mayLoseData(sql)).toBe(false));

const write = (index: number, sql: string, changesMin = 0, changes?: number) => {
  return { index, timeMs: 0, database: "main", user: "", matches: 1, sql, changesMin, changes };
};

test.each([
  ["a smaller DELETE", write(2, "DELETE FROM t", 3, 3), [1]],
  ["a larger INSERT", write(2, "INSERT INTO t SELECT * FROM u", 50, 50), [1]],
  ["a DELETE in a larger script", write(2, "DELETE FROM t", 0, 50), [1, 2]],
  ["a DROP, which has no count", write(2, "DROP TABLE t"), [1, 2]],
])("a DELETE of five rows remains a candidate beside %s", (_, other, indexes) => {
  const found = likeliestMistakes([write(1, "DELETE FROM t", 5, 5), other]);
  expect(found.map(({ index }) => index)).toEqual(indexes);
});
