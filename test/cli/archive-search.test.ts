/** Tests for which statements the search suggests an undo. */

import { expect, test } from "vitest";
import { DROPPED_SQL } from "../../src/archive/search.ts";
import { mayLoseData } from "../../src/cli/commands/archive-search.ts";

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
