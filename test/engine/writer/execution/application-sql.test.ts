/**
 * Tests the SQL that whole applications send: temporary tables, edits of the schema, and VACUUM.
 */

import { describe, expect, test } from "vitest";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { encodeScript } from "../../../../src/wire/statement-codec.ts";
import { failureOf, onlyResult, TestLeader } from "../../support/engine-harness.ts";
import { contentsOf, readersOf } from "../../support/named-harness.ts";

const NAMES = "SELECT name FROM sqlite_schema ORDER BY name";
const WRITABLE = "PRAGMA writable_schema = ON";

function start(schema: string, leader = new TestLeader()) {
  expect(leader.script(schema).kind).toBe("proposal");
  leader.commit();
  const { read } = readersOf(leader.path);
  /** Commits, and reads from the leader after comparing it with a follower. */
  const stored = (sql: string) => {
    leader.commit();
    expect(contentsOf(leader.follower())).toEqual(contentsOf(leader.path));
    return read("main", sql);
  };
  const steps = (...texts: string[]) => texts.map((sql) => onlyResult(leader.step(sql)));
  return { leader, stored, steps };
}

function errorOf(outcome: ExecuteOutcome): string {
  return "failure" in outcome ? outcome.failure.message : "none";
}

describe("a temporary table", () => {
  test("a temporary table lasts until its transaction commits, whether a statement or a script has created it", () => {
    const { leader, stored, steps } = start("CREATE TABLE t (n)");
    leader.transact("begin");
    onlyResult(leader.step("CREATE TEMP TABLE a AS SELECT ? AS n", [7]));
    leader.transact({
      kind: "run",
      batch: encodeScript("SELECT 1; CREATE TEMPORARY VIEW b AS SELECT n FROM a -- end"),
    });
    steps("CREATE TEMP TABLE IF NOT EXISTS a (n)", "INSERT INTO t SELECT n FROM b");
    leader.transact("commit");
    expect([stored("SELECT n FROM t"), stored(NAMES)]).toEqual([[7], ["t"]]);
  });

  test("a temporary table lasts until the end of a batch", () => {
    const { leader, stored } = start("CREATE TABLE t (n)");
    leader.batch([
      { sql: "CREATE TEMP TABLE a AS SELECT ?", args: [7] },
      { sql: "INSERT INTO t SELECT * FROM a" },
    ]);
    expect([stored("SELECT n FROM t"), stored(NAMES)]).toEqual([[7], ["t"]]);
  });

  test("the commit drops exactly the temporary tables that are left after errors and nested rollbacks", () => {
    const { leader, stored, steps } = start("CREATE TABLE t (n)");
    leader.transact("begin");
    expect(errorOf(leader.step("CREATE TEMP TABLE IF NOT EXISTS t (n)"))).toMatch("already exists");
    steps(
      "CREATE TEMP TABLE a (n)",
      "CREATE TEMP TABLE c (n)",
      "DROP TABLE c",
      "CREATE TABLE c (n)",
    );
    leader.transact("savepoint");
    steps("DROP TABLE a", "CREATE TEMP TABLE b (n)");
    leader.transact("rollbackTo");
    steps("CREATE TABLE b (n)");
    for (const sql of ["ALTER TABLE a RENAME TO d", "CREATE TABLE IF NOT EXISTS a (n)"])
      expect(failureOf(leader.step(sql)).code).toBe("REFUSED");
    leader.transact("commit");
    expect(stored(NAMES)).toEqual(["b", "c", "t"]);
  });
});

