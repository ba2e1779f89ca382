/**
 * Runs every example in the tables of docs/SQL.md on a leader, a follower and a reader, and checks
 * the documented behavior. Also checks the page's claims about time, random values and a request's
 * own changes.
 */

import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import {
  ALONE,
  ANYWHERE,
  examplesOf,
  PAGE,
  REFUSED,
  WORKS,
} from "../../../support/documents/sql-page.ts";
import {
  failureOf,
  NEW_CONNECTION,
  openReader,
  readAll,
  resultsOf,
  TestLeader,
} from "../../support/engine-harness.ts";

function leaderWithAll(): TestLeader {
  const leader = new TestLeader();
  for (const sql of examplesOf(WORKS)) leader.exec(sql);
  return leader;
}

function expectSameOnFollowers(leader: TestLeader): void {
  leader.commit();
  const content = readFileContent(leader.path);
  const zone = process.env["TZ"];
  for (const [entries, other] of [
    [1, "America/New_York"],
    [1000, "Asia/Kolkata"],
  ] as const) {
    process.env["TZ"] = other;
    expect(readFileContent(leader.follower(() => entries))).toStrictEqual(content);
  }
  if (zone === undefined) delete process.env["TZ"];
  else process.env["TZ"] = zone;
}

test("docs/SQL.md has the tables that these tests read", () => {
  expect([WORKS, ANYWHERE, ALONE, REFUSED].map((rows) => rows.length > 1)).not.toContain(false);
  expect(examplesOf(REFUSED).length).toBeGreaterThan(50);
});

test("statements documented to work as in SQLite have the same result on followers", () => {
  const leader = new TestLeader();
  for (const sql of examplesOf(WORKS)) {
    expect(leader.script(sql), sql).toMatchObject({ kind: "proposal" });
    leader.run("INSERT INTO a(n) SELECT max(n) + 1 FROM a");
  }
  expectSameOnFollowers(leader);
});

test("a reader accepts every statement that docs/SQL.md allows in reads", () => {
  const elsewhere = [
    "SELECT file FROM pragma_database_list",
    "SELECT name FROM pragma_table_info('a')",
    "SELECT count(*) AS n FROM dbstat",
    "SELECT sqlite_version(), sqlite_source_id(), sqlite_compileoption_get(0)",
    "SELECT random(), date('now', 'localtime')",
  ];
  const leader = leaderWithAll();
  leader.commit();
  const reader = openReader(leader.path);
  for (const sql of [...examplesOf(ANYWHERE), ...examplesOf(ALONE), ...elsewhere]) {
    expect(() => readAll(reader, sql), sql).not.toThrow();
  }
});

test("reads that docs/SQL.md allows in a write return the same result on all nodes", () => {
  const leader = leaderWithAll();
  for (const sql of examplesOf(ANYWHERE)) {
    const outcome = leader.batch([{ sql }, { sql: "INSERT INTO seq(v) VALUES (1)" }]);
    expect(outcome.kind, sql).toBe("proposal");
  }
  expectSameOnFollowers(leader);
});

test("statements that are allowed only in reads are rejected in a write", () => {
  const leader = leaderWithAll();
  for (const sql of examplesOf(ALONE)) {
    expect(leader.batch([{ sql }]).kind, sql).toBe("answer");
    const outcome = leader.batch([{ sql }, { sql: "INSERT INTO seq(v) VALUES (1)" }]);
    expect(failureOf(outcome), sql).toMatchObject({
      code: "REFUSED",
      message: expect.stringContaining("send them in a separate request"),
    });
  }
});

test("a rejected statement changes nothing, and its error suggests an alternative", () => {
  const leader = leaderWithAll();
  leader.commit();
  const before = readFileContent(leader.path);
  for (const sql of examplesOf(REFUSED)) {
    const outcome = leader.batch([{ sql }]);
    const { code, message } = failureOf(outcome);
    expect([code, /[:;] ?\S/.test(message)], sql).toStrictEqual(["REFUSED", true]);
    if (outcome.kind === "broken") leader.reopen();
  }
  leader.commit();
  expect(readFileContent(leader.path)).toStrictEqual(before);
});

