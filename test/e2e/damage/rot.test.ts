/** Tests bit rot in the main.db of a running node. */

import { closeSync, openSync, readFileSync, readSync, writeSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { isAlive, killAll, RunningCommand, until } from "../../cli/command.ts";
import { balsa } from "../../cli/in-process.ts";
import { childrenOf } from "../../support/clusters/process-tree.ts";

/** Three seconds, expressed in hours. */
const SECONDS = 3 / 3_600;
const NEEDLE = "a row that no write changes";
const INDEXED = "a text that is in a table and in its index";

async function start(contentCheckHours: number): Promise<TestCluster> {
  const cluster = await TestCluster.start({
    args: ["--content-check-hours", `${contentCheckHours}`],
    directConnections: true,
  });
  await cluster.connect().exec(`
    CREATE TABLE calm (id INTEGER PRIMARY KEY, v TEXT);
    CREATE TABLE other (id INTEGER PRIMARY KEY, v TEXT UNIQUE);
    INSERT INTO calm VALUES (0, '${NEEDLE}');
    INSERT INTO other(v) VALUES ('${INDEXED}')`);
  await cluster.caughtUp();
  return cluster;
}

/**
 * Flips one bit in every occurrence of `text` in the file, because a page may hold a stale copy.
 */
async function rot(node: NodeProcess, text: string, which: "all" | "last" = "all"): Promise<void> {
  const path = join(node.dir, "main.db");
  let places: number[] = [];
  await until(
    () => {
      places = placesOf(text, readFileSync(path));
      return places.length > 0;
    },
    () => "no checkpoint has brought it to the file",
  );
  const file = openSync(path, "r+");
  for (const at of which === "all" ? places : places.slice(-1)) {
    const byte = Buffer.alloc(1);
    readSync(file, byte, 0, 1, at);
    byte[0] = (byte[0] ?? 0) ^ 1;
    writeSync(file, byte, 0, 1, at);
  }
  closeSync(file);
}

function placesOf(text: string, bytes: Buffer): number[] {
  const places: number[] = [];
  for (let at = bytes.indexOf(text); at >= 0; at = bytes.indexOf(text, at + 1)) places.push(at);
  return places;
}

async function followerOf(running: TestCluster): Promise<NodeProcess> {
  const { id } = await running.leader();
  return running.node((id % running.nodes.length) + 1);
}

describe("the content check", () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await start(SECONDS);
  });
  afterAll(() => cluster.stop());

  /**
   * Corrupts a row on one node, and checks that this node alone finds it and fetches main from
   * another node.
   */
  async function expectRepair(damaged: NodeProcess): Promise<void> {
    const before = cluster.nodes.map((node) => node.logTail(10_000).length);
    const logging = (text: string) =>
      cluster.nodes.filter((node, at) => node.logTail(10_000).includes(text, before[at]));
    await rot(damaged, NEEDLE);
    await cluster.until("the node was not repaired", 60_000, async () => {
      if (!logging("the database is no longer quarantined").includes(damaged)) return null;
      const { nodes } = await cluster.status();
      const isWell = nodes.every(
        ({ status }) =>
          status?.leader && status.problems.every(({ code }) => code === "DATABASE_SET_ASIDE"),
      );
      return isWell || null;
    });
    const finders = logging("quarantined a database");
    expect(finders.map(({ id }) => id)).toEqual([damaged.id]);
    await cluster.caughtUp();
    for (const { id } of cluster.nodes) {
      const own = cluster.connectTo(id).with({ consistency: "stale" });
      expect(await own.prepare("SELECT v FROM calm WHERE id = 0").get()).toEqual({ v: NEEDLE });
    }
  }

  test("the content check finds and repairs a corrupt page on a follower", async () => {
    await expectRepair(await followerOf(cluster));
  });

  test("the content check finds and repairs a corrupt page on the leader", async () => {
    await expectRepair(await cluster.leader());
  });
});

test("balsa verify names the damaged page of a table or an index, and its node", async () => {
  const running = await start(0);
  onTestFinished(() => running.stop());
  const damaged = await followerOf(running);
  const endpoints = ["--endpoints", running.endpoints.join(",")];
  const same = await balsa("verify", "--deep", ...endpoints);
  expect(same).toMatchObject({
    code: 0,
    out: expect.stringContaining("are the same, and undamaged"),
  });
  await rot(damaged, NEEDLE);
  expect(await balsa("verify", ...endpoints)).toMatchObject({
    code: 1,
    out: expect.stringMatching(`node ${damaged.id} is damaged: database "main": page \\d+ of`),
  });
  await expect.poll(() => balsa("verify", ...endpoints)).toMatchObject({ code: 0 });
  // The text is in the table and, on a later page, in its index.
  await rot(damaged, INDEXED, "last");
  expect(await balsa("verify", ...endpoints)).toMatchObject({
    code: 1,
    out: expect.stringContaining(`node ${damaged.id} is damaged:`),
  });
  // A node that has found corruption fetches the database.
  await expect.poll(() => balsa("verify", ...endpoints)).toMatchObject({ code: 0 });
});

test("Ctrl-C ends balsa verify while a node is still reading", async () => {
  const cluster = await TestCluster.start({ nodes: 1 });
  onTestFinished(() => cluster.stop());
  onTestFinished(killAll);
  // Write enough data to make verification take a while.
  await cluster.connect({ deadlineMs: 60_000 }).exec(`
    CREATE VIRTUAL TABLE words USING fts5(x);
    INSERT INTO words WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60000)
      SELECT printf('w%d x%d y%d z%d', i, i * 7, i * 13, i % 9) FROM n`);
  const command = new RunningCommand(["verify", "--endpoints", cluster.endpoints.join(",")]);
  const isReading = (pid: number) => readFileSync(`/proc/${pid}/cmdline`).includes("file-worker");
  const reader = await cluster.until("no reading began", 30_000, async () => {
    return childrenOf(cluster.node(1).pid ?? -1).find(isReading) ?? null;
  });
  // A paused process cannot finish by itself.
  process.kill(reader, "SIGSTOP");
  onTestFinished(() => void (isAlive(reader) && process.kill(reader, "SIGKILL")));
  command.child.kill("SIGINT");
  expect((await command.ended).code).toBe(1);
});
