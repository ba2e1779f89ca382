/** Tests ANALYZE, `PRAGMA optimize`, and when the writer asks for a check of the statistics. */

import { expect, test } from "vitest";
import { readFileContent } from "../../../../src/engine/shared/content/content-digest.ts";
import { DEFAULT_LIMITS } from "../../../../src/model/limits.ts";
import type { ExecuteOutcome } from "../../../../src/ports/engine.ts";
import {
  actionOf,
  expectSameOnFollowers,
  leaderWithSchema,
  NEW_CONNECTION,
  openReader,
  readAll,
  resultsOf,
  TestLeader,
} from "../../support/engine-harness.ts";
import { RowClient } from "../../support/row-client.ts";

const SCHEMA = `
  CREATE TABLE event (id INTEGER PRIMARY KEY, account, at, archived, note);
  CREATE INDEX by_account ON event (account, at DESC);
  CREATE INDEX by_archived ON event (archived);
  CREATE TABLE copy (id)`;
/** The order of its rows shows which index it has used. */
const QUERY = "SELECT id FROM event WHERE account = 7 AND archived = 0";
const AUTOMATIC = "PRAGMA optimize = automatic";

function numbers(count: number): string {
  return `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ${count})`;
}

function fill(count: number): string {
  return `${numbers(count)} INSERT INTO event SELECT NULL, i % 1000, i, 0, '' FROM n`;
}

function indexOf(rows: readonly { readonly [column: string]: unknown }[]): string {
  return Number(rows[0]?.["id"]) > Number(rows[1]?.["id"]) ? "by_account" : "by_archived";
}

function statisticsOf(leader: TestLeader) {
  return leader.all(
    "SELECT tbl, idx, CAST(stat AS INTEGER) AS rows FROM sqlite_stat1 ORDER BY 1, 2",
  );
}

function checks(outcome: ExecuteOutcome): boolean {
  return outcome.kind === "proposal" && outcome.statisticsCheck !== undefined;
}

test.each(["ANALYZE", "PRAGMA optimize", "PRAGMA main.optimize = 0x10002", AUTOMATIC])(
  "%s changes the plans of open readers, and of all writers at the same entry",
  (sql) => {
    const leader = leaderWithSchema(`${SCHEMA}; ANALYZE; ${fill(5_000)}`);
    const reader = openReader(leader.path);
    const copy = () => leader.all(`INSERT INTO copy ${QUERY} RETURNING id`);
    expect([readAll(reader, QUERY), copy(), copy()].map(indexOf)).toEqual(
      Array(3).fill("by_archived"),
    );
    leader.exec(sql);
    expect(indexOf(copy())).toBe("by_account");
    leader.commit();
    expect(indexOf(readAll(reader, QUERY))).toBe("by_account");
    leader.reopen();
    expect(indexOf(copy())).toBe("by_account");
    expectSameOnFollowers(leader);
  },
);

test("a refresh logs values, which a writer that lost its transaction applies again", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}`);
  leader.exec("PRAGMA optimize");
  const [step] = actionOf(leader.log.at(-1), "transaction").steps;
  const analyses = Buffer.from(step?.batch ?? [])
    .toString()
    .match(/ANALYZE [\w."]+/g);
  expect(new Set(analyses)).toEqual(new Set(["ANALYZE main.sqlite_schema"]));
  const before = statisticsOf(leader);
  leader.reopen();
  expect(statisticsOf(leader)).toEqual(before);
});

test("a refresh replaces the samples of its table, and the writer keeps using those of others", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(100)};
    CREATE TABLE skewed (id INTEGER PRIMARY KEY, a, b);
    CREATE INDEX by_a ON skewed (a); CREATE INDEX by_b ON skewed (b);
    ${numbers(1_000)} INSERT INTO skewed SELECT i, iif(i < 500, 0, i), i % 20 FROM n;
    ANALYZE; ${fill(5_000)}`);
  const plan = () => leader.all("EXPLAIN QUERY PLAN SELECT * FROM skewed WHERE a = 0 AND b = 1");
  expect(JSON.stringify(plan())).toContain("by_b");
  leader.exec("PRAGMA optimize");
  expect(JSON.stringify(plan())).toContain("by_b");
  const sampled = "SELECT DISTINCT tbl FROM sqlite_stat4 WHERE tbl IN ('event', 'skewed')";
  expect(leader.all(sampled)).toEqual([{ tbl: "skewed" }]);
  // A later ANALYZE is exact again, as on the followers.
  leader.exec("ANALYZE event");
  expect(leader.all(sampled)).toHaveLength(2);
  expectSameOnFollowers(leader);
});

