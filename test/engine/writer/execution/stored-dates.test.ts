/**
 * Compares date functions in indexes, generated columns and CHECK constraints with plain SQLite.
 */

import Database from "better-sqlite3";
import { describe, expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import {
  expectSameOnFollowers,
  freshPath,
  leaderWithSchema,
  openCore,
  openReader,
  readAll,
} from "../../support/engine-harness.ts";
import { compactDatabase, inspectDatabase } from "../../support/inline-worker.ts";

const TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, at, other DEFAULT (date('now')))";

const SCHEMAS = [
  `${TABLE}; CREATE INDEX i ON t (id, date(at) COLLATE NOCASE DESC)`,
  `${TABLE}; CREATE UNIQUE INDEX i ON t ("strftime"('%Y-%m-%d', at))`,
  `${TABLE}; CREATE INDEX i ON t (id) WHERE unixepoch(t.at) > 0 -- since 1970\n AND id > 0`,
  `${TABLE}; CREATE INDEX i ON t (date(at)) WHERE id <> 2`,
  `${TABLE}; CREATE INDEX i ON t (timediff(at, '2020-01-01'), julianday(at), time(at))`,
  `${TABLE} WITHOUT ROWID; CREATE INDEX i ON t (id, date(at))`,
  `${TABLE}; ALTER TABLE t ADD COLUMN day AS (date(at))`,
  "CREATE TABLE t (id INTEGER PRIMARY KEY, at, other, day AS (datetime(at, '+1 month')) STORED)",
  "CREATE TABLE t (id INTEGER PRIMARY KEY, at CHECK (id = 2 OR date(at) IS NOT NULL), other)",
  "CREATE TABLE t (id INTEGER PRIMARY KEY, at CHECK (at > date('now', '-99 years')), other)",
  "CREATE TABLE t (id INTEGER PRIMARY KEY, at CHECK (at < CURRENT_TIMESTAMP OR date(at)), other)",
  `${TABLE}; CREATE INDEX i ON t (date(at, 'localtime'))`,
];

const STATEMENTS: readonly (readonly [sql: string, ...args: (string | Buffer | null)[]])[] = [
  ["INSERT INTO t (id, at) VALUES (1, '2024-01-31 10:00:00')"],
  ["INSERT INTO t (id, at) VALUES (2, 'now')"],
  ["INSERT INTO t (id, at) VALUES (3, ?)", "NOW"],
  ["INSERT INTO t (id, at) VALUES (3, ?)", Buffer.from("subsec")],
  ["INSERT INTO t (id, at, other) VALUES (4, date('now'), 1)"],
  ["INSERT OR IGNORE INTO t (id, at, other) VALUES (5, 'now', 1)"],
  ["INSERT INTO t (id, at) VALUES (6, '2024-02-01'), (7, iif(?, date('now'), 'now'))", null],
  ["INSERT INTO t (id, at) VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET at = 'now'"],
  ["UPDATE t SET at = 'now', other = date('now') WHERE id = 1"],
  ["UPDATE t SET id = 9, other = date(?) WHERE id = 1", "now"],
  ["CREATE TRIGGER r AFTER DELETE ON t BEGIN INSERT INTO t (id, at) VALUES (8, 'now'); END"],
  ["DELETE FROM t WHERE date(at) <= date('now', '+1 day')"],
  ["REINDEX"],
];

/**
 * Executes the statements on Balsa and on plain SQLite, and compares the errors and the resulting
 * rows.
 */
function expectAsInSqlite(schema: string, statements: typeof STATEMENTS): void {
  const leader = leaderWithSchema(schema);
  const plain = new Database(":memory:").exec(schema);
  for (const [sql, ...args] of statements) {
    let expected = "";
    try {
      plain.prepare(sql).run(args);
    } catch (error) {
      expected = (error as Error).message;
    }
    const outcome = leader.batch([{ sql, args }]);
    expect(outcome.kind === "failure" ? outcome.failure.message : "", sql).toBe(expected);
    const ids = "SELECT id FROM t ORDER BY id";
    expect(leader.all(ids), sql).toEqual(plain.prepare(ids).all());
    leader.timeMs += 86_400_000;
  }
  plain.close();
  expectSameOnFollowers(leader);
  expect(() => inspectDatabase(leader.path)).not.toThrow();
  const compact = freshPath();
  compactDatabase(leader.follower(), compact);
  expect(readFileContent(compact)).toStrictEqual(readFileContent(leader.path));
}

