/**
 * Tests archivers and restores with keys: missing and wrong keys, rotation, and an operator who
 * changes the store.
 */

import { randomBytes } from "node:crypto";
import { gzipSync } from "node:zlib";
import { afterEach, expect, test } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { listCopies, readCoverage } from "../../src/archive/coverage.ts";
import { ArchiveKey, ArchiveKeyError } from "../../src/archive/encryption/archive-keys.ts";
import { EncryptingStore } from "../../src/archive/encryption/encrypting-store.ts";
import { indexText } from "../../src/archive/log-object.ts";
import { hasProblems } from "../../src/archive/verify.ts";
import { ArchivingCluster, type ArchivingNode, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const [OLD, NEW] = [new ArchiveKey(randomBytes(32)), new ArchiveKey(randomBytes(32))];
const DAY_MS = 86_400_000;
const KEY_PROBLEM = /^ARCHIVE_FAILING .*(--archive-key|the key file has only)/;

let bucket: MemoryStore;
let cluster: ArchivingCluster;
const opened: ArchivingCluster[] = [];

afterEach(() => Promise.all(opened.splice(0).map((one) => one.close())));

const archiveWith = (...keys: ArchiveKey[]) =>
  new Archive(new EncryptingStore(bucket, keys), CLUSTER);
const logNames = () => [...bucket.objects.keys()].filter((name) => name.includes("/log/")).sort();

function restart(node: ArchivingNode, ...keys: ArchiveKey[]): void {
  node.keys = keys;
  node.restart();
}

/** Opens a cluster that uses the current bucket, and writes its first entry. */
async function join(count: number, ...keys: ArchiveKey[]): Promise<ArchivingCluster> {
  const other = await ArchivingCluster.open(count, () => bucket);
  opened.push(other);
  for (const node of other.nodes) restart(node, ...keys);
  other.write("CREATE TABLE t (a)");
  return other;
}

/** Starts a cluster with a new bucket, and archives a base copy and two log objects. */
async function start(count: number, ...keys: ArchiveKey[]): Promise<void> {
  bucket = new MemoryStore();
  cluster = await join(count, ...keys);
  await cluster.pass(2_000);
  await write();
  await write();
}

async function write(): Promise<void> {
  cluster.write("INSERT INTO t VALUES ('secret')");
  await cluster.pass(2_000);
}

/** Runs the archivers until each has listed the whole archive. */
async function check(one = cluster): Promise<void> {
  one.nowMs += 120_000;
  await one.pass(3_000);
}

async function expectLatest(...keys: ArchiveKey[]): Promise<void> {
  const { digest } = await cluster.restore({ kind: "latest" }, {}, archiveWith(...keys));
  expect(digest).toBe(cluster.digests.get(cluster.writer.log.length));
}

/**
 * Expects that the cluster's only node reports a key problem and changes nothing, although a copy
 * and uploads are due.
 */
async function expectLockedOut(one: ArchivingCluster): Promise<void> {
  const requests = one.record();
  for (let day = 0; day < 7; day += 1) {
    one.write("INSERT INTO t VALUES ('later')");
    one.nowMs += DAY_MS;
    await one.pass(1_000);
  }
  expect(one.node(1).problems).toMatch(KEY_PROBLEM);
  expect(one.node(1).logged.join()).not.toContain("damaged");
  await expect(one.node(1).archiver.archived(1, 1_000)).rejects.toThrow(/key/);
  expect(requests.filter((request) => !/^(get|list) /.test(request))).toEqual([]);
}

test("with a key, every object is encrypted, and the archive restores exactly", async () => {
  await start(3, OLD);
  for (const [name, content] of bucket.objects) {
    expect(content.toString("latin1", 0, 8), name).toBe("BALSAENC");
  }
  expect(hasProblems(await cluster.verify(archiveWith(OLD)))).toBe(false);
  await expectLatest(OLD);
});

test("the digests in names depend on the key, so they cannot confirm a guess of the content", async () => {
  const digestsWith = async (key: ArchiveKey) => {
    await start(1, key);
    const [{ sha256 = "" } = {}] = (await listCopies(archiveWith(key))).usable;
    expect([...bucket.objects.keys()].join()).not.toContain(sha256.slice(0, 16));
    return logNames().flatMap((name) => /[0-9a-f]{32}(?=\.gz)/.exec(name) ?? []);
  };
  const digests = await digestsWith(OLD);
  expect(digests).toHaveLength(2);
  expect(await digestsWith(OLD)).toEqual(digests);
  expect((await digestsWith(NEW)).filter((digest) => digests.includes(digest))).toEqual([]);
});

const MISMATCHES = [
  ["no key", [OLD], []],
  ["a wrong key", [OLD], [NEW]],
  ["a key for a plain archive", [], [NEW]],
] as const;

test.for(MISMATCHES)(
  "with %s, readers report the key, and a node changes nothing until it is corrected",
  async ([, right, wrong]) => {
    await start(1, ...right);
    const archive = archiveWith(...wrong);
    for (const read of [
      () => cluster.restore({ kind: "latest" }, {}, archive),
      () => cluster.restore({ kind: "index", index: 2 }, {}, archive),
      () => cluster.verify(archive),
      () => readCoverage(archive),
      () => listCopies(archive),
    ]) {
      await expect(read()).rejects.toThrow(ArchiveKeyError);
    }
    cluster.keepMs = 1;
    restart(cluster.node(1), ...wrong);
    await expectLockedOut(cluster);
    restart(cluster.node(1), ...right);
    await check();
    expect(cluster.node(1).problems).toBe("");
    await expectLatest(...right);
  },
);

test.for(MISMATCHES.slice(0, 2))(
  "a new node with %s does not start an archive in an encrypted location that has no copy",
  async ([, right, wrong]) => {
    await start(1, ...right);
    for (const name of bucket.objects.keys()) if (name.includes("/")) bucket.objects.delete(name);
    await expectLockedOut(await join(1, ...wrong));
  },
);

test("a node that has lost its key uploads no plaintext, even if the store is emptied", async () => {
  await start(1, OLD);
  bucket.objects.clear();
  restart(cluster.node(1));
  await expectLockedOut(cluster);
});

test("a node never replaces a log object whose key it lacks, even after it has dropped the entries", async () => {
  await start(1, OLD);
  restart(cluster.node(1), NEW, OLD);
  await write();
  cluster.node(1).firstIndex = cluster.writer.log.length + 1;
  restart(cluster.node(1), OLD);
  const before = new Map(bucket.objects);
  for (let round = 0; round < 7; round += 1) await check();
  expect(cluster.node(1).problems).toMatch(KEY_PROBLEM);
  expect(cluster.node(1).logged.join()).not.toContain("damaged");
  // Each process rewrites these markers with its current key.
  const markers = ["encrypted", `${CLUSTER}/published/complete`];
  for (const name of markers) before.delete(name);
  expect([...bucket.objects].filter(([name]) => !markers.includes(name))).toEqual([...before]);
});

test("three nodes rotate their key one at a time without a problem, and retention retires the old key", async () => {
  await start(3, OLD);
  cluster.keepMs = DAY_MS;
  for (const keys of [
    [OLD, NEW],
    [NEW, OLD],
  ]) {
    for (const node of cluster.nodes) {
      restart(node, ...keys);
      await write();
      await check();
      expect(cluster.nodes.map(({ problems }) => problems)).toEqual(["", "", ""]);
    }
  }
  await expectLatest(NEW, OLD);
  await expect(cluster.verify(archiveWith(NEW))).rejects.toThrow(ArchiveKeyError);
  await expect(expectLatest(OLD)).rejects.toThrow(ArchiveKeyError);
  for (let day = 0; day < 4; day += 1) {
    cluster.nowMs += DAY_MS;
    await write();
    await write();
  }
  expect(hasProblems(await cluster.verify(archiveWith(NEW)))).toBe(false);
  const store = new EncryptingStore(bucket, [NEW]);
  for (const name of bucket.objects.keys()) await store.get(name);
  await expectLatest(NEW);
});

test("the first copy after a rotation needs no object under the old key", async () => {
  await start(1, OLD);
  cluster.write("INSERT INTO t VALUES (randomblob(2e5))");
  for (const keys of [
    [NEW, OLD],
    [NEW, OLD],
  ]) {
    restart(cluster.node(1), ...keys);
    cluster.nowMs += DAY_MS;
    await write();
  }
  const { manifests } = await listCopies(archiveWith(NEW));
  expect(manifests.map(({ parents }) => parents.length)).toEqual([0, 1]);
  await expectLatest(NEW);
});

test("retention removes nothing while the key of an older copy is missing", async () => {
  await start(1, OLD);
  const before = [...bucket.objects.keys()];
  restart(cluster.node(1), NEW, OLD);
  cluster.nowMs += DAY_MS;
  await write();
  await write();
  cluster.keepMs = 1;
  restart(cluster.node(1), NEW);
  for (let day = 0; day < 4; day += 1) {
    cluster.nowMs += DAY_MS;
    await write();
  }
  expect(cluster.node(1).problems).toMatch(/^ARCHIVE_RETENTION_FAILING .* add the missing key/);
  expect(before.filter((name) => !bucket.objects.has(name))).toEqual([]);
  await expectLatest(NEW);
});

test("a restore refuses an object that was replaced by another, and a node uploads it again", async () => {
  await start(1, OLD);
  const [first = "", second = ""] = logNames();
  bucket.objects.set(first, await bucket.get(second));
  await expect(expectLatest(OLD)).rejects.toThrow("fails authentication");
  await check();
  await expectLatest(OLD);
});

test("a restore refuses the plaintext of an object, although it matches the digest in its name", async () => {
  await start(1, OLD);
  const [name = ""] = logNames();
  bucket.objects.set(name, await new EncryptingStore(bucket, [OLD]).get(name));
  await expect(expectLatest(OLD)).rejects.toThrow("is not encrypted");
});

test("planted log objects and fork markers are reported as damaged, and do not stop a node", async () => {
  await start(1, OLD);
  const archive = archiveWith(OLD);
  for (const name of [
    archive.logKey({ first: 2, last: 3, digest: "f".repeat(32) }),
    archive.logKey({ first: 4, last: 5, digest: "e".repeat(32) }),
    `${CLUSTER}/base/fork-${indexText(2)}-1.json`,
  ]) {
    bucket.objects.set(name, Buffer.concat([Buffer.alloc(100), gzipSync(name)]));
  }
  await check();
  for (let count = 0; count < 3; count += 1) await write();
  expect(cluster.node(1).problems).toBe("");
  const { forks, damaged } = await cluster.verify(archive);
  expect(forks).toEqual([]);
  expect(damaged).toEqual(Array(3).fill(expect.stringContaining("fails authentication")));
  await expectLatest(OLD);
});

test.for([[[OLD]], [[NEW, OLD]]])(
  "a clone that writes to an encrypted archive is detected, whichever key it encrypts with (%#)",
  async ([keys = []]) => {
    bucket = new MemoryStore();
    cluster = await join(1, OLD, NEW);
    await cluster.pass(2_000);
    const clone = await join(1, ...keys);
    await clone.pass(1_000);
    clone.write("INSERT INTO t VALUES ('clone')");
    await clone.pass(2_000);
    cluster.write("INSERT INTO t VALUES ('original')");
    await check();
    expect(cluster.node(1).problems).toMatch(/^ARCHIVE_FORKED/);
    expect((await listCopies(archiveWith(OLD, NEW))).forks).toMatchObject([{ index: 2 }]);
  },
);