test("every kind of large table gets statistics once, a small one a fixed size, and a virtual one none", () => {
  const leader = leaderWithSchema(`
    CREATE TABLE plain (a);
    CREATE TABLE "odd ""name""; --" (k PRIMARY KEY, v UNIQUE) WITHOUT ROWID;
    CREATE TABLE Partial (a); CREATE INDEX none ON Partial (a) WHERE a < 0;
    CREATE TABLE keyed (a); CREATE INDEX computed ON keyed (a % 7 DESC);
    CREATE TABLE small (a UNIQUE);
    CREATE VIRTUAL TABLE words USING fts5(a);
    ${numbers(20_000)} INSERT INTO plain SELECT i FROM n;
    INSERT INTO "odd ""name""; --" SELECT a, a FROM plain;
    INSERT INTO Partial SELECT a FROM plain; INSERT INTO keyed SELECT a FROM plain;
    INSERT INTO words SELECT a FROM plain LIMIT 3000; INSERT INTO small SELECT a FROM plain LIMIT 1999`);
  leader.exec("PRAGMA optimize");
  const [odd, rows] = ['odd "name"; --', expect.toSatisfy((n) => n > 15_000 && n < 27_000)];
  expect(statisticsOf(leader)).toEqual([
    { tbl: "Partial", idx: null, rows },
    { tbl: "Partial", idx: "none", rows: 2_000 },
    { tbl: "keyed", idx: "computed", rows },
    { tbl: odd, idx: odd, rows },
    { tbl: odd, idx: `sqlite_autoindex_${odd}_2`, rows },
    { tbl: "plain", idx: null, rows },
    { tbl: "small", idx: null, rows: 2_000 },
  ]);
  expect(leader.script("PRAGMA optimize").kind).toBe("answer");
  expectSameOnFollowers(leader);
});

test("statistics are refreshed only after a tenfold change in size, or for a new index", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(2_500)}; ANALYZE event`);
  leader.exec("PRAGMA optimize");
  const refreshesAfter = (sql: string) => {
    leader.exec(sql);
    return leader.script("PRAGMA optimize").kind === "proposal";
  };
  expect(refreshesAfter(fill(10_000))).toBe(false);
  expect(refreshesAfter(fill(30_000))).toBe(true);
  expect(refreshesAfter("CREATE INDEX by_at ON event (at)")).toBe(true);
  expect(refreshesAfter("DELETE FROM event WHERE id > 20000")).toBe(false);
  expect(refreshesAfter("DELETE FROM event WHERE id > 2100")).toBe(true);
  expect(refreshesAfter("DELETE FROM event WHERE id > 10")).toBe(true);
  expect(statisticsOf(leader)).toEqual(
    ["copy", "event"].map((tbl) => ({ tbl, idx: null, rows: 2_000 })),
  );
  expectSameOnFollowers(leader);
});

function planOf(leader: TestLeader, sql: string): string {
  return leader
    .all(`EXPLAIN QUERY PLAN ${sql}`)
    .map(({ detail }) => detail)
    .join();
}

test("a database with only small tables gets no statistics", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(1_999)}`);
  expect(leader.script("PRAGMA optimize").kind).toBe("answer");
});

test("after a refresh, a join still starts with its small table, even one that is created later", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(50_000)}`);
  leader.exec(AUTOMATIC);
  leader.exec("CREATE TABLE later (id INTEGER PRIMARY KEY)");
  leader.exec(AUTOMATIC);
  for (const small of ["copy", "later"])
    expect(planOf(leader, `SELECT note FROM event JOIN ${small} USING (id)`)).toMatch(/^SCAN [cl]/);
});

test("a large partial index does not replace a lookup by key, even if it was empty at first", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(50_000)};
    CREATE INDEX live ON event (at) WHERE note = ''; CREATE INDEX late ON event (at) WHERE note IS NULL`);
  leader.exec(AUTOMATIC);
  const query = "SELECT at FROM event WHERE id IN (7, 8, 9) AND note";
  expect(planOf(leader, `${query} = ''`)).toContain("INTEGER PRIMARY KEY");
  leader.exec("UPDATE event SET note = NULL");
  leader.exec("PRAGMA optimize");
  expect(statisticsOf(leader).find(({ idx }) => idx === "late")?.["rows"]).toBeGreaterThan(30_000);
});

test("the results of ANALYZE stay, although the first pages of an index suggest far more rows", () => {
  const leader = leaderWithSchema(`CREATE TABLE t (a); CREATE INDEX by_a ON t (a);
    ${numbers(30_000)} INSERT INTO t (rowid, a) SELECT i * 1000, iif(i % 2, NULL, printf('%200d', i)) FROM n;
    ANALYZE`);
  expect(leader.script("PRAGMA optimize").kind).toBe("answer");
});

