/**
 * Tests that retention removes old objects but keeps everything needed to restore within the
 * retention period.
 */

import { brotliDecompressSync, constants, gunzipSync } from "node:zlib";
import { afterEach, beforeEach, expect, test, vi } from "vitest";
import type { Archive } from "../../src/archive/archive.ts";
import { removeExpired } from "../../src/archive/archiver/retention.ts";
import { baseFolder } from "../../src/archive/base-copy.ts";
import { listCopies } from "../../src/archive/coverage.ts";
import { change, on } from "../engine/support/named-harness.ts";
import { useGzipCopies } from "./gzip-copies.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const DAY_MS = 86_400_000;
let cluster: ArchivingCluster;

beforeEach(async () => {
  cluster = await ArchivingCluster.open(1, () => new MemoryStore());
  // Most pages never change, so that the chains last a week.
  cluster.write("CREATE TABLE t (a); CREATE TABLE large AS SELECT zeroblob(5e5)");
  await cluster.pass(2_000);
});

afterEach(() => cluster.close());

/** Simulates days with two writes and one base copy each. */
async function days(count: number): Promise<void> {
  for (let day = 0; day < count; day += 1) {
    for (let half = 0; half < 2; half += 1) {
      cluster.nowMs += DAY_MS / 2;
      cluster.write("INSERT INTO t VALUES (1)");
      await cluster.pass(4_000);
    }
  }
}

/** Like `days`, with full copies only. */
async function daysBeforeUpgrade(count: number): Promise<void> {
  useGzipCopies(true);
  await days(count);
  useGzipCopies(false);
}

const indexes = async () => (await cluster.bases()).map(({ index }) => index);

const keys = async () => [...(cluster.store as MemoryStore).objects.keys()].sort();

async function firstLog(): Promise<number> {
  for await (const { first } of cluster.archive.logs(0)) return first;
  return 0;
}

test("every point in the retention period can be restored, and older objects are removed", async () => {
  cluster.keepMs = 3 * DAY_MS;
  cluster.node(1).restart();
  await days(12);
  await cluster.pass(2_000);
  const kept = await indexes();
  expect(kept.length).toBeGreaterThanOrEqual(5);
  expect(kept.length).toBeLessThanOrEqual(6 + 2);
  expect(await firstLog()).toBe((kept[0] ?? 0) + 1);
  const last = cluster.writer.log.length;
  for (let index = last - 6; index <= last; index += 1) {
    expect((await cluster.restore({ kind: "index", index })).digest).toBe(
      cluster.digests.get(index),
    );
  }
  const timeMs = cluster.nowMs - cluster.keepMs;
  expect((await cluster.restore({ kind: "time", timeMs })).timeMs).toBeLessThanOrEqual(timeMs);
});

test.each([
  [1, 1],
  [10, 7],
])(
  "a dropped database has left every object four days after a retention period of %i days and a chain of %i",
  async (keepDays, chainDays) => {
    const marker = "erase-me@example.com";
    const kindsWithMarker = async () => {
      const kinds = new Set<string | undefined>();
      for (const key of await keys()) {
        const object = await cluster.store.get(key);
        const at = object.indexOf(Buffer.of(0x1f, 0x8b, 8));
        const options = { finishFlush: constants.Z_SYNC_FLUSH };
        const content = key.endsWith(".br")
          ? brotliDecompressSync(object)
          : at < 0
            ? object
            : gunzipSync(object.subarray(at), options);
        if (content.includes(marker)) kinds.add(key.split("/")[1]);
      }
      return [...kinds];
    };
    cluster.keepMs = keepDays * DAY_MS;
    cluster.node(1).restart();
    change(cluster.writer, "create", "acme");
    cluster.writer.script(`CREATE TABLE t AS SELECT '${marker}' AS a`, on("acme"));
    await days(1);
    change(cluster.writer, "drop", "acme");
    expect(await kindsWithMarker()).toEqual(["base", "log"]);
    await days(keepDays + chainDays + 4);
    expect(await kindsWithMarker()).toEqual([]);
  },
);

