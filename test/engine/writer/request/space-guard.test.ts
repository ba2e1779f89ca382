/**
 * Tests the writer on a full disk. Requiring 1 TiB of free space leaves only the file's existing
 * pages usable.
 */

import { readdirSync, realpathSync, statSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import Database from "better-sqlite3";
import { describe, expect, it } from "vitest";
import { DirectoryLock } from "../../../../src/engine/shared/data-dir/directory-lock.ts";
import { DiskReserve } from "../../../../src/engine/shared/data-dir/disk-reserve.ts";
import {
  expectSameOnFollowers,
  failureOf,
  freshPath,
  leaderWithSchema,
  TestLeader,
} from "../../support/engine-harness.ts";

const MIB = 1024 * 1024;
const FULL = 2 ** 40;
const INSERT = "INSERT INTO t (content) VALUES (zeroblob(50000))";
const SCHEMA = `CREATE TABLE t (id INTEGER PRIMARY KEY, n DEFAULT 0, content);
  CREATE TABLE other (content); INSERT INTO other VALUES (zeroblob(200000)); ${`${INSERT};`.repeat(4)}`;
const history = (value: string) =>
  `CREATE TRIGGER keep AFTER DELETE ON t BEGIN INSERT INTO other VALUES (${value}); END`;

/** Returns a leader whose disk filled up after it executed `schema`. */
function fullLeader(schema = SCHEMA): TestLeader {
  const before = leaderWithSchema(schema);
  before.core.close();
  const leader = new TestLeader({ path: before.path, minFreeBytes: FULL });
  leader.log.push(...before.log);
  return leader;
}

describe("a leader with a full disk", () => {
  it.each([
    INSERT,
    "CREATE TABLE u (a)",
    "CREATE INDEX i ON t (content)",
    "UPDATE t SET content = zeroblob(90000)",
    `WITH c AS (SELECT 1) ${INSERT}`,
    `DELETE FROM t WHERE id = 0; ${INSERT}`,
  ])("a leader with a full disk rejects %s and keeps its transaction open", (sql) => {
    const leader = fullLeader();
    expect(leader.script(sql)).toMatchObject({
      kind: "failure",
      failure: { code: "NO_SPACE", outcome: "not-applied" },
    });
    leader.run("UPDATE t SET n = 1");
    expectSameOnFollowers(leader);
  });

  it.each(["DELETE FROM t WHERE id < 3", "DROP TABLE other"])(
    "a leader with a full disk accepts new rows after %s, until the free pages run out",
    (sql) => {
      const leader = fullLeader();
      leader.run(sql);
      leader.run(INSERT);
      const outcomes = [1, 2, 3, 4].map(() => leader.script(INSERT).kind);
      expect(outcomes.at(-1)).toBe("failure");
      expectSameOnFollowers(leader);
    },
  );

  it.each(["DELETE FROM t WHERE id = 1", "WITH c AS (SELECT 1) DELETE FROM t WHERE id IN c"])(
    "a leader with a full disk rejects %s if a trigger adds more data than it removes",
    (sql) => {
      const leader = fullLeader(SCHEMA + history("hex(old.content)"));
      expect(leader.fail(sql)).toMatchObject({
        code: "NO_SPACE",
        message: expect.stringContaining("adds more data than it removes"),
      });
      leader.run("DROP TRIGGER keep");
      leader.run(sql);
      expectSameOnFollowers(leader);
    },
  );

  it("a row can be deleted from a full-text table although its index grows", () => {
    const words = Array.from({ length: 5_000 }, (_, at) => `w${at}`).join(" ");
    const leader = fullLeader(`CREATE TABLE t (a); INSERT INTO t VALUES ('${words}');
      CREATE VIRTUAL TABLE f USING fts5(a, content = t); INSERT INTO f (f) VALUES ('rebuild')`);
    expect(leader.run("DELETE FROM f WHERE rowid = 1").changes).toBe(1);
  });

  it("a transaction can continue after one of its steps is rejected for lack of space", () => {
    const leader = fullLeader();
    leader.transact("begin");
    expect(failureOf(leader.step(INSERT)).code).toBe("NO_SPACE");
    expect(leader.step("DELETE FROM other").kind).toBe("answer");
    expect(leader.step(INSERT).kind).toBe("answer");
    expect(leader.transact("commit").kind).toBe("proposal");
    expectSameOnFollowers(leader);
  });

  it("a rejected write releases its WAL space, even while a reader blocks checkpoints", () => {
    const leader = fullLeader();
    const reader = new Database(leader.path, { readonly: true }).exec("BEGIN; SELECT * FROM t");
    leader.run("UPDATE t SET n = 1");
    expect(leader.fail(`INSERT INTO other VALUES (zeroblob(${24 * MIB}))`).code).toBe("NO_SPACE");
    leader.commit();
    expect(leader.core.checkpoint()?.complete).toBe(false);
    expect(statSync(`${realpathSync(leader.path)}-wal`).size).toBeLessThan(MIB);
    reader.close();
    expectSameOnFollowers(leader);
  });

  it("a follower with a full disk applies committed entries and truncates its WAL", () => {
    const { log } = leaderWithSchema(
      `CREATE TABLE t (a); INSERT INTO t VALUES (zeroblob(${5 * MIB}))`,
    );
    const { core, path } = new TestLeader({ minFreeBytes: FULL });
    expect(core.apply(log).mismatch).toBeNull();
    expect(core.space.isWalTooLarge()).toBe(true);
    core.checkpoint();
    expect(statSync(`${realpathSync(path)}-wal`).size).toBe(0);
  });
});

describe("a leader whose followers have full disks", () => {
  it("a write on the fast path is rejected with an error that lists the nodes whose disks are full", () => {
    const leader = leaderWithSchema(SCHEMA);
    for (let round = 0; round < 3; round += 1) leader.run(INSERT);
    leader.core.space.setLimit({
      bytes: leader.core.space.usedBytes(),
      reason: "the disk of node 2 is full",
    });
    const outcome = leader.batch([{ sql: INSERT }]);
    expect(outcome).toMatchObject({
      kind: "failure",
      failure: { message: expect.stringContaining("node 2") },
    });
  });

  it("when followers have no space at all, the leader accepts only deletions that shrink the database", () => {
    const leader = leaderWithSchema(SCHEMA + history("zeroblob(9000)"));
    leader.core.space.setLimit({ bytes: 0, reason: "" });
    expect(leader.fail("UPDATE t SET n = 1").code).toBe("NO_SPACE");
    leader.exec("DELETE FROM t WHERE id = 1; WITH c AS (SELECT 2) DELETE FROM t WHERE id IN c");
    leader.exec("DROP TABLE t; PRAGMA incremental_vacuum");
  });
});

it("a writer that lost its transaction does not mistake the new data version for an external write", () => {
  const leader = leaderWithSchema(SCHEMA);
  expect(leader.script("INSERT OR ROLLBACK INTO t (id) VALUES (1)").kind).toBe("broken");
  // SQLite changes the version on its own only after ENOSPC, so simulate that with another
  // connection.
  new Database(leader.path).exec("DELETE FROM other").close();
  expect(() => leader.core.detectChange()).not.toThrow();
});

it("locking a data directory requires no disk space", () => {
  const dir = dirname(freshPath());
  const lock = DirectoryLock.take(dir);
  const files = readdirSync(dir).filter((name) => name.startsWith("node.lock"));
  expect(files.map((name) => statSync(join(dir, name)).size)).toEqual([0]);
  expect(() => DirectoryLock.take(dir)).toThrow(/in use/);
  lock.release();
});

it("a startup step may use the reserve only if the disk is full", async () => {
  const dir = dirname(freshPath());
  const reserve = new DiskReserve(dir, 4096);
  writeFileSync(join(dir, "reserve"), Buffer.alloc(4096));
  const failingWith = (code: string) => () => {
    if (statSync(join(dir, "reserve")).size > 0) throw Object.assign(new Error(), { code });
    return "started";
  };
  await expect(reserve.withSpace(failingWith("EACCES"))).rejects.toMatchObject({ code: "EACCES" });
  expect(await reserve.withSpace(failingWith("ENOSPC"))).toBe("started");
});

it("the reserve is released in two halves, is not counted as free space, and is refilled later", async () => {
  const dir = dirname(freshPath());
  const reserve = new DiskReserve(dir, 4096);
  const missing = () => reserve.measure()?.missingBytes;
  writeFileSync(join(dir, "reserve"), Buffer.alloc(4096));
  reserve.releaseHalf();
  reserve.releaseHalf();
  expect(missing()).toBe(2048);
  reserve.releaseReserve();
  const usage = reserve.measure();
  if (usage === null) throw new Error("the disk was not measured");
  expect(usage.capacityBytes).toBe(usage.freeBytes - 2 * 4096);
  reserve.fillReserve(usage);
  await expect.poll(missing, { timeout: 20_000 }).toBe(0);
});
