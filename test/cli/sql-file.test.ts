/** How `balsa load` reads the statements of an SQL file, regardless of chunk boundaries. */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { type FileStatement, readStatements } from "../../src/cli/sql-file.ts";

async function read(text: string | Buffer, pieceBytes = Infinity): Promise<FileStatement[]> {
  const bytes = Buffer.from(text);
  async function* pieces(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < bytes.length; at += pieceBytes) {
      yield bytes.subarray(at, at + pieceBytes);
    }
  }
  const statements: FileStatement[] = [];
  for await (const statement of readStatements(pieces())) statements.push(statement);
  return statements;
}

const TRIGGER = "CREATE TRIGGER g AFTER INSERT ON t BEGIN\n  SELECT 1;\nEND";

describe("an SQL file", () => {
  test("an SQL file is split into the same statements for any chunk size", async () => {
    const row = "INSERT INTO t VALUES(1,'it''s; -- é\n');\n";
    const text = `-- a comment;\nCREATE TABLE t(a, b);\n${TRIGGER};\n${row.repeat(20_000)}SELECT 1`;
    const whole = await read(text);
    expect(whole).toHaveLength(20_003);
    expect(whole.slice(0, 3).map(({ line }) => line)).toEqual([2, 3, 6]);
    expect(whole[1]?.text).toBe(TRIGGER);
    expect(whole.at(-1)).toMatchObject({ text: "SELECT 1", number: 20_003, line: 40_006 });
    expect(await read(text, 1_021)).toEqual(whole);
  });

  test("literals in an SQL file are converted to parameters, except for REAL literals", async () => {
    const [row] = await read(
      `INSERT INTO 't' VALUES(-7,'it''s',X'00ff',NULL,1.0,12345678901234567,'');`,
    );
    expect(row?.input).toEqual({
      sql: "INSERT INTO 't' VALUES(-?,?,?,NULL,1.0,12345678901234567,?)",
      args: [7, "it's", Buffer.from([0, 255]), ""],
    });
  });

  test.each([
    ["rows", 'INSERT INTO "a b"(x, y) VALUES(1, 2)'],
    ["rows", "REPLACE INTO t VALUES('select')"],
    ["other", "INSERT INTO t VALUES((SELECT max(id) FROM t))"],
    ["other", "INSERT INTO t SELECT * FROM u"],
    ["schema", "CREATE TABLE t(a)"],
    ["other", "CREATE TABLE t AS SELECT * FROM u"],
    ["schema", "CREATE UNIQUE INDEX i ON t(a)"],
    ["schema", "DELETE FROM sqlite_sequence"],
    ["trigger", TRIGGER],
    ["other", "DROP TABLE t"],
  ])("a statement in an SQL file is classified as %s: %s", async (effect, text) => {
    expect((await read(text))[0]?.effect).toBe(effect);
  });

  test("an SQL file may end inside a line comment but not inside a block comment", async () => {
    await expect(read("SELECT 1;\nSELECT 2; /* x\nSELECT 3;")).rejects.toThrow(
      "after line 2 is not terminated",
    );
    expect(await read("SELECT '/*'; -- /* x")).toHaveLength(1);
  });

  test("an SQL file with invalid UTF-8 is rejected with the line number", async () => {
    const latin = Buffer.from("SELECT 1;\nSELECT 'caf\xe9';", "latin1");
    await expect(read(latin)).rejects.toThrow(/line 1 is not UTF-8/);
  });
});

test.each([
  "INSERT INTO t VALUES (CAST('1.5' AS DECIMAL(10,2)), 1)",
  "INSERT INTO t VALUES (1, -1) ON CONFLICT(a) WHERE b = 1 DO NOTHING",
  "INSERT INTO t VALUES (1, 1) RETURNING a AS 'x'",
])("only literals that are column values become parameters: %s", async (sql) => {
  const database = new Database(":memory:");
  database.exec("CREATE TABLE t (a, b); CREATE UNIQUE INDEX i ON t(a) WHERE b = 1");
  const [statement] = await read(sql);
  const { input } = statement as FileStatement;
  expect(() => database.prepare(input.sql)).not.toThrow();
  database.close();
});
