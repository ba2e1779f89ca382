import { expect, test } from "vitest";
import { shapeOf } from "../../../../src/engine/shared/statement/statement-shape.ts";
import { onlyStatement } from "../../../../src/model/tokenizer.ts";

test.each([
  ["VALUES ('delete', 1, (SELECT 2), (SELECT 3))", false],
  ["VALUES ('delete', 1, 2, 3), ('delete', 4, 5, 6)", false],
  ["SELECT DISTINCT 'delete' AS command, a, b, c FROM t", false],
  ["WITH c AS (SELECT 1) SELECT 'delete', 1, 2, 3 UNION ALL SELECT 'delete', 4, 5, 6", false],
  ["VALUES ('delete', 1, 2, 3), ('rank', 4, 5, 6)", true],
  ["SELECT 'delete', 1, 2, 3 UNION VALUES ('rank', 4, 5, 6)", true],
  ["VALUES (?, 1, 2, 3)", true],
])("an insert of %s may send a full-text command other than 'delete': %s", (rows, expected) => {
  const sql = `INSERT INTO f(f, rowid, x, rank) ${rows}`;
  expect(shapeOf(onlyStatement(sql)).sendsFtsCommand).toBe(expected);
});
