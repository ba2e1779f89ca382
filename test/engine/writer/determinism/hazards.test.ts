/**
 * One test for each hazard of running SQLite under a replicated log: transactions that roll back
 * implicitly, connection state that leaks into later requests, and values that differ between
 * nodes. Each test runs on a leader and its followers.
 */

import { mkdirSync } from "node:fs";
import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import {
  catalogPath,
  databasePath,
  databasesDirectory,
} from "../../../../src/engine/shared/tables/catalog.ts";
import type { StatementWithArgs } from "../../../../src/model/statement.ts";
import {
  failureOf,
  freshPath,
  NEW_CONNECTION,
  openCore,
  openReader,
  readAll,
  resultsOf,
  TestLeader,
} from "../../support/engine-harness.ts";

/** Asserts that followers with different commit boundaries have the same content as the leader. */
function expectSameEverywhere(leader: TestLeader): void {
  leader.commit();
  const content = readFileContent(leader.path);
  for (const size of [1, 2, 1000]) {
    expect(readFileContent(leader.follower(() => size))).toStrictEqual(content);
  }
}

function leaderWith(schema: string): TestLeader {
  const leader = new TestLeader();
  leader.exec(schema);
  return leader;
}

describe("a statement that ends the outer transaction", () => {
  const CASES: readonly [string, string, StatementWithArgs][] = [
    [
      "INSERT OR ROLLBACK",
      "CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1)",
      { sql: "INSERT OR ROLLBACK INTO t VALUES (1)" },
    ],
    [
      "UNIQUE … ON CONFLICT ROLLBACK",
      "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK); INSERT INTO t VALUES (1)",
      { sql: "INSERT INTO t VALUES (1)" },
    ],
    [
      "RAISE(ROLLBACK)",
      `CREATE TABLE t (a);
       CREATE TRIGGER r BEFORE INSERT ON t BEGIN SELECT RAISE(ROLLBACK, 'no'); END`,
      { sql: "INSERT INTO t VALUES (1)" },
    ],
  ];

  test.each(CASES)(
    "after %s, the writer repeats the earlier writes that SQLite has rolled back",
    (_n, schema, bad) => {
      const leader = leaderWith(schema);
      leader.commit();
      leader.run("CREATE TABLE neighbour (a)");
      leader.run("INSERT INTO neighbour VALUES (7)");
      const outcome = leader.batch([bad]);
      expect(outcome).toMatchObject({ kind: "broken", failure: { outcome: "not-applied" } });
      leader.run("INSERT INTO neighbour VALUES (8)");
      expect(leader.core.health.quarantined).toEqual([]);
      expect(leader.all("SELECT * FROM neighbour")).toStrictEqual([{ a: 7 }, { a: 8 }]);
      expectSameEverywhere(leader);
    },
  );

  test("a statement in a batch invalidates the writer if it ends the outer transaction", () => {
    const leader = leaderWith("CREATE TABLE t (a UNIQUE)");
    const outcome = leader.batch([
      { sql: "INSERT INTO t VALUES (1)" },
      { sql: "INSERT OR ROLLBACK INTO t VALUES (1)" },
    ]);
    expect(outcome).toMatchObject({ kind: "broken", failure: { statementIndex: 1 } });
  });

  test("OR ROLLBACK works if the statement does not fail", () => {
    const leader = leaderWith("CREATE TABLE t (a UNIQUE)");
    expect(leader.run("INSERT OR ROLLBACK INTO t VALUES (1)").changes).toBe(1);
    expectSameEverywhere(leader);
  });
});

