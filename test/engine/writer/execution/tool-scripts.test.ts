/** Tests the SQL found in dumps, migration files and application startup code. */

import { expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import {
  onlyResult,
  openReader,
  readAll,
  resultsOf,
  TestLeader,
} from "../../support/engine-harness.ts";

test("a script may be wrapped in BEGIN and COMMIT, and takes effect atomically", () => {
  const leader = new TestLeader();
  leader.exec("BEGIN TRANSACTION; CREATE TABLE t (a); INSERT INTO t VALUES (1); COMMIT;");
  leader.exec("begin /* now */ immediate; INSERT INTO t VALUES (2); END; INSERT INTO t VALUES (3)");
  const failed = leader.script(
    "BEGIN; INSERT INTO t VALUES (4); COMMIT; INSERT INTO nowhere VALUES (1)",
  );
  expect(failed).toMatchObject({ kind: "failure", failure: { statementIndex: 3 } });
  expect(leader.all("SELECT a FROM t")).toEqual([{ a: 1 }, { a: 2 }, { a: 3 }]);
});

test.each([
  ["BEGIN; INSERT INTO t VALUES (1)", /^COMMIT is missing/],
  ["INSERT INTO t VALUES (1); COMMIT", /COMMIT is not allowed/],
  ["BEGIN; BEGIN; COMMIT", /BEGIN is not allowed/],
  ["BEGIN; INSERT INTO t VALUES (1); ROLLBACK", /not allowed/],
])("the script %s is rejected as a whole", (script, message) => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a)");
  expect(leader.script(script)).toMatchObject({
    failure: { message: expect.stringMatching(message) },
  });
  expect(leader.all("SELECT * FROM t")).toEqual([]);
});

test.each(["", "  \n", "-- nothing to do for SQLite", "/* a */ ; ; -- b"])(
  "the script %j, which contains no statements, does nothing",
  (script) => expect(new TestLeader().script(script)).toMatchObject({ kind: "answer" }),
);

const AT_START = [
  ...["journal_mode = WAL", "busy_timeout = 5000", "synchronous = NORMAL", "cache_size = -20000"],
  ...["temp_store = MEMORY", "mmap_size(30000000000)", "wal_autocheckpoint = 1000", "optimize"],
  ...["locking_mode = normal", "encoding = 'UTF-8'", "query_only = OFF"],
  ...["case_sensitive_like = OFF", "shrink_memory"],
];

test("the pragmas that applications typically set at startup are accepted, even in a script that writes", () => {
  const leader = new TestLeader();
  leader.exec(`${AT_START.map((pragma) => `PRAGMA ${pragma};`).join("\n")} CREATE TABLE t (a)`);
  for (const pragma of AT_START) {
    expect(leader.batch([{ sql: `PRAGMA ${pragma}` }])).toMatchObject({ kind: "answer" });
  }
  leader.commit();
  const reader = openReader(leader.path);
  for (const pragma of AT_START)
    expect(() => readAll(reader, `PRAGMA ${pragma}`), pragma).not.toThrow();
  expect(readAll(reader, "PRAGMA query_only")).toEqual([{ query_only: 0 }]);
  expect(readAll(reader, "PRAGMA journal_mode = WAL")).toEqual([{ journal_mode: "wal" }]);
  expect(readAll(reader, "PRAGMA busy_timeout = 5000")).toHaveLength(1);
});

test("PRAGMA optimize is accepted as a read, which is how clients of 0.3.0 send it", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); CREATE INDEX i ON t (a); INSERT INTO t VALUES (1)");
  leader.commit();
  const reader = openReader(leader.path);
  for (const pragma of ["optimize", "optimize(0xfffe)", "main.optimize"]) {
    expect(readAll(reader, `PRAGMA ${pragma}`)).toEqual([]);
  }
});

test.each(["secure_delete = ON", "locking_mode = EXCLUSIVE", "query_only = ON"])(
  "PRAGMA %s is rejected because Balsa cannot honor it",
  (pragma) => {
    const outcome = new TestLeader().batch([{ sql: `PRAGMA ${pragma}` }]);
    expect(outcome).toMatchObject({ kind: "failure", failure: { code: "REFUSED" } });
  },
);

test("a migration may leave its tool's transaction by starting with COMMIT and ending with BEGIN", () => {
  const leader = new TestLeader();
  leader.exec(`
    CREATE TABLE a (id INTEGER PRIMARY KEY); CREATE TABLE b (a REFERENCES a(id) ON DELETE CASCADE);
    INSERT INTO a VALUES (1); INSERT INTO b VALUES (1);`);
  leader.exec(`
    COMMIT TRANSACTION; PRAGMA foreign_keys = OFF; BEGIN TRANSACTION;
    CREATE TABLE c (id INTEGER PRIMARY KEY, d); INSERT INTO c (id) SELECT id FROM a;
    DROP TABLE a; ALTER TABLE c RENAME TO a;
    COMMIT TRANSACTION; PRAGMA foreign_keys = ON; BEGIN TRANSACTION`);
  expect(leader.all("SELECT count(*) AS n FROM b")).toEqual([{ n: 1 }]);
});

