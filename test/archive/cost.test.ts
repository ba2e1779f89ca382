/** Tests that archivers make few listings and never list old objects. */

import { afterEach, expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { ArchiveView } from "../../src/archive/archiver/archive-view.ts";
import { type BaseManifest, baseFolder, pieceName } from "../../src/archive/base-copy.ts";
import type { StoredObject } from "../../src/archive/store.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

let cluster: ArchivingCluster;

afterEach(() => cluster.close());

test("three nodes under steady writes list the archive at most five times a minute", async () => {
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
  expect(requests.filter((request) => /^get .*\/base\/.*\.br$/.test(request))).toEqual([]);
  expect(count("get") / minutes).toBeLessThanOrEqual(14);
  expect(count("put") / minutes).toBeLessThanOrEqual(6);
});

test("restarts, checks, archived() calls and new base copies never list log objects before the newest copy", async () => {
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
  expect(await cluster.bases()).toHaveLength(2);
  expect(store.listed).toBeLessThan(100);
});

/**
 * Simulates one log object per entry up to `last`, generating names only as a listing reaches them.
 */
class AgedStore extends MemoryStore {
  last = 0;

  override async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    if (!prefix.includes("/log/")) return yield* super.list(prefix, after);
    const archive = new Archive(this, CLUSTER);
    const before = Number(/\/(\d{16})~$/.exec(after)?.[1] ?? 0);
    for (let index = before + 1; index <= this.last; index += 1) {
      this.listed += 1;
      yield {
        key: archive.logKey({ first: index, last: index, digest: "0".repeat(32) }),
        bytes: 30,
        version: "",
      };
    }
  }
}

test("with 1.5 million objects, a node lists a week's base copies at startup, and then only the last day's objects", async () => {
  cluster = await ArchivingCluster.open(1, () => new MemoryStore());
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  const [base] = (await cluster.bases()) as [BaseManifest];
  const [days, daily] = [174, 8_640];
  const store = new AgedStore();
  const archive = new Archive(store, CLUSTER);
  for (let day = 0; day < days; day += 1) {
    const copy = { ...base, index: day * daily + 1, timeMs: 1 + day * 86_400_000, pieceBytes: [1] };
    await archive.putPiece(baseFolder(copy), pieceName(0), Buffer.alloc(1));
    await archive.putManifest(copy);
  }
  store.last = days * daily;
  const log = { firstIndex: () => store.last + 1, term: () => 1, entries: () => [] };
  const view = new ArchiveView(archive, { log, applied: () => store.last, turn: async () => {} });
  for (const copies of [8, 1]) {
    store.listed = 0;
    await view.read("all");
    expect(view.coverage).toEqual({ end: 1_503_360, gaps: [] });
    expect(store.listed).toBe(2 * copies + daily - 1);
  }
});