describe("a statement that fails after its first rows", () => {
  test.each([
    ["OR FAIL", "CREATE TABLE t (a UNIQUE)", "INSERT OR FAIL INTO t VALUES (1), (2), (1)"],
    [
      "ON CONFLICT FAIL in the schema",
      "CREATE TABLE t (a UNIQUE ON CONFLICT FAIL)",
      "INSERT INTO t VALUES (1), (2), (1)",
    ],
    [
      "RAISE(FAIL)",
      `CREATE TABLE t (a);
       CREATE TRIGGER f BEFORE INSERT ON t WHEN new.a = 3 BEGIN SELECT RAISE(FAIL, 'three'); END`,
      "INSERT INTO t VALUES (1), (2), (3)",
    ],
    [
      "RAISE(FAIL) in a nested trigger",
      `CREATE TABLE t (a); CREATE TABLE first (a);
       CREATE TRIGGER e BEFORE INSERT ON first BEGIN INSERT INTO t VALUES (1); END;
       CREATE TRIGGER f AFTER INSERT ON t BEGIN SELECT RAISE(FAIL, 'late'); END`,
      "INSERT INTO first VALUES (1)",
    ],
  ])(
    "a statement that triggers %s is rejected, because SQLite would keep the earlier rows",
    (_name, schema, sql) => {
      const leader = leaderWith(schema);
      expect(leader.fail(sql)).toMatchObject({
        code: "REFUSED",
        message: expect.stringMatching(/^(UNIQUE|three|late).*use ABORT or IGNORE/),
      });
      expect(leader.all("SELECT * FROM t")).toStrictEqual([]);
      expectSameEverywhere(leader);
    },
  );

  test.each([
    ["INSERT INTO t VALUES (1), (2), (1)", "SQLITE_CONSTRAINT_UNIQUE"],
    ["INSERT OR FAIL INTO t VALUES (NULL), (1)", "SQLITE_CONSTRAINT_NOTNULL"],
    ["INSERT INTO t VALUES (3), (1)", "SQLITE_CONSTRAINT_TRIGGER"],
  ])(
    "%s fails with SQLite's own error, because SQLite would not keep any rows either",
    (sql, code) => {
      const leader = leaderWith(`
      CREATE TABLE t (a UNIQUE NOT NULL); CREATE TABLE log (a);
      CREATE TRIGGER f BEFORE INSERT ON t WHEN new.a = 3 BEGIN SELECT RAISE(FAIL, 'three'); END;
      CREATE TRIGGER l AFTER INSERT ON t BEGIN INSERT INTO log VALUES (new.a); END`);
      expect(leader.fail(sql).code).toBe(code);
      expect(leader.all("SELECT * FROM t")).toStrictEqual([]);
      expectSameEverywhere(leader);
    },
  );

  // Replacing the writer delays all writes by more than ten milliseconds, so a constraint error
  // must not trigger it.
  test.each([
    ["a rowid table", "CREATE TABLE t (a UNIQUE)", "INSERT INTO t VALUES (1)"],
    [
      "a WITHOUT ROWID table",
      "CREATE TABLE t (a PRIMARY KEY) WITHOUT ROWID",
      "INSERT INTO t VALUES (1)",
    ],
    [
      "an upsert",
      "CREATE TABLE t (a UNIQUE, b NOT NULL DEFAULT 1)",
      "INSERT INTO t (a) VALUES (1) ON CONFLICT (a) DO UPDATE SET b = NULL",
    ],
    ["a CTE", "CREATE TABLE t (a UNIQUE)", "WITH c(x) AS (SELECT 1) INSERT INTO t SELECT x FROM c"],
    ["REPLACE", "CREATE TABLE t (a PRIMARY KEY, b CHECK (b > 0))", "REPLACE INTO t VALUES (1, 0)"],
    ["an update", "CREATE TABLE t (a UNIQUE)", "UPDATE t SET a = 2 WHERE a = 1"],
  ])("a constraint error in %s does not invalidate the writer", (_name, schema, sql) => {
    const leader = leaderWith(schema);
    for (const a of [1, 2]) leader.run("INSERT INTO t (a) VALUES (?)", [a]);
    for (let attempt = 0; attempt < 3; attempt += 1) {
      const outcome = leader.batch([{ sql }]);
      expect(outcome).toMatchObject({ kind: "failure" });
      expect(outcome).toHaveProperty("failure.code", expect.stringMatching(/^SQLITE_CONSTRAINT/));
    }
    leader.run("INSERT INTO t (a) VALUES (3)");
    expectSameEverywhere(leader);
  });

  test("a batch is rolled back completely if a later statement fails", () => {
    const leader = leaderWith("CREATE TABLE t (a UNIQUE)");
    const outcome = leader.batch([
      { sql: "INSERT INTO t VALUES (1)" },
      { sql: "INSERT INTO t VALUES (2)" },
      { sql: "INSERT INTO t VALUES (1)" },
    ]);
    expect(outcome).toMatchObject({
      kind: "failure",
      failure: { code: "SQLITE_CONSTRAINT_UNIQUE", statementIndex: 2 },
    });
    expect(leader.all("SELECT * FROM t")).toStrictEqual([]);
    expect(leader.log).toHaveLength(1);
  });
});

describe("deferred foreign keys", () => {
  const SCHEMA = `
    CREATE TABLE p (id INTEGER PRIMARY KEY);
    CREATE TABLE c (p REFERENCES p(id) DEFERRABLE INITIALLY DEFERRED)`;

  test("a deferred foreign key violation is detected before the proposal, not at COMMIT", () => {
    const leader = leaderWith(SCHEMA);
    expect(leader.fail("INSERT INTO c VALUES (5)")).toMatchObject({
      code: "SQLITE_CONSTRAINT_FOREIGNKEY",
      message: "FOREIGN KEY constraint failed",
    });
    expect(leader.all("SELECT * FROM c")).toStrictEqual([]);
    // The failed request does not affect others.
    leader.run("INSERT INTO p VALUES (1)");
    leader.run("INSERT INTO c VALUES (1)");
    expect(leader.fail("DELETE FROM p").code).toBe("SQLITE_CONSTRAINT_FOREIGNKEY");
    expectSameEverywhere(leader);
  });

  test("a deferred foreign key violation is allowed if it is resolved by the end of the request", () => {
    const leader = leaderWith(SCHEMA);
    const outcome = leader.batch([
      { sql: "INSERT INTO c VALUES (5)" },
      { sql: "INSERT INTO p VALUES (5)" },
    ]);
    expect(outcome.kind).toBe("proposal");
    expectSameEverywhere(leader);
  });

  test("a deferred foreign key is checked in the request that creates it", () => {
    const leader = new TestLeader();
    const outcome = leader.script(`${SCHEMA}; INSERT INTO c VALUES (5)`);
    expect(outcome).toMatchObject({ failure: { code: "SQLITE_CONSTRAINT_FOREIGNKEY" } });
  });
});

