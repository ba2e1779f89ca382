import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { boundInsert } from "../../src/cli/shell/bound-insert.ts";
import { onlyStatement } from "../../src/model/tokenizer.ts";

const bind = (sql: string) => boundInsert(onlyStatement(sql));

test("the literals of an insert become parameters, except for REAL literals", () => {
  expect(bind(`INSERT INTO 't' VALUES(-7,'it''s',X'00ff',NULL,1.0,12345678901234567,'');`)).toEqual(
    {
      sql: "INSERT INTO 't' VALUES(-?,?,?,NULL,1.0,12345678901234567,?)",
      args: [7, "it's", Buffer.from([0, 255]), ""],
    },
  );
});

test("a text that is too large for a parameter stays a literal", () => {
  expect(bind(`INSERT INTO t VALUES(1,'${"x".repeat(6.5 * 2 ** 20)}')`)?.args).toEqual([1]);
});

test("a text is measured without its doubled quotes", () => {
  expect(bind(`INSERT INTO t VALUES('${"it''s".repeat(1_400_000)}')`)?.args.length).toBe(1);
});

test.each([
  [true, 'INSERT INTO "a b"(x, y) VALUES(1, 2)'],
  [true, "REPLACE INTO t VALUES('select')"],
  [false, "INSERT INTO t VALUES((SELECT max(id) FROM t))"],
  [false, "INSERT INTO t VALUES(?, 1)"],
  [false, "INSERT INTO t SELECT * FROM u"],
  [false, "DELETE FROM t"],
])("it is %s that this statement inserts literal rows: %s", (isInsert, text) => {
  expect(bind(text) !== null).toBe(isInsert);
});

test.each([
  "INSERT INTO t VALUES (CAST('1.5' AS DECIMAL(10,2)), 1)",
  "INSERT INTO t VALUES (1, -1) ON CONFLICT(a) WHERE b = 1 DO NOTHING",
  "INSERT INTO t VALUES (1, 1) RETURNING a AS 'x'",
])("only literals that are column values become parameters: %s", (sql) => {
  const database = new Database(":memory:");
  database.exec("CREATE TABLE t (a, b); CREATE UNIQUE INDEX i ON t(a) WHERE b = 1");
  expect(() => database.prepare(bind(sql)?.sql ?? "")).not.toThrow();
  database.close();
});
