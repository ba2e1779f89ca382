/**
 * Tests nodes whose data directory is empty, damaged, outdated, or that of another node or cluster.
 */

import { cpSync, readdirSync, renameSync } from "node:fs";
import { join } from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, it, onTestFinished } from "vitest";
import type { BalsaError, NodeStatus } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/command.ts";
import { damageLog } from "../../support/faults/damage.ts";
import { isSoak } from "../../support/runner/cases.ts";

/** Waits until the status of node `id` satisfies `condition`. */
function statusWhere(
  cluster: TestCluster,
  id: number,
  condition: (status: NodeStatus) => boolean,
): Promise<NodeStatus> {
  return cluster.until(`node ${id} did not reach the expected status`, 60_000, async () => {
    const found = (await cluster.status()).nodes.find(
      ({ endpoint }) => endpoint === cluster.node(id).endpoint,
    );
    const status = found?.status ?? null;
    return status !== null && condition(status) ? status : null;
  });
}

async function wipe(node: NodeProcess): Promise<void> {
  await node.kill();
  removeDirectory(node.dir);
}

describe("an incorrect data directory", () => {
  let cluster: TestCluster;

  beforeAll(async () => {
    cluster = await TestCluster.start({ directConnections: true });
  });
  afterAll(() => cluster.stop());

  beforeEach(async () => {
    await cluster.reset();
    await cluster
      .connect()
      .exec("CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)");
  });

  async function byRole(): Promise<[leader: NodeProcess, NodeProcess, NodeProcess]> {
    const leader = await cluster.leader();
    const followers = cluster.nodes.filter((node) => node !== leader);
    return [leader, ...(followers as [NodeProcess, NodeProcess])];
  }

  async function readmitted({ id }: NodeProcess): Promise<void> {
    await statusWhere(cluster, id, ({ role }) => role === "follower");
    await cluster.voter(id, 60_000);
  }

  it("a node with an emptied directory does not vote", async () => {
    const [leader, wiped] = await byRole();
    await wipe(wiped);
    await cluster.connect().prepare("INSERT INTO t VALUES (2)").run();
    // Only two nodes have the committed entries, so a majority cannot be formed without one of
    // them.
    await leader.kill();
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
    await readmitted(wiped);
    const rows = await cluster.connect().prepare("SELECT id FROM t WHERE id < 3 ORDER BY id").all();
    expect(rows).toEqual([{ id: 1 }, { id: 2 }]);
  });

  const LOSSES = [
    ["its log's bytes", "leader"],
    // The smoke tests also remove a disk.
    ["its disk", "other"],
  ] as const;
  it.each(isSoak ? LOSSES : LOSSES.slice(0, 1))(
    "a node that lost %s is readmitted, and the cluster then survives the failure of the %s node",
    async (what, next) => {
      const [leader, lost, other] = await byRole();
      await lost.kill();
      const db = cluster.connect({ deadlineMs: 20_000 });
      const insert = db.prepare("INSERT INTO t VALUES (?)");
      for (let id = 2; id <= 20; id += 1) await insert.run([id]);
      if (what === "its disk") removeDirectory(lost.dir);
      else damageLog(join(lost.dir, "log"), () => 0.5);
      lost.start();
      await readmitted(lost);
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

  it("a node does not serve from a directory that predates its readmission, even if all nodes restart", async () => {
    const [, node] = await byRole();
    await node.kill();
    renameSync(node.dir, `${node.dir}.old`);
    node.start();
    await readmitted(node);
    onTestFinished(() => wipe(node));
    for (const [at, starting] of [[node], cluster.nodes].entries()) {
      await Promise.all(starting.map((each) => each.kill()));
      await wipe(node);
      cpSync(`${node.dir}.old`, node.dir, { recursive: true });
      for (const each of starting) each.start();
      const status = await statusWhere(
        cluster,
        node.id,
        ({ unavailableReason }) => unavailableReason !== undefined,
      );
      expect(status.unavailableReason).toMatch(/its directory was replaced/);
      const db = cluster.connect({ deadlineMs: 60_000 });
      await db.prepare("INSERT INTO t VALUES (NULL)").run();
      expect(await db.prepare("SELECT max(id) AS n FROM t").get()).toEqual({ n: at + 2 });
      const { members } = await cluster.admin.leader();
      expect(members.find(({ id }) => id === node.id)).toMatchObject({ connected: false });
    }
  });

  it("a node with a directory from another cluster does not join, and reports why", async () => {
    const foreign = await TestCluster.start({ directConnections: true });
    onTestFinished(() => foreign.stop());
    await foreign.stopNodes();
    const mine = cluster.node(2);
    // A new client uses the cluster whose node answers first.
    const db = cluster.connect({ deadlineMs: 60_000 });
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 1 });
    const { clusterId } = await cluster.admin.leader();
    await wipe(mine);
    cpSync(foreign.node(2).dir, mine.dir, { recursive: true });
    mine.start();
    onTestFinished(() => wipe(mine));
    const status = await statusWhere(cluster, 2, ({ unavailableReason }) =>
      /WRONG_CLUSTER/.test(unavailableReason ?? ""),
    );
    expect(status.unavailableReason).toContain(clusterId);
    expect(status.leader).toBe(0);
    await db.prepare("INSERT INTO t VALUES (2)").run();
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 2 });
  });
});

describe("a stopped single node", () => {
  let cluster: TestCluster;
  let node: NodeProcess;

  beforeAll(async () => {
    cluster = await TestCluster.start({ nodes: 1 });
    node = cluster.node(1);
    await node.stop();
  });
  afterAll(() => cluster.stop());

  it("a node refuses to start with another node's directory, and names that node", async () => {
    const { dir, endpoint } = node;
    const flags = ["--id", "2", "--dir", dir, "--listen", endpoint, "--peers", `2=${endpoint}`];
    expect(await balsa("serve", ...flags)).toMatchObject({
      code: 1,
      err: expect.stringContaining("belongs to node 1"),
    });
  });

  it("a single node with a damaged log refuses to start and changes nothing", async () => {
    damageLog(join(node.dir, "log"), () => 0.5);
    node.start();
    await cluster.until("the node did not exit", 60_000, async () => node.pid === null || null);
    expect(node.logTail()).toMatch(/LOG_CORRUPTED/);
    expect(readdirSync(node.dir).some((name) => name.startsWith("log.damaged"))).toBe(false);
  });
});
