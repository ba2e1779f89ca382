/** Tests a node whose rows differ from those of the others, so that a write has different effects on it. */

import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, beforeEach, describe, expect, it } from "vitest";
import type { Database as Client, NodeStatus } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const WAIT_MS = 40_000;

describe("a node whose data differs", () => {
  let cluster: TestCluster;
  let db: Client;

  beforeAll(async () => {
    cluster = await TestCluster.start({ directConnections: true });
    db = cluster.connect({ deadlineMs: WAIT_MS });
  });
  afterAll(() => cluster.stop());

  beforeEach(async () => {
    await cluster.reset();
    await db.exec(
      "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (1, 10), (2, 10)",
    );
  });

  async function statusOf(id: number): Promise<NodeStatus | null> {
    const { endpoint } = cluster.node(id);
    const { nodes } = await cluster.status();
    return nodes.find((node) => node.endpoint === endpoint)?.status ?? null;
  }

  /** Waits until the given nodes have applied all committed entries and are serving requests. */
  async function healed(...ids: number[]): Promise<void> {
    for (const id of ids) {
      await cluster.until(`node ${id} did not heal`, WAIT_MS, async () => {
        const status = await statusOf(id);
        const isUp = status !== null && status.appliedIndex === status.commitIndex;
        return (isUp && status.unavailableReason === undefined && status.leader > 0) || null;
      });
    }
  }

  /** Changes the rows in the file of a killed node, which has no seal and is therefore not checked. */
  async function diverge(node: NodeProcess): Promise<void> {
    // A node commits the entries that it has applied before it serves a read.
    const read = cluster.connectTo(node.id).prepare("SELECT n FROM t");
    await expect.poll(async () => (await read.query()).node).toBe(node.id);
    await node.kill();
    new Database(join(node.dir, "main.db")).exec("UPDATE t SET n = 20").close();
    node.start();
    await cluster.ready();
  }

  async function lead({ id }: NodeProcess): Promise<void> {
    await cluster.until(`node ${id} did not become the leader`, WAIT_MS, async () => {
      if ((await cluster.ready()).id === id) return true;
      await cluster.admin.transferLeadership(id);
      return null;
    });
  }

  const raise = () => {
    return db.prepare<{ n: number }>("UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n").get();
  };

  it("a follower whose data has diverged fetches the database from another node and resumes serving", async () => {
    const leader = await cluster.leader();
    const [diverged] = cluster.nodes.filter(({ id }) => id !== leader.id);
    if (diverged === undefined) throw new Error("three nodes");
    await diverge(diverged);
    await lead(leader);
    expect(await raise()).toEqual({ n: 11 });
    await cluster.until("the difference was not found", WAIT_MS, async () => {
      return diverged.logTail(200).includes("the database was replaced by a snapshot") || null;
    });
    await healed(diverged.id);
    const read = cluster.connectTo(diverged.id).with({ consistency: "stale" });
    expect(await read.prepare("SELECT n FROM t").all()).toEqual([{ n: 11 }, { n: 10 }]);
    expect(await raise()).toEqual({ n: 12 });
    await cluster.assertIdentical();
  });

  it("a leader whose data has diverged transfers leadership and fetches the majority's database", async () => {
    const first = await cluster.leader();
    await diverge(first);
    await lead(first);
    // The wrong result is not detected yet.
    expect(await raise()).toEqual({ n: 21 });
    await cluster.until("the other nodes did not log the majority's digest", WAIT_MS, async () => {
      const others = cluster.nodes.filter(({ id }) => id !== first.id);
      return (
        others.every((node) => node.logTail(200).includes("applying the majority's digest")) || null
      );
    });
    await healed(1, 2, 3);
    expect(await raise()).toEqual({ n: 12 });
    // After a restart, the same entries produce the same result.
    await cluster.stopNodes();
    for (const node of cluster.nodes) node.start();
    await cluster.ready();
    expect(await raise()).toEqual({ n: 13 });
    await cluster.assertIdentical();
  });
});
