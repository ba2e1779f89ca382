/**
 * The largest rowid, 2^63 − 1: if a table has it, SQLite chooses random rowids, which would differ between nodes. So no statement
 * may store such a row, not even for a moment.
 */

import { describe, expect, test } from "vitest";
import type { ExecuteOutcome } from "../../src/ports/engine.ts";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
  type TestLeader,
} from "./support/engine-harness.ts";

const MAX = "9223372036854775807";
const REFUSED = { code: "REFUSED", message: expect.stringContaining("largest rowid") };

/** Stores the row, lets SQLite choose another rowid, and removes the row. */
const PASSING = (table: string, id: string, rest: string) => `
  INSERT INTO ${table}(${id}, ${rest}) VALUES (${MAX}, 1);
  INSERT INTO ${table}(${rest}) VALUES (2);
  DELETE FROM ${table} WHERE ${id} = ${MAX};`;

describe("a statement that stores the largest rowid and removes it again", () => {
  test.each([
    ["REPLACE", "REPLACE INTO t VALUES (NULL, 1), (NULL, 1), (7, 7)"],
    ["OR REPLACE", `INSERT OR REPLACE INTO t(id, x) VALUES (${MAX}, 1), (NULL, 2), (7, 1)`],
    ["REPLACE from a query", `REPLACE INTO t SELECT id + 1, x FROM s`],
    [
      "REPLACE with RETURNING",
      `REPLACE INTO t VALUES (${MAX}, 1), (NULL, 2), (7, 1) RETURNING x /* `,
    ],
    [
      "REPLACE in compound VALUES",
      `REPLACE INTO t VALUES (${MAX}, 1) UNION ALL VALUES (NULL, 2) UNION ALL VALUES (7, 1)`,
    ],
    [
      "an upsert that moves the row",
      `INSERT INTO t VALUES (${MAX}, 1), (NULL, 2), (5, 1) ON CONFLICT (x) DO UPDATE SET id = 3`,
    ],
    [
      "an upsert that moves the row by its second clause",
      `INSERT INTO t VALUES (${MAX}, 1), (NULL, 2), (5, 1)
       ON CONFLICT (id) DO UPDATE SET x = 9 WHERE 1 ON CONFLICT (x) DO UPDATE SET id = 3`,
    ],
    ["a table that replaces by itself", `INSERT INTO r VALUES (${MAX}, 1), (NULL, 2), (7, 1)`],
    ["a subquery before the rowid", `UPDATE t SET x = (SELECT 5 FROM s), id = ${MAX}`],
  ])("%s", (_, sql) => {
    const leader = leaderWithSchema(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, x UNIQUE);
      CREATE TABLE r (id INTEGER PRIMARY KEY, x UNIQUE ON CONFLICT REPLACE);
      CREATE TABLE s (id, x); INSERT INTO s VALUES (${MAX} - 1, 1), (NULL, 2), (6, 1);
      INSERT INTO t VALUES (${MAX} - 1, 0)`);
    expect(leader.fail(sql)).toMatchObject(REFUSED);
    expect(leader.run("REPLACE INTO t VALUES (1, 1), (2, 1) RETURNING x").rows).toEqual([
      { x: 1 },
      { x: 1 },
    ]);
    expect(leader.run("REPLACE INTO t VALUES (3, 3), (4, 4)")).toMatchObject({
      changes: 2,
      lastInsertRowid: 4,
      rows: [],
    });
    expectSameOnFollowers(leader);
  });

  test.each([
    ["an ordinary table", "CREATE TABLE v (id INTEGER PRIMARY KEY, x)", "id"],
    ["a table without a key", "CREATE TABLE v (x)", "oid"],
    ["a table with a column called rowid", "CREATE TABLE v (x, rowid)", "_rowid_"],
    ["FTS5", "CREATE VIRTUAL TABLE v USING fts5(x)", "rowid"],
    ["FTS5 without sizes", "CREATE VIRTUAL TABLE v USING fts5(x, columnsize=0)", "rowid"],
  ])("a trigger that stores the largest rowid in %s is refused", (_, table, id) => {
    const leader =
      leaderWithSchema(`${table}; CREATE TABLE t (x UNIQUE); CREATE TABLE d (a REFERENCES t(x) DEFERRABLE);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN ${PASSING("v", id, "x")} END`);
    expect(leader.fail("INSERT INTO t VALUES (1)")).toMatchObject(REFUSED);
    // Again, because SQLite has reloaded the schema after the rollback.
    expect(leader.fail("INSERT INTO t VALUES (1)")).toMatchObject(REFUSED);
    leader.exec("DROP TRIGGER tr; INSERT INTO t VALUES (1)");
    expectSameOnFollowers(leader);
  });

  test.each(["from", "or", ""])('the largest rowid is refused in a table called "%s"', (name) => {
    const leader =
      leaderWithSchema(`CREATE TABLE "${name}" (id INTEGER PRIMARY KEY); CREATE TABLE t (x);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO "${name}" VALUES (new.x); END`);
    expect(leader.fail(`INSERT INTO "${name}" VALUES (${MAX})`).code).toBe("REFUSED");
    expect(leader.fail(`INSERT INTO t VALUES (${MAX})`).code).toBe("REFUSED");
    expectSameOnFollowers(leader);
  });

  test("a trigger that stores the largest rowid in an R*Tree is refused", () => {
    const leader =
      leaderWithSchema(`CREATE VIRTUAL TABLE v USING rtree(id, a, b); CREATE TABLE t (x);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO v VALUES (${MAX}, 1, 1); INSERT INTO v VALUES (NULL, 2, 2); DELETE FROM v WHERE id = ${MAX};
      END`);
    expect(leader.fail("INSERT INTO t VALUES (1)").code).toBe("REFUSED");
  });

  test.each([
    ["an R*Tree", "rtree(id, a, b)", "(id, a, b) VALUES (@, 1, 1), (NULL, 2, 2), (NULL, 3, 3)"],
    ["FTS5", "fts5(x)", "(rowid, x) VALUES (@, 'a'), (NULL, 'b')"],
  ])("the largest rowid is refused in %s also with OR IGNORE", (_, module, rows) => {
    const leader = leaderWithSchema(`CREATE VIRTUAL TABLE v USING ${module}; CREATE TABLE t (x)`);
    const sql = `INSERT OR IGNORE INTO v${rows.replace("@", MAX)}`;
    expect(failureOf(leader.batch([{ sql }])).code).toBe("REFUSED");
    const selected = `${MAX}, 1${module.startsWith("r") ? ", 1" : ""}`;
    const insert = `${sql.replace(/VALUES.*/, "SELECT")} ${selected}`;
    leader.exec(`CREATE TRIGGER tr AFTER INSERT ON t BEGIN ${insert}; DELETE FROM v; END`);
    expect(failureOf(leader.batch([{ sql: "INSERT INTO t VALUES (1)" }])).code).toBe("REFUSED");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is refused in full text whose rows are deleted by a command", () => {
    const leader = leaderWithSchema("CREATE VIRTUAL TABLE v USING fts5(x, content='')");
    const sql = `INSERT INTO v(v, rowid, x) VALUES (NULL, ${MAX}, 'a'), (NULL, NULL, 'b'), ('delete', ${MAX}, 'a')`;
    expect(leader.fail(sql).code).toBe("REFUSED");
  });

  test("the largest rowid is refused if a foreign key's action stores it", () => {
    const leader = leaderWithSchema(`
      CREATE TABLE p (id INTEGER PRIMARY KEY);
      CREATE TABLE c (
        id INTEGER PRIMARY KEY DEFAULT ${MAX}
          REFERENCES p ON DELETE SET DEFAULT ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED
      );
      INSERT INTO p VALUES (1); INSERT INTO c VALUES (1)`);
    for (const sql of ["DELETE FROM p", `UPDATE p SET id = ${MAX}`]) {
      expect(failureOf(leader.batch([{ sql }])), sql).toMatchObject(REFUSED);
      leader.reopen();
    }
  });

  test.each([
    "SELECT 1",
    "DELETE FROM t WHERE u = 1",
    "UPDATE t SET id = 5 WHERE u = 1",
    "REPLACE INTO t VALUES (5, 1)",
  ])(
    "the largest rowid is refused in a table that a trigger fills row by row, followed by %s",
    (next) => {
      const leader = leaderWithSchema(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, u UNIQUE); CREATE TABLE start (n);
      CREATE TRIGGER fill AFTER INSERT ON start BEGIN
        INSERT INTO t VALUES (new.n, 1), (NULL, last_insert_rowid()); ${next};
      END`);
      expect(leader.fail(`INSERT INTO start VALUES (${MAX})`).code).toBe("REFUSED");
    },
  );

  test("an insert whose rows would not see the rowid of the row before is refused", () => {
    const leader = leaderWithSchema(`
      CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (p REFERENCES p ON UPDATE CASCADE)`);
    const insert = (rows: string) =>
      leader.script(`INSERT INTO p DEFAULT VALUES; INSERT INTO c ${rows}`);
    for (const rows of ["VALUES (1), (last_insert_rowid())", "SELECT last_insert_rowid() FROM p"]) {
      expect(failureOf(insert(rows)).message).toMatch(/insert one row at a time/);
    }
    expect(insert("SELECT last_insert_rowid()").kind).toBe("proposal");
  });

  test("a write that uses the rowid of sqlite_sequence is refused", () => {
    const leader = leaderWithSchema("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x)");
    for (const sql of [
      `INSERT INTO sqlite_sequence(rowid, name) VALUES (${MAX}, 'a')`,
      `UPDATE 'sqlite_sequence' SET 'oid' = ${MAX}`,
      `CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO sqlite_sequence(_rowid_) VALUES (${MAX}); END`,
    ]) {
      expect(leader.fail(sql), sql).toMatchObject({ code: "REFUSED" });
    }
    leader.run("UPDATE sqlite_sequence SET seq = 5");
  });
});