describe("connection state", () => {
  test("last_insert_rowid() and changes() never come from an earlier request", () => {
    const leader = leaderWith("CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
    leader.run("INSERT INTO t VALUES (41, 'x'), (42, 'y')");
    const functions = "SELECT last_insert_rowid() AS id, changes() AS n";
    expect(leader.fail(functions).code).toBe("REFUSED");
    leader.connection = NEW_CONNECTION;
    expect(leader.all(functions)).toStrictEqual([{ id: 0, n: 0 }]);
    leader.run("INSERT INTO t(a) SELECT last_insert_rowid() || '/' || changes()");
    expect(leader.all("SELECT a FROM t WHERE id = 43")).toStrictEqual([{ a: "0/0" }]);
    const outcome = leader.batch([
      { sql: "INSERT INTO t VALUES (50, 'z')" },
      { sql: functions },
      { sql: "UPDATE t SET a = changes() || '/' || last_insert_rowid() WHERE id = 50" },
      { sql: "SELECT a FROM t WHERE id = 50" },
    ]);
    const results = resultsOf(outcome);
    expect(results[1]?.rows).toStrictEqual([{ id: 50, n: 1 }]);
    expect(results[3]?.rows).toStrictEqual([{ a: "1/50" }]);
    expectSameEverywhere(leader);
  });

  test("in triggers and defaults, last_insert_rowid() and changes() return the values of the client's connection", () => {
    const leader = leaderWith(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, seen DEFAULT (last_insert_rowid()));
      CREATE TABLE log (id, n);
      CREATE TRIGGER tr AFTER DELETE ON t BEGIN
        INSERT INTO log VALUES (last_insert_rowid(), changes());
      END`);
    expect(leader.fail("INSERT INTO t(id) VALUES (9)").code).toBe("REFUSED");
    leader.connection = NEW_CONNECTION;
    leader.run("INSERT INTO t(id) VALUES (9), (10)");
    leader.run("INSERT INTO t(id) VALUES (11)");
    leader.run("DELETE FROM t WHERE id = 9");
    expect(leader.all("SELECT seen FROM t WHERE id = 11")).toStrictEqual([{ seen: 0 }]);
    expectSameEverywhere(leader);
  });

  test("a result's lastInsertRowid never comes from an earlier request", () => {
    const leader = leaderWith(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, a UNIQUE);
      CREATE TABLE w (k PRIMARY KEY) WITHOUT ROWID;
      CREATE VIEW v AS SELECT * FROM t;
      CREATE TRIGGER iv INSTEAD OF INSERT ON v BEGIN INSERT INTO t(a) VALUES (new.a); END`);
    const rowid = (sql: string) => leader.run(sql).lastInsertRowid;
    expect(rowid("INSERT INTO t VALUES (7, 'a')")).toBe(7);
    expect(rowid("UPDATE t SET a = 'b'")).toBe(0);
    expect(rowid("INSERT OR IGNORE INTO t VALUES (7, 'c')")).toBe(0);
    expect(rowid("INSERT INTO w VALUES (1)")).toBe(0);
    expect(rowid("INSERT INTO t VALUES (7, 'd') ON CONFLICT(id) DO UPDATE SET a = 'e'")).toBe(0);
    expect(rowid("INSERT INTO t VALUES (8, 'd') ON CONFLICT(id) DO UPDATE SET a = 'e'")).toBe(8);
    expect(rowid("WITH x AS (SELECT 'f') INSERT INTO t(a) SELECT * FROM x")).toBe(9);
    expect(rowid("INSERT INTO v(a) VALUES ('g')")).toBe(0);
    expect(rowid("INSERT INTO t(a) VALUES ('h') RETURNING id")).toBe(11);
    expect(rowid("DELETE FROM t")).toBe(0);
    const outcome = leader.batch([
      { sql: "INSERT INTO t VALUES (20, 'x')" },
      { sql: "UPDATE t SET a = 'y'" },
      { sql: "INSERT INTO w VALUES (2)" },
      { sql: "INSERT INTO t VALUES (3, 'z')" },
    ]);
    expect(resultsOf(outcome).map((result) => result.lastInsertRowid)).toStrictEqual([
      20, 20, 20, 3,
    ]);
    expectSameEverywhere(leader);
  });

  test("a write that calls total_changes() is rejected however it is spelled, because the counter cannot be reset", () => {
    const leader = leaderWith("CREATE TABLE t (a, total_changes)");
    for (const call of ["total_changes()", '"Total_Changes" ()', "[total_changes]/**/()"]) {
      expect(leader.fail(`INSERT INTO t(a) VALUES (${call})`).code).toBe("REFUSED");
    }
    expect(leader.run("UPDATE t SET total_changes = 1").changes).toBe(0);
  });

  test("a rolled-back ANALYZE or schema change does not affect later requests", () => {
    for (const sql of [
      "ANALYZE",
      "CREATE TABLE u (a)",
      "ALTER TABLE t ADD COLUMN b",
      "DROP TABLE t",
    ]) {
      const leader = leaderWith("CREATE TABLE t (a UNIQUE); CREATE TABLE o (a UNIQUE NOT NULL)");
      const outcome = leader.batch([{ sql }, { sql: "INSERT INTO o VALUES (NULL)" }]);
      expect(outcome.kind, sql).toBe("failure");
      expect(leader.run("INSERT INTO t VALUES (1) RETURNING *").rows).toStrictEqual([{ a: 1 }]);
      expectSameEverywhere(leader);
    }
  });

  test("a schema change that fails to compile does not invalidate the writer", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    expect(leader.batch([{ sql: "CREATE TABLE t (a)" }]).kind).toBe("failure");
    expect(leader.batch([{ sql: "CREATE TABEL t (a)" }]).kind).toBe("failure");
    expect(leader.script("CREATE TABLE x (a); BEGIN").kind).toBe("failure");
  });

  test("a prepared statement returns the columns of the current schema", () => {
    const leader = leaderWith("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    expect(leader.all("SELECT * FROM t")).toStrictEqual([{ a: 1 }]);
    leader.run("ALTER TABLE t ADD COLUMN b");
    expect(leader.all("SELECT * FROM t")).toStrictEqual([{ a: 1, b: null }]);
    const outcome = leader.batch([
      { sql: "ALTER TABLE t RENAME COLUMN b TO c" },
      { sql: "SELECT * FROM t" },
    ]);
    expect(resultsOf(outcome)[1]?.rows).toStrictEqual([{ a: 1, c: null }]);
  });
});

