/** Compares the declared types in results, and the output of DESCRIBE, with better-sqlite3. */

import Database from "better-sqlite3";
import { expect, test } from "vitest";
import { decodeChunkTypes } from "../../../../src/wire/result-codec.ts";
import { encodeStatement } from "../../../../src/wire/statement-codec.ts";
import {
  expectSameOnFollowers,
  leaderWithSchema,
  onlyResult,
  openReader,
  readAll,
} from "../../support/engine-harness.ts";

const SCHEMA = `
  CREATE TABLE t (id INTEGER PRIMARY KEY, at DATETIME UNIQUE, untyped, "it's" VARCHAR(5));
  CREATE VIEW v AS SELECT at AS moment FROM t;
  INSERT INTO t VALUES (1, 1, 1, 1)`;

function columnsInSqlite(sql: string) {
  const statement = new Database(":memory:").exec(SCHEMA).prepare(sql);
  return statement.reader ? statement.columns() : [];
}

const WITH_ROWS = [
  "SELECT *, rowid, at + 1, (SELECT moment FROM v) FROM t",
  "SELECT id AS x, at AS x FROM t WHERE 0",
  "VALUES (1, 2)",
  "PRAGMA table_info(t)",
  "EXPLAIN QUERY PLAN DELETE FROM t",
  "INSERT INTO t (at) VALUES (2) RETURNING *, at AS again, at + 1",
  "REPLACE INTO t (at) VALUES (1), (3) RETURNING at",
  "WITH n AS (SELECT 1) UPDATE t SET untyped = 2 RETURNING at",
  "DELETE FROM t RETURNING id, at",
];
const WITHOUT_ROWS = [
  "INSERT INTO t (at) VALUES (?)",
  "REPLACE INTO t (at) VALUES (:a), (:b)",
  "CREATE TABLE u AS SELECT * FROM t",
  "ALTER TABLE t ADD COLUMN more",
  "DROP TABLE t",
  "ANALYZE",
  "COMMIT",
  "SAVEPOINT s",
  "ROLLBACK TO s",
  "RELEASE s",
  "PRAGMA user_version = 5",
  "PRAGMA foreign_keys = OFF",
];

test.each(WITH_ROWS)("the result of %s has the same declared types as in SQLite", (sql) => {
  const leader = leaderWithSchema(SCHEMA);
  expect(leader.run(sql).types).toEqual(columnsInSqlite(sql).map(({ type }) => type));
  expectSameOnFollowers(leader);
});

test("the stored result of a retried write includes the declared types", () => {
  const leader = leaderWithSchema(SCHEMA);
  const request = { session: leader.openSession(), sequence: 1 };
  const send = () => leader.run("INSERT INTO t (at) VALUES (2) RETURNING id, at", [], request);
  const first = send();
  leader.commit();
  leader.reopen();
  expect(send()).toEqual({ ...first, types: ["INTEGER", "DATETIME"] });
});

test.each([true, false])(
  "declared types are updated after a schema change (held snapshot: %s)",
  (isHeld) => {
    const leader = leaderWithSchema("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
    const reader = openReader(leader.path);
    const sql = "SELECT a FROM t WHERE id = 1";
    const types = () => {
      if (isHeld) reader.hold();
      const [read] = decodeChunkTypes(reader.start(encodeStatement({ sql })).bytes);
      const described = readAll(reader, `DESCRIBE ${sql}`)[0]?.["type"];
      reader.release();
      return [
        read,
        described,
        leader.run(sql).types[0],
        leader.all(`DESCRIBE ${sql}`)[0]?.["type"],
      ];
    };
    expect(types()).toEqual(Array(4).fill("TEXT"));
    leader.exec("DROP TABLE t; CREATE TABLE t (id INTEGER PRIMARY KEY, a DATE)");
    leader.commit();
    expect(types()).toEqual(Array(4).fill("DATE"));
  },
);

test("DESCRIBE returns the same columns as SQLite for every kind of statement without executing it", () => {
  const leader = leaderWithSchema(SCHEMA);
  const reader = openReader(leader.path);
  const state = () => [
    ...["SELECT * FROM t", "SELECT sql FROM sqlite_schema"].map((sql) => leader.all(sql)),
    ...["user_version", "foreign_keys"].map((name) => leader.all(`PRAGMA ${name}`)),
  ];
  const before = state();
  for (const sql of [...WITH_ROWS, ...WITHOUT_ROWS]) {
    const expected = columnsInSqlite(sql);
    expect(readAll(reader, `DESCRIBE ${sql}`), sql).toEqual(expected);
    leader.transact("begin");
    // The second iteration hits the statement cache.
    for (const _ of [1, 2]) {
      expect(onlyResult(leader.step(`DESCRIBE ${sql}`)).rows, sql).toEqual(expected);
    }
    leader.transact("commit");
  }
  expect(state()).toEqual(before);
  expect(leader.log).toHaveLength(1);
});

test("DESCRIBE prevents SQLite from applying a pragma while compiling it", () => {
  const leader = leaderWithSchema(SCHEMA);
  const reader = openReader(leader.path);
  const names = ["cache_size", "busy_timeout", "query_only", "defer_foreign_keys"];
  const state = () =>
    names.map((name) => [
      readAll(reader, `SELECT * FROM pragma_${name}`),
      leader.all(`PRAGMA ${name}`),
    ]);
  const before = state();
  for (const pragma of [
    "cache_size = 7",
    "busy_timeout = 7",
    "query_only = 0",
    "defer_foreign_keys = 1",
  ]) {
    readAll(reader, `DESCRIBE PRAGMA ${pragma}`);
    leader.all(`DESCRIBE PRAGMA ${pragma}`);
  }
  expect(state()).toEqual(before);
});

test.each([
  ["PRAGMA ignore_check_constraints = ON", "REFUSED"],
  ["EXPLAIN PRAGMA writable_schema = ON", "REFUSED"],
  ["ATTACH 'other' AS other", "REFUSED"],
  ["SELECT * FROM balsa_session", "REFUSED"],
  ["DESCRIBE PRAGMA writable_schema = ON", "SQLITE_ERROR"],
  ["SELECT 1; DELETE FROM t", "INVALID_ARGUMENT"],
  ["DELETE FROM missing", "SQLITE_ERROR"],
])("DESCRIBE %s fails with %s", (sql, code) => {
  const leader = leaderWithSchema(SCHEMA);
  expect(leader.fail(`DESCRIBE ${sql}`).code).toBe(code);
  const read = () => readAll(openReader(leader.path), `DESCRIBE ${sql}`);
  expect(read).toThrow(expect.objectContaining({ code }));
});
