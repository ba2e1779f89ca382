/** `balsa vacuum` during writes, reads and a node failure. */

import { existsSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";

const MIB = 1024 * 1024;
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect();
});

afterAll(() => cluster?.stop());

const endpoints = () => ["--endpoints", cluster.endpoints.join(",")];

/** Inserts numbers in order and reads each back. */
async function count(isOver: () => boolean): Promise<number> {
  for (let n = 1; ; n += 1) {
    await db.prepare("INSERT INTO counted VALUES (?)").run(n);
    expect(await db.prepare("SELECT max(n) AS n FROM counted").get()).toEqual({ n });
    if (isOver()) return n;
  }
}

test("balsa vacuum reports a node that is down and compacts the others", async () => {
  const leader = await cluster.leader();
  const node = cluster.nodes.find(({ id }) => id !== leader.id);
  if (node === undefined) throw new Error("no follower");
  await node.kill();
  const { code, out, err } = await balsa("vacuum", ...endpoints());
  node.start();
  await cluster.caughtUp();
  expect({ code, err }).toMatchObject({ code: 1 });
  expect(err).toMatch(
    new RegExp(`^node ${node.id} at \\S+ was not compacted: connection refused$`, "m"),
  );
  expect(out.match(/ bytes before, /g), err).toHaveLength(2);
});

test("balsa vacuum shrinks the files of all nodes while reads and writes continue", async () => {
  await db.exec(`CREATE TABLE counted (n); CREATE TABLE file (name TEXT, data BLOB);
    CREATE VIRTUAL TABLE word USING fts5 (text)`);
  for (let at = 0; at < 8; at += 1) {
    await db.exec(`WITH RECURSIVE k(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM k WHERE n < 40)
      INSERT INTO file SELECT 'f' || n, randomblob(100000) FROM k`);
  }
  await db.exec("INSERT INTO word SELECT name FROM file; DELETE FROM file WHERE rowid % 40 <> 7");
  const rowids = "SELECT rowid, name, length(data) AS bytes FROM file ORDER BY rowid";
  const before = await db.prepare(rowids).all();
  let isOver = false;
  const counting = count(() => isOver);
  const { code, out, err } = await balsa("vacuum", ...endpoints()).finally(() => {
    isOver = true;
  });
  expect({ code, err }).toMatchObject({ code: 0 });
  const sizes = [...out.matchAll(/^node \d: (\d+) bytes before, (\d+) after$/gm)];
  expect(sizes).toHaveLength(3);
  for (const [, was, is] of sizes) {
    expect(Number(was)).toBeGreaterThan(30 * MIB);
    expect(Number(is)).toBeLessThan(5 * MIB);
  }
  const n = await counting;
  expect(await db.prepare("SELECT count(*) AS n FROM counted").get()).toEqual({ n });
  expect(await db.prepare(rowids).all()).toEqual(before);
  expect(await balsa("verify", "--deep", ...endpoints())).toMatchObject({ code: 0 });
});

// This comes last, because the other tests would have to compact its data too.
describe("a large database", () => {
  beforeAll(async () => {
    await db.exec("CREATE TABLE large (data BLOB)");
    for (let at = 0; at < 15; at += 1) {
      await db.prepare("INSERT INTO large VALUES (randomblob(5000000))").run();
    }
    await cluster.caughtUp();
  });

  test.each(["SIGKILL", "SIGTERM"] as const)(
    "a node that is stopped by %s while compacting its database restarts with all its rows",
    async (signal) => {
      const leader = await cluster.leader();
      const node = cluster.nodes.find(({ id }) => id !== leader.id);
      if (node === undefined) throw new Error("no follower");
      const vacuum = balsa("vacuum", "--node", `${node.id}`, ...endpoints());
      await until(
        () => existsSync(join(node.dir, "snapshots", "compact.db")),
        () => "no copy was begun",
      );
      await (signal === "SIGKILL" ? node.kill() : node.stop());
      expect((await vacuum).code).not.toBe(0);
      await db.prepare("INSERT INTO large VALUES (1)").run();
      node.start();
      await cluster.caughtUp();
      expect(await balsa("verify", "--deep", ...endpoints())).toMatchObject({ code: 0 });
      expect(readdirSync(join(node.dir, "snapshots"))).toEqual([]);
    },
  );
});
