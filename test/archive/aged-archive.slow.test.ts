/** Tests that the cost of a question about the recent past does not grow with the archive's age. */

import { expect, onTestFinished, test } from "vitest";
import { planRestore, RECENT_DAYS } from "../../src/archive/coverage.ts";
import { findWrites, searchPage } from "../../src/archive/search.ts";
import { readStatus } from "../../src/archive/status.ts";
import { ArchivingCluster } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const DAY_MS = 86_400_000;
const HOUR_MS = 3_600_000;
/** A real day has thousands of objects, for which pages of one key make up. */
const PAGE_KEYS = [1, 1_000];

test("on day 400, each operation makes at most twice the requests that it makes on day 8", {
  timeout: 600_000,
}, async () => {
  const store = new MemoryStore();
  const cluster = await ArchivingCluster.open(1, () => store);
  onTestFinished(() => cluster.close());
  const { archive } = cluster;
  const node = cluster.node(1);
  const write = () => cluster.write("REPLACE INTO t VALUES (1, random())");
  let mistake = 0;
  const operations: Record<string, () => Promise<unknown>> = {
    status: () => readStatus(archive, RECENT_DAYS),
    "Backups page": () => node.archiver.ranges({ days: RECENT_DAYS }),
    async search() {
      const query = { text: "replace", sinceMs: cluster.nowMs - HOUR_MS, limit: 0 };
      expect((await searchPage(archive, query)).writes).toMatchObject(
        expect.arrayContaining([expect.objectContaining({ index: mistake })]),
      );
    },
    async undo() {
      await node.archiver.ranges({ days: 0 });
      await planRestore(archive, { kind: "index", index: mistake });
      for await (const event of findWrites(archive, { after: mistake - 1 }))
        expect(event.kind).not.toBe("gap");
      await cluster.restore({ kind: "index", index: mistake - 1 });
    },
    async "archived() after a restart"() {
      node.restart();
      await node.archiver.archived(mistake, 1_000);
    },
    async "archived()"() {
      await Promise.all([node.archiver.archived(write(), 1_000), cluster.pass(1_000)]);
    },
  };

  const measure = async () => {
    mistake = write();
    await cluster.pass(2_000);
    const counts = new Map<string, number>();
    for (store.pageKeys of PAGE_KEYS) {
      for (const [name, run] of Object.entries(operations)) {
        store.requests = 0;
        await run();
        counts.set(`${name} with pages of ${store.pageKeys}`, store.requests);
      }
    }
    return counts;
  };
  let day = 1;
  const liveUntil = async (last: number) => {
    for (; day < last; day += 1) {
      cluster.nowMs += DAY_MS;
      write();
      await cluster.pass(1_500);
    }
  };

  cluster.write(
    "CREATE TABLE t (id INTEGER PRIMARY KEY, a); CREATE TABLE pad AS SELECT zeroblob(5e5)",
  );
  await cluster.pass(2_000);
  await liveUntil(8);
  const young = await measure();
  await liveUntil(400);
  const old = await measure();
  expect((await cluster.bases()).length).toBe(400);
  for (const [name, count] of young)
    expect.soft(old.get(name), name).toBeLessThanOrEqual(2 * count);
});