test("a forward clock jump removes at most two base copies, and never the last two", async () => {
  await daysBeforeUpgrade(6);
  const before = await indexes();
  cluster.keepMs = DAY_MS;
  cluster.node(1).restart();
  cluster.nowMs += 1_000 * DAY_MS;
  cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(8_000);
  expect(await indexes()).toEqual([...before.slice(2), cluster.writer.log.length]);
  for (let time = 0; time < 10; time += 1) await removeExpired(cluster.archive, 0);
  expect(await indexes()).toHaveLength(2);
});

test("each run removes one whole chain, and two full copies always remain", async () => {
  await days(4 * 7);
  const before = await cluster.bases();
  const fulls = before.filter(({ parents }) => parents.length === 0).map(({ index }) => index);
  expect(fulls).toHaveLength(5);
  for (const first of [fulls[1], fulls[2], fulls[3], fulls[3]]) {
    await removeExpired(cluster.archive, -10 * DAY_MS);
    expect(await cluster.bases()).toEqual(before.filter(({ index }) => index >= (first ?? 0)));
  }
});

test("an interrupted removal of a chain leaves no copy without its parents", async () => {
  await days(2 * 7);
  const remove = cluster.store.remove.bind(cluster.store);
  vi.spyOn(cluster.store, "remove").mockImplementation(async (key) => {
    await remove(key);
    expect((await listCopies(cluster.archive)).damaged).toEqual([]);
  });
  await removeExpired(cluster.archive, -10 * DAY_MS);
  expect(await indexes()).toHaveLength(8);
});

test("an interrupted removal leaves a consistent archive and is completed later", async () => {
  await days(6);
  const { store } = cluster.node(1);
  cluster.keepMs = DAY_MS;
  cluster.node(1).restart();
  expect(store).not.toBe(cluster.node(1).store);
  for (const allowed of [0, 1, 2, 4]) {
    let removed = 0;
    cluster.node(1).store.fault = (operation, stage) => {
      if (stage !== "before" || !operation.startsWith("remove")) return;
      removed += 1;
      if (removed > allowed) throw new Error("killed");
    };
    await days(1);
    await cluster.pass(2_000);
    const [first = 0] = await indexes();
    for (const index of [first, first + 1, cluster.writer.log.length]) {
      const { digest } = await cluster.restore({ kind: "index", index });
      expect(digest).toBe(cluster.digests.get(index));
    }
  }
  cluster.node(1).store.fault = () => {};
  await days(4);
  await cluster.pass(2_000);
  const [first = 0] = await indexes();
  expect(await firstLog()).toBe(first + 1);
});

test("base copies with missing parts do not displace the last complete copies", async () => {
  await daysBeforeUpgrade(3);
  const bases = await cluster.bases();
  for (const base of bases.slice(1, -1)) {
    await cluster.store.remove(`${CLUSTER}/base/${baseFolder(base)}/00001.gz`);
  }
  await removeExpired(cluster.archive, -10 * DAY_MS);
  expect((await cluster.restore({ kind: "index", index: 2 })).digest).toBe(cluster.digests.get(2));
});

const damaged = (id: number, isIncomplete = false) => ({
  id,
  check: { kind: "damaged", isIncomplete },
});
/** These databases are whole but damaged in every copy, which holds nothing back. */
const HUNDRED = Array.from({ length: 100 }, (_, id) => damaged(id));

