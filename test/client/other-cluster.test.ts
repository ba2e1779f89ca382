/** Tests that a client refuses to mix endpoints from different clusters. */

import { afterEach, expect, test, vi } from "vitest";
import { ClusterAdmin, connect, type Database } from "../../src/client/index.ts";
import { successorId } from "../../src/model/cluster-id.ts";
import { freePorts } from "../../src/testing/free-ports.ts";
import { FakeCluster, until } from "./fake-cluster.ts";

const clusters: FakeCluster[] = [];

afterEach(() => {
  for (const cluster of clusters.splice(0)) cluster.stop();
});

async function start(clusterId: string, nodes = 1, ports?: number[]): Promise<FakeCluster> {
  const cluster = new FakeCluster(clusterId);
  clusters.push(cluster);
  await cluster.start(nodes, ports);
  return cluster;
}

/** Waits until the client has confirmed that all nodes belong to its cluster. */
async function greeted(cluster: FakeCluster, db: Database): Promise<void> {
  await until(() => cluster.nodes.every(({ streams }) => streams.size === 1));
  // Status responses arrive after the greetings, because they use the same connections.
  await db.status();
}

test("a client with endpoints in two clusters fails all calls with an error that names both", async () => {
  const [one, other] = [await start("one"), await start("other")];
  const db = connect({ endpoints: [one.node(0).address, other.node(0).address] });
  const message = expect.stringMatching(/:\d+ to (one, and .* to other|other, and .* to one);/);
  const refusal = { code: "WRONG_CLUSTER", outcome: "not-applied", message };
  const read = db.with({ consistency: "stale" }).prepare("SELECT 1");
  const first = [read.all(), db.exec("DELETE FROM t")];
  for (const call of first) await expect(call).rejects.toMatchObject(refusal);
  await expect(read.all()).rejects.toMatchObject(refusal);
  await expect(db.transaction(async () => {}, { readOnly: true })).rejects.toMatchObject(refusal);
  expect(clusters.flatMap((cluster) => cluster.node(0).received)).toEqual([]);
  await db.close();
});

test("a client keeps working if one of its nodes is replaced by a node from another cluster", async () => {
  const own = await start("one", 2);
  const db = connect({ endpoints: own.endpoints });
  await db.prepare("SELECT 1").all();
  await greeted(own, db);
  const { port } = own.node(1);
  own.node(1).kill();
  const other = await start("other", 1, [port]);
  const opened = vi.spyOn(other.node(0).streams, "add");
  // The client reconnects only after it has closed the connection to the other cluster.
  while (opened.mock.calls.length < 2) await db.status();
  await db.prepare("INSERT INTO t VALUES (1)").run();
  expect(own.executed).toHaveLength(1);
  await db.close();
});

test("a client stops using its cluster after connecting to a member on which balsa recover was run", async () => {
  const id = "0123456789abcdef".repeat(2);
  const own = await start(id, 2);
  const db = connect({ endpoints: own.endpoints });
  await db.prepare("SELECT 1").all();
  await greeted(own, db);
  const { port } = own.node(1);
  own.node(1).kill();
  await start(successorId(id, "f".repeat(16)), 1, [port]);
  await vi.waitFor(async () => {
    await db.status();
    await expect(db.prepare("SELECT 1").all()).rejects.toThrow(/balsa recover has replaced/);
  }, 20_000);
  await expect(db.exec("DELETE FROM t")).rejects.toMatchObject({ code: "WRONG_CLUSTER" });
  expect(own.executed).toEqual([]);
  await db.close();
});

const OLD = "0123456789abcdef".repeat(2);
const RECOVERED = successorId(OLD, "f".repeat(16));

test.for(["old", "recovered"])(
  "a client ignores and reports a node from before balsa recover, if the %s node starts first",
  async (first) => {
    const port = await freePorts(2);
    const endpoints = [port, port + 1].map((each) => `127.0.0.1:${each}`);
    const startOld = async () => {
      const cluster = await start(OLD, 1, [port]);
      cluster.lead(null);
      return cluster;
    };
    const early = first === "old" ? await startOld() : await start(RECOVERED, 1, [port + 1]);
    const db = connect({ endpoints });
    await db.status();
    const late = first === "old" ? await start(RECOVERED, 1, [port + 1]) : await startOld();
    const [old, recovered] = first === "old" ? [early, late] : [late, early];
    await db.status();
    await db.prepare("INSERT INTO t VALUES (1)").run();
    expect([old.executed.length, recovered.executed.length]).toEqual([0, 1]);

    const admin = new ClusterAdmin({ endpoints });
    expect((await admin.leader()).clusterId).toBe(RECOVERED);
    const message = expect.stringContaining(`${endpoints[0]} is an old node`);
    for (const { problems } of [await db.status(), await admin.status()])
      expect(problems).toMatchObject([{ code: "TWO_CLUSTERS", message }]);
    admin.close();
    await db.close();
  },
);

test("a client whose cluster was replaced fails with WRONG_CLUSTER and suggests a restart only once", async () => {
  const one = await start("one", 3);
  const db = connect({ endpoints: one.endpoints });
  await db.prepare("INSERT INTO t VALUES (1)").run();
  await greeted(one, db);
  one.stop();
  await start(
    "other",
    3,
    one.nodes.map(({ port }) => port),
  );
  await expect(db.prepare("SELECT 1").all()).rejects.toMatchObject({
    code: "WRONG_CLUSTER",
    outcome: "not-applied",
    message: expect.stringMatching(
      /^[\d.:]+ now belongs to a different cluster[^;]*: restart this client$/,
    ),
  });
  await db.close();
});

test("a client that reconnects before the new cluster is formed fails with WRONG_CLUSTER afterwards", async () => {
  const one = await start("one");
  const db = connect({ endpoints: one.endpoints });
  await db.prepare("INSERT INTO t VALUES (1)").run();
  one.stop();
  const other = await start("", 1, [one.node(0).port]);
  other.lead(null);
  const opened = vi.spyOn(other.node(0).streams, "add");
  const stale = db.with({ consistency: "stale" }).prepare("SELECT 1").all();
  const calls = [stale, db.prepare("INSERT INTO t VALUES (2)").run()];
  const refused = calls.map((call) =>
    expect(call).rejects.toMatchObject({ code: "WRONG_CLUSTER" }),
  );
  await until(() => opened.mock.calls.length > 0);
  other.id = "other";
  other.lead(other.node(0));
  await Promise.all(refused);
  expect(other.node(0).received).toEqual([]);
  await db.close();
});

test("a client that connected before its cluster was formed still detects a replaced cluster", async () => {
  const one = await start("");
  one.lead(null);
  const db = connect({ endpoints: one.endpoints });
  const first = db.prepare("INSERT INTO t VALUES (1)").run();
  await until(() => one.node(0).streams.size === 1);
  one.id = "one";
  one.lead(one.node(0));
  await first;
  one.stop();
  await start("other", 1, [one.node(0).port]);
  const message = expect.stringContaining("now belongs to a different cluster");
  const refusal = { code: "WRONG_CLUSTER", message };
  await expect(db.prepare("SELECT 1").all()).rejects.toMatchObject(refusal);
  await db.close();
});
