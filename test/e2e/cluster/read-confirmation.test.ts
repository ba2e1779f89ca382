/** Tests on real nodes when linearizable reads do without the leader's round. */

import { expect, onTestFinished, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { readsServed } from "../../support/programs/prometheus-text.ts";

async function start(lease: "on" | "off"): Promise<TestCluster> {
  const cluster = await TestCluster.start({
    directConnections: true,
    args: ["--read-lease", lease],
  });
  onTestFinished(() => cluster.stop());
  await cluster.connect().exec("CREATE TABLE t (n); INSERT INTO t VALUES (1)");
  return cluster;
}

/** Reads until the leader has served ten more reads in this way. No read may fail. */
async function readUntil(how: "leased" | "probed", cluster: TestCluster, db: Database) {
  const served = async () => {
    const { node } = await db.prepare("SELECT 1").query();
    return readsServed(how, cluster.node(node ?? 0).endpoint);
  };
  for (const before = await served(); (await served()) < before + 10; )
    for (let at = 0; at < 10; at += 1)
      expect(await db.sql`SELECT n FROM t`.get()).toEqual({ n: 1 });
}

test("a client confirms its reads through either follower, and after the members change", async () => {
  const cluster = await start("off");
  const leader = await cluster.leader();
  const db = cluster.connect({ endpoints: [leader.endpoint], deadlineMs: 60_000 });
  await readUntil("probed", cluster, db);
  const followers = cluster.nodes.filter((node) => node !== leader);
  for (const follower of followers) {
    follower.signal("SIGSTOP");
    await readUntil("probed", cluster, db).finally(() => follower.signal("SIGCONT"));
  }
  await cluster.add();
  await followers[0]?.kill();
  await readUntil("probed", cluster, db);
  expect(await readsServed("leased", leader.endpoint)).toBe(0);
});

test("with the lease on, a client's reads use it, and those of the libSQL service do not", async () => {
  const cluster = await start("on");
  const { endpoint } = await cluster.leader();
  const before = await readsServed("leased", endpoint);
  const requests = Array(30).fill({ type: "execute", stmt: { sql: "SELECT n FROM t" } });
  const body = JSON.stringify({ requests: [...requests, { type: "close" }] });
  const response = await fetch(`http://${endpoint}/v2/pipeline`, { method: "POST", body });
  expect(await response.text()).toContain('"rows"');
  expect(await readsServed("leased", endpoint)).toBe(before);
  await readUntil("leased", cluster, cluster.connect({ endpoints: [endpoint] }));
  expect(await readsServed("probed", endpoint)).toBe(0);
});
