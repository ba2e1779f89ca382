/** Tests that an outage or a full store costs no more than it must. */

import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { Archive } from "../../src/archive/archive.ts";
import { findDeparture } from "../../src/archive/departure.ts";
import * as stores from "../../src/archive/open-store.ts";
import { RetryingStore } from "../../src/archive/retrying-store.ts";
import { type StoredObject, StoreUnavailable } from "../../src/archive/store.ts";
import { archiveFor } from "../../src/recovery/archive-waits.ts";
import { ArchivingCluster, CLUSTER, FaultyStore } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

const MINUTE_MS = 60_000;
let store: MemoryStore;
let cluster: ArchivingCluster;
const clock = {
  nowMs: () => cluster.nowMs,
  pause: async (ms: number) => {
    cluster.nowMs += ms;
  },
};

beforeEach(async () => {
  store = new MemoryStore();
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.onTimer = (ms, run) => void clock.pause(ms).then(run);
});

afterEach(() => cluster.close());

const keysWith = (part: string) => [...store.objects.keys()].filter((key) => key.includes(part));

/** Fails all requests for a time, from the first that matches. @returns the successful ones */
function failFrom(faulty: FaultyStore, first: RegExp, ms: number): string[] {
  const served: string[] = [];
  let endMs: number | undefined;
  faulty.fault = (request, stage) => {
    if (first.test(request)) endMs ??= cluster.nowMs + ms;
    if (cluster.nowMs < (endMs ?? 0)) throw new StoreUnavailable("status 503");
    if (stage === "after") served.push(request);
  };
  return served;
}

async function begin(): Promise<void> {
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(2_000);
}

test("the check for a former location waits for the end of an outage", async () => {
  await store.put("moved-to", Buffer.from("file:///new\n"));
  vi.spyOn(store, "get").mockRejectedValueOnce(new StoreUnavailable("status 503"));
  const open = vi.spyOn(stores, "openStore").mockReturnValue(store);
  onTestFinished(() => open.mockRestore());
  const found = await findDeparture("file:///old", new Archive(store, CLUSTER));
  expect(found).toEqual({ key: "moved-to", to: "file:///new", isOutdated: false });
});

test("a base copy keeps its pieces through an outage of a minute", async () => {
  const served = failFrom(cluster.node(1).store, /^put .*map/, MINUTE_MS);
  await begin();
  await cluster.pass(2_000);
  expect(await cluster.bases()).toHaveLength(1);
  expect(served.filter((request) => /^(put .*00001.br|remove .*br)$/.test(request))).toHaveLength(
    1,
  );
});

test("the upload of an image outlasts an outage of a minute", async () => {
  await begin();
  failFrom(cluster.node(1).store, /^put .*image/, MINUTE_MS);
  await cluster.upload("create", "copy", Buffer.alloc(4096));
  expect(keysWith("/image/")).toHaveLength(1);
});

test("a stopped node abandons a copy that is waiting for the store", async () => {
  const node = cluster.node(1);
  failFrom(node.store, /^put .*br/, Infinity);
  let pauses = 0;
  cluster.onTimer = (_ms, run) => {
    pauses += 1;
    node.archiver.stop();
    run();
  };
  await begin();
  expect([pauses, node.archiver.hasBackgroundWork]).toEqual([1, false]);
});

test.each([/^list .*base/, /^get .*br$/, /^list .*log/, /^get .*log/])(
  "a restore outlasts an outage of a minute that begins with %s, but not an endless one",
  async (first) => {
    await begin();
    const index = cluster.write("INSERT INTO t VALUES (1)");
    await cluster.pass(2_000);
    const faulty = new FaultyStore(store);
    const restore = () =>
      cluster.restore({ kind: "latest" }, {}, new Archive(faulty, CLUSTER, { retries: clock }));
    failFrom(faulty, first, MINUTE_MS);
    expect(await restore()).toMatchObject({ digest: cluster.digests.get(index), warnings: [] });
    failFrom(faulty, first, Infinity);
    await expect(restore()).rejects.toThrow("status 503");
  },
);

test("a command reports an outage, and can be interrupted during it", async () => {
  const faulty = new FaultyStore(store);
  failFrom(faulty, /./, Infinity);
  const stop = new AbortController();
  const archive = archiveFor(new Archive(faulty, CLUSTER), {
    signal: stop.signal,
    onEvent: (event) => stop.abort(new Error(JSON.stringify(event))),
  });
  await expect(archive.images()).rejects.toThrow("waiting for the archive's store");
});

test("an interrupted listing yields each object once, and a refusal is not retried", async () => {
  class BreakingStore extends MemoryStore {
    override async *list(prefix: string, after?: string): AsyncGenerator<StoredObject> {
      for await (const object of super.list(prefix, after)) {
        yield object;
        cluster.nowMs += 2 * MINUTE_MS;
        throw object.key === "a/3" ? new Error("access denied") : new StoreUnavailable("reset");
      }
    }
  }
  const breaking = new BreakingStore();
  for (const key of ["a/1", "a/2", "a/3", "a/4"]) await breaking.put(key, Buffer.of(1));
  const keys: string[] = [];
  const list = async () => {
    for await (const { key } of new RetryingStore(breaking, clock).list("a/")) keys.push(key);
  };
  await expect(list()).rejects.toThrow("access denied");
  expect(keys).toEqual(["a/1", "a/2", "a/3"]);
});

test("a full archive is freed of an abandoned image and an unfinished copy, but keeps a pending image", async () => {
  await begin();
  const node = cluster.node(1);
  await cluster.upload("create", "pending", Buffer.alloc(4096));
  const pending = keysWith("/image/");
  (await cluster.upload("create", "abandoned", Buffer.alloc(4096))).abandon();
  const piece = `${cluster.archive.baseKey(2)}-0123-1/00001.br`;
  await store.put(piece, Buffer.of(1));
  node.store.fault = (request) => {
    const isFull = keysWith("/image/").length > 1 || store.objects.has(piece);
    if (isFull && request.startsWith("put")) throw new Error("QuotaExceeded");
  };
  node.restart();
  const index = cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(5_000);
  expect([node.archiver.state.archivedIndex, keysWith("/image/")]).toEqual([index, pending]);
});
