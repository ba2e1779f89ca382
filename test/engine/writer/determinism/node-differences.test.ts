/** Tests the ways in which node-specific values could leak into a log entry. */

import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import { contentOf } from "../../support/agreement.ts";
import { freshPath, openCore, TestLeader } from "../../support/engine-harness.ts";

function leaderWith(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  return leader;
}

function expectSameOnFollower(leader: TestLeader): void {
  leader.commit();
  const content = contentOf(leader.path);
  expect(contentOf(leader.follower(() => 2))).toStrictEqual(content);
}

describe("writes that would differ between nodes", () => {
  test("a node-specific table is rejected in a write, even if its name is written as a string literal", () => {
    const leader = leaderWith("CREATE TABLE t (a); ANALYZE");
    for (const sql of [
      "INSERT INTO t SELECT file FROM 'pragma_database_list'",
      "INSERT INTO t SELECT sum(pgsize) FROM 'dbstat'",
      "CREATE VIEW v AS SELECT * FROM main . 'PRAGMA_page_count'",
      "UPDATE 'sqlite_stat1' SET stat = '1'",
    ]) {
      expect(leader.fail(sql), sql).toMatchObject({ code: "REFUSED", outcome: "not-applied" });
    }
    expect(leader.run("INSERT INTO t VALUES (?)", ["pragma_database_list"]).changes).toBe(1);
  });

  test("EXPLAIN PRAGMA is rejected like the PRAGMA itself, because SQLite sets flags at compile time", () => {
    const leader = leaderWith("CREATE TABLE t (a CHECK (a > 0))");
    for (const pragma of ["ignore_check_constraints = ON", "writable_schema(1)"]) {
      for (const explain of ["EXPLAIN", "EXPLAIN QUERY PLAN", "/* */ explain"]) {
        expect(leader.fail(`${explain} PRAGMA ${pragma}`).code).toBe("REFUSED");
      }
    }
    expect(leader.fail("INSERT INTO t VALUES (-1)").code).toBe("SQLITE_CONSTRAINT_CHECK");
    expect(leader.fail("EXPLAIN PRAGMA user_version").code).toBe("REFUSED");
  });

  test("pragmas whose row order depends on the connection are rejected in a write", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    for (const sql of ["PRAGMA table_list", "PRAGMA foreign_key_check"]) {
      const outcome = leader.batch([{ sql }, { sql: "INSERT INTO t VALUES (1)" }]);
      expect(outcome, sql).toMatchObject({ kind: "failure", failure: { code: "REFUSED" } });
      expect(leader.batch([{ sql }]).kind).toBe("answer");
    }
  });

  test("the digest does not depend on when FTS5 flushes its buffer", () => {
    const leader = leaderWith(`
      CREATE TABLE t (a UNIQUE);
      CREATE VIRTUAL TABLE f USING fts5(x);
      INSERT INTO f VALUES ('one two')`);
    leader.commit();
    leader.run("INSERT INTO f VALUES ('three')");
    // The insert is not committed yet, so SQLite notifies the virtual table of the following
    // savepoints.
    leader.script("INSERT INTO t VALUES (1), (2); INSERT INTO f(f) VALUES ('rebuild')");
    leader.commit();
    const content = readFileContent(leader.path);
    for (const size of [1, 2, 3]) {
      expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
    }
  });

  test("FTS5's internal index table can be used in a read but not in a write", () => {
    const leader = leaderWith(`
      CREATE TABLE t (a); CREATE TABLE u (f_data); INSERT INTO u VALUES (0);
      CREATE VIEW v AS SELECT * FROM f_data;
      CREATE VIEW w AS SELECT hex(block) AS h FROM v;
      CREATE TRIGGER tr AFTER DELETE ON u BEGIN INSERT INTO t SELECT hex(block) FROM f_data; END;
      CREATE VIRTUAL TABLE f USING fts5(x)`);
    const refused = {
      code: "REFUSED",
      message: expect.stringMatching(/FTS5.*query the full-text/),
    };
    for (const sql of [
      "INSERT INTO t SELECT hex(block) FROM f_data",
      "INSERT INTO t SELECT hex(block) FROM main . 'F_Data' WHERE id = 10",
      "WITH d AS (SELECT h FROM w) INSERT INTO t SELECT h FROM d",
      "UPDATE u SET f_data = (SELECT max(id) FROM f_data)",
      "CREATE TABLE c AS SELECT * FROM v",
      "DELETE FROM u",
      "CREATE VIRTUAL TABLE g USING fts5(block, content=f_data)",
    ]) {
      expect(leader.batch([{ sql }]), sql).toMatchObject({ kind: "failure", failure: refused });
    }
    const read = { sql: "SELECT id FROM v" };
    expect(leader.batch([read]).kind).toBe("answer");
    const among = leader.batch([read, { sql: "INSERT INTO t VALUES (1)" }]);
    expect(among).toMatchObject({ failure: { code: "REFUSED" } });
    // A column may have the same name as an internal table.
    leader.run("UPDATE u SET f_data = 1 WHERE f_data = ?", [0]);
    leader.run("DROP TABLE f");
    leader.run("CREATE TABLE f_data (id, block)");
    leader.run("INSERT INTO t SELECT count(*) FROM f_data");
    expectSameOnFollower(leader);
  });

  // If the connection kept a rolled-back setting, it would merge, page and delete differently from
  // other nodes.
  test.each([
    ["directly", "INSERT INTO f(f, rank) VALUES ('secure-delete', 1)"],
    ["with quoted names", `INSERT INTO main.'f'("F", 'rank') SELECT 'secure-delete', 1`],
    ["through an alias", "INSERT INTO f AS a (f, rank) VALUES ('secure-delete', 1)"],
    ["by a trigger", "INSERT INTO u VALUES (1)"],
  ])("an FTS5 command issued %s has no effect once it is rolled back", (_what, sql) => {
    const leader = leaderWith(`
      CREATE TABLE t (a UNIQUE NOT NULL); CREATE TABLE u (a);
      CREATE VIRTUAL TABLE f USING fts5(x);
      CREATE TRIGGER tr AFTER INSERT ON u BEGIN
        INSERT INTO f(f, rank) VALUES ('secure-delete', 1);
      END`);
    const words = "INSERT INTO f SELECT 'raft log ' || value FROM json_each('[1,2,3,4,5,6,7,8]')";
    leader.run(words);
    leader.commit();
    const undone = leader.batch([{ sql }, { sql: "INSERT INTO t VALUES (NULL)" }]);
    expect(undone).toMatchObject({ kind: "failure", failure: { statementIndex: 1 } });
    leader.run("DELETE FROM f WHERE rowid IN (2, 5)");
    leader.commit();
    leader.transact("begin");
    leader.transact("savepoint");
    leader.step(sql);
    expect(leader.transact("rollbackTo").kind).toBe("answer");
    leader.step("DELETE FROM f WHERE rowid IN (3, 7)");
    leader.transact("commit");
    expectSameOnFollower(leader);
    // A command that is not rolled back takes effect.
    expect(leader.batch([{ sql }]).kind).toBe("proposal");
    leader.run("DELETE FROM f WHERE rowid = 1");
    expectSameOnFollower(leader);
  });

  test("an FTS5 table cannot be created if another virtual table would read its internal index table", () => {
    const leader = leaderWith("CREATE VIRTUAL TABLE g USING fts5(block, content='f_data')");
    expect(leader.fail("CREATE VIRTUAL TABLE f USING fts5(x)").message).toMatch(/^g would read/);
  });

  test("ANALYZE on the temp schema is rejected because it would hide the database's statistics", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    for (const name of ["temp", "TEMP", "'temp'", "[temp]", '"temp"']) {
      expect(leader.fail(`ANALYZE ${name}`), name).toMatchObject({ code: "REFUSED" });
    }
    leader.run("ANALYZE main");
    expectSameOnFollower(leader);
  });

  test("rowid 2^63-1 is rejected because SQLite would then choose random rowids", () => {
    const leader = leaderWith(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE);
      CREATE TABLE p (a);
      CREATE TABLE log (a);
      CREATE TRIGGER tl AFTER DELETE ON p BEGIN INSERT INTO log(rowid, a) VALUES (old.a, 1); END;
      CREATE TABLE k (id INTEGER PRIMARY KEY REFERENCES t ON UPDATE CASCADE);
      CREATE VIRTUAL TABLE f USING fts5(x);
      CREATE VIRTUAL TABLE r USING rtree(id, x0, x1);
      INSERT INTO t VALUES (1, 1); INSERT INTO k VALUES (1); INSERT INTO p VALUES (9223372036854775807)`);
    for (const sql of [
      "INSERT INTO t VALUES (9223372036854775807, 2)",
      "INSERT INTO t(id, a) VALUES (9223372036854775807, 2), (NULL, 3), (5, 4)",
      "WITH n(a) AS (VALUES (9223372036854775806)) INSERT OR IGNORE INTO main.t(id) SELECT a + 1 FROM n",
      "INSERT INTO t VALUES (1, 1) ON CONFLICT DO UPDATE SET id = 9223372036854775807",
      "UPDATE t SET id = 9223372036854775806 + 1",
      "UPDATE p SET rowid = 9223372036854775807",
      "WITH n AS (SELECT 1) UPDATE OR FAIL main.p SET _rowid_ = 9223372036854775807",
      "INSERT INTO p(oid, a) VALUES (9223372036854775807, 1) RETURNING a",
      "DELETE FROM p",
    ]) {
      expect(leader.batch([{ sql }]), sql).toMatchObject({
        failure: { code: "REFUSED", message: expect.stringContaining("largest rowid") },
      });
    }
    for (const sql of [
      "INSERT INTO f(rowid, x) VALUES (9223372036854775807, 'a'), (NULL, 'b')",
      "INSERT INTO r VALUES (9223372036854775807, 1, 2)",
    ]) {
      expect(leader.fail(sql), sql).toMatchObject({ code: "REFUSED" });
    }
    expect(leader.run("INSERT INTO t VALUES (?, 4)", [2n ** 62n]).changes).toBe(1);
    expect(leader.run("UPDATE t SET id = 7 WHERE id = 1").changes).toBe(1);
    expectSameOnFollower(leader);
  });

  test("the rootpage column of sqlite_schema is rejected in a write because it differs between nodes", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    for (const sql of [
      "INSERT INTO t SELECT rootpage FROM sqlite_schema",
      "CREATE VIEW v AS SELECT * FROM sqlite_master",
      "WITH s AS (SELECT m.* FROM 'sqlite_master' AS m) INSERT INTO t SELECT 1 FROM s",
      "INSERT INTO t SELECT ('table', 't', 't', 4, 'x') IN sqlite_schema",
      "DELETE FROM t WHERE ('table', 't', 't', 4, 'x') NOT IN main . \"sqlite_master\"",
      'CREATE VIRTUAL TABLE f USING fts5(name, content="sqlite_schema")',
    ]) {
      expect(leader.fail(sql).message, sql).toMatch(/rootpage.*name the columns/);
    }
    const all = "SELECT * FROM sqlite_schema";
    expect(leader.batch([{ sql: all }]).kind).toBe("answer");
    expect(leader.batch([{ sql: all }, { sql: "INSERT INTO t VALUES (1)" }])).toMatchObject({
      failure: { code: "REFUSED" },
    });
    leader.run("INSERT INTO t SELECT 't' IN (SELECT name FROM sqlite_schema)");
    leader.run(
      "INSERT INTO t SELECT name || count(*) FROM sqlite_schema WHERE sql LIKE '%*%' OR 1",
    );
    expectSameOnFollower(leader);
  });

  test("the planner uses the same statistics as on a new connection, even after DROP INDEX", () => {
    const leader = leaderWith(`
      CREATE TABLE a (x, y); CREATE TABLE b (x, y); CREATE TABLE s (p, q);
      CREATE INDEX ai ON a(x); CREATE INDEX bi ON b(x);
      INSERT INTO a SELECT (value * 7) % 2000, value FROM json_each('[${[...Array(2000).keys()]}]');
      INSERT INTO b SELECT (value * 3) % 20, value FROM json_each('[${[...Array(20).keys()]}]')`);
    leader.run("ANALYZE");
    leader.run("DROP INDEX bi");
    leader.run("INSERT INTO s SELECT a.y, b.y FROM a, b WHERE a.x = b.x LIMIT 3");
    leader.run("INSERT INTO s SELECT a.y, b.y FROM a, b WHERE a.x > b.x LIMIT 3");
    leader.run("DROP INDEX ai");
    leader.run("INSERT INTO s SELECT a.y, b.y FROM b, a WHERE a.x = b.x LIMIT 3");
    leader.commit();
    // Each entry is applied on a new connection.
    const path = freshPath();
    for (const entry of leader.log) {
      const core = openCore({ path });
      expect(core.apply([entry]).mismatch).toBeNull();
      core.close();
    }
    expect(readFileContent(path)).toStrictEqual(readFileContent(leader.path));
  });

  test.each([
    ["a type error in a STRICT table", "INSERT INTO s VALUES (1), ('x')"],
    ["a type error under OR IGNORE", "INSERT OR IGNORE INTO s SELECT * FROM mixed"],
    ["a text rowid under OR IGNORE", "INSERT OR IGNORE INTO k SELECT * FROM mixed"],
    ["a text rowid in an UPDATE", "UPDATE OR IGNORE k SET id = 'x' || id WHERE id > 5"],
    ["a text rowid under DO NOTHING", "INSERT INTO k VALUES (1), ('x') ON CONFLICT DO NOTHING"],
    ["a type error in a trigger", "INSERT INTO t VALUES (1)"],
    ["excessive trigger recursion", "INSERT INTO deep VALUES (1)"],
  ])("%s leaves no rows behind, although SQLite would keep the earlier rows", (_what, sql) => {
    const leader = leaderWith(`
      CREATE TABLE s (a INTEGER) STRICT;
      CREATE TABLE k (id INTEGER PRIMARY KEY);
      CREATE TABLE mixed (a); INSERT INTO mixed VALUES (1), (2), ('x');
      CREATE TABLE t (a);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO s SELECT * FROM mixed; END;
      CREATE TABLE deep (a);
      CREATE TRIGGER td AFTER INSERT ON deep BEGIN INSERT INTO deep VALUES (1); END;
      INSERT INTO k VALUES (6), (7)`);
    leader.set("recursive_triggers", "on");
    leader.commit();
    const before = readFileContent(leader.path);
    expect(leader.batch([{ sql }])).toMatchObject({ kind: "failure" });
    leader.commit();
    expect(readFileContent(leader.path)).toStrictEqual(before);
    leader.run("INSERT INTO mixed VALUES (9)");
    expectSameOnFollower(leader);
  });

  test("limits apply to requests, not to log entries", () => {
    const leader = new TestLeader();
    leader.exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    leader.run("INSERT INTO t VALUES (?) RETURNING a", ["x".repeat(5000)]);
    const limits = { ...DEFAULT_LIMITS, statements: 1, valueBytes: 1000, resultBytes: 1000 };
    const follower = openCore({ path: freshPath(), limits });
    expect(follower.apply(leader.log).mismatch).toBe(null);
  });
});

test("a rewritten query of the schema cannot hide a call of last_insert_rowid()", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (n)");
  const hidden =
    "WITH sqlite_schema(name) AS (SELECT last_insert_rowid()) SELECT name FROM main.sqlite_schema";
  expect(leader.fail(`WITH d AS (${hidden}) INSERT INTO t SELECT name FROM d`).code).toBe(
    "REFUSED",
  );
});
