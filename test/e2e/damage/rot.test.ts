/** Tests bit rot in the main.db of a running node. */

import { closeSync, openSync, readFileSync, readSync, writeSync } from "node:fs";
import { join } from "node:path";
import { afterEach, expect, test } from "vitest";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa, killAll, RunningCommand, until } from "../../cli/command.ts";

let cluster: TestCluster | null = null;

afterEach(async () => {
  killAll();
  await cluster?.stop();
  cluster = null;
});

/** Five seconds, expressed in hours. */
const SECONDS = 5 / 3_600;
/** The number of 8 KiB rows, chosen to exceed SQLite's caches. */
const ROWS = 5_000;
const NEEDLE = "a row that no write changes";
const INDEXED = "a text that is in a table and in its index";

async function start(contentCheckHours: number): Promise<TestCluster> {
  const args = ["--content-check-hours", String(contentCheckHours)];
  cluster = await TestCluster.start({ args });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec(`
    CREATE TABLE calm (id INTEGER PRIMARY KEY, v TEXT);
    CREATE TABLE other (id INTEGER PRIMARY KEY, v TEXT UNIQUE)`);
  const fill = `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
    INSERT INTO calm(v) SELECT hex(randomblob(4096)) FROM n`;
  for (let rows = 0; rows < ROWS; rows += 500) await db.exec(fill);
  // These rows come last, so that an early checkpoint cannot put them in pages that later writes replace.
  await db.exec(
    `INSERT INTO calm VALUES (0, '${NEEDLE}'); INSERT INTO other(v) VALUES ('${INDEXED}')`,
  );
  await cluster.caughtUp();
  return cluster;
}

/** Flips one bit in every occurrence of `text` in the file, because a page may hold a stale copy. */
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

function foundBy(node: NodeProcess): boolean {
  const lines = node.logTail(10_000).split("\n");
  return lines.some((line) => line.includes("its content differs from the majority's"));
}

/** Waits until the node has fetched another node's database and all nodes are serving. */
async function heals(running: TestCluster, damaged: NodeProcess): Promise<void> {
  await running.until("the node did not heal", 60_000, async () => {
    const { nodes } = await running.status();
    const all = nodes.every(
      ({ status }) => status != null && status.unavailableReason === undefined && status.leader > 0,
    );
    return (
      (all && damaged.logTail(10_000).includes("the database was replaced by a snapshot")) || null
    );
  });
  await running.caughtUp();
}

test("the content check finds and repairs a corrupt page on a follower", {
  timeout: 120_000,
}, async () => {
  const running = await start(SECONDS);
  const damaged = await followerOf(running);
  await rot(damaged, NEEDLE);
  await running.until("the rot was not found", 60_000, async () => foundBy(damaged) || null);
  for (const node of running.nodes) expect(foundBy(node)).toBe(node === damaged);
  await heals(running, damaged);
  for (const node of running.nodes) {
    const look = running.connectTo(node.id).with({ consistency: "stale" });
    expect(await look.prepare("SELECT v FROM calm WHERE id = 0").get()).toEqual({ v: NEEDLE });
  }
});

test("the content check finds and repairs a corrupt page on the leader", {
  timeout: 120_000,
}, async () => {
  const running = await start(SECONDS);
  const damaged = await running.leader();
  await rot(damaged, NEEDLE);
  await running.until("the rot was not found", 60_000, async () => foundBy(damaged) || null);
  await heals(running, damaged);
  expect((await running.leader()).id).not.toBe(damaged.id);
});

test("balsa verify names the corrupt table and its node, and --deep also finds corrupt indexes", {
  timeout: 120_000,
}, async () => {
  const running = await start(0);
  const damaged = await followerOf(running);
  const endpoints = ["--endpoints", running.endpoints.join(",")];
  const same = await balsa("verify", "--deep", ...endpoints);
  expect(same).toMatchObject({
    code: 0,
    out: expect.stringContaining("are the same, and undamaged"),
  });
  // The text is in the table and, on a later page, in its index.
  await rot(damaged, INDEXED, "last");
  const deep = await balsa("verify", "--deep", ...endpoints);
  expect(deep).toMatchObject({
    code: 1,
    out: expect.stringContaining(`node ${damaged.id} is damaged:`),
  });
  await rot(damaged, NEEDLE);
  const verified = await balsa("verify", "--json", ...endpoints);
  expect(verified.code).toBe(1);
  const { tables } = JSON.parse(verified.out) as {
    tables: { name: string; same: boolean; odd: number[] }[];
  };
  expect(tables.filter(({ same: isSame }) => !isSame)).toMatchObject([
    { name: "calm", odd: [damaged.id] },
  ]);
});

test("interrupting balsa verify with Ctrl-C also stops the work on the nodes", {
  timeout: 120_000,
}, async () => {
  const running = await start(0);
  // Write enough data to make verification take a while.
  await running.connect().exec(`
    CREATE VIRTUAL TABLE words USING fts5(x);
    INSERT INTO words WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 60000)
      SELECT printf('w%d x%d y%d z%d', i, i * 7, i * 13, i % 9) FROM n`);
  const command = new RunningCommand(["verify", "--endpoints", running.endpoints.join(",")]);
  const readers = () => running.nodes.flatMap((node) => childrenOf(node.pid ?? 0));
  await until(
    () => readers().some((name) => name.includes("snapshot")),
    () => "no reading began",
  );
  command.child.kill("SIGINT");
  const { code } = await command.ended;
  expect(code).toBe(1);
  await until(
    () => !readers().some((name) => name.includes("snapshot")),
    () => "a node reads on",
  );
});

/** Returns the titles of a process's children. */
function childrenOf(pid: number): string[] {
  const text = readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8");
  return text.split(" ").flatMap((child) => {
    try {
      return child === "" ? [] : [readFileSync(`/proc/${child}/cmdline`, "utf8")];
    } catch {
      return [];
    }
  });
}