test.each(SCHEMAS)("writes succeed and fail as in SQLite after %s", (schema) => {
  expectAsInSqlite(schema, STATEMENTS);
});

test("a schema change that would store the current time fails as it does in SQLite", () => {
  expectAsInSqlite(`${TABLE}; INSERT INTO t (at) VALUES ('now')`, [
    ["CREATE INDEX i ON t (date(at))"],
    ["CREATE INDEX i ON t (id) WHERE other > date('now')"],
    ["CREATE INDEX i ON t (date(other, 'utc'))"],
    ["CREATE INDEX i ON t (CURRENT_DATE)"],
    ["CREATE TABLE u (a, b AS (CURRENT_TIME))"],
    ["CREATE TABLE u AS SELECT date(at) FROM t"],
    ["ALTER TABLE t ADD COLUMN day AS (date(at))"],
    ["INSERT INTO u SELECT day FROM t"],
  ]);
});

test("adding a column fails if its CHECK constraint encounters 'now' in an existing row", () => {
  const leader = leaderWithSchema(`${TABLE}; INSERT INTO t (at) VALUES ('now')`);
  expect(leader.fail("ALTER TABLE t ADD COLUMN c CHECK (date(at) > 0)").code).toBe("SQLITE_ERROR");
});

test("columns and tables with stored dates can be renamed and dropped", () => {
  const leader = leaderWithSchema(`
    CREATE TABLE t (id, a CHECK (date(a) > 0), b, c);
    CREATE INDEX i ON t (date(b));
    CREATE INDEX k ON t (date(c));
    INSERT INTO t (id) VALUES (1)`);
  leader.exec(`
    ALTER TABLE t DROP COLUMN a;
    DROP INDEX i;
    ALTER TABLE t DROP COLUMN b;
    ALTER TABLE t RENAME c TO d;
    ALTER TABLE t RENAME TO u`);
  leader.fail("ALTER TABLE u DROP COLUMN d");
  const insert = "INSERT INTO u VALUES (date('now'), 'now')";
  expect(leader.fail(insert).message).toMatch(/non-deterministic use of date/);
  leader.commit();
  leader.reopen();
  expect(leader.fail(insert).message).toMatch(/non-deterministic use of date/);
  leader.exec("DROP TABLE u");
  expectSameOnFollowers(leader);
});

test("both the writer and readers use an index on a date expression", () => {
  const leader = leaderWithSchema(`${TABLE}; CREATE INDEX by_day ON t (date(at))`);
  const plan = "EXPLAIN QUERY PLAN SELECT id FROM t WHERE date(at) = date('now')";
  for (const [row] of [leader.all(plan), readAll(openReader(leader.path), plan)]) {
    expect(row?.["detail"]).toMatch(/SEARCH t .*by_day/);
  }
});

describe("the current time in a condition", () => {
  test.each(["datetime('now', '-30 days')", "CURRENT_TIMESTAMP", "unixepoch() - 60"])(
    "%s is evaluated once, not for each row",
    (limit) => {
      const program = leaderWithSchema(TABLE).all(`EXPLAIN DELETE FROM t WHERE at < ${limit}`);
      expect(program.map(({ opcode }) => opcode)).toContain("Once");
    },
  );

  test("a query plan that depends on the current time is not cached, because a new connection could choose another", () => {
    const leader = leaderWithSchema(`
      CREATE TABLE t (at, kind, padding);
      CREATE TABLE seen (id);
      WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 2000)
        INSERT INTO t SELECT unixepoch() + 2000 - i, i % 10, i FROM n;
      CREATE INDEX by_time ON t (at);
      CREATE INDEX by_kind ON t (kind);
      ANALYZE`);
    const copy = "INSERT INTO seen SELECT padding FROM t WHERE at < unixepoch() AND kind = 1";
    leader.run(copy);
    leader.timeMs += 3_000_000;
    leader.run(copy);
    leader.commit();
    const path = freshPath();
    for (const entry of leader.log) {
      const core = openCore({ path });
      core.apply([entry]);
      core.close();
    }
    expect(readFileContent(path)).toStrictEqual(readFileContent(leader.path));
  });
});
