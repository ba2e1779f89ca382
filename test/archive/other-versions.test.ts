/** Tests archives that were written by an earlier or a newer build. */

import { createHash } from "node:crypto";
import { gunzipSync, gzipSync } from "node:zlib";
import { afterEach, beforeEach, expect, test } from "vitest";
import { baseFolder } from "../../src/archive/base-copy.ts";
import { readCoverage } from "../../src/archive/coverage.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

let cluster: ArchivingCluster;
let store: MemoryStore;

// Archives a base copy at entry 1 and a log object with entry 2.
beforeEach(async () => {
  store = new MemoryStore();
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(1_500);
});

afterEach(() => cluster.close());

async function setManifestVersion(version: number): Promise<void> {
  for (const manifest of await cluster.bases()) {
    await store.remove(`${CLUSTER}/base/${baseFolder(manifest)}/manifest.json`);
    await cluster.archive.putManifest({ ...manifest, version });
  }
}

async function setLogVersion(version: number): Promise<void> {
  const { value: range } = await cluster.archive.logs(0).next();
  const key = cluster.archive.logKey(range);
  const bytes = gunzipSync(await store.get(key));
  bytes.write(`"version":${version}`, bytes.indexOf('"version":'));
  const end = bytes.indexOf("\n") + 1;
  const hash = createHash("sha256").update(bytes.subarray(end)).update(bytes.subarray(0, end));
  await store.remove(key);
  const digest = hash.digest("hex").slice(0, 32);
  await cluster.archive.putLog({ ...range, digest }, gzipSync(bytes));
}

const EARLIER = /earlier build of Balsa \(format version 1\).*balsa restore.*balsa import/;
const NEWER = /newer version of Balsa \(format version 9\); upgrade Balsa/;

test.each([
  ["log object", 1, setLogVersion, EARLIER],
  ["log object", 9, setLogVersion, NEWER],
  ["manifest", 1, setManifestVersion, EARLIER],
  ["manifest", 9, setManifestVersion, NEWER],
])("a %s in format %i is refused and left untouched", async (_what, version, set, advice) => {
  await set(version);
  await expect(readCoverage(cluster.archive)).rejects.toThrow(advice);
  await expect(cluster.verify()).rejects.toThrow(advice);
  await expect(cluster.restore({ kind: "latest" })).rejects.toThrow(advice);

  const before = new Map(store.objects);
  cluster.node(1).restart();
  await cluster.pass(5_000);
  expect(store.objects).toEqual(before);
  expect(cluster.node(1).problems).toMatch(advice);
});