describe("virtual tables that buffer changes until a savepoint", () => {
  test("FTS5 shadow tables are identical regardless of commit boundaries", () => {
    const leader = leaderWith(`
      CREATE TABLE d (id INTEGER PRIMARY KEY, text);
      CREATE VIRTUAL TABLE f USING fts5(text);
      CREATE TRIGGER df AFTER INSERT ON d BEGIN INSERT INTO f(rowid, text) VALUES (new.id, new.text); END;
      CREATE TRIGGER dd AFTER DELETE ON d BEGIN DELETE FROM f WHERE rowid = old.id; END`);
    for (let i = 1; i <= 60; i++) {
      leader.run("INSERT INTO d(text) VALUES (?)", [`word${i % 7} and other${i}`]);
      if (i % 5 === 0) leader.fail("INSERT INTO d(id, text) VALUES (100, 'x'), (1, 'twice')");
      if (i % 9 === 0) leader.run("DELETE FROM d WHERE id = ?", [i - 4]);
      if (i % 11 === 0) leader.commit();
      if (i % 13 === 0) leader.all("SELECT count(*) FROM f WHERE f MATCH 'word1'");
    }
    leader.commit();
    const shadows = (path: string) => {
      const database = new Database(path, { readonly: true });
      const rows = ["data", "idx", "docsize", "content", "config"].map((suffix) =>
        database.prepare(`SELECT * FROM f_${suffix}`).all(),
      );
      database.close();
      return rows;
    };
    const expected = shadows(leader.path);
    for (const size of [1, 4, 1000]) {
      expect(shadows(leader.follower(() => size))).toStrictEqual(expected);
    }
    expectSameEverywhere(leader);
  });

  test.each([
    ["a failed request", "contentless_delete", failWrite],
    ["a failed step", "contentless_delete", failStep],
    ["a restart", "contentless_delete", restart],
    ["a restart", "ContentL", restart],
  ])(
    "%s after rows without words does not change an FTS5 index with %s",
    (_, option, interrupt) => {
      const leader = leaderWith(
        `CREATE VIRTUAL TABLE f USING fts5(text, content = '', ${option} = 1)`,
      );
      leader.run("INSERT INTO f(rowid, text) VALUES (1, ''), (2, NULL)");
      interrupt(leader);
      leader.run("INSERT INTO f(rowid, text) VALUES (10, 'some words')");
      expectSameIndex(leader);
    },
  );

  test.each([false, true])(
    "a schema change in a script does not change a contentless_delete index (restart: %s)",
    (restarts) => {
      const leader = leaderWith(CONTENTLESS);
      leader.run("INSERT INTO f(rowid, text) VALUES (1, 'some words')");
      if (restarts) restart(leader);
      leader.exec(`
      CREATE TABLE z (a); INSERT INTO f(rowid, text) VALUES (5, ''); INSERT INTO f(rowid, text) VALUES (6, 'more words')`);
      expectSameIndex(leader);
    },
  );

  test("last_insert_rowid() is refused between a deletion with contentless_delete and the next insert", () => {
    const leader = leaderWith(`${CONTENTLESS}; CREATE TABLE t (a)`);
    leader.run("INSERT INTO f(rowid, text) VALUES (1, 'some'), (2, 'words')");
    const copy = "INSERT INTO t VALUES (last_insert_rowid())";
    leader.transact("begin");
    leader.step("DELETE FROM f WHERE rowid = 1");
    expect(leader.step(copy)).toMatchObject({ failure: { code: "REFUSED" } });
    // A deletion from an ordinary table does not change the rowid.
    leader.step("INSERT INTO t VALUES (0)");
    leader.step("DELETE FROM t");
    expect(leader.step(copy)).not.toHaveProperty("failure");
    leader.transact("commit");
    expectSameEverywhere(leader);
  });

  const CONTENTLESS =
    "CREATE VIRTUAL TABLE f USING fts5(text, content = '', contentless_delete = 1)";

  function indexOf(path: string): unknown[] {
    const database = new Database(path, { readonly: true });
    const blocks = database.prepare("SELECT id, hex(block) FROM f_data").all();
    database.close();
    return blocks;
  }

  function expectSameIndex(leader: TestLeader): void {
    leader.commit();
    for (const size of [1, 1000])
      expect(indexOf(leader.follower(() => size))).toStrictEqual(indexOf(leader.path));
  }

  function failWrite(leader: TestLeader): void {
    leader.fail("INSERT INTO f(rowid, text) VALUES (3, 'x'), (4, json('{'))");
  }

  function failStep(leader: TestLeader): void {
    leader.transact("begin");
    leader.step("INSERT INTO f(rowid, text) VALUES (3, '')");
    leader.step("SELECT missing");
    leader.transact("commit");
  }

  function restart(leader: TestLeader): void {
    leader.commit();
    leader.reopen();
  }

  test.each(["detail=none", "D = 'N'"])(
    "secure-delete is refused for an FTS5 table with %s",
    (option) => {
      const leader = leaderWith(`
      CREATE VIRTUAL TABLE f USING fts5(x, ${option}); CREATE VIRTUAL TABLE g USING fts5(x, detail=column);
      CREATE TABLE t (command); CREATE TRIGGER send AFTER INSERT ON t BEGIN INSERT INTO f(f, rank) VALUES (new.command, 1); END`);
      for (const sql of [
        "INSERT INTO f(f, rank) VALUES ('secure-delete', 1)",
        "INSERT INTO t VALUES ('Secure-Delete')",
      ]) {
        expect(leader.fail(sql)).toMatchObject({
          code: "REFUSED",
          message: expect.stringContaining("detail=column"),
        });
      }
      leader.run("INSERT INTO f(f, rank) VALUES ('secure-delete', 0)");
      leader.run("INSERT INTO g(g, rank) VALUES ('secure-delete', 1)");
      expectSameEverywhere(leader);
    },
  );

  test.each([
    "VALUES ('delete', 6, 'd', 'd', NULL), ('rank', NULL, NULL, NULL, 'bm25(0.0, 100.0)')",
    "SELECT 'delete', 6, 'd', 'd', NULL UNION ALL SELECT 'rank', NULL, NULL, NULL, 'bm25(0.0, 100.0)'",
    "SELECT 'rank' 'delete', NULL, NULL, NULL, 'bm25(0.0, 100.0)'",
    "VALUES ('delete' IS NULL AND 1 OR NULL, 9, 'c', 'c', NULL), ('rank', NULL, NULL, NULL, 'bm25(0.0, 100.0)')",
    `SELECT "delete", NULL, NULL, NULL, 'bm25(0.0, 100.0)' FROM (SELECT 'rank' AS "delete")`,
  ])("a rollback undoes an FTS5 option that was set by %s", (rows) => {
    const leader = leaderWith(`
      CREATE TABLE best (a); CREATE VIRTUAL TABLE f USING fts5(x, y, content='');
      INSERT INTO f VALUES ('a a a', 'b'), ('b', 'a'), ('c', 'c'), ('c', 'c'), ('c', 'c'), ('d', 'd')`);
    leader.commit();
    leader.transact("begin");
    expect(leader.step(`INSERT INTO f(f, rowid, x, y, rank) ${rows}`).kind).toBe("answer");
    leader.transact("rollback");
    const best = leader.all(
      "INSERT INTO best SELECT rowid FROM f('a') ORDER BY rank LIMIT 1 RETURNING a",
    );
    expect(best).toStrictEqual([{ a: 1 }]);
  });

  test("an FTS5 index that does not match its table is an SQL error, not a fault", () => {
    const leader = leaderWith(`
      CREATE TABLE c (id INTEGER PRIMARY KEY, text);
      CREATE VIRTUAL TABLE f USING fts5(text, content = 'c', content_rowid = 'id')`);
    const removal = "INSERT INTO f(f, rowid, text) VALUES ('delete', 1, 'never there')";
    expect(leader.fail(removal).code).toBe("SQLITE_CORRUPT_VTAB");
    leader.run("INSERT INTO c VALUES (1, 'still here')");
    expectSameEverywhere(leader);
  });

  test("R*Tree shadow tables are identical regardless of commit boundaries", () => {
    const leader = leaderWith("CREATE VIRTUAL TABLE r USING rtree(id, x0, x1, y0, y1)");
    for (let i = 1; i <= 200; i++) {
      const x = (i * 37) % 100;
      leader.run("INSERT INTO r VALUES (?, ?, ?, ?, ?)", [i, x, x + 1, i, i + 1]);
      if (i % 3 === 0) leader.run("DELETE FROM r WHERE id = ?", [i - 2]);
      if (i % 50 === 0) leader.commit();
    }
    expectSameEverywhere(leader);
  });
});

