/**
 * Tests uses of virtual tables that SQLite accepts, but that would make nodes diverge or fail at
 * COMMIT.
 */

import { expect, test } from "vitest";
import {
  expectSameOnFollowers,
  failureOf,
  freshPath,
  leaderWithSchema,
} from "../../support/engine-harness.ts";
import { compactDatabase, inspectDatabase } from "../../support/inline-worker.ts";

test.each(["CREATE VIRTUAL TABLE f USING fts4(x)", `CREATE VIRTUAL TABLE f USING "FTS3"(x)`])(
  "%s is rejected because FTS3 and FTS4 tables write during COMMIT",
  (sql) => {
    expect(leaderWithSchema("CREATE TABLE t (a)").fail(sql)).toMatchObject({
      code: "REFUSED",
      message: expect.stringContaining("use FTS5"),
    });
  },
);

test.each([
  "CREATE INDEX bad ON f_docsize(json(sz || '{'))",
  "CREATE TABLE bad (a REFERENCES f_docsize)",
  "CREATE TABLE bad (a, FOREIGN KEY (a) REFERENCES 'F_Docsize' (id))",
  "CREATE TRIGGER bad AFTER INSERT ON t BEGIN UPDATE OR IGNORE f_config SET v = 1; END",
  "CREATE TRIGGER bad AFTER INSERT ON t BEGIN DELETE FROM f_data; END",
  `CREATE TRIGGER bad AFTER INSERT ON t BEGIN INSERT OR REPLACE INTO g_config VALUES ('pgsz', 64); END;
   CREATE VIRTUAL TABLE g USING fts5(x)`,
])("a schema object that refers to a shadow table is rejected (%s)", (sql) => {
  const leader = leaderWithSchema("CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts5(x)");
  expect(failureOf(leader.script(sql)).code).toMatch(/REFUSED|SQLITE_ERROR/);
  leader.run("INSERT INTO f VALUES ('a')");
  expectSameOnFollowers(leader);
});

test("names that merely resemble shadow table names can be used", () => {
  // FTS5 writes to person_data at each savepoint. A trigger on that table would open another
  // savepoint and recurse forever.
  const leader = leaderWithSchema(`CREATE VIRTUAL TABLE person USING fts5(name);
    CREATE TABLE log (person_data); CREATE TABLE u (person_data); CREATE TABLE person_note (a);
    CREATE INDEX notes ON person_note(a); CREATE TABLE child (a REFERENCES person_note);
    CREATE TRIGGER tr AFTER INSERT ON u BEGIN INSERT INTO log VALUES (new.person_data); END`);
  leader.run("INSERT INTO person VALUES ('Ann')");
  leader.run("INSERT INTO u VALUES (1)");
  expect(leader.all("SELECT * FROM log")).toEqual([{ person_data: 1 }]);
  expectSameOnFollowers(leader);
});

const MODULES = [
  "rtree (id, low, high)",
  "fts5 (x)",
  "fts5 (x, columnsize=0)",
  "fts5 (x, content='')",
  "fts5vocab (missing, row)",
];
/** Ways in which a schema can use the table `$`. */
const USES = [
  "CREATE TRIGGER a AFTER INSERT ON s BEGIN INSERT INTO $ (x) SELECT last_insert_rowid() FROM s; END",
  "CREATE TRIGGER b AFTER DELETE ON s BEGIN UPDATE $ SET x = 1; END",
  "CREATE TRIGGER c AFTER INSERT ON $ BEGIN SELECT 1; END",
  "CREATE INDEX d ON $ (date(x))",
];

test.each(MODULES)("every schema that is accepted next to %s opens again", (module) => {
  for (const table of ["v_content", "V_DocSize", "v_rowid", "v_other"]) {
    for (const uses of [USES, USES.toReversed()]) {
      const leader = leaderWithSchema(`CREATE TABLE s (x); CREATE VIRTUAL TABLE v USING ${module}`);
      for (const sql of ["CREATE TABLE $ (x)", ...uses, "INSERT INTO s VALUES (1)"]) {
        leader.script(sql.replace("$", table));
        leader.commit();
        leader.reopen();
      }
      expectSameOnFollowers(leader);
    }
  }
});

test("a trigger can write to sqlite_sequence", () => {
  const leader = leaderWithSchema(`CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a);
    INSERT INTO t(a) VALUES (1); CREATE TABLE u (a);
    CREATE TRIGGER tr AFTER INSERT ON u BEGIN UPDATE sqlite_sequence SET seq = 100 WHERE name = 't'; END`);
  leader.run("INSERT INTO u VALUES (1)");
  expect(leader.run("INSERT INTO t(a) VALUES (2)").lastInsertRowid).toBe(101);
  expectSameOnFollowers(leader);
});

test("an external content table cannot have the name of the FTS5 table's own content table", () => {
  const leader = leaderWithSchema("CREATE TABLE post_content (title)");
  const sql = "CREATE VIRTUAL TABLE post USING fts5(title, content='post_content')";
  expect(leader.fail(sql).message).toMatch(/choose another name/);
  leader.run(sql.replace("TABLE post", "TABLE search"));
  leader.run("INSERT INTO post_content VALUES (1)");
  expectSameOnFollowers(leader);
});

