/** Tests that a cloned data directory that writes to the original's archive raises an alarm. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { ArchivingCluster } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

let store: MemoryStore;
let production: ArchivingCluster;
let staging: ArchivingCluster;

beforeEach(async () => {
  store = new MemoryStore();
  production = await ArchivingCluster.open(1, () => store);
  staging = await ArchivingCluster.open(1, () => store);
  for (const cluster of [production, staging]) cluster.write("CREATE TABLE t (a)");
  await production.pass(1_000);
  await staging.pass(1_000);
});

afterEach(() => Promise.all([production.close(), staging.close()]));

async function write(cluster: ArchivingCluster, count: number): Promise<void> {
  const name = cluster === staging ? "staging" : "production";
  for (let at = 0; at < count; at += 1) cluster.write(`INSERT INTO t VALUES ('${name}')`);
  await cluster.pass(1_500);
}

async function check(cluster: ArchivingCluster): Promise<string> {
  cluster.nowMs += 30_000;
  await cluster.pass(1_500);
  return cluster.node(1).problems;
}

test.each([0, 1, 2, 3])(
  "a cluster with %i new entries stores a fork marker after its clone uploads two entries, and both report it",
  async (count) => {
    await write(staging, 2);
    await write(production, count);
    expect(await check(production)).toMatch(/^ARCHIVE_FORKED .*from entry 2 .*stopped archiving/);
    expect(await production.forks()).toMatchObject([{ index: 2, node: 1 }]);
    expect(await check(staging)).toMatch(/^ARCHIVE_FORKED .*a second cluster/);
    for (const cluster of [production, staging]) {
      const call = cluster.node(1).archiver.archived(cluster === staging ? 3 : 1, 1_000);
      await expect(call).rejects.toMatchObject({ code: "REFUSED" });
    }
  },
);

test.each([false, true])(
  "a cluster detects its clone's objects among its own (checked before: %s)",
  async (isChecked) => {
    await write(staging, 1);
    const foreign = [...store.objects].filter(([key]) => key.includes("/log/"));
    for (const [key] of foreign) store.objects.delete(key);
    staging.node(1).archiver.stop();
    await write(production, 2);
    await write(production, 2);
    if (isChecked) await check(production);
    for (const [key, content] of foreign) store.objects.set(key, content);
    await check(production);
    expect(await production.forks()).toMatchObject([{ index: 2 }]);
  },
);

test("a clone that cannot compare its log does not take over an archive with a fork marker", async () => {
  await write(production, 1);
  await write(staging, 3);
  staging.node(1).firstIndex = 5;
  staging.node(1).restart();
  expect(await check(staging)).toMatch(/^ARCHIVE_FORKED/);
  expect(await production.bases()).toHaveLength(1);
});

test("removing the fork marker clears the alarm only once the clone has stopped", async () => {
  await write(production, 1);
  await write(staging, 1);
  const removeMarks = () => {
    for (const key of store.objects.keys()) if (key.includes("fork")) store.objects.delete(key);
  };
  removeMarks();
  await staging.pass(1_500);
  expect(await check(production)).toMatch(/^ARCHIVE_FORKED/);
  removeMarks();
  await write(production, 1);
  expect(production.node(1).problems).toBe("");
  expect(production.node(1).archiver.state.archivedIndex).toBe(3);
});
