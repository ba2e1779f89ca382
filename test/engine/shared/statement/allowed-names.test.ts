/**
 * A write may use only the built-in functions and virtual tables on the allowlist. These tests fail
 * if SQLite gains one.
 */

import Database from "better-sqlite3";
import { expect, test, vi } from "vitest";
import {
  builtInNames,
  DETERMINISTIC_FUNCTIONS,
  isNodeFunction,
  isNodeModule,
} from "../../../../src/engine/shared/statement/allowed-names.ts";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
} from "../../support/engine-harness.ts";

const REFUSED_FUNCTIONS =
  `fts3_tokenizer fts5_locale fts5_source_id load_extension optimize sqlite_compileoption_get
  sqlite_compileoption_used sqlite_source_id sqlite_version total_changes`.split(/\s+/);

test("every function and module of the linked SQLite has been classified", () => {
  const { functions, modules } = builtInNames();
  expect([...functions].filter(isNodeFunction).sort()).toEqual(REFUSED_FUNCTIONS);
  expect([...modules].filter(isNodeModule).sort()).toEqual(["dbstat", "fts3", "fts4", "fts4aux"]);
});

test("SQLite has no optional feature that could add modules without listing them", () => {
  const options = new Database(":memory:")
    .prepare<[], string>("PRAGMA compile_options")
    .pluck()
    .all();
  expect(options.filter((option) => option.startsWith("ENABLE_")).join(" ")).toBe(
    "ENABLE_COLUMN_METADATA ENABLE_DBSTAT_VTAB ENABLE_FTS3 ENABLE_FTS3_PARENTHESIS ENABLE_FTS4 ENABLE_FTS5 " +
      "ENABLE_GEOPOLY ENABLE_MATH_FUNCTIONS ENABLE_PERCENTILE ENABLE_RTREE ENABLE_STAT4 ENABLE_UPDATE_DELETE_LIMIT",
  );
});

test.each(REFUSED_FUNCTIONS)("%s() cannot be stored, however it is spelled or reached", (name) => {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  for (const call of [`${name}()`, `"${name.toUpperCase()}" /* */ ()`, `[${name}]()`]) {
    for (const sql of [
      `INSERT INTO t VALUES (${call})`,
      `CREATE TABLE u (a DEFAULT (${call}))`,
      `ALTER TABLE t ADD b CHECK (${call} IS NOT NULL)`,
      `CREATE VIEW v AS SELECT ${call}`,
      `CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT ${call}; END`,
    ])
      expect(leader.fail(sql).code, sql).toBe("REFUSED");
  }
});

test.each([
  "INSERT INTO t SELECT 1 FROM (SELECT 1 AS pageno) JOIN 'DBSTAT' USING (pageno)",
  "CREATE VIRTUAL TABLE v USING [dbstat]",
  "CREATE VIRTUAL TABLE v USING fts4aux(t)",
  "CREATE VIRTUAL TABLE v USING fts5(name, content = 'dbstat')",
])("a module that is not on the allowlist is refused in %s", (sql) => {
  expect(leaderWithSchema("CREATE TABLE t (a)").fail(sql).code).toBe("REFUSED");
});

test("a function that loses its place on the allowlist is refused, but the log that has it is still applied", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  leader.run("INSERT INTO t VALUES (soundex('tea'))");
  const isAllowed = vi
    .spyOn(DETERMINISTIC_FUNCTIONS, "has")
    .mockImplementation((name) => name !== "soundex");
  try {
    expect(leader.fail("INSERT INTO t VALUES (soundex('coffee'))").message).toContain(
      "not known to be deterministic",
    );
    expectSameOnFollowers(leader);
  } finally {
    isAllowed.mockRestore();
  }
});

test("no client can call the functions of Balsa's extension, even in a read inside a transaction", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  leader.transact("begin");
  for (const call of ["balsa_set_clock(1, 1)", '"BALSA_SET_ROWID"(1, 1)', "[balsa_take_events](1)"])
    expect(failureOf(leader.step(`SELECT ${call}`)).code).toBe("REFUSED");
});
