/** Tests harmless statements that resemble rejected ones. */

import Database from "better-sqlite3";
import { expect, test } from "vitest";
import {
  expectSameOnFollowers,
  leaderWithSchema,
  onlyResult,
  openReader,
  readAll,
} from "../../support/engine-harness.ts";

const SCHEMA = "CREATE TABLE t (a); INSERT INTO t VALUES (1)";

test.each([
  "WITH temp AS (SELECT 2 AS a) INSERT INTO t SELECT temp.a FROM temp",
  "UPDATE t SET a = temp.a FROM (SELECT 2 AS a) AS temp WHERE t.a IS DISTINCT FROM temp.a",
  "CREATE TABLE temp (a); INSERT INTO temp VALUES (2); INSERT INTO t SELECT temp.* FROM temp",
  "CREATE VIEW v AS SELECT temp.a FROM t temp JOIN t ON temp.a = t.a; INSERT INTO t SELECT a FROM v",
  "ALTER TABLE t ADD COLUMN pragma_notes; INSERT INTO t (pragma_notes) VALUES ('pragma_once')",
  "DELETE FROM t; PRAGMA wal_checkpoint(TRUNCATE)",
  "PRAGMA analysis_limit = 400; PRAGMA optimize; UPDATE t SET a = 2",
  "PRAGMA page_size = 8192; PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = MEMORY; DELETE FROM t",
  "PRAGMA read_uncommitted = 1; PRAGMA count_changes = OFF; PRAGMA trusted_schema = ON; DELETE FROM t",
])("%s leaves the same rows as in SQLite", (script) => {
  const leader = leaderWithSchema(SCHEMA);
  leader.exec(script);
  const plain = new Database(":memory:").exec(SCHEMA).exec(script);
  expect(leader.all("SELECT * FROM t")).toEqual(plain.prepare("SELECT * FROM t").all());
  expectSameOnFollowers(leader);
});

test.each([
  "SELECT name FROM (SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master)",
  "SELECT name FROM temp.sqlite_master",
  'PRAGMA temp.table_info("t")',
  "SELECT sqlite_version() AS version",
  "SELECT count(*) AS pages FROM dbstat WHERE name = 't'",
])("%s returns the same rows as in SQLite, both on a reader and in a write transaction", (sql) => {
  const expected = new Database(":memory:").exec(SCHEMA).prepare(sql).all();
  const leader = leaderWithSchema(SCHEMA);
  expect(readAll(openReader(leader.path), sql)).toEqual(expected);
  leader.transact("begin");
  leader.step("INSERT INTO t VALUES (2)");
  expect(onlyResult(leader.step(sql)).rows).toEqual(expected);
  expect(leader.transact("commit").kind).toBe("proposal");
  expectSameOnFollowers(leader);
});

test.each([
  "INSERT INTO t SELECT name FROM t, temp.sqlite_master",
  "INSERT INTO t SELECT name FROM 'temp'.'sqlite_schema'",
  "INSERT INTO t SELECT rootpage FROM 'balsa_schema'",
  "UPDATE OR IGNORE temp.'balsa_scratch' SET value = 1",
  "CREATE VIEW IF NOT EXISTS [temp].v AS SELECT 1",
  "CREATE TRIGGER temp.r AFTER INSERT ON t BEGIN SELECT 1; END",
  "CREATE VIRTUAL TABLE temp.f USING fts5(a)",
])("%s is rejected because it uses the temp schema in a write", (sql) => {
  expect(leaderWithSchema(SCHEMA).fail(sql).code).toBe("REFUSED");
});

test("a reader responds to PRAGMA wal_checkpoint without running a checkpoint", () => {
  const reader = openReader(leaderWithSchema(SCHEMA).path);
  expect(readAll(reader, "PRAGMA wal_checkpoint(TRUNCATE)")).toEqual([
    { busy: 0, log: 0, checkpointed: 0 },
  ]);
});