test("a read-only pragma may appear in a script that writes", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); PRAGMA foreign_key_check; PRAGMA page_count");
  leader.exec('INSERT INTO t VALUES (1); PRAGMA foreign_key_check("t"); PRAGMA table_list');
  expect(leader.all("SELECT a FROM t")).toEqual([{ a: 1 }]);
  leader.follower();
});

test.each(["foreign_key_check", "main.foreign_key_check(c)", "integrity_check", "QUICK_CHECK(1)"])(
  "a script that writes is refused if it would lose the rows of PRAGMA %s",
  (check) => {
    const leader = new TestLeader();
    leader.set("foreign_keys", "off");
    leader.exec("CREATE TABLE c (p REFERENCES missing)");
    const script = `INSERT INTO c VALUES (1); PRAGMA ${check}; DELETE FROM c; INSERT INTO c VALUES (NULL)`;
    expect(() => leader.exec(script)).toThrow("send the check on its own");
    expect(leader.all("SELECT * FROM c")).toEqual([]);
    leader.follower();
  },
);

test("a script that writes nothing returns the rows of its checks", () => {
  const leader = new TestLeader();
  leader.set("foreign_keys", "off");
  leader.exec("CREATE TABLE c (p REFERENCES missing); INSERT INTO c VALUES (1)");
  const results = resultsOf(leader.script("PRAGMA integrity_check; PRAGMA foreign_key_check"));
  expect(results.map(({ rows }) => rows.length)).toEqual([1, 1]);
});

test("pragma_table_info() and similar functions return rows in batches, writes and transactions", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a, b); CREATE INDEX i ON t (b); CREATE TABLE seen (name)");
  const columns =
    "SELECT m.name || '.' || p.name AS name FROM sqlite_master m, pragma_table_info(m.name) p";
  leader.batch([
    { sql: "DELETE FROM seen" },
    { sql: `INSERT INTO seen ${columns} WHERE m.name = 't'` },
  ]);
  expect(leader.all("SELECT name FROM seen")).toEqual([{ name: "t.a" }, { name: "t.b" }]);
  leader.run("INSERT INTO seen SELECT name FROM pragma_index_list('t')");
  leader.follower();
  leader.transact("begin");
  leader.step("ALTER TABLE t ADD COLUMN c");
  expect(onlyResult(leader.step("SELECT name FROM pragma_table_xinfo('t')")).rows).toHaveLength(3);
  expect(onlyResult(leader.step("SELECT * FROM pragma_foreign_key_check")).rows).toEqual([]);
  leader.transact("commit");
  expect(leader.fail("INSERT INTO seen SELECT file FROM pragma_database_list").code).toBe(
    "REFUSED",
  );
});

test("a tool that lists the schema does not see Balsa's internal tables", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a UNIQUE); INSERT INTO t VALUES (1)");
  leader.commit();
  const reader = openReader(leader.path);
  for (const [sql, count] of [
    ["SELECT name FROM sqlite_master", 2],
    ["SELECT name FROM sqlite_master ORDER BY rowid", 2],
    ["SELECT m.oid FROM sqlite_master m ORDER BY _rowid_", 2],
    ["SELECT name FROM 'sqlite_master'", 2],
    ["SELECT name FROM main.'sqlite_master' WHERE name <> 'sqlite_schema'", 2],
    ["SELECT name FROM main.pragma_table_list WHERE name NOT GLOB 'sqlite_*'", 1],
    ["SELECT l.name FROM pragma_table_list()l WHERE name NOT GLOB 'sqlite_*'", 1],
    ["SELECT name FROM pragma_table_list('t')", 1],
    ["SELECT 1 FROM t WHERE (SELECT count(DISTINCT rowid) FROM pragma_table_list) > 1", 1],
    ["SELECT rowid, * FROM t WHERE a <> 'sqlite_master'", 1],
    ['SELECT "sqlite_schema"."name" FROM "main"."sqlite_schema" WHERE type = \'table\'', 1],
    [
      "WITH RECURSIVE s AS (SELECT 1) SELECT name FROM s, pragma_table_list WHERE name NOT GLOB 'sqlite_*'",
      1,
    ],
    [
      'SELECT 1 FROM (SELECT (SELECT 1 FROM sqlite_master)) AS s WHERE s."(SELECT 1 FROM sqlite_master)"',
      1,
    ],
    ["SELECT name FROM pragma_table_list WHERE arg = 't'", 1],
    ["WITH s AS (SELECT * FROM sqlite_master) SELECT s.sql FROM s", 2],
    ["SELECT p.name FROM sqlite_master AS m JOIN pragma_table_info(m.name) AS p", 1],
  ] as const) {
    expect(readAll(reader, sql), sql).toHaveLength(count);
    expect(leader.all(sql), sql).toHaveLength(count);
  }
});