test("a key that most rows share does not make its index look selective", () => {
  const leader = leaderWithSchema(`CREATE TABLE t (usr, deleted_at, org COLLATE NOCASE, parent_id);
    CREATE INDEX by_usr ON t (usr); CREATE INDEX by_deleted ON t (deleted_at);
    CREATE INDEX by_org ON t (org); CREATE INDEX by_parent ON t (parent_id);
    ${numbers(60_000)} INSERT INTO t
    SELECT i % 1000, iif(i % 30, NULL, i), min(i / 5, 600), iif(i % 30, NULL, i) FROM n`);
  leader.exec(AUTOMATIC);
  for (const other of ["deleted_at IS NULL", "org = 600"])
    expect(planOf(leader, `SELECT * FROM t WHERE usr = 7 AND ${other}`)).toContain("by_usr");
  expect(planOf(leader, "SELECT * FROM t WHERE usr = 7 AND parent_id = 30")).toContain("by_parent");
});

test("a small partial index makes no table stale, and an empty one does not look unique", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(10_000)}; INSERT INTO copy VALUES (1);
    CREATE INDEX few ON event (at) WHERE id < 50; ANALYZE`);
  expect(leader.script("PRAGMA optimize").kind).toBe("answer");
  leader.exec("CREATE INDEX empty ON event (at) WHERE note IS NULL");
  leader.exec("PRAGMA optimize");
  expect(leader.all("SELECT stat FROM sqlite_stat1 WHERE idx = 'empty'")).toEqual([
    { stat: "2000" },
  ]);
});

test("a tool can drop the tables of statistics, and all writers then plan without them", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}`);
  const copy = () => indexOf(leader.all(`INSERT INTO copy ${QUERY} RETURNING id`));
  leader.exec(AUTOMATIC);
  expect(copy()).toBe("by_account");
  leader.exec('DROP TABLE "sqlite_stat1"; DROP TABLE IF EXISTS sqlite_stat4');
  expect(copy()).toBe("by_archived");
  leader.exec(AUTOMATIC);
  expect(copy()).toBe("by_account");
  expectSameOnFollowers(leader);
});

test("a refresh shows its client no changes, is deduplicated, and allows no other writes to statistics", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}`);
  leader.connection = NEW_CONNECTION;
  const session = leader.openSession();
  const optimize = (sequence: number) =>
    leader.batch([{ sql: "PRAGMA optimize" }], { session, sequence });
  const [first, repeated, withoutWork] = [optimize(1), optimize(1), optimize(2)];
  expect([first.kind, repeated.kind, withoutWork.kind]).toEqual(["proposal", "answer", "answer"]);
  expect(resultsOf(first)).toEqual(resultsOf(withoutWork));
  const sql = "INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)";
  expect(leader.fail(sql, ["event", null, "1"]).code).toBe("REFUSED");
  leader.commit();
  expect(readFileContent(leader.follower())).toEqual(readFileContent(leader.path));
});

test.each(["0", "-1", "0x10003"])("PRAGMA optimize(%s) changes nothing, as in SQLite", (mask) => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}`);
  expect(leader.script(`PRAGMA optimize(${mask})`).kind).toBe("answer");
});

test("PRAGMA optimize in a script that writes is followed by a refresh", () => {
  const leader = leaderWithSchema(SCHEMA);
  const outcome = leader.script(`${fill(5_000)}; PRAGMA optimize`);
  const followUp = outcome.kind === "proposal" ? outcome.followUp : undefined;
  expect(leader.execute(followUp ?? Buffer.alloc(0))).toEqual({
    kind: "proposal",
    payload: expect.anything(),
    result: expect.anything(),
  });
  expect(indexOf(leader.all(QUERY))).toBe("by_account");
});

