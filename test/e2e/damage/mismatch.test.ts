import { join } from "node:path";
import Database from "better-sqlite3";
import { afterEach, beforeEach, describe, expect, it } from "vitest";
import type { Database as Client, NodeStatus } from "../../../src/client/index.ts";
import { readFileContent } from "../../../src/engine/content/content-digest.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const WAIT_MS = 40_000;

describe("a node whose data differs", () => {
  let cluster: TestCluster;
  let db: Client;

  beforeEach(async () => {
    cluster = await TestCluster.start();
    await cluster.ready();
    db = cluster.connect();
    await db.exec(
      "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER); INSERT INTO t VALUES (1, 10), (2, 10)",
    );
    await cluster.caughtUp();
  });

  afterEach(() => cluster.stop());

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

  /** Changes the file of a killed node, which has no seal and is therefore not checked. */
  function change(node: NodeProcess, sql: string): void {
    const file = new Database(join(node.dir, "main.db"));
    file.exec(sql);
    file.close();
  }

  async function expectEqualFiles(): Promise<void> {
    await cluster.caughtUp();
    await cluster.stopNodes();
    const contents = cluster.nodes.map(({ dir }) => readFileContent(join(dir, "main.db")).digest);
    expect(new Set(contents).size).toBe(1);
  }

  const raise = () => {
    return db.prepare<{ n: number }>("UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n").get();
  };

  it("a follower whose data has diverged fetches the database from another node and resumes serving", async () => {
    const leader = await cluster.leader();
    const [diverged] = cluster.nodes.filter(({ id }) => id !== leader.id);
    if (diverged === undefined) throw new Error("three nodes");
    await diverged.kill();
    change(diverged, "UPDATE t SET n = 20");
    diverged.start();
    await cluster.ready();
    expect(await raise()).toEqual({ n: 11 });
    await cluster.until("the difference was not found", WAIT_MS, async () => {
      return diverged.logTail(200).includes("the database was replaced by a snapshot") || null;
    });
    await healed(diverged.id);
    const read = cluster.connectTo(diverged.id).with({ consistency: "stale" });
    expect(await read.prepare("SELECT n FROM t").all()).toEqual([{ n: 11 }, { n: 10 }]);
    expect(await raise()).toEqual({ n: 12 });
    await expectEqualFiles();
  });

  it("a leader whose data has diverged transfers leadership and fetches the majority's database", async () => {
    const first = await cluster.leader();
    await first.kill();
    change(first, "UPDATE t SET n = 20");
    first.start();
    await cluster.ready();
    await cluster.admin.transferLeadership(first.id);
    await cluster.ready();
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
    await expectEqualFiles();
  });
});