test.each([
  "SELECT (WITH sqlite_schema(name) AS (SELECT 'own') SELECT name FROM main.sqlite_schema) AS name",
  "SELECT (WITH sqlite_temp_schema AS (SELECT 1) SELECT count(*) FROM temp.sqlite_master) AS n",
  "SELECT (WITH pragma_table_list AS (SELECT 1) SELECT count(*) FROM main.pragma_table_list) AS n",
  "SELECT (SELECT o.sqlite_master FROM (SELECT 2 AS sqlite_master)) AS n FROM (SELECT a AS sqlite_master FROM t) o",
  "SELECT *, (SELECT rowid FROM sqlite_schema WHERE name = 't') AS n FROM t",
  "SELECT *, (SELECT rowid FROM pragma_table_list WHERE name = 't') AS n FROM t",
  "SELECT (SELECT m.'rowid' FROM sqlite_master m WHERE name = 't') AS n FROM t m",
  "SELECT o.oid FROM (SELECT 500 AS oid, 't' AS name) o NATURAL JOIN sqlite_master",
])("a query is refused if hiding Balsa's tables would change its meaning: %s", (sql) => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); INSERT INTO t (rowid, a) VALUES (77, 1)");
  leader.commit();
  const reader = openReader(leader.path);
  // The second attempt finds the statement in the cache.
  for (let attempt = 0; attempt < 2; attempt++) {
    expect(() => readAll(reader, sql)).toThrow(expect.objectContaining({ code: "REFUSED" }));
    expect(leader.fail(sql).code).toBe("REFUSED");
  }
});

test("the schema table of an unknown database does not exist, as in SQLite", () => {
  const failure = new TestLeader().fail("SELECT name FROM other.sqlite_schema");
  expect(failure.message).toBe("no such table: other.sqlite_schema");
});

const BACKUP = "CREATE TEMPORARY TABLE `old rows` AS SELECT * FROM t";

test("a temporary table exists only for the duration of its script, on every node", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); INSERT INTO t VALUES (1), (2)");
  leader.exec(`${BACKUP}; DELETE FROM t; INSERT INTO t SELECT a + 1 FROM \`old rows\``);
  leader.exec(`${BACKUP}; DROP TABLE \`old rows\`; CREATE TABLE "old rows" (kept)`);
  leader.exec(`
    CREATE TEMP TABLE IF NOT EXISTS x (a INTEGER PRIMARY KEY);
    CREATE TEMP VIEW v AS SELECT a FROM x; INSERT INTO x SELECT a FROM t; INSERT INTO t SELECT * FROM v`);
  expect(leader.all("SELECT a FROM t")).toEqual([{ a: 2 }, { a: 3 }, { a: 2 }, { a: 3 }]);
  const names = leader.all("SELECT name FROM sqlite_schema").map(({ name }) => name);
  expect(names).toEqual(["t", "old rows"]);
  leader.commit();
  expect(readFileContent(leader.follower())).toStrictEqual(readFileContent(leader.path));
});

test("a script with a temporary table returns one result for each of its statements", () => {
  const script = "CREATE TEMP TABLE x (a); INSERT INTO x VALUES (1); SELECT a FROM x";
  const results = resultsOf(new TestLeader().script(script));
  expect(results.map(({ changes, rows }) => ({ changes, rows }))).toEqual([
    { changes: 0, rows: [] },
    { changes: 1, rows: [] },
    { changes: 0, rows: [{ a: 1 }] },
  ]);
});

test("an error detected at the end of a script is attributed to the last statement", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE p (id INTEGER PRIMARY KEY)");
  leader.exec("CREATE TABLE c (p REFERENCES p DEFERRABLE INITIALLY DEFERRED)");
  const failed = leader.script("CREATE TEMP TABLE x (a); INSERT INTO c VALUES (1)");
  const failure = { code: "SQLITE_CONSTRAINT_FOREIGNKEY", statementIndex: 1 };
  expect(failed).toMatchObject({ kind: "failure", failure });
});

test.each([
  ["an ordinary table has the same name", "CREATE TEMP TABLE IF NOT EXISTS t (b); DELETE FROM t"],
  [
    "the script creates an ordinary table with the same name",
    "CREATE TEMP TABLE x (b); CREATE TABLE IF NOT EXISTS x (c)",
  ],
  ["it is renamed", "CREATE TEMP TABLE x (b); ALTER TABLE x RENAME TO y"],
  ["the script contains nothing else", "CREATE TEMP TABLE x (b)"],
  ["its name is qualified with a schema", "CREATE TEMP TABLE main.x (b)"],
  ["it is a trigger", "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END"],
])("a temporary object is rejected if %s", (_why, script) => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
  expect(leader.script(script).kind).toBe("failure");
  expect(leader.all("SELECT a FROM t")).toEqual([{ a: 1 }]);
});

test("an ordinary table is not dropped when it takes the former name of a temporary table", () => {
  const leader = new TestLeader();
  leader.exec("CREATE TABLE t (a); INSERT INTO t VALUES ('kept')");
  leader.script(
    "CREATE TEMP TABLE x (a); ALTER TABLE x RENAME /* */ TO y; ALTER TABLE t RENAME TO x",
  );
  expect(leader.all("SELECT name FROM sqlite_schema WHERE name IN ('t', 'x')")).toHaveLength(1);
});
