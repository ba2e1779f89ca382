/** Tests archives that were written by an earlier or a newer build. */

import { createHash } from "node:crypto";
import { gunzipSync, gzipSync } from "node:zlib";
import { afterEach, beforeEach, expect, test } from "vitest";
import { type BaseManifest, baseFolder } from "../../src/archive/base-copy.ts";
import { readCoverage } from "../../src/archive/coverage.ts";
import { decodeEngine, encodeEngine } from "../../src/archive/engine-identity.ts";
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

async function replaceManifest(change: (manifest: BaseManifest) => object): Promise<void> {
  for (const manifest of await cluster.bases()) {
    await store.remove(`${CLUSTER}/base/${baseFolder(manifest)}/manifest.json`);
    await cluster.archive.putManifest(change(manifest) as BaseManifest);
  }
}

async function raiseLogVersion(): Promise<void> {
  const { value: range } = await cluster.archive.logs(0).next();
  const key = cluster.archive.logKey(range);
  const bytes = gunzipSync(await store.get(key));
  bytes.write('"version":2', bytes.indexOf('"version":1'));
  const end = bytes.indexOf("\n") + 1;
  const hash = createHash("sha256").update(bytes.subarray(end)).update(bytes.subarray(0, end));
  await store.remove(key);
  const digest = hash.digest("hex").slice(0, 32);
  await cluster.archive.putLog({ ...range, digest }, gzipSync(bytes));
}

test.each([
  ["log object", raiseLogVersion],
  ["manifest", () => replaceManifest((manifest) => ({ ...manifest, version: 2 }))],
])("a %s in a newer format requires an upgrade and is left untouched", async (_what, raise) => {
  await raise();
  const advice = /^a newer version of Balsa is needed to read .*format version 2/;
  await expect(readCoverage(cluster.archive)).rejects.toThrow(advice);
  await expect(cluster.verify()).rejects.toThrow(advice);
  await expect(cluster.restore({ kind: "latest" })).rejects.toThrow(advice);

  const before = new Map(store.objects);
  cluster.node(1).restart();
  await cluster.pass(5_000);
  expect(store.objects).toEqual(before);
  expect(cluster.node(1).problems).toContain("a newer version of Balsa is needed");
});

test("an engine version stored as machineVersion is read from manifests and log entries", async () => {
  await replaceManifest(({ engineVersion, ...rest }) => ({
    ...rest,
    machineVersion: engineVersion,
  }));
  expect(await cluster.bases()).toMatchObject([{ engineVersion: cluster.engine.engineVersion }]);
  const logged = encodeEngine(cluster.engine).replace("engineVersion", "machineVersion");
  expect(decodeEngine(logged)).toEqual(cluster.engine);
});
