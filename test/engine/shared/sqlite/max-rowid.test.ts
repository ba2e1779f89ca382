/**
 * Once a table contains the largest rowid, 2^63 − 1, SQLite picks new rowids at random, and they
 * would differ between nodes. No statement may therefore store such a row, even temporarily.
 */

import { describe, expect, test } from "vitest";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import { encodeBatch } from "../../../../src/wire/statement-codec.ts";
import {
  expectSameOnFollowers,
  failureOf,
  leaderWithSchema,
  type TestLeader,
} from "../../support/engine-harness.ts";

const MAX = "9223372036854775807";
const REFUSED = { code: "REFUSED", message: expect.stringContaining("largest rowid") };

/**
 * Returns SQL that stores the largest rowid, lets SQLite pick another rowid, and then deletes the
 * first row.
 */
const PASSING = (table: string, id: string, rest: string) => `
  INSERT INTO ${table}(${id}, ${rest}) VALUES (${MAX}, 1);
  INSERT INTO ${table}(${rest}) VALUES (2);
  DELETE FROM ${table} WHERE ${id} = ${MAX};`;

describe("a statement that temporarily stores the largest rowid", () => {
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
      "an upsert that moves the row in its second clause",
      `INSERT INTO t VALUES (${MAX}, 1), (NULL, 2), (5, 1)
       ON CONFLICT (id) DO UPDATE SET x = 9 WHERE 1 ON CONFLICT (x) DO UPDATE SET id = 3`,
    ],
    ["a table with ON CONFLICT REPLACE", `INSERT INTO r VALUES (${MAX}, 1), (NULL, 2), (7, 1)`],
    [
      "an UPDATE with a subquery before the rowid",
      `UPDATE t SET x = (SELECT 5 FROM s), id = ${MAX}`,
    ],
  ])("storing the largest rowid through %s is rejected", (_, sql) => {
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

  test("storing the largest rowid in a column with an empty name is rejected", () => {
    const leader = leaderWithSchema(
      'CREATE TABLE t ("" INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)',
    );
    expect(leader.fail(`UPDATE t SET "" = ${MAX}`)).toMatchObject(REFUSED);
  });

  test.each([
    ["an ordinary table", "CREATE TABLE v (id INTEGER PRIMARY KEY, x)", "id"],
    ["a table without a primary key", "CREATE TABLE v (x)", "oid"],
    ["a table with a column called rowid", "CREATE TABLE v (x, rowid)", "_rowid_"],
    ["an FTS5 table", "CREATE VIRTUAL TABLE v USING fts5(x)", "rowid"],
    [
      "an FTS5 table with columnsize=0",
      "CREATE VIRTUAL TABLE v USING fts5(x, columnsize=0)",
      "rowid",
    ],
  ])("a trigger that stores the largest rowid in %s is rejected", (_, table, id) => {
    const leader =
      leaderWithSchema(`${table}; CREATE TABLE t (x UNIQUE); CREATE TABLE d (a REFERENCES t(x) DEFERRABLE);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN ${PASSING("v", id, "x")} END`);
    expect(leader.fail("INSERT INTO t VALUES (1)")).toMatchObject(REFUSED);
    // Try again, because SQLite reloaded the schema after the rollback.
    expect(leader.fail("INSERT INTO t VALUES (1)")).toMatchObject(REFUSED);
    leader.exec("DROP TRIGGER tr; INSERT INTO t VALUES (1)");
    expectSameOnFollowers(leader);
  });

  test.each(["from", "or", ""])('the largest rowid is rejected in a table named "%s"', (name) => {
    const leader =
      leaderWithSchema(`CREATE TABLE "${name}" (id INTEGER PRIMARY KEY); CREATE TABLE t (x);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO "${name}" VALUES (new.x); END`);
    expect(leader.fail(`INSERT INTO "${name}" VALUES (${MAX})`).code).toBe("REFUSED");
    expect(leader.fail(`INSERT INTO t VALUES (${MAX})`).code).toBe("REFUSED");
    expectSameOnFollowers(leader);
  });

  test("a trigger that stores the largest rowid in an R*Tree is rejected", () => {
    const leader =
      leaderWithSchema(`CREATE VIRTUAL TABLE v USING rtree(id, a, b); CREATE TABLE t (x);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO v VALUES (${MAX}, 1, 1); INSERT INTO v VALUES (NULL, 2, 2); DELETE FROM v WHERE id = ${MAX};
      END`);
    expect(leader.fail("INSERT INTO t VALUES (1)").code).toBe("REFUSED");
  });

  test.each([
    ["an R*Tree", "rtree(id, a, b)", "(id, a, b) VALUES (@, 1, 1), (NULL, 2, 2), (NULL, 3, 3)"],
    ["an FTS5 table", "fts5(x)", "(rowid, x) VALUES (@, 'a'), (NULL, 'b')"],
  ])("the largest rowid is rejected in %s even with OR IGNORE", (_, module, rows) => {
    const leader = leaderWithSchema(`CREATE VIRTUAL TABLE v USING ${module}; CREATE TABLE t (x)`);
    const sql = `INSERT OR IGNORE INTO v${rows.replace("@", MAX)}`;
    expect(failureOf(leader.batch([{ sql }])).code).toBe("REFUSED");
    const selected = `${MAX}, 1${module.startsWith("r") ? ", 1" : ""}`;
    const insert = `${sql.replace(/VALUES.*/, "SELECT")} ${selected}`;
    leader.exec(`CREATE TRIGGER tr AFTER INSERT ON t BEGIN ${insert}; DELETE FROM v; END`);
    expect(failureOf(leader.batch([{ sql: "INSERT INTO t VALUES (1)" }])).code).toBe("REFUSED");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is rejected in an FTS5 table even if a 'delete' command removes the row", () => {
    const leader = leaderWithSchema("CREATE VIRTUAL TABLE v USING fts5(x, content='')");
    const sql = `INSERT INTO v(v, rowid, x) VALUES (NULL, ${MAX}, 'a'), (NULL, NULL, 'b'), ('delete', ${MAX}, 'a')`;
    expect(leader.fail(sql).code).toBe("REFUSED");
  });

  test("the largest rowid is rejected if a foreign key action stores it", () => {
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
  ])("the largest rowid is rejected when a trigger inserts it and then runs %s", (next) => {
    const leader = leaderWithSchema(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, u UNIQUE); CREATE TABLE start (n);
      CREATE TRIGGER fill AFTER INSERT ON start BEGIN
        INSERT INTO t VALUES (new.n, 1), (NULL, last_insert_rowid()); ${next};
      END`);
    expect(leader.fail(`INSERT INTO start VALUES (${MAX})`).code).toBe("REFUSED");
  });

  test("the largest rowid is rejected in sqlite_sequence", () => {
    const leader = leaderWithSchema("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, x)");
    leader.run("INSERT INTO t VALUES (1, 1)");
    for (const sql of [
      `INSERT INTO sqlite_sequence(rowid, name) VALUES (${MAX}, 'a')`,
      `UPDATE 'sqlite_sequence' SET 'oid' = ${MAX}`,
      `CREATE TRIGGER tr AFTER INSERT ON t BEGIN INSERT INTO sqlite_sequence(_rowid_) VALUES (${MAX}); END;
       INSERT INTO t VALUES (2, 2)`,
    ]) {
      expect(failureOf(leader.script(sql)), sql).toMatchObject(REFUSED);
    }
    leader.run("UPDATE sqlite_sequence SET seq = 5");
  });
});

test("a statement cannot write to shadow tables, even after a failed statement", () => {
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

describe("the largest rowid after a schema change", () => {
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
    ["the tables are created", SCHEMA],
    ["an index is added", `${SCHEMA} CREATE INDEX i ON log(x)`],
    [
      "a column is added to a table with a column named rowid",
      `${SCHEMA} DROP TABLE log; CREATE TABLE log (id INTEGER PRIMARY KEY, x, rowid); ALTER TABLE log ADD COLUMN y`,
    ],
    ["ANALYZE runs", `${SCHEMA} INSERT INTO t VALUES (1, 1); ANALYZE`],
    [
      "a table is recreated",
      `${SCHEMA} DROP TABLE log; CREATE TABLE log (id INTEGER PRIMARY KEY, x)`,
    ],
  ])("the largest rowid is rejected after %s", (_, script) => {
    const leader = leaderWithSchema(script);
    expectWatched(leader);
    leader.reopen();
    expectWatched(leader);
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is rejected in an FTS5 table after SQLite reloads the schema implicitly", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.exec("CREATE TABLE c (id REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    // Once a transaction has changed the schema, every rollback to a savepoint reloads the schema.
    for (let round = 0; round < 3; round += 1) {
      leader.run("INSERT INTO f VALUES ('text')");
      expectWatched(leader);
    }
    leader.exec("DROP TRIGGER tf; DROP TABLE f; ALTER TABLE log RENAME TO l");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is rejected in a renamed table", () => {
    const leader = leaderWithSchema(SCHEMA);
    leader.exec("ALTER TABLE t RENAME TO u; ALTER TABLE log RENAME TO l; CREATE TABLE log (x)");
    expectWatched(leader, "u");
    expectSameOnFollowers(leader);
  });

  test("the largest rowid is rejected in a transaction after a failed step", () => {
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

test("last_insert_rowid() keeps the rowid of a row that a failed insert has rolled back", () => {
  const leader = leaderWithSchema("CREATE TABLE t (id INTEGER PRIMARY KEY, x)");
  leader.transact("begin");
  leader.step("INSERT INTO t VALUES (5, 0)");
  leader.step("REPLACE INTO t(x) SELECT json(column1) FROM (VALUES ('1'), ('{'))");
  leader.step("UPDATE t SET x = last_insert_rowid()");
  leader.transact("commit");
  expect(leader.all("SELECT * FROM t")).toEqual([{ id: 5, x: 6 }]);
  expectSameOnFollowers(leader);
});

test.each([
  ["near", "INSERT INTO near(x) VALUES (1), (2), (3), (NULL)"],
  ["near", "INSERT INTO near(x) SELECT json(value) FROM json_each('[1, 2, 3, \"{\"]')"],
  ["far", `INSERT INTO far VALUES (${MAX}, 1), (2, NULL)`],
])(
  "an insert into %s that fails after the largest rowid is refused in a transaction: %s",
  (_, sql) => {
    const leader = leaderWithSchema(`
    CREATE TABLE near (id INTEGER PRIMARY KEY, x NOT NULL); INSERT INTO near VALUES (${MAX} - 1, 0);
    CREATE TABLE far (id INTEGER PRIMARY KEY, x NOT NULL)`);
    leader.transact("begin");
    leader.step("INSERT INTO far VALUES (7, 7)");
    expect(failureOf(leader.step(sql))).toMatchObject(REFUSED);
    const ordinary = leader.step("INSERT INTO far VALUES (1 << 60, 1), (2, NULL)");
    expect(failureOf(ordinary).code).toBe("SQLITE_CONSTRAINT_NOTNULL");
    leader.step("DELETE FROM near");
    expect(leader.transact("commit").kind).toBe("proposal");
    expectSameOnFollowers(leader);
  },
);

describe("an insert that fails after SQLite has chosen random rowids", () => {
  const schema =
    "CREATE TABLE far (id INTEGER PRIMARY KEY, x NOT NULL CHECK (x <> 'odd' OR id % 2 = 1))";
  const failing = `INSERT INTO far VALUES (${MAX}, 1), (NULL, 2), (NULL, 'odd'), (3, NULL)`;
  const statements = Array.from({ length: 12 }, () => [
    "INSERT INTO far(x) VALUES ('first')",
    failing,
    "INSERT INTO far(x) VALUES (last_insert_rowid() || ' ' || changes())",
  ]).flat();

  test("has the same effect on all nodes in a transaction", () => {
    const leader = leaderWithSchema(schema);
    leader.transact("begin");
    for (const sql of statements) leader.step(sql);
    expect(leader.transact("commit").kind).toBe("proposal");
    expect(leader.all("SELECT id FROM far")).toHaveLength(24);
    expectSameOnFollowers(leader);
  });

  test("has the same effect on all nodes in a batch that continues on error", () => {
    const leader = leaderWithSchema(schema);
    const batch = statements.map((sql) => ({ sql }));
    expect(leader.execute(encodeBatch(batch, undefined, "continue")).kind).toBe("proposal");
    expect(leader.all("SELECT id FROM far")).toHaveLength(24);
    expectSameOnFollowers(leader);
  });
});