test.each(["contentless_unindexed=1", "contentless_delete=1, Contentless_U='1'"])(
  "a contentless table with %s stores its unindexed columns",
  (options) => {
    const leader = leaderWithSchema(
      `CREATE VIRTUAL TABLE f USING fts5(body, url UNINDEXED, content='', ${options})`,
    );
    leader.run("INSERT INTO f (rowid, body, url) VALUES (1, 'green tea', '/tea')");
    leader.run("UPDATE f SET url = '/green' WHERE rowid = 1");
    expect(leader.all("SELECT body, url FROM f('tea')")).toEqual([{ body: null, url: "/green" }]);
    expectSameOnFollowers(leader);
  },
);

test("a write fails by itself if its full-text index has no segment left, and the others commit", () => {
  const leader = leaderWithSchema(`CREATE VIRTUAL TABLE f USING fts5(x);
    INSERT INTO f (f, rank) VALUES ('automerge', 0), ('crisismerge', 2000)`);
  // Descending rowids give each row its own segment. The first 1,999 are merged into one.
  leader.exec(`WITH RECURSIVE n(i) AS (VALUES (3996) UNION ALL SELECT i - 1 FROM n WHERE i > 1)
    INSERT INTO f (rowid, x) SELECT i, 'a' FROM n`);
  leader.commit();
  const outcomes = [1, 2, 3].map(() => leader.script("INSERT INTO f VALUES ('a')"));
  expect(outcomes).toMatchObject([
    { kind: "proposal" },
    { kind: "broken", scope: "database", failure: { code: "SQLITE_FULL" } },
    { kind: "broken", scope: "database", failure: { code: "SQLITE_FULL" } },
  ]);
  leader.commit();
  leader.exec(`INSERT INTO f (f, rank) VALUES ('automerge', 4), ('crisismerge', 16);
    INSERT INTO f (f) VALUES ('rebuild'); INSERT INTO f VALUES ('a')`);
  expect(leader.all("SELECT count(*) AS n FROM f('a')")).toEqual([{ n: 3_998 }]);
});

test("a request with many rows adds one segment to a full-text index", () => {
  const leader = leaderWithSchema("CREATE VIRTUAL TABLE f USING fts5(x)");
  leader.batch(["a", "b", "c"].map((word) => ({ sql: "INSERT INTO f VALUES (?)", args: [word] })));
  expect(leader.all("SELECT count(DISTINCT segid) AS n FROM f_idx")).toEqual([{ n: 1 }]);
});

test("a database can be checked and copied even if an FTS5 table's external content table is missing", () => {
  const leader =
    leaderWithSchema(`CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts5(a, content='t');
    CREATE VIRTUAL TABLE v USING fts5vocab(f, row)`);
  leader.exec("INSERT INTO f(rowid, a) VALUES (1, 'x'); DROP TABLE t");
  leader.commit();
  expect(() => inspectDatabase(leader.path)).not.toThrow();
  expect(() => compactDatabase(leader.path, freshPath())).not.toThrow();
});

test("a rebuild that cannot read its content fails with SQLite's error instead of crashing the writer", () => {
  const leader = leaderWithSchema("CREATE TABLE t (a)");
  const script =
    "CREATE VIRTUAL TABLE f USING fts5(a, content = missing); INSERT INTO f (f) VALUES ('rebuild')";
  expect(failureOf(leader.script(script)).message).toBe("no such table: main.missing");
});

test.each(["INSERT INTO f (rowid, a) VALUES (7, 'ghost')", "INSERT INTO f (f) VALUES ('rebuild')"])(
  "a migration that recreates a full-text table and then fails leaves the old index intact after %s",
  (fill) => {
    const create = "CREATE VIRTUAL TABLE f USING fts5(a, content = t)";
    const leader = leaderWithSchema(
      `CREATE TABLE t (a); INSERT INTO t VALUES ('tea'); ${create}; INSERT INTO f (f) VALUES ('rebuild')`,
    );
    expect(
      failureOf(leader.script(`DROP TABLE f; ${create}; ${fill}; DROP TABLE typo`)).message,
    ).toBe("no such table: typo");
    leader.run("CREATE TABLE next (a)");
    expect(leader.all("SELECT rowid FROM f('tea OR ghost')")).toEqual([{ rowid: 1 }]);
    expectSameOnFollowers(leader);
  },
);

test.each([
  [
    "an R*Tree's statistics",
    `CREATE VIRTUAL TABLE r USING rtree(id, low, high); CREATE VIEW v AS SELECT * FROM r;
     CREATE TABLE t (a INTEGER, b); CREATE INDEX by_a ON t (a);
     WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 2000) INSERT INTO t SELECT 2001 - i, i FROM n;
     INSERT INTO r SELECT a, a, a + 1 FROM t WHERE a <= 50 ORDER BY a`,
    "ANALYZE; INSERT INTO copy SELECT b FROM r JOIN t ON a = id",
  ],
  [
    "a view's columns",
    "CREATE VIEW v AS SELECT * FROM json_each",
    "CREATE TABLE json_each (a); INSERT INTO copy SELECT name FROM pragma_table_info('v')",
  ],
  [
    "the columns of a view of a dropped table",
    "CREATE TABLE virtual (a); CREATE VIEW v AS SELECT * FROM virtual",
    "DROP TABLE virtual; CREATE TABLE virtual (b); INSERT INTO copy SELECT name FROM pragma_table_info('v')",
  ],
])(
  "the leader's checks do not make it keep %s after they have changed",
  (_what, schema, script) => {
    const leader = leaderWithSchema(`CREATE TABLE copy (a); ${schema}`);
    // For a pragma, the leader compiles all views.
    leader.exec(`PRAGMA user_version = 2; ${script}`);
    expectSameOnFollowers(leader);
  },
);