describe("time, random values and the request's own changes", () => {
  const NOW = "SELECT strftime('%s %f', 'now') AS t, unixepoch('subsec') AS u";

  test("'now' is the same for all statements of a request", () => {
    const leader = leaderWithAll();
    const work =
      "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 9999) " +
      "SELECT max(i) FROM n";
    const statements = [{ sql: NOW }, { sql: work }, { sql: NOW }];
    const [first, , last] = resultsOf(leader.batch(statements));
    expect(first?.rows).toStrictEqual(last?.rows);
  });

  test("'now' never runs backwards, even if the leader's clock does", () => {
    const leader = leaderWithAll();
    leader.run("INSERT INTO seq(v) VALUES (unixepoch())");
    const before = leader.all("SELECT v AS t FROM seq ORDER BY id DESC LIMIT 1");
    leader.timeMs -= 86_400_000;
    const after = leader.run("INSERT INTO seq(v) VALUES (unixepoch()) RETURNING v AS t").rows;
    expect(after).toStrictEqual(before);
    leader.reopen();
    expect(leader.run("INSERT INTO seq(v) VALUES (unixepoch()) RETURNING v AS t").rows).toEqual(
      before,
    );
    expectSameOnFollowers(leader);
  });

  test("random() and randomblob() differ for each row, but not between nodes", () => {
    const leader = leaderWithAll();
    leader.run(
      `CREATE TABLE sample AS WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 200)
       SELECT random() AS r, randomblob(8) AS b FROM n`,
    );
    expect(
      leader.all("SELECT count(DISTINCT r) AS r, count(DISTINCT b) AS b FROM sample"),
    ).toStrictEqual([{ r: 200, b: 200 }]);
    expectSameOnFollowers(leader);
  });

  test("last_insert_rowid() and changes() start at 0 on a new connection and then behave as in SQLite", () => {
    const leader = new TestLeader();
    leader.exec(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, v);
      CREATE TABLE seen (at, rowid_, changes_);
      CREATE TRIGGER tr AFTER INSERT ON t BEGIN
        INSERT INTO seen VALUES (new.id, last_insert_rowid(), changes());
      END`);
    leader.connection = NEW_CONNECTION;
    leader.run("INSERT INTO t VALUES (5, 'a')");
    leader.commit();
    leader.run("INSERT INTO t SELECT 6, last_insert_rowid() || changes()");
    leader.batch([
      { sql: "INSERT INTO t VALUES (7, 'b'), (8, 'c')" },
      { sql: "UPDATE t SET v = last_insert_rowid() || '/' || changes() WHERE id = 8" },
      { sql: "INSERT INTO t(v) VALUES (last_insert_rowid() || '/' || changes())" },
    ]);
    expect(leader.all("SELECT v FROM t ORDER BY id")).toStrictEqual([
      { v: "a" },
      { v: "00" },
      { v: "b" },
      { v: "8/2" },
      { v: "8/1" },
    ]);
    // better-sqlite3 returns these values when each request runs on a new connection.
    expect(leader.all("SELECT * FROM seen ORDER BY at")).toStrictEqual([
      { at: 5, rowid_: 5, changes_: 0 },
      { at: 6, rowid_: 6, changes_: 0 },
      { at: 7, rowid_: 7, changes_: 0 },
      { at: 8, rowid_: 8, changes_: 0 },
      { at: 9, rowid_: 9, changes_: 1 },
    ]);
    expectSameOnFollowers(leader);
  });

  test("the schema stores a CREATE statement exactly as it was sent", () => {
    const leader = new TestLeader();
    const sql = "CREATE TABLE t (a /* why */ DEFAULT (random()),  b DEFAULT CURRENT_TIMESTAMP)";
    leader.run(sql);
    expect(leader.all("SELECT sql FROM sqlite_schema WHERE name = 't'")).toStrictEqual([{ sql }]);
  });
});

test("the limits in docs/SQL.md match the defaults in the code", () => {
  for (const [limit, value] of Object.entries(DEFAULT_LIMITS)) {
    const shown = value % 2 ** 20 === 0 ? `${value / 2 ** 20} MiB` : value.toLocaleString("en-US");
    expect(PAGE).toMatch(new RegExp(`^\\|[^|]*\`${limit}\`[^|]*\\| ${shown} \\|`, "m"));
  }
});
