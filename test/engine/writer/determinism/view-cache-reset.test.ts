/**
 * Tests that what SQLite stores on a view when it compiles a statement never affects a later write.
 */

import { describe, expect, test, vi } from "vitest";
import { ViewCacheReset } from "../../../../src/engine/writer/determinism/view-cache-reset.ts";
import { expectAgreement } from "../../support/agreement.ts";
import { leaderWithSchema } from "../../support/engine-harness.ts";

const UPDATABLE = `
  CREATE TABLE t (id INTEGER PRIMARY KEY, zip INTEGER); INSERT INTO t VALUES (1, 5);
  CREATE VIEW v AS SELECT * FROM t;
  CREATE TRIGGER "On V" INSTEAD OF UPDATE ON v BEGIN UPDATE t SET zip = new.zip WHERE id = old.id; END;
  CREATE TABLE parent (id PRIMARY KEY); INSERT INTO parent VALUES (1);
  CREATE TABLE child (id REFERENCES parent ON DELETE CASCADE); INSERT INTO child VALUES (1);
  CREATE TRIGGER gone AFTER DELETE ON child BEGIN UPDATE v SET zip = '00123'; END`;

describe("a write through a view", () => {
  test.each([
    ["directly", "UPDATE v SET zip = '00123'"],
    ["through a foreign key and a trigger", "DELETE FROM parent"],
  ])("uses the column types of a table that its script recreated, %s", (_, write) => {
    const leader = leaderWithSchema(UPDATABLE);
    leader.transact("begin");
    leader.step("UPDATE v SET zip = 6");
    leader.transact("rollback");
    leader.exec(`
      DROP TABLE t; CREATE TABLE t (id INTEGER PRIMARY KEY, zip TEXT); INSERT INTO t VALUES (1, '5'); ${write}`);
    expect(leader.all("SELECT zip FROM t")).toEqual([{ zip: "00123" }]);
    expectAgreement(leader);
  });

  test("does not crash after its script has removed columns from the view", () => {
    const columns = Array.from({ length: 30 }, (_, at) => `c${at} TEXT`);
    const leader = leaderWithSchema(`
      CREATE TABLE t (${columns.join()}); CREATE TABLE log (x); CREATE VIEW v AS SELECT * FROM t;
      CREATE TRIGGER g INSTEAD OF UPDATE ON v BEGIN INSERT INTO log VALUES (new.c0); END`);
    leader.run("UPDATE v SET c0 = 1");
    leader.exec(
      "DROP TABLE t; CREATE TABLE t (c0 TEXT); INSERT INTO t VALUES (1); UPDATE v SET c0 = 2",
    );
    expect(leader.all("SELECT x FROM log")).toEqual([{ x: "2" }]);
    expectAgreement(leader);
  });

  test("has the same plan after a query on the leader has estimated the view's size", () => {
    const leader = leaderWithSchema(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, k); INSERT INTO t VALUES (1, 1);
      CREATE TABLE u (k, x); INSERT INTO u VALUES (1, 9), (1, 1);
      CREATE VIEW v AS SELECT * FROM t WHERE id = 1;
      CREATE TRIGGER g INSTEAD OF DELETE ON v BEGIN DELETE FROM t WHERE id = old.id; END`);
    leader.all("SELECT * FROM u FULL JOIN v USING (k)");
    leader.run(
      "DELETE FROM v WHERE (SELECT x FROM (SELECT DISTINCT k, x FROM u) w WHERE w.k = v.k) = 9",
    );
    expectAgreement(leader);
  });

  test.each(["", ", content='', contentless_delete=1"])(
    "keeps the rows that fts5(x%s) has buffered",
    (options) => {
      const leader = leaderWithSchema(`
        ${UPDATABLE}; CREATE VIRTUAL TABLE f USING fts5(x${options});
        CREATE TRIGGER indexed_zip AFTER UPDATE ON t BEGIN INSERT INTO f VALUES ('word'); END`);
      const script = "INSERT INTO f VALUES ('word'); UPDATE v SET zip = 6; UPDATE v SET zip = 7";
      leader.exec(script);
      expect(leader.script(`${script}; INSERT INTO t VALUES (1, 1)`).kind).toBe("failure");
      leader.exec(script);
      leader.run("INSERT INTO f (f) VALUES ('integrity-check')");
      expect(leader.all("SELECT rowid FROM f('word')")).toHaveLength(6);
      expectAgreement(leader);
    },
  );
});

describe("a view that does not compile on its own", () => {
  const COLLATED = `
    CREATE TABLE t (a, b); INSERT INTO t VALUES ('x', 1); CREATE TABLE c (x);
    CREATE VIEW v AS SELECT a COLLATE unicode AS a, b FROM t`;

  test.each([
    "INSERT INTO c SELECT b FROM v",
    "INSERT INTO c SELECT name FROM pragma_table_info('v')",
    "CREATE TABLE copy AS SELECT b FROM v",
    "SELECT b FROM v; INSERT INTO c VALUES (1)",
  ])("with an unknown collation fails on every attempt: %s", (sql) => {
    const leader = leaderWithSchema(COLLATED);
    const failure = { message: expect.stringContaining("no such collation sequence") };
    expect(leader.script(sql)).toMatchObject({ failure });
    expect(leader.script(sql)).toMatchObject({ failure });
  });

  test("does not fail a write whose checks list all views, and still fails after it", () => {
    const leader = leaderWithSchema(COLLATED);
    leader.run("PRAGMA user_version = 2");
    expect(leader.fail("INSERT INTO c SELECT b FROM v").message).toContain("no such collation");
    leader.run("DROP VIEW v");
    expectAgreement(leader);
  });

  test("because it uses a trigger's row still fails after that trigger was compiled", () => {
    const leader = leaderWithSchema(`
      CREATE TABLE t (a); CREATE TABLE c (x); CREATE VIEW v AS SELECT new.a AS x;
      CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT * FROM v; END;
      CREATE TRIGGER h INSTEAD OF INSERT ON v BEGIN INSERT INTO c VALUES (new.x); END`);
    leader.all("EXPLAIN INSERT INTO t VALUES (1)");
    expect(leader.fail("INSERT INTO v VALUES (1)").message).toContain("no such column: new.a");
    leader.run("INSERT INTO t VALUES (1)");
    expectAgreement(leader);
  });
});

test("only a write that updates or deletes from a valid view reloads the schema", () => {
  const leader = leaderWithSchema(`
    ${UPDATABLE}; CREATE VIEW aliased AS SELECT new.zip FROM t AS new;
    CREATE TRIGGER added INSTEAD OF INSERT ON v BEGIN INSERT INTO t (zip) VALUES (new.zip); END`);
  const reload = vi.spyOn(ViewCacheReset.prototype, "reload");
  leader.exec("INSERT INTO v (zip) VALUES (1); UPDATE t SET zip = (SELECT max(zip) FROM aliased)");
  expect(reload).not.toHaveBeenCalled();
  leader.run("UPDATE v SET zip = 6");
  expect(reload).toHaveBeenCalledOnce();
  reload.mockRestore();
});
