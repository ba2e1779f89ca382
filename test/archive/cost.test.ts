/** The requests of archivers: few listings, and none of old objects. */

import { afterEach, expect, test } from "vitest";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

let cluster: ArchivingCluster;

afterEach(() => cluster.close());

test("three nodes under steady writes make at most five listings a minute", async () => {
  cluster = await ArchivingCluster.open(3, () => new MemoryStore());
  cluster.intervalMs = 10_000;
  for (const node of cluster.nodes) node.restart();
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(20_000);
  const requests = cluster.record();
  const minutes = 15;
  for (let ms = 0; ms < minutes * 60_000; ms += 5_000) {
    cluster.write("INSERT INTO t VALUES (1)");
    await cluster.pass(5_000);
  }
  const count = (kind: string) => requests.filter((request) => request.startsWith(kind)).length;
  expect(count("list") / minutes).toBeLessThanOrEqual(5);
  expect(count("put") / minutes).toBeLessThanOrEqual(6);
});

test("a restart, a check, a call and a new copy list no log object before the newest copy", async () => {
  const store = new MemoryStore();
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.write("CREATE TABLE t (a)");
  const zero = "0".repeat(16);
  for (let at = 0; at < 1_000; at += 1) {
    const name = `${zero}-${zero}-${String(at).padStart(32, "0")}.gz`;
    store.objects.set(`${CLUSTER}/log/0000000/000/000/${name}`, Buffer.alloc(30));
  }
  await cluster.pass(1_000);
  cluster.node(1).restart();
  await cluster.node(1).archiver.archived(cluster.write("INSERT INTO t VALUES (1)"), 1_000);
  cluster.nowMs += 86_400_000;
  await cluster.pass(2_000);
  expect(await cluster.archive.bases()).toHaveLength(2);
  expect(store.listed).toBeLessThan(100);
});