test.each([
  [
    "intact copy of a database that a manifest has no room for",
    HUNDRED,
    [...HUNDRED, damaged(100)],
  ],
  ["whole copy of a database that no copy has intact", [damaged(1)], [damaged(1, true)]],
])("retention keeps the last %s", async (_, inFirstTwo, inLater) => {
  await daysBeforeUpgrade(4);
  const before = await indexes();
  vi.spyOn(cluster.archive, "openBase").mockImplementation(({ index }) => {
    const parts = before.indexOf(index) < 2 ? inFirstTwo : inLater;
    return { damaged: async () => parts } as ReturnType<Archive["openBase"]>;
  });
  await removeExpired(cluster.archive, 1);
  expect(await indexes()).toEqual(before.slice(1));
});

test("nothing is removed from an archive that two clusters have used", async () => {
  await daysBeforeUpgrade(2);
  await cluster.archive.putFork(2, 1);
  await removeExpired(cluster.archive, -10 * DAY_MS);
  expect(await indexes()).toHaveLength(3);
});

test.each([new Error("EIO"), null])(
  "the oldest copy within the retention period is kept if its manifest fails with %s or is empty",
  async (error) => {
    await daysBeforeUpgrade(3);
    const [key = ""] = (await keys()).filter((one) => one.endsWith("manifest.json"));
    if (error === null) await cluster.store.put(key, Buffer.alloc(0));
    else vi.spyOn(cluster.store, "get").mockRejectedValueOnce(error);
    const before = await keys();
    await removeExpired(cluster.archive, 30 * DAY_MS).catch((thrown) =>
      expect(thrown.message).toContain("EIO"),
    );
    expect(await keys()).toEqual(before);
  },
);

/** Gives the store upload times, and moves all manifests to cold storage after 15 days. */
function freezeManifests() {
  const store = cluster.store as MemoryStore;
  const times = new Map([...store.objects.keys()].map((key) => [key, cluster.nowMs]));
  const [put, get, list] = [store.put.bind(store), store.get.bind(store), store.list.bind(store)];
  vi.spyOn(store, "put").mockImplementation((key, content) => {
    times.set(key, cluster.nowMs);
    return put(key, content);
  });
  vi.spyOn(store, "list").mockImplementation(async function* (...range) {
    for await (const object of list(...range)) yield { ...object, storedMs: times.get(object.key) };
  });
  const cold = vi.spyOn(store, "get").mockImplementation(async (key) => {
    if (!key.endsWith(".json") || cluster.nowMs - (times.get(key) ?? 0) < 15 * DAY_MS)
      return get(key);
    throw Object.assign(new Error("it is in cold storage"), { code: "InvalidObjectState" });
  });
  return { thaw: () => cold.mockRestore() };
}

test("retention goes by the listing while the manifests of the oldest copies are in cold storage", async () => {
  const { thaw } = freezeManifests();
  cluster.keepMs = 20 * DAY_MS;
  cluster.node(1).restart();
  await days(40);
  await cluster.pass(2_000);
  const timeMs = cluster.nowMs - cluster.keepMs;
  // The images that cold copies need are kept too.
  expect(await removeExpired(cluster.archive, cluster.keepMs)).toBeLessThan(timeMs);
  thaw();
  const { manifests } = await listCopies(cluster.archive);
  expect(manifests[0]?.timeMs).toBeGreaterThan(timeMs - 11 * DAY_MS);
  expect(await firstLog()).toBe((manifests[0]?.index ?? 0) + 1);
  expect((await cluster.restore({ kind: "time", timeMs })).timeMs).toBeLessThanOrEqual(timeMs);
});

test("a node reports that it cannot remove expired objects, until it can", async () => {
  const codes = () =>
    cluster
      .node(1)
      .archiver.problems()
      .map(({ code }) => code);
  cluster.keepMs = DAY_MS;
  cluster.node(1).restart();
  const remove = vi.spyOn(cluster.store, "remove").mockRejectedValue(new Error("access denied"));
  await days(5);
  await cluster.pass(2_000);
  expect(codes()).toEqual(["ARCHIVE_RETENTION_FAILING"]);
  remove.mockRestore();
  await days(2);
  expect(codes()).toEqual([]);
});
