/** Tests when an archiver makes a base copy, and what it checks and records. */

import Database from "better-sqlite3";
import { afterEach, expect, test } from "vitest";
import { MAIN_ID } from "../../src/model/databases.ts";
import type { Entry } from "../../src/raft/entry.ts";
import { ArchivingCluster, changeInPack } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const DAY_MS = 86_400_000;
let cluster: ArchivingCluster;

afterEach(() => cluster.close());

async function begin(nodes = 1): Promise<void> {
  cluster = await ArchivingCluster.open(nodes, () => new MemoryStore());
  cluster.write("CREATE TABLE t (a, b); CREATE INDEX by_a ON t (a); INSERT INTO t VALUES (1, 2)");
  await cluster.pass(1_000);
}

test("a manifest records the content digest and the engine, and every engine change triggers a base copy", async () => {
  await begin();
  const extension = { name: "vec", sha256: "ab", entry: null, deterministic: true };
  const changes = [
    {},
    { platform: "arm64 musl" },
    { extensions: [extension] },
    { extensions: [{ ...extension, sha256: "cd" }] },
    { engineVersion: "better-sqlite3 99.0.0, machine 1" },
  ];
  for (const [at, change] of changes.entries()) {
    cluster.engine = { ...cluster.engine, ...change };
    cluster.node(1).restart();
    const index = cluster.write("INSERT INTO t VALUES (1, 2)");
    // The call must wait for the copy.
    const bases = cluster
      .node(1)
      .archiver.archived(index, 1_000)
      .then(() => cluster.bases());
    await cluster.pass(2_000);
    const copied = at === 0 ? 1 : index;
    expect((await bases).at(-1)).toMatchObject({
      ...cluster.engine,
      index: copied,
      main: { check: { contentDigest: cluster.digests.get(copied) } },
    });
  }
});

test("writes after an engine change are not archived without a new base copy, even if the change is reverted", async () => {
  await begin();
  const node = cluster.node(1);
  node.store.fault = (operation) => {
    if (/^put .*base/.test(operation)) throw new Error("slow down");
  };
  for (const engine of [{ ...cluster.engine, platform: "arm64 musl" }, cluster.engine]) {
    cluster.engine = engine;
    cluster.term += 1;
    node.restart();
    const index = cluster.write("INSERT INTO t VALUES (1, 2)");
    const { log } = cluster.writer;
    log[index - 1] = { ...(log[index - 1] as Entry), term: cluster.term };
    await cluster.pass(3_000);
    expect(node.archiver.state.archivedIndex).toBe(1);
    await node.archiver.close();
    expect(node.logged.splice(0).at(-1)).toContain("stopping before its last writes are archived");
  }
});

test("writes after a node has replaced its database are not archived without a new base copy", async () => {
  await begin();
  const node = cluster.node(1);
  node.store.fault = (operation) => {
    if (/^put .*base/.test(operation)) throw new Error("slow down");
  };
  node.originIndex = cluster.write("INSERT INTO t VALUES (1, 2)");
  await cluster.pass(3_000);
  expect(node.archiver.state.archivedIndex).toBe(1);
  node.store.fault = () => {};
  node.restart();
  await cluster.pass(3_000);
  expect(node.archiver.state.archivedIndex).toBe(node.originIndex);
});

test("after fetching a database, a node's copy waits for its other repairs, but not for long", async () => {
  await begin();
  const node = cluster.node(1);
  const fetch = () => {
    node.originIndex = cluster.write("INSERT INTO t VALUES (1, 2)");
    [node.quarantined, node.isRepairing] = [[MAIN_ID + 1], true];
  };
  const copiesAfter = async (ms: number) => {
    cluster.nowMs += ms;
    await cluster.pass(3_000);
    return (await cluster.bases()).length;
  };
  fetch();
  expect(await copiesAfter(0)).toBe(1);
  // No node can supply the other database, which stays quarantined.
  node.isRepairing = false;
  expect(await copiesAfter(0)).toBe(2);
  fetch();
  expect([await copiesAfter(0), await copiesAfter(60_000)]).toEqual([2, 3]);
});

test("a node makes no base copy until it has applied an entry from the current leader", async () => {
  await begin();
  cluster.write("INSERT INTO t VALUES (1, 2)");
  cluster.engine = { ...cluster.engine, platform: "arm64 musl" };
  cluster.term = 2;
  cluster.node(1).restart();
  await cluster.pass(3_000);
  expect(await cluster.bases()).toHaveLength(1);
});

test("a copy whose only database is damaged is not published, and is reported until another node has made one", async () => {
  await begin(3);
  const node = cluster.node(2);
  node.damage = (pack) =>
    changeInPack(pack, "main", (path) => {
      const database = new Database(path).unsafeMode(true);
      database.exec(`PRAGMA writable_schema = ON;
      UPDATE sqlite_schema SET sql = 'CREATE INDEX by_a ON t (b)' WHERE name = 'by_a'`);
      database.close();
    });
  const makers = async () => (await cluster.bases()).map((base) => base.node);
  cluster.nowMs += 2 * DAY_MS;
  cluster.write("INSERT INTO t VALUES (1, 2)");
  await cluster.pass(2_000);
  expect(await makers()).toEqual([2]);
  expect(node.problems).toMatch(/^ARCHIVE_COPY_FAILING .*database "main" is damaged: .*by_a$/);
  cluster.nowMs += 3_600_000;
  await cluster.pass(500);
  expect(cluster.node(1).problems).toMatch(/^ARCHIVE_COPY_FAILING .*from the last 49 hours$/);
  await cluster.pass(2_000);
  expect(await makers()).toEqual([2, 3]);
  await cluster.pass(5_000);
  expect(node.problems).toBe("");
});

test("a slow first copy is only a warning, until it has taken six hours", async () => {
  cluster = await ArchivingCluster.open(3, () => new MemoryStore());
  cluster.write("CREATE TABLE t (a)");
  const waiting = cluster.node(3);
  waiting.databaseBytes = 50e9;
  await cluster.pass(400_000, [waiting]);
  expect(waiting.problems).toMatch(/^ARCHIVE_STARTING .*$/);
  cluster.nowMs += 6 * 3_600_000;
  expect(waiting.problems).toMatch(/^ARCHIVE_BEHIND .*$/);
  await cluster.pass(5_000);
  expect(waiting.problems).toBe("");
});

test("a node leaves another node more time for the first copy of a large database", async () => {
  cluster = await ArchivingCluster.open(3, () => new MemoryStore());
  cluster.write("CREATE TABLE t (a)");
  const second = cluster.node(3);
  second.databaseBytes = 500e6;
  await cluster.pass(80_000, [second]);
  expect(await cluster.bases()).toEqual([]);
  await cluster.pass(40_000, [second]);
  expect(await cluster.bases()).toHaveLength(1);
});
