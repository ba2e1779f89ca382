import { cpSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import type { BalsaError, NodeStatus } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { damageLog } from "../../support/damage.ts";

/** Waits until the status of node `id` satisfies `condition`. */
function statusWhere(
  cluster: TestCluster,
  id: number,
  condition: (status: NodeStatus) => boolean,
): Promise<NodeStatus> {
  return cluster.until(`node ${id} did not say so`, 20_000, async () => {
    const found = (await cluster.status()).nodes.find(
      ({ endpoint }) => endpoint === cluster.node(id).endpoint,
    );
    const status = found?.status ?? null;
    return status !== null && condition(status) ? status : null;
  });
}

describe("an incorrect data directory", () => {
  let cluster: TestCluster;

  beforeEach(async () => {
    cluster = await TestCluster.start();
    await cluster.ready();
    const db = cluster.connect();
    await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY)");
    await db.prepare("INSERT INTO t VALUES (1)").run();
  });

  afterEach(() => cluster.stop());

  it("a node with an emptied directory does not vote", async () => {
    const leader = await cluster.leader();
    const [wiped, other] = cluster.nodes.filter(({ id }) => id !== leader.id);
    if (wiped === undefined || other === undefined) throw new Error("three nodes");
    await wiped.kill();
    await cluster.connect().prepare("INSERT INTO t VALUES (2)").run();
    // Only two nodes have the committed entries, so a majority cannot be formed without one of them.
    await leader.kill();
    rmSync(wiped.dir, { recursive: true });
    wiped.start();
    const status = await statusWhere(
      cluster,
      wiped.id,
      ({ unavailableReason }) => unavailableReason !== undefined,
    );
    expect(status.role).toBe("blank");
    expect(status.unavailableReason).toContain("empty");
    const db = cluster.connect({ deadlineMs: 3_000 });
    const write = db.prepare("INSERT INTO t VALUES (3)").run();
    const error: BalsaError = await write.then(
      () => Promise.reject(new Error("a write without a majority was acknowledged")),
      (reason) => reason,
    );
    expect(["DEADLINE_EXCEEDED", "NO_LEADER", "UNAVAILABLE"]).toContain(error.code);
    leader.start();
    await cluster.voter(wiped.id, 60_000);
    const rows = await cluster.connect().prepare("SELECT id FROM t WHERE id < 3 ORDER BY id").all();
    expect(rows).toEqual([{ id: 1 }, { id: 2 }]);
  });

  it.each([
    ["its disk", "leader"],
    ["its disk", "other"],
    ["its log's bytes", "leader"],
  ] as const)(
    "a node that lost %s is readmitted, and the cluster then survives the failure of the %s node",
    async (what, next) => {
      const leader = await cluster.leader();
      const [lost, other] = cluster.nodes.filter(({ id }) => id !== leader.id);
      if (lost === undefined || other === undefined) throw new Error("three nodes");
      await lost.kill();
      const db = cluster.connect({ deadlineMs: 20_000 });
      const insert = db.prepare("INSERT INTO t VALUES (?)");
      for (let id = 2; id <= 20; id += 1) await insert.run([id]);
      if (what === "its disk") rmSync(lost.dir, { recursive: true });
      else damageLog(join(lost.dir, "log"), () => 0.5);
      lost.start();
      await statusWhere(cluster, lost.id, ({ role }) => role === "follower");
      await cluster.voter(lost.id, 60_000);
      const kept = readdirSync(lost.dir).filter((name) => name.startsWith("log.damaged-"));
      expect(kept).toEqual(what === "its disk" ? [] : ["log.damaged-1"]);
      await (next === "leader" ? leader : other).kill();
      await insert.run([21]);
      const rows = await db.prepare<{ n: number }>("SELECT count(*) AS n FROM t").get();
      expect(rows?.n).toBe(21);
      // The readmitted node has all the data.
      const all = await cluster.connectTo(lost.id).prepare("SELECT count(*) AS n FROM t").get();
      expect(all).toEqual({ n: 21 });
    },
  );

  it.each([
    { starts: "alone", others: false },
    { starts: "with all other nodes", others: true },
  ])(
    "a node that starts $starts does not serve requests from a directory that predates its readmission",
    async ({ others }) => {
      const leader = await cluster.leader();
      const node = cluster.nodes.find(({ id }) => id !== leader.id);
      if (node === undefined) throw new Error("three nodes");
      await node.kill();
      renameSync(node.dir, `${node.dir}.old`);
      node.start();
      await cluster.voter(node.id, 60_000);
      await node.kill();
      rmSync(node.dir, { recursive: true });
      renameSync(`${node.dir}.old`, node.dir);
      if (others) await Promise.all(cluster.nodes.map((each) => each.kill()));
      for (const each of others ? cluster.nodes : [node]) each.start();
      const status = await statusWhere(
        cluster,
        node.id,
        ({ unavailableReason }) => unavailableReason !== undefined,
      );
      expect(status.unavailableReason).toMatch(/its directory was replaced/);
      const db = cluster.connect();
      await db.prepare("INSERT INTO t VALUES (2)").run();
      expect(await db.prepare("SELECT max(id) AS n FROM t").get()).toEqual({ n: 2 });
      const { members } = await cluster.admin.leader();
      expect(members.find(({ id }) => id === node.id)).toMatchObject({ connected: false });
    },
  );

  it("a single node with a damaged log refuses to start and changes nothing", async () => {
    const single = await TestCluster.start({ nodes: 1 });
    try {
      const node = await single.ready();
      await node.stop();
      damageLog(join(node.dir, "log"), () => 0.5);
      node.start();
      await single.until("it did not end", 20_000, async () => node.pid === null || null);
      expect(node.logTail()).toMatch(/LOG_CORRUPTED/);
      expect(readdirSync(node.dir).some((name) => name.startsWith("log.damaged"))).toBe(false);
    } finally {
      await single.stop();
    }
  });

  it("a node refuses to start with another node's directory, and names that node", async () => {
    const [first, second] = cluster.nodes;
    if (first === undefined || second === undefined) throw new Error("three nodes");
    await first.stop();
    await second.stop();
    rmSync(second.dir, { recursive: true });
    cpSync(first.dir, second.dir, { recursive: true });
    second.start();
    await cluster.until("it did not end", 20_000, async () => second.pid === null || null);
    expect(second.logTail()).toMatch(/belongs to node 1/);
  });

  it("a node with a directory from another cluster does not join, and reports why", async () => {
    const foreign = await TestCluster.start();
    try {
      await foreign.ready();
      await foreign.stopNodes();
      const mine = cluster.node(2);
      // A new client uses the cluster whose node answers first.
      const db = cluster.connect();
      expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 1 });
      const before = (await cluster.status()).nodes.map(({ status }) => status?.clusterId)[0];
      await mine.kill();
      rmSync(mine.dir, { recursive: true });
      cpSync(foreign.node(2).dir, mine.dir, { recursive: true });
      mine.start();
      const status = await statusWhere(cluster, 2, ({ unavailableReason }) =>
        /WRONG_CLUSTER/.test(unavailableReason ?? ""),
      );
      expect(status.unavailableReason).toContain(before);
      expect(status.leader).toBe(0);
      await db.prepare("INSERT INTO t VALUES (2)").run();
      expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 2 });
    } finally {
      await foreign.stop();
    }
  });
});