describe("writable_schema", () => {
  const SCHEMA = `CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT NOT NULL, b INT); CREATE INDEX i ON t (b);
    CREATE VIEW v AS SELECT 1; CREATE TABLE s (a, g AS (a) STORED); CREATE VIRTUAL TABLE f USING fts5(x);
    INSERT INTO t VALUES (1, 'x', NULL)`;
  const replace = (name: string, from: string, to: string) =>
    `UPDATE sqlite_master SET sql = replace(sql, '${from}', '${to}') WHERE name = '${name}'`;
  const NULLABLE = replace("t", " NOT NULL", "");

  function allowed() {
    const started = start(SCHEMA);
    started.leader.set("allow_writable_schema", "on");
    started.leader.commit();
    return started;
  }

  test("the pragma is refused until an administrator allows it", () => {
    const { leader } = start(SCHEMA);
    for (const first of ["SELECT 1", "PRAGMA allow_writable_schema = ON"])
      expect(errorOf(leader.script(`${first}; ${WRITABLE}; ${NULLABLE}`))).toMatch(
        "balsa setting allow_writable_schema",
      );
  });

  test("an edit takes effect on the writer, on open readers and on followers", () => {
    const { leader, stored, steps } = allowed();
    expect(stored("SELECT * FROM v")).toEqual([1]);
    leader.transact("begin");
    const [, , edit] = steps(
      "INSERT INTO f VALUES ('word')",
      WRITABLE,
      NULLABLE,
      replace("v", "1", "2"),
    );
    steps("INSERT INTO t VALUES (2, NULL, 3)");
    leader.transact("commit");
    expect(edit?.changes).toBe(1);
    expect(stored("SELECT v.*, b, x FROM v, t, f('word') WHERE a IS NULL")).toEqual([2, 3, "word"]);
  });

  test("the pragma ends with its request or transaction, or when it is reset", () => {
    const { leader, steps } = allowed();
    leader.transact("begin");
    steps(WRITABLE, NULLABLE);
    leader.transact("commit");
    leader.script(`${WRITABLE}; ${NULLABLE}`);
    for (const sql of [NULLABLE, `${WRITABLE}; PRAGMA writable_schema = RESET; ${NULLABLE}`])
      expect(errorOf(leader.script(sql))).toMatch("may not be modified");
  });

  test("an edit that is rolled back leaves the constraint in effect", () => {
    const { leader, steps } = allowed();
    leader.transact("begin");
    steps(WRITABLE, NULLABLE);
    leader.transact("rollback");
    expect(errorOf(leader.script("INSERT INTO t (a) VALUES (NULL)"))).toMatch("NOT NULL");
  });

  test("an index that becomes partial loses its other entries on every node", () => {
    const { leader, stored } = allowed();
    leader.script("CREATE UNIQUE INDEX u ON t (a)");
    leader.script(`${WRITABLE}; ${replace("u", "(a)", "(a) WHERE b")}`);
    leader.script("INSERT INTO t VALUES (2, 'x', 1)");
    expect(stored("SELECT id FROM t WHERE a = 'x' AND b")).toEqual([2]);
  });

  test.for(["CREATE TABLE IF NOT EXISTS", " create  table\n"])(
    "a definition that begins with %j is stored in SQLite's form, so that a column can be added",
    (start) => {
      const { leader, stored } = allowed();
      leader.script("CREATE TABLE e (a NOT NULL)");
      leader.script(
        `${WRITABLE}; UPDATE sqlite_master SET sql = '${start} e (a); ' WHERE name = 'e'`,
      );
      leader.script("ALTER TABLE e ADD COLUMN b");
      expect(stored("SELECT sql FROM sqlite_schema WHERE name = 'e'")).toEqual([
        "CREATE TABLE e (a, b)",
      ]);
    },
  );

  test("an edit does not see Balsa's tables", () => {
    const { leader, steps } = allowed();
    leader.transact("begin");
    expect(
      steps(WRITABLE, "UPDATE main.sqlite_schema SET sql = '' WHERE name LIKE 'bals%'")[1]?.changes,
    ).toBe(0);
  });

  test.for([
    ["DELETE FROM sqlite_master", "may not be modified"],
    ["UPDATE sqlite_master SET name = 'u' WHERE name = 't'", "only the sql column"],
    ["UPDATE sqlite_master SET sql = NULL WHERE name = 't'", "only the sql column"],
    ["UPDATE sqlite_master SET rootpage = 2", "rootpage"],
    [replace("f", "(x)", "(x, y)"), "only the sql column"],
    [replace("f_content", "c0", "c1"), "only the sql column"],
    [replace("s", "(a)", "(-a)"), "generated column"],
    [replace("v", "1", "* FROM balsa_meta"), "reserved"],
    [replace("v", "1", "1; DROP TABLE t"), "statement"],
    [replace("t", "b INT", "b DEFAULT (sqlite_version())"), "not allowed in a write"],
    [replace("t", "b INT", "b INT,,"), "malformed"],
    [replace("t", "TABLE t", "TABLE u"), "malformed"],
    [replace("t", "b INT", 'b CHECK (b <> "text")'), "string literal"],
    [replace("t", "b INT", "b INT NOT NULL"), "NULL value"],
    [replace("t", "b INT", "b INT UNIQUE"), "no longer match"],
    [replace("t", "INT)", "INT) WITHOUT ROWID"), "no longer match"],
    [replace("t", "KEY", "KEY AUTOINCREMENT"), "is invalid"],
    [replace("t", "TABLE t", "TABLE T"), "store t differently"],
    [replace("t", "TABLE t", "TABLE /* comment */ t"), "store t differently"],
    [replace("t", "a TEXT", "z TEXT"), "no longer match"],
    [replace("i", "(b)", "(a)"), "missing from index"],
  ] as const)("the edit %s is rejected, and the database keeps working", ([sql, message]) => {
    const { leader, stored } = allowed();
    const before = stored("SELECT sql FROM sqlite_schema");
    leader.script("INSERT INTO t (a) VALUES ('before')");
    expect(errorOf(leader.script(`${WRITABLE}; ${sql}`))).toMatch(message);
    leader.script("INSERT INTO t (a) VALUES ('after')");
    expect(stored("SELECT sql FROM sqlite_schema")).toEqual(before);
    expect(stored("SELECT a FROM t")).toEqual(["x", "before", "after"]);
  });
});

test.for(["VACUUM", "vacuum main;"])(
  "%s returns free pages and keeps rowids, even if a follower cannot shrink its file",
  (sql) => {
    const schema =
      "CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(1e6)), (1); DELETE FROM t WHERE rowid = 1";
    const { leader, stored } = start(schema, new TestLeader({ autoVacuum: "incremental" }));
    leader.run(sql);
    expect([stored("PRAGMA freelist_count"), stored("SELECT rowid FROM t")]).toEqual([[0], [2]]);
  },
);
