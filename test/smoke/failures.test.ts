/** Injects each kind of failure once into a single cluster of real processes. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { Client, credentials } from "@grpc/grpc-js";
import Sqlite from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, expect, test } from "vitest";
import type { Database } from "../../src/client/index.ts";
import type { NodeProcess } from "../../src/server/node-process.ts";
import { removeDirectory } from "../../src/std/files.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { fromGrpc } from "../../src/wire/status.ts";
import { balsa } from "../cli/command.ts";
import { untilDropped } from "../support/clusters/log-compaction.ts";
import { writeOnce } from "../support/clusters/write-once.ts";

const CLIENT = new URL("../../dist/client/index.js", import.meta.url).href;
const REPLACED = "the database was replaced by a snapshot";
const LOG_TAIL = 100;
const PENDING_WRITES_MAX = 16;

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  const limits = ["--log-tail-entries", LOG_TAIL, "--max-pending-writes", PENDING_WRITES_MAX];
  cluster = await TestCluster.start({
    args: [...limits.map(String), "--log-level", "debug"],
    directConnections: true,
  });
  db = cluster.connect({ deadlineMs: 30_000 });
  await cluster.ready();
});

beforeEach(async () => {
  await db.exec("DROP TABLE IF EXISTS t; CREATE TABLE t (id INTEGER PRIMARY KEY, n)");
  await cluster.caughtUp();
});

afterAll(() => cluster?.stop());

const count = async () => (await db.prepare("SELECT count(*) AS n FROM t").get())?.["n"];

async function insert(rows: number): Promise<void> {
  const one = db.prepare("INSERT INTO t (n) VALUES (0)");
  await Promise.all(Array.from({ length: rows }, () => one.run()));
}

async function follower(): Promise<NodeProcess> {
  const { id } = await cluster.leader();
  return cluster.node((id % cluster.nodes.length) + 1);
}

/** Starts the node and waits until it has the same data as the others. */
async function restart(node: NodeProcess): Promise<void> {
  node.start();
  await cluster.ready();
  await cluster.caughtUp();
}

/** Waits until the node logs that it has installed another node's database. */
async function replaced(node: NodeProcess, action: () => Promise<void>): Promise<void> {
  const times = () => node.logTail(1_000_000).split(REPLACED).length;
  const before = times();
  await action();
  await cluster.until(`node ${node.id} took no database`, 30_000, async () => {
    return times() > before || null;
  });
  await cluster.caughtUp();
}

test("clients keep writing when the leader is killed, and no acknowledged write is lost", async () => {
  let written = 0;
  let isOver = false;
  const write = async () => {
    while (!isOver) {
      await db.prepare("INSERT INTO t (n) VALUES (0)").run();
      written += 1;
    }
  };
  const writers = Promise.all(Array.from({ length: 8 }, write));
  const progress = (rows: number) =>
    cluster.until("the writers stopped", 30_000, async () => written > rows || null);
  await progress(100);
  const old = await cluster.killLeader();
  await progress(written + 100);
  isOver = true;
  await writers;
  expect(await count()).toBe(written);
  await restart(old);
});

test("another node becomes leader while the leader is paused", async () => {
  const paused = await cluster.leader();
  paused.signal("SIGSTOP");
  await insert(1);
  expect((await cluster.leader()).id).not.toBe(paused.id);
  paused.signal("SIGCONT");
  await cluster.ready();
  expect(await count()).toBe(1);
});

test("a cluster keeps all rows after all its nodes are killed", async () => {
  await insert(50);
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  for (const node of cluster.nodes) node.start();
  await cluster.ready();
  expect(await count()).toBe(50);
});

test("a follower fetches a snapshot when the log no longer contains the next entry it needs", async () => {
  const node = await follower();
  await node.kill();
  const { index } = await db.prepare("INSERT INTO t (n) VALUES (0)").run();
  await insert(LOG_TAIL * 2);
  for (const other of cluster.nodes.filter((each) => each !== node)) {
    await untilDropped(index, () => other.logTail(1_000_000));
  }
  await replaced(node, () => restart(node));
});

test("a node that lost its disk becomes a voter again", async () => {
  const node = await follower();
  await insert(1);
  await node.kill();
  removeDirectory(node.dir);
  await replaced(node, async () => node.start());
  await cluster.voter(node.id);
});

test("a node replaces all its files when another program has changed its catalog", async () => {
  const node = await follower();
  await insert(1);
  await cluster.caughtUp();
  await node.stop();
  const file = new Sqlite(join(node.dir, "main.db"));
  file.exec("UPDATE t SET n = 99");
  file.close();
  new Sqlite(join(node.dir, "catalog.db")).exec("CREATE TABLE other (n)").close();
  await replaced(node, async () => node.start());
  expect(existsSync(join(node.dir, "catalog.db.changed"))).toBe(false);
  const local = cluster.connectTo(node.id).with({ consistency: "stale" });
  expect(await local.prepare("SELECT n FROM t").get()).toEqual({ n: 0 });
});

test("a node rejects writes that exceed --max-pending-writes as OVERLOADED and does not apply them", async () => {
  const terms = async () => (await cluster.status()).nodes.map(({ status }) => status?.term);
  const before = await terms();
  const { endpoint } = await cluster.leader();
  const client = new Client(endpoint, credentials.createInsecure());
  const write = () => writeOnce(client, "INSERT INTO t (n) VALUES (0)", true);
  let applied = 0;
  let refused = 0;
  // The number of writes that arrive at once depends on the machine. A needlessly large burst would
  // delay heartbeats.
  for (let burst = 2 * PENDING_WRITES_MAX; refused === 0; burst *= 2) {
    expect(burst).toBeLessThan(10_000);
    for (const answer of await Promise.all(Array.from({ length: burst }, write))) {
      if (answer === "applied") {
        applied += 1;
        continue;
      }
      refused += 1;
      expect(fromGrpc(answer, "unknown")).toMatchObject({
        code: "OVERLOADED",
        outcome: "not-applied",
        facts: { limit: "pendingWrites", value: `${PENDING_WRITES_MAX}` },
      });
    }
  }
  client.close();
  const metrics = await (await fetch(`http://${endpoint}/metrics`)).text();
  const [, counted] =
    /^balsa_overloaded_total\{limit="pendingWrites"\} (\d+)$/m.exec(metrics) ?? [];
  expect(Number(counted)).toBeGreaterThanOrEqual(refused);
  expect(await count()).toBe(applied);
  expect(await terms()).toEqual(before);
});

test("a transaction is rolled back when its client is killed", async () => {
  const script = `
    import { connect } from ${JSON.stringify(CLIENT)};
    const db = connect({ endpoints: ${JSON.stringify(cluster.endpoints)} });
    await db.transaction(async (tx) => {
      await tx.exec("INSERT INTO t (n) VALUES (1)");
      console.log("open");
      await new Promise(() => setInterval(() => {}, 1000));
    }, { idleMs: 30000, totalMs: 30000 });`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", script]);
  await once(child.stdout, "data");
  const waiting = db.prepare("INSERT INTO t (n) VALUES (2)").run();
  child.kill("SIGKILL");
  await waiting;
  expect(await db.prepare("SELECT n FROM t").all()).toEqual([{ n: 2 }]);
});

test("all nodes have the same content after these failures", async () => {
  const verified = await balsa("verify", "--deep", "--endpoints", cluster.endpoints.join(","));
  expect(verified).toMatchObject({ code: 0 });
  expect(verified.out).toContain("nodes 1, 2, 3 are the same");
});