test("a refresh does not wait for row locks, and aborts only a transaction whose result it changes", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}`);
  const [unaffected, reordered] = [new RowClient(leader), new RowClient(leader)];
  unaffected.run("INSERT INTO copy VALUES (1)");
  reordered.run(QUERY);
  leader.exec(AUTOMATIC);
  expect(unaffected.commit().kind).toBe("proposal");
  expect(reordered.commit()).toMatchObject({ failure: { code: "TRANSACTION_ABORTED" } });
  expectSameOnFollowers(leader);
});

test("the writer asks for a check after many changed rows, however they were changed", () => {
  const leader = leaderWithSchema(`${SCHEMA};
    CREATE TRIGGER each AFTER UPDATE ON copy BEGIN UPDATE event SET note = 'x'; END`);
  const inserts = Array.from({ length: 2_100 }, () =>
    leader.batch([{ sql: "INSERT INTO event (at) VALUES (1)" }]),
  );
  expect(inserts.filter(checks)).toHaveLength(2);
  expect(checks(leader.script("INSERT INTO copy VALUES (1)"))).toBe(false);
  expect(checks(leader.script("UPDATE copy SET id = 2"))).toBe(true);
  leader.transact("begin");
  leader.step(fill(10_000));
  expect(checks(leader.transact("commit"))).toBe(true);
  expect(checks(leader.script("CREATE INDEX by_at ON event (at)"))).toBe(true);
  expect(checks(leader.script(AUTOMATIC))).toBe(false);
});

test("a cluster that begins with a large file asks for a check when it sets its engine version", () => {
  const begin = (rows: number) =>
    leaderWithSchema(`${SCHEMA}; ${fill(rows)}`).set("engine_version", "first");
  expect([begin(1), begin(10_000)].map(checks)).toEqual([false, true]);
});

test("an automatic refresh of many tables asks for another check until all are done", () => {
  const tables = Array.from(
    { length: 10 },
    (_, at) => `CREATE TABLE t${at} AS ${numbers(2_000)} SELECT i FROM n`,
  );
  const leader = leaderWithSchema(tables.join(";"));
  expect(checks(leader.script(AUTOMATIC))).toBe(true);
  expect(statisticsOf(leader)).toHaveLength(8);
  expect(checks(leader.script(AUTOMATIC))).toBe(false);
  expect(statisticsOf(leader)).toHaveLength(10);
});

test("with auto_analyze off, only a client's PRAGMA optimize refreshes the statistics", () => {
  const leader = leaderWithSchema(SCHEMA);
  const reader = openReader(leader.path);
  expect(readAll(reader, "PRAGMA auto_analyze")).toEqual([{ auto_analyze: 1 }]);
  leader.set("auto_analyze", "off");
  leader.commit();
  expect(readAll(reader, "PRAGMA auto_analyze")).toEqual([{ auto_analyze: 0 }]);
  expect(checks(leader.script(fill(5_000)))).toBe(false);
  expect(leader.script(AUTOMATIC).kind).toBe("answer");
  expect(leader.script("PRAGMA optimize").kind).toBe("proposal");
  expectSameOnFollowers(leader);
});

test("a large table gets statistics among more small tables than a batch has statements", () => {
  const leader = new TestLeader({ limits: { ...DEFAULT_LIMITS, statements: 300 } });
  leader.exec(Array.from({ length: 250 }, (_, n) => `CREATE TABLE sensor_${n} (v);`).join(""));
  leader.exec(`${SCHEMA}; ${fill(5_000)}`);
  leader.exec(AUTOMATIC);
  expect(statisticsOf(leader)).toHaveLength(253);
  expect(indexOf(leader.all(QUERY))).toBe("by_account");
  expectSameOnFollowers(leader);
});

const EMPTYING = ["sqlite_stat1", "copy", '"sqlite_stat4"'].map((name) => `DELETE FROM ${name}`);

test.each<[string, (leader: TestLeader) => unknown]>([
  ["single statements", (leader) => EMPTYING.map((sql) => leader.run(sql))],
  ["a script", (leader) => leader.exec(`PRAGMA foreign_keys = OFF; ${EMPTYING.join(";")}`)],
  [
    "a connection with foreign keys off",
    (leader) => {
      leader.connection = { ...NEW_CONNECTION, keys: "off" };
      for (const sql of EMPTYING) leader.run(sql);
    },
  ],
  [
    "a transaction",
    (leader) => [
      leader.transact("begin"),
      EMPTYING.map((sql) => leader.step(sql)),
      leader.transact("commit"),
    ],
  ],
])("statistics that %s deleted are no longer used by any writer", (_how, empty) => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}; ANALYZE`);
  leader.commit();
  empty(leader);
  expect(statisticsOf(leader)).toEqual([]);
  leader.run(`INSERT INTO copy ${QUERY}`);
  expect(indexOf(leader.all("SELECT id FROM copy"))).toBe("by_archived");
  expectSameOnFollowers(leader);
});

test("a deletion of statistics returns its own result, and is undone with its request", () => {
  const leader = leaderWithSchema(`${SCHEMA}; ${fill(5_000)}; ANALYZE`);
  expect(leader.script(`${EMPTYING.join(";")}; SELECT * FROM missing`).kind).toBe("failure");
  expect(indexOf(leader.all(QUERY))).toBe("by_account");
  const outcome = leader.batch([{ sql: "DELETE FROM sqlite_stat1 WHERE tbl = 'event'" }]);
  expect(resultsOf(outcome)).toMatchObject([{ changes: 2 }]);
  expectSameOnFollowers(leader);
});
