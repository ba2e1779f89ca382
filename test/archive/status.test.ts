/** Tests that the status of an archive agrees with its restores. */

import Database from "better-sqlite3";
import { afterEach, beforeEach, expect, test } from "vitest";
import { foldersBackwards } from "../../src/archive/copy-finder.ts";
import { readStatus } from "../../src/archive/status.ts";
import type { ListOptions, StoredObject } from "../../src/archive/store.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { randomOf } from "../support/runner/random.ts";
import { ArchivingCluster } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const DAY_MS = 86_400_000;
const FILE = new Database(":memory:").exec("CREATE TABLE t (a)").serialize();

class TieredStore extends MemoryStore {
  readonly cold = new Set<string>();
  /** Changes all versions, as a copy of the archive does. */
  generation = "";

  override async get(key: string): Promise<Buffer> {
    if (!this.cold.has(key)) return super.get(key);
    throw Object.assign(new Error("it is in cold storage"), { code: "InvalidObjectState" });
  }

  override async *list(prefix: string, after?: string, options?: ListOptions) {
    for await (const listed of super.list(prefix, after)) {
      const object: StoredObject = { ...listed, version: listed.version + this.generation };
      const isCold = options?.findsCold === true && this.cold.has(object.key);
      yield isCold ? { ...object, bytes: 0, isCold } : object;
    }
  }
}

let store: TieredStore;
let cluster: ArchivingCluster;

beforeEach(async () => {
  store = new TieredStore();
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.write("CREATE TABLE t (a); CREATE TABLE pad AS SELECT zeroblob(1e6)");
  await cluster.pass(2_000);
});

afterEach(() => cluster.close());

const keysWith = (part: string) => [...store.objects.keys()].filter((key) => key.includes(part));

async function writeAfter(ms: number): Promise<number> {
  cluster.nowMs += ms;
  const index = cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(2_000);
  return index;
}

function removeMarks(): void {
  for (const key of keysWith("/published/")) store.objects.delete(key);
}

const LOSSES = {
  deleted: (key: string) => store.objects.delete(key),
  truncated: (key: string) => store.objects.set(key, Buffer.of(1)),
  cold: (key: string) => store.cold.add(key),
};

test.each(Object.entries(LOSSES))(
  "the status names the entries that need a %s image, also without markers, as in 0.4.0",
  async (_, lose) => {
    const first = (await cluster.upload("create", "shop", FILE)).publish();
    const last = await writeAfter(1);
    await writeAfter(DAY_MS);
    expect(hasProblems(await readStatus(cluster.archive, 7))).toBe(false);
    keysWith("/image/").forEach(lose);
    const expected = [{ database: "shop", first, last }];
    expect((await cluster.verify()).unrestorable).toMatchObject(expected);
    expect((await readStatus(cluster.archive, 7)).unrestorable).toMatchObject(expected);
    const { problems } = await cluster.node(1).archiver.ranges({ days: 7 });
    expect(problems.join()).toContain(`"shop" cannot be restored at entries ${first} to ${last}`);
    removeMarks();
    expect((await readStatus(cluster.archive, 7)).unrestorable).toMatchObject(expected);
  },
);

test("an image is marked before its entry is archived, even if the node serves no reads", async () => {
  const first = (await cluster.upload("create", "shop", FILE)).publish();
  cluster.node(1).isBehind = true;
  await cluster.node(1).archiver.close();
  keysWith("/image/").forEach(LOSSES.deleted);
  expect((await readStatus(cluster.archive, 7)).unrestorable).toMatchObject([{ first }]);
});

test("a node marks the images of an archive that has no markers", async () => {
  (await cluster.upload("create", "shop", FILE)).publish();
  await writeAfter(1);
  await writeAfter(DAY_MS);
  const marks = keysWith("/published/").sort();
  expect(marks).toHaveLength(2);
  removeMarks();
  cluster.node(1).restart();
  await cluster.pass(1_000);
  expect(keysWith("/published/").sort()).toEqual(marks);
});

test("a copied archive has no problem, although all its versions have changed", async () => {
  (await cluster.upload("create", "shop", FILE)).publish();
  await writeAfter(1);
  store.generation = "copied";
  expect(hasProblems(await readStatus(cluster.archive, 7))).toBe(false);
});

test("no copy builds on cold pages, whose moments can be restored only after a thaw", async () => {
  const [pages = ""] = keysWith("00001.br");
  const early = await writeAfter(DAY_MS);
  store.cold.add(pages);
  const late = await writeAfter(DAY_MS);
  expect((await cluster.bases()).map(({ parents }) => parents.length)).toEqual([0, 1, 0]);
  const { parts, damaged } = await readStatus(cluster.archive, 7);
  expect(parts).toMatchObject([{ first: late }]);
  expect(damaged.join()).toContain("00001.br is in cold storage");
  const restore = () => cluster.restore({ kind: "index", index: early });
  await expect(restore()).rejects.toThrow("cold storage");
  store.cold.clear();
  expect((await restore()).digest).toBe(cluster.digests.get(early));
});

test("the status says which period it has left out, and finds its losses when asked", async () => {
  for (let day = 0; day < 9; day += 1) await writeAfter(DAY_MS);
  LOSSES.deleted(keysWith("00001.br")[0] ?? "");
  expect(await readStatus(cluster.archive, 1)).toMatchObject({
    damaged: [],
    unchecked: { index: 1 },
  });
  const all = await readStatus(cluster.archive);
  expect([hasProblems(all), all.unchecked]).toEqual([true, null]);
});

test("the status does not call entries lost that a copy before its period can restore", async () => {
  let index = 0;
  for (let day = 0; day < 14; day += 1) index = await writeAfter(DAY_MS);
  const fulls = (await cluster.bases()).filter(({ parents }) => parents.length === 0);
  keysWith(cluster.archive.baseKey(fulls[1]?.index ?? 0))
    .slice(0, 1)
    .forEach(LOSSES.deleted);
  const status = await readStatus(cluster.archive, 3);
  expect(status).toMatchObject({ gaps: [], unchecked: { index: 1 } });
  expect(hasProblems(status)).toBe(true);
  expect((await cluster.restore({ kind: "index", index: index - 2 })).plan.base.index).toBe(7);
});

test("the copies are found in reverse order, whatever their spacing and the size of a page", async () => {
  const random = randomOf(1);
  for (store.pageKeys = 1; store.pageKeys < 60; store.pageKeys += 1) {
    store.objects.clear();
    const indexes = [1 + Math.floor(random() * 2) * 1e9];
    while (indexes.length < 40)
      indexes.unshift((indexes[0] ?? 0) + Math.ceil(10 ** (random() * 7 - 1)));
    for (const index of indexes)
      await store.put(`${cluster.archive.baseKey(index)}-0a-1/00001.br`, FILE);
    const found: number[] = [];
    for await (const { index } of foldersBackwards(cluster.archive)) found.push(index);
    expect(found).toEqual(indexes);
  }
});