describe("SQL that could differ between nodes", () => {
  test.each([
    "INSERT INTO t SELECT file FROM pragma_database_list",
    'INSERT INTO t SELECT * FROM "PRAGMA_database_list"',
    "CREATE VIEW v AS SELECT * FROM [pragma_page_count]",
    "INSERT INTO t SELECT pageno FROM dbstat",
    "INSERT INTO t VALUES (sqlite_version())",
    "INSERT INTO t VALUES (sqlite_source_id())",
    "INSERT INTO t SELECT sqlite_compileoption_get(1)",
    "UPDATE sqlite_stat1 SET stat = '1 1'",
    "INSERT INTO t SELECT load_extension('x')",
    "SELECT load_extension('x')",
    "SELECT fts3_tokenizer('x')",
    "CREATE TEMP TABLE x (a)",
    "CREATE TEMPORARY TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
    "CREATE TABLE temp.x (a)",
    "INSERT INTO 'temp' . x VALUES (1)",
    "DROP TABLE balsa_meta",
    'UPDATE "Balsa_Meta" SET applied_index = 9',
    "DELETE FROM 'balsa_session'",
    "DELETE FROM [balsa_session]",
    "INSERT INTO main.`balsa_session` VALUES (1, 2, 3, 4)",
    "CREATE TABLE balsa_mine (a)",
  ])("%s is rejected", (sql) => {
    const leader = leaderWith("CREATE TABLE t (a); ANALYZE");
    expect(leader.fail(sql)).toMatchObject({ code: "REFUSED", outcome: "not-applied" });
  });

  test("node-specific PRAGMAs and EXPLAIN are rejected in a request that writes", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    for (const sql of ["EXPLAIN SELECT 1", "PRAGMA page_count", "PRAGMA integrity_check"]) {
      expect(leader.batch([{ sql }]).kind, sql).toBe("answer");
      const outcome = leader.batch([{ sql }, { sql: "INSERT INTO t VALUES (1)" }]);
      expect(outcome, sql).toMatchObject({ kind: "failure", failure: { code: "REFUSED" } });
    }
    expect(leader.all("SELECT * FROM t")).toStrictEqual([]);
    const shared = leader.batch([
      { sql: "PRAGMA table_info(t)" },
      { sql: "INSERT INTO t VALUES (1)" },
    ]);
    expect(shared.kind).toBe("proposal");
    expectSameEverywhere(leader);
  });

  const SIX = "SELECT 1 a, 1 a, 1 a, 1 a, 1 a, 1 a";
  test.each([
    `CREATE TABLE x AS ${SIX}`,
    `INSERT INTO t VALUES (1); SELECT * FROM (${SIX})`,
    "INSERT INTO t VALUES (1); SELECT f.* FROM t z JOIN (t a, t b, t c, t d, t e, t f)",
    "CREATE TABLE x AS SELECT f.* FROM t z JOIN (t a, t b, t c, t d, t e, t f)",
    "INSERT INTO t VALUES (1); PRAGMA table_xinfo(v)",
    "INSERT INTO t SELECT name FROM pragma_table_info('v')",
    "CREATE VIEW w AS SELECT name FROM pragma_table_info('v'); INSERT INTO t SELECT * FROM w",
  ])("a write cannot depend on the random name of a duplicate column: %s", (script) => {
    const leader = leaderWith(`CREATE TABLE t (a); CREATE VIEW v AS ${SIX}`);
    expect(leader.script(script)).toMatchObject({ failure: { code: "REFUSED" } });
    leader.exec("INSERT INTO t SELECT a FROM v; CREATE TABLE x AS SELECT 1 a, 1 a, 1 a, 1 a, 1 a");
    expectSameEverywhere(leader);
  });

  test("the refusal of rows that differ between nodes names only its own cause", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    const refusalOf = (read: string) =>
      failureOf(leader.script(`INSERT INTO t VALUES (1); ${read}`)).message;
    expect(refusalOf(`SELECT * FROM (${SIX})`)).toMatch(/^(?!.*EXPLAIN).*random names/);
    expect(refusalOf("EXPLAIN SELECT 1")).toMatch(/^(?!.*random).*EXPLAIN/);
  });

  test("a write cannot use a random name that the client has learned, but can use a similar real one", () => {
    const leader = leaderWith(`CREATE TABLE t ("port:8080"); CREATE VIEW v AS ${SIX}`);
    const learned = Object.keys(leader.all("SELECT * FROM v")[0] ?? {}).at(-1);
    expect(leader.fail(`INSERT INTO t SELECT "${learned}" FROM v`).code).toBe("REFUSED");
    leader.exec(
      `CREATE TABLE x AS SELECT *, 1 AS "b:1000" FROM t; SELECT * FROM x; PRAGMA table_info(t)`,
    );
    expectSameEverywhere(leader);
  });

  test.each([
    ["g AS (a + true) UNIQUE", 'ADD "true" DEFAULT 50', "REFUSED"],
    ["g AS (true)", 'RENAME g TO "true"', "SQLITE_ERROR"],
  ])("a table with the column %s cannot %s", (column, change, code) => {
    const leader = leaderWith(`CREATE TABLE t (a, ${column})`);
    expect(leader.fail(`ALTER TABLE t ${change}`)).toMatchObject({ code });
  });

  // Since version 3.54, SQLite itself rejects any new column name that is an alias of the rowid.
  const sqliteVersion = new Database(":memory:").prepare("SELECT sqlite_version()").pluck().get();
  const allowsAliases = Number(`${sqliteVersion}`.split(".")[1]) < 54;

  test.each([
    ["ADD rowid DEFAULT -1", allowsAliases ? "REFUSED" : "SQLITE_ERROR"],
    ["RENAME COLUMN b TO 'ROWID'", allowsAliases ? "REFUSED" : "SQLITE_ERROR"],
    ['ADD COLUMN "true" DEFAULT 0', "REFUSED"],
    ["ADD g AS (g)", "SQLITE_ERROR"],
    ["ADD g AS (a IN ((1, 2)))", "SQLITE_ERROR"],
  ])(
    "ALTER TABLE t %s fails, because it would leave a file that fails its checks",
    (change, code) => {
      const leader = leaderWith(
        "CREATE TABLE t (a, b); CREATE INDEX i ON t (a) WHERE rowid < 0 AND true",
      );
      expect(leader.fail(`ALTER TABLE t ${change}`)).toMatchObject({ code });
      if (allowsAliases) leader.exec("ALTER TABLE t ADD oid");
      leader.exec("ALTER TABLE t ADD g AS (a); ALTER TABLE t RENAME TO rowid");
      expectSameEverywhere(leader);
    },
  );

  test.each([
    "CREATE INDEX i ON t (json_quote(a))",
    "CREATE INDEX i ON 'T' (a) WHERE SUBTYPE(a) = 0",
    "CREATE INDEX i ON t (indirect)",
    "CREATE INDEX i ON t ('kept')",
    "CREATE INDEX i ON t (lower(kept))",
    "CREATE TABLE u (a, b CHECK (NOT (0 AND (WITH c AS (SELECT 1) SELECT 1))) AS (json_quote(a)) UNIQUE)",
    "CREATE INDEX i ON t (a) WHERE t.'kept' > 0",
    "CREATE TABLE u (a, 'c' AS (b) STORED UNIQUE, b DECIMAL(1, 2) AS ([JSON_quote](a)) STORED)",
    "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT, a, b AS (jsonb_array(a)) UNIQUE)",
  ])("an index cannot depend on the subtype of a value: %s", (sql) => {
    const leader = leaderWith(
      "CREATE TABLE t (a, list AS (json_array(a)), indirect AS (list), kept AS (list) STORED)",
    );
    expect(leader.fail(sql)).toMatchObject({ code: "REFUSED" });
    leader.exec("CREATE INDEX i ON t (json_extract(a, '$[0]'), a ->> 'list')");
    leader.exec("INSERT INTO t VALUES (json('[1]')); DELETE FROM t WHERE rowid = 1");
    expectSameEverywhere(leader);
  });

  test("an index on strftime with a format that is not UTF-8 is the same on all nodes", () => {
    const leader = leaderWith(
      "CREATE TABLE t (a); CREATE INDEX i ON t (strftime(a, '2020-01-01'))",
    );
    leader.transact("begin");
    for (const value of ["x'ff'", "'%Y'"]) leader.step(`INSERT INTO t VALUES (${value})`);
    expect(leader.transact("commit").kind).toBe("proposal");
    expectSameEverywhere(leader);
  });

  test("the content digest does not mistake a generated column for the rowid", () => {
    const path = freshPath();
    // This is what `ALTER TABLE t ADD rowid AS (json(a))` did before SQLite 3.54. Reading the
    // column fails.
    const file = new Database(path).unsafeMode(true);
    file.exec(`CREATE TABLE t (a); INSERT INTO t VALUES ('x'); PRAGMA writable_schema = ON;
      UPDATE sqlite_schema SET sql = 'CREATE TABLE t (a, rowid AS (json(a)))'`);
    file.close();
    expect(readFileContent(path).tables).toMatchObject([{ name: "t", rows: 1 }]);
  });

  test("the content of a table with a very wide key can be read", () => {
    const columns = Array.from({ length: 1_100 }, (_, at) => `c${at}`);
    const leader = leaderWith(
      `CREATE TABLE t (${columns.map((name) => `${name} DEFAULT 0`)}, PRIMARY KEY (${columns} DESC)) WITHOUT ROWID`,
    );
    leader.exec("INSERT INTO t (c0) VALUES ('a'), (CAST(x'ff' AS TEXT))");
    leader.commit();
    expect(readFileContent(leader.path).tables).toContainEqual(
      expect.objectContaining({ name: "t", rows: 2 }),
    );
  });

  test("PRAGMA user_version and application_id are ordinary writes", () => {
    const leader = leaderWith("CREATE TABLE t (a UNIQUE)");
    leader.run("PRAGMA user_version = 7");
    leader.run("PRAGMA main.application_id(99)");
    leader.batch([{ sql: "PRAGMA user_version = 8" }, { sql: "INSERT INTO t VALUES (1), (1)" }]);
    expect(leader.all("PRAGMA user_version")).toStrictEqual([{ user_version: 7 }]);
    expectSameEverywhere(leader);
  });

  test("random() and CURRENT_TIMESTAMP are derived from the log entry in statements, defaults and triggers", () => {
    const leader = leaderWith(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, r DEFAULT (random()), at DEFAULT CURRENT_TIMESTAMP);
      CREATE TABLE l (r, at);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO l VALUES (hex(randomblob(8)), strftime('%f', 'now'));
      END`);
    leader.run("INSERT INTO t DEFAULT VALUES");
    leader.run("INSERT INTO t(r) VALUES (random()), (random()), (?)", ["now"]);
    leader.run("INSERT INTO t(r, at) SELECT r, date(?) FROM t ORDER BY random() LIMIT 2", ["now"]);
    expect(leader.all("SELECT DISTINCT at FROM t ORDER BY 1")).toStrictEqual([
      { at: "2024-02-29" },
      { at: "2024-02-29 12:34:56" },
    ]);
    expectSameEverywhere(leader);
  });

  test("a statement's random numbers do not depend on the preceding statement", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    const roll = (before: string) => {
      const statements = [
        { sql: before },
        { sql: "INSERT INTO t VALUES (1) RETURNING random() AS r" },
      ];
      return resultsOf(leader.batch(statements, { seed: 5 }))[1]?.rows[0]?.["r"];
    };
    expect(roll("SELECT random()")).toBe(roll("SELECT random(), random()"));
    const both = leader.batch([{ sql: "SELECT random() AS r" }, { sql: "SELECT random() AS r" }]);
    const [first, second] = resultsOf(both).map((result) => result.rows[0]?.["r"]);
    expect(first).not.toBe(second);
  });
});

describe("files and processes", () => {
  test("a writer cannot commit after another writer has taken over the files", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    leader.commit();
    const next = openCore({ path: leader.path });
    expect(next.state.appliedIndex).toBe(1);
    leader.run("INSERT INTO t VALUES (1)");
    expect(() => leader.commit()).toThrow(/another writer/);
    expect(readAll(openReader(leader.path), "SELECT * FROM t")).toEqual([]);
    expect(next.apply([]).last).toStrictEqual({ index: 1, term: 1 });
  });

  test("applying an entry twice or skipping an entry throws", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    leader.run("INSERT INTO t VALUES (1)");
    const follower = openCore({ path: freshPath() });
    follower.apply(leader.log);
    expect(() => follower.apply(leader.log)).toThrow(/entry 1 does not follow 2/);
    const gap = openCore({ path: freshPath() });
    expect(() => gap.apply(leader.log.slice(1))).toThrow(/entry 2 does not follow 0/);
  });

  test("checkpoints never run automatically, and complete only if no reader blocks them", () => {
    const leader = leaderWith("CREATE TABLE t (a)");
    expect([leader.core.walSize().uncopied, leader.core.checkpoint()]).toStrictEqual([0, null]);
    for (let i = 0; i < 300; i++) {
      leader.run("INSERT INTO t VALUES (zeroblob(8000))");
      leader.commit();
    }
    expect(leader.core.walSize().uncopied).toBeGreaterThan(4_000_000);
    const reader = new Database(leader.path, { readonly: true });
    reader.exec("BEGIN");
    reader.prepare("SELECT count(*) FROM t").get();
    leader.run("INSERT INTO t VALUES (1)");
    leader.commit();
    expect(leader.core.checkpoint()).toMatchObject({ complete: false });
    expect(leader.core.walSize().uncopied).toBeGreaterThan(0);
    reader.close();
    expect(leader.core.checkpoint()).toMatchObject({ complete: true });
    expect(leader.core.walSize().uncopied).toBe(0);
  });

  test.each([8, 11])(
    "a catalog with format version %i is rejected and left unchanged",
    (format) => {
      const path = freshPath();
      openCore({ path }).close();
      const database = new Database(catalogPath(path));
      database.exec(`DROP TABLE balsa_session; UPDATE balsa_meta SET format_version = ${format}`);
      expect(() => openCore({ path })).toThrow(`format version ${format}`);
      expect(
        database.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'balsa_session'").all(),
      ).toEqual([]);
      database.close();
    },
  );

  test("a database that Balsa did not create is rejected", () => {
    const path = freshPath();
    mkdirSync(databasesDirectory(path));
    const other = new Database(databasePath(path, 1));
    other.exec("CREATE TABLE theirs (a)");
    expect(() => openCore({ path })).toThrow(/not created by Balsa/);
    expect(other.prepare("SELECT name FROM sqlite_schema").pluck().all()).toStrictEqual(["theirs"]);
    other.close();
  });

  test("opening a database at an invalid path fails with SQLITE_CANTOPEN", () => {
    expect(() => openCore({ path: "/dev/null/main.db" })).toThrow(/cannot open.*SQLITE_CANTOPEN/);
  });
});
