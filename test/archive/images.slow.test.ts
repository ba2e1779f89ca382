/** Tests how the files of forks, imports, rewinds and moves are archived, watched and removed. */

import { randomBytes } from "node:crypto";
import Database from "better-sqlite3";
import { afterEach, beforeEach, expect, test } from "vitest";
import { ArchiveKey } from "../../src/archive/encryption/archive-keys.ts";
import { withDatabaseFile } from "../../src/engine/shared/sqlite/database-file.ts";
import { encodeUploadRequest, imageName } from "../../src/wire/image-codec.ts";
import { filesOf } from "../engine/support/named-harness.ts";
import { ArchivingCluster } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const DAY_MS = 86_400_000;
/** Its image has two pieces. */
const FILE = new Database(":memory:")
  .exec(
    "CREATE TABLE t (a); INSERT INTO t VALUES ('copied'); CREATE TABLE pad AS SELECT zeroblob(5e6)",
  )
  .serialize();
let store: MemoryStore;
let cluster: ArchivingCluster;

beforeEach(async () => {
  store = new MemoryStore();
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(2_000);
});

afterEach(() => cluster.close());

const imageKeys = () => [...store.objects.keys()].filter((key) => key.includes("/image/"));

async function valuesAt(index: number, database = "copy") {
  const { path } = await cluster.restore({ kind: "index", index }, { database });
  return withDatabaseFile(filesOf(path).get(database) ?? "", {}, (file) =>
    file.prepare("SELECT a FROM t").pluck().all(),
  );
}

/** Makes a write, and lets the time pass in which it is archived. */
async function writeAfter(ms: number): Promise<number> {
  cluster.nowMs += ms;
  const index = cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(3_000);
  return index;
}

test("a restore downloads the image of its own database, and no other", async () => {
  (await cluster.upload("create", "other", FILE)).publish();
  const index = (await cluster.upload("create", "copy", FILE)).publish();
  await cluster.pass(2_000);
  for (const key of imageKeys().slice(0, 2)) store.objects.delete(key);
  expect(await valuesAt(index)).toEqual(["copied"]);
  expect((await cluster.restore({ kind: "index", index }, { database: "main" })).warnings).toEqual(
    [],
  );
  expect((await cluster.restore({ kind: "index", index })).lost).toMatchObject([{ name: "other" }]);
});

test.each([
  ["is missing", ([key = ""]: string[]) => store.objects.delete(key)],
  ["is overwritten", ([key = ""]: string[]) => store.overwrite(key, (content) => content.fill(0))],
  [
    "has been swapped with another",
    ([one = "", other = ""]: string[]) =>
      store.objects.set(one, store.objects.get(other) as Buffer),
  ],
  ["was never written", null],
])(
  "if an object of an image %s, later writes count as archived only after a new base copy",
  async (_, lose) => {
    const node = cluster.node(1);
    const published = (await cluster.upload("create", "copy", FILE, lose !== null)).publish();
    lose?.(imageKeys());
    cluster.nowMs += 1;
    const index = cluster.write("INSERT INTO t VALUES (1)");
    const copiesWhenArchived = node.archiver
      .archived(index, 60_000, "copy")
      .then(() => cluster.bases());
    await cluster.pass(5_000);
    expect((await copiesWhenArchived).at(-1)?.index).toBe(index);
    expect(node.logged.join()).toContain("is missing or has changed");
    expect(await valuesAt(index)).toEqual(["copied"]);
    await expect(valuesAt(published)).rejects.toThrow("after the next base copy");
    expect((await cluster.verify()).unrestorable).toMatchObject([
      { database: "copy", first: published, last: published },
    ]);
    await writeAfter(1);
    expect(await cluster.bases()).toHaveLength(2);
  },
);

test("after a flush, the archive has all parts of an image so far", async () => {
  const recipient = cluster.node(1).archiver.receiveImage(imageName(1, "_staging"));
  await recipient?.write(encodeUploadRequest({ data: FILE.subarray(0, 4096), offsets: [0] }));
  expect(imageKeys()).toHaveLength(0);
  await recipient?.flush();
  expect(imageKeys()).toHaveLength(1);
});

test("a base copy is followed by the removal of abandoned images, but not of other ones", async () => {
  const published = (await cluster.upload("create", "copy", FILE)).publish();
  const pending = await cluster.upload("create", "pending", FILE);
  const kept = imageKeys();
  (await cluster.upload("create", "abandoned", FILE)).abandon();
  await writeAfter(DAY_MS);
  expect(imageKeys()).toEqual(kept);
  const index = pending.publish();
  await cluster.pass(2_000);
  expect([await valuesAt(published), await valuesAt(index, "pending")]).toEqual([
    ["copied"],
    ["copied"],
  ]);
});

test("retention removes an image only after the last base copy that precedes its publication", async () => {
  cluster.keepMs = DAY_MS;
  cluster.node(1).restart();
  await cluster.pass(2_000);
  const upload = await cluster.upload("create", "copy", FILE);
  await writeAfter(DAY_MS);
  const index = upload.publish();
  for (let day = 0; day < 6; day += 1) {
    await writeAfter(DAY_MS);
    const [oldest] = await cluster.bases();
    expect(imageKeys().length, `day ${day}`).toBe((oldest?.index ?? 0) < index ? 2 : 0);
  }
  expect(imageKeys()).toEqual([]);
});

test("the image in an encrypted archive reveals neither its content nor its database", async () => {
  await cluster.close();
  store = new MemoryStore();
  cluster = await ArchivingCluster.open(1, () => store);
  Object.assign(cluster.node(1), { keys: [new ArchiveKey(randomBytes(32))] }).restart();
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(2_000);
  // Random bytes pass through the compression unchanged.
  const secret = randomBytes(1024 * 1024);
  for (const _ of [1, 2]) await cluster.upload("create", "copy", secret);
  const [one = "", other] = imageKeys().map((key) => key.replace(/.*-/, ""));
  expect(one).not.toBe(other);
  for (const key of imageKeys())
    expect(store.objects.get(key)?.includes(secret.subarray(5_000, 5_032))).toBe(false);
});
