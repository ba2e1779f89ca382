/** Tests linearizable reads by an app whose machine is frozen together with the leader. */

import { afterEach, expect, test, vi } from "vitest";
import { FaultCluster } from "../../support/clusters/cluster.ts";

let cluster: FaultCluster;

afterEach(async (context) => {
  vi.restoreAllMocks();
  await cluster.finish(context);
});

test("after a freeze, an app sees the rows and tables that another leader has written", async () => {
  cluster = await FaultCluster.start({ freezesClocks: true });
  await cluster.connect().exec("CREATE TABLE t (n); INSERT INTO t VALUES (0)");
  for (const n of [1, 2, 3]) {
    const leader = await cluster.leader();
    const app = cluster.connect();
    const read = (sql: string) => app.prepare(sql).pluck().get();
    for (let at = 0; at < 100; at += 1) await read("SELECT n FROM t");
    // Both clocks skip the freeze. The leader is also cut off, so it cannot learn of its successor.
    const stoppedAt = performance.now();
    cluster.freeze(leader);
    const { network } = cluster;
    const links = network.links((from, to) => from === leader || to === leader);
    await network.change(links, { isCut: true });
    const others = cluster.clients.endpoints(cluster.ids.filter((id) => id !== leader));
    const write = `UPDATE t SET n = ${n}; CREATE TABLE t${n} AS SELECT ${n}`;
    await cluster.connect({ endpoints: others, deadlineMs: 60_000 }).exec(write);
    const now = performance.now.bind(performance);
    const lostMs = now() - stoppedAt;
    vi.spyOn(performance, "now").mockImplementation(() => now() - lostMs);
    const reads = Promise.all([read("SELECT n FROM t"), read(`SELECT * FROM t${n}`)]);
    cluster.resume(leader);
    expect(await reads).toEqual([n, n]);
    vi.restoreAllMocks();
    await network.heal();
    await cluster.recovered();
  }
});