test("a statement cannot write to shadow tables, also after one that failed", () => {
  const leader = leaderWithSchema("CREATE VIRTUAL TABLE f USING fts5(x); CREATE TABLE t (x)");
  leader.batch([{ sql: "CREATE TABLE u (x)" }, { sql: "INSERT INTO missing VALUES (1)" }]);
  leader.reopen();
  leader.fail("INSERT INTO t VALUES (1, 2)");
  for (const sql of [
    "INSERT INTO f_content VALUES (1, 'a')",
    "DELETE FROM f_docsize",
    "DROP TABLE f_data",
  ]) {
    expect(leader.fail(sql).message, sql).toMatch(/may not be (modified|dropped)/);
  }
  const trigger = "CREATE TRIGGER tr AFTER INSERT ON t BEGIN DELETE FROM f_idx; END";
  expect(leader.fail(trigger).message).toContain("may not write to shadow table");
});

describe("the largest rowid is refused after every change of the schema", () => {
  const SCHEMA = `
    CREATE TABLE t (id INTEGER PRIMARY KEY, x UNIQUE);
    CREATE TABLE log (id INTEGER PRIMARY KEY, x);
    CREATE VIRTUAL TABLE f USING fts5(x);
    CREATE TRIGGER tr AFTER INSERT ON t WHEN new.x = 'log' BEGIN ${PASSING("log", "id", "x")} END;
    CREATE TRIGGER tf AFTER INSERT ON t WHEN new.x = 'f' BEGIN ${PASSING("f", "rowid", "x")} END;`;

  function expectWatched(leader: TestLeader, name = "t"): void {
    const fails = (x: string): ExecuteOutcome =>
      leader.batch([{ sql: `INSERT INTO ${name}(x) VALUES (?)`, args: [x] }]);
    expect(failureOf(fails("log"))).toMatchObject(REFUSED);
    expect(failureOf(fails("f"))).toMatchObject({ code: "REFUSED" });
  }

  test.each([
    ["in the script that makes them", SCHEMA],
    ["after a new index", `${SCHEMA} CREATE INDEX i ON log(x)`],
    [
      "after a new column, with one called rowid",
      `${SCHEMA} DROP TABLE log; CREATE TABLE log (id INTEGER PRIMARY KEY, x, rowid); ALTER TABLE log ADD COLUMN y`,
    ],
    ["after ANALYZE", `${SCHEMA} INSERT INTO t VALUES (1, 1); ANALYZE`],
    ["made again", `${SCHEMA} DROP TABLE log; CREATE TABLE log (id INTEGER PRIMARY KEY, x)`],
  ])("%s", (_, script) => {
    const leader = leaderWithSchema(script);
    expectWatched(leader);
    leader.reopen();
    expectWatched(leader);
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is refused in full text after SQLite has reloaded the schema by itself", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.exec("CREATE TABLE c (id REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    // In a transaction that has changed the schema, every rollback to a savepoint reloads it.
    for (let round = 0; round < 3; round += 1) {
      leader.run("INSERT INTO f VALUES ('text')");
      expectWatched(leader);
    }
    leader.exec("DROP TRIGGER tf; DROP TABLE f; ALTER TABLE log RENAME TO l");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is refused in a renamed table", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.exec("ALTER TABLE t RENAME TO u; ALTER TABLE log RENAME TO l; CREATE TABLE log (x)");
    expectWatched(leader, "u");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is refused in a transaction after a failed step", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.transact("begin");
    expect(leader.step("CREATE TABLE more (x)").kind).not.toBe("failure");
    expect(failureOf(leader.step("INSERT INTO t VALUES (NULL, 'log')"))).toMatchObject(REFUSED);
    expect(failureOf(leader.step("INSERT INTO t VALUES (NULL, 'f')")).code).toBe("REFUSED");
    leader.step("INSERT INTO t VALUES (NULL, 'x')");
    leader.transact("commit");
    expectSameOnFollowers(leader);
  });
});

test("last_insert_rowid() is refused after an insert that failed earlier than it would in SQLite", () => {
  const leader = leaderWithSchema("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
  leader.transact("begin");
  leader.step("INSERT INTO t VALUES (5, 0)");
  leader.step("REPLACE INTO t(x) SELECT json(column1) FROM (VALUES ('1'), ('{'))");
  expect(failureOf(leader.step("SELECT last_insert_rowid()")).code).toBe("REFUSED");
  leader.step("INSERT INTO t VALUES (7, 0)");
  expect(leader.step("INSERT INTO t(x) VALUES (last_insert_rowid())").kind).toBe("answer");
  leader.transact("commit");
  expectSameOnFollowers(leader);
});
