/** Tests what is archived, which node uploads it, and how archivers recover from failures. */

import { mkdir, readdir, rename } from "node:fs/promises";
import { join } from "node:path";
import { afterEach, describe, expect, test, vi } from "vitest";
import type { StoredLog } from "../../src/archive/archive.ts";
import { DirectoryStore } from "../../src/archive/directory-store.ts";
import { ArchivingCluster, CLUSTER } from "./harness.ts";

let cluster: ArchivingCluster;

afterEach(() => cluster.close());

async function begin(nodes = 1): Promise<void> {
  cluster = await ArchivingCluster.open(nodes);
  cluster.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
  await cluster.pass(2_000);
}

/** Archives three rows, then starts a cluster with a different log that uses the same archive. */
async function withOtherHistory(run: (other: ArchivingCluster) => Promise<void>): Promise<void> {
  await begin();
  insert(3);
  await cluster.pass(2_000);
  const other = await ArchivingCluster.open(1, () => cluster.store);
  try {
    other.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
    await run(other);
  } finally {
    await other.close();
  }
}

function insert(count = 1): void {
  for (let at = 0; at < count; at += 1) cluster.write("INSERT INTO t (a) VALUES ('x')");
}

async function logs(): Promise<StoredLog[]> {
  const found: StoredLog[] = [];
  for await (const object of cluster.archive.logs(0)) found.push(object);
  return found;
}

const ranges = async () => (await logs()).map(({ first, last }) => [first, last]);

describe("one node", () => {
  test("an archive starts with a base copy and continues with the log", async () => {
    await begin();
    expect(await cluster.bases()).toMatchObject([{ index: 1, missing: { first: 1 } }]);
    insert(3);
    await cluster.pass(2_000);
    insert(2);
    await cluster.pass(2_000);
    expect(await ranges()).toEqual([
      [2, 4],
      [5, 6],
    ]);
  });

  test("nothing is uploaded while there are no writes", async () => {
    await begin();
    insert();
    await cluster.pass(2_000);
    const requests = cluster.record();
    await cluster.pass(60_000);
    expect(requests.filter((request) => request.startsWith("put"))).toEqual([]);
  });

  test("a restarted archiver continues after the last archived entry", async () => {
    await begin();
    insert(3);
    await cluster.pass(2_000);
    cluster.node(1).restart();
    insert(2);
    await cluster.pass(3_000);
    expect(await ranges()).toEqual([
      [2, 4],
      [5, 6],
    ]);
  });

  test("a store outage leaves no gap, and the lag is reported", async () => {
    await begin();
    const { store } = cluster.node(1);
    store.fault = () => {
      throw new Error("503");
    };
    insert(2);
    await cluster.pass(3_600_000);
    insert(2);
    const { archiver, logged } = cluster.node(1);
    expect(cluster.node(1).problems).toMatch(/^ARCHIVE_FAILING .*: 503\nARCHIVE_BEHIND .*$/);
    expect(archiver.state.lagMs).toBeGreaterThan(3_590_000);
    expect(archiver.hold().from).toBe(1);
    store.fault = () => {};
    await cluster.pass(61_000);
    expect(archiver.state).toEqual({ lagMs: 0, archivedIndex: 5, gaps: 0 });
    expect(archiver.problems()).toEqual([]);
    expect(await ranges()).toEqual([[2, 5]]);
    expect(logged.filter((line) => line.startsWith("archiving failed"))).toHaveLength(1);
  });

  test("an upload is safely retried when its response is lost", async () => {
    await begin();
    const { store } = cluster.node(1);
    let lost = 0;
    store.fault = (operation, stage) => {
      if (stage === "before" || !operation.startsWith("put") || lost > 0) return;
      lost += 1;
      throw new Error("the connection was closed");
    };
    insert(2);
    await cluster.pass(5_000);
    insert();
    await cluster.pass(5_000);
    expect(lost).toBe(1);
    expect(cluster.node(1).archiver.state.archivedIndex).toBe(4);
    expect((await cluster.restore({ kind: "latest" })).digest).toBe(cluster.digests.get(4));
  });

  test("entries that were dropped before they were archived are recorded as a gap by a new base copy", async () => {
    await begin();
    insert(4);
    cluster.node(1).firstIndex = 5;
    await cluster.pass(5_000);
    insert(2);
    await cluster.pass(5_000);
    expect(await cluster.bases()).toMatchObject([
      { index: 1 },
      { index: 5, missing: { first: 2 } },
    ]);
    expect(await ranges()).toEqual([[6, 7]]);
    expect(cluster.node(1).archiver.state.gaps).toBe(1);
    cluster.node(1).restart();
    await cluster.pass(1_000);
    expect(cluster.node(1).archiver.state.gaps).toBe(1);
    expect((await cluster.restore({ kind: "latest" })).digest).toBe(cluster.digests.get(7));
    await expect(cluster.restore({ kind: "index", index: 3 })).rejects.toThrow(
      /lacks the log entries 2 to 5: index 1 is the last restorable point before them, and index 5/,
    );
  });

  test("a partially uploaded base copy is ignored", async () => {
    cluster = await ArchivingCluster.open();
    cluster.write("CREATE TABLE t (a)");
    const node = cluster.node(1);
    node.store.fault = (operation, stage) => {
      if (stage === "before" && operation.endsWith("manifest.json")) throw new Error("killed");
    };
    await cluster.pass(2_000);
    expect(await cluster.bases()).toEqual([]);
    const path = join(cluster.dir, CLUSTER, "base");
    expect(await readdir(path)).toHaveLength(1);
    await expect(cluster.restore({ kind: "latest" })).rejects.toThrow(/no complete copy/);
    node.store.fault = () => {};
    node.restart();
    await cluster.pass(5_000);
    expect(await cluster.bases()).toMatchObject([{ index: 1 }]);
  });

  test("a failed base copy leaves nothing behind and does not stop log uploads", async () => {
    await begin();
    const { store, archiver } = cluster.node(1);
    store.fault = (operation, stage) => {
      const isPiece = operation.startsWith("put") && operation.includes("/base/");
      if (isPiece && stage === "after") throw new Error("no space left");
    };
    cluster.nowMs += 86_400_000;
    insert();
    await cluster.pass(2_000);
    insert();
    await cluster.pass(2_000);
    expect(archiver.state.archivedIndex).toBe(3);
    expect(cluster.node(1).problems).toMatch(
      /^ARCHIVE_COPY_FAILING .* not archived: no space left$/,
    );
    expect(await readdir(join(cluster.dir, CLUSTER, "base"))).toHaveLength(1);
    store.fault = () => {};
    cluster.nowMs += 600_000;
    insert();
    await cluster.pass(4_000);
    expect(await cluster.bases()).toMatchObject([{ index: 1 }, { index: 4 }]);
    expect(archiver.problems()).toEqual([]);
  });

  test("no new archive is started in a replaced directory, because its disk may not be mounted", async () => {
    const mount = () => join(cluster.dir, "mount");
    cluster = await ArchivingCluster.open(1, (dir) => new DirectoryStore(join(dir, "mount")));
    await mkdir(mount());
    cluster.write("CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT)");
    await cluster.pass(2_000);
    await rename(mount(), `${mount()}-aside`);
    await mkdir(mount());
    const node = cluster.node(1);
    insert();
    await cluster.pass(5_000);
    expect(node.problems).toMatch(/is its disk mounted\?.*remove .*known-1.json/);
    node.restart();
    insert();
    await cluster.pass(5_000);
    expect(node.problems).toMatch(/is its disk mounted\?/);
    expect(await readdir(mount())).toEqual([]);
    await rename(`${mount()}-aside`, mount());
    await cluster.pass(2_000);
    expect(await ranges()).toEqual([[2, 3]]);
    expect(node.problems).toBe("");
  });

  test("a new base copy is made after each day with writes, even if the clock jumps", async () => {
    await begin();
    const indexes = async () => (await cluster.bases()).map(({ index }) => index);
    insert();
    await cluster.pass(2_000);
    expect(await indexes()).toEqual([1]);
    cluster.nowMs += 86_400_000;
    await cluster.pass(2_000);
    expect(await indexes()).toEqual([1, 2]);
    cluster.nowMs += 86_400_000;
    await cluster.pass(2_000);
    expect(await indexes()).toEqual([1, 2]);
    cluster.wallOffsetMs = -10 * 86_400_000;
    insert();
    await cluster.pass(2_000);
    expect(await indexes()).toEqual([1, 2, 3]);
  });

  test("a cluster started from an old disk image does not append to the archive", async () => {
    await withOtherHistory(async (other) => {
      other.write("INSERT INTO t (a) VALUES ('other')");
      await other.pass(2_000);
      expect(other.node(1).problems).toMatch(/^ARCHIVE_FORKED .*balsa recover/);
      const late = other.node(1);
      late.restart();
      for (let at = 0; at < 5; at += 1) other.write("INSERT INTO t (a) VALUES ('other')");
      await other.pass(5_000);
      expect(late.problems).toMatch(/^ARCHIVE_FORKED/);
      expect(await cluster.forks()).toMatchObject([{ node: 1 }]);
      expect(await ranges()).toEqual([[2, 4]]);
    });
  });
});

describe("archived()", () => {
  test("archived() uploads without waiting for the interval, and concurrent calls share an upload", async () => {
    await begin();
    insert(3);
    const { archiver } = cluster.node(1);
    await Promise.all([archiver.archived(2, 1_000), archiver.archived(4, 1_000)]);
    expect(await ranges()).toEqual([[2, 4]]);
    insert(2);
    const calls = [5, 6].map((index) => archiver.archived(index, 1_000));
    insert();
    calls.push(archiver.archived(7, 1_000));
    await cluster.pass(500);
    await Promise.all(calls);
    expect(await ranges()).toEqual([
      [2, 4],
      [5, 7],
    ]);
  });

  test("any node can handle archived(), even one that normally leaves uploads to others", async () => {
    await begin(3);
    insert();
    await cluster.node(3).archiver.archived(2, 1_000);
    insert();
    await cluster.node(1).archiver.archived(3, 1_000);
    expect(await ranges()).toEqual([
      [2, 2],
      [3, 3],
    ]);
  });

  test("archived() reports the cause when the store fails, without sending more requests", async () => {
    await begin();
    const { store, archiver } = cluster.node(1);
    store.fault = () => {
      throw new Error("status 503");
    };
    insert();
    const failure = { code: "UNAVAILABLE", message: "the archive cannot be written: status 503" };
    await expect(archiver.archived(2, 1_000)).rejects.toMatchObject(failure);
    const { operations } = store;
    await expect(archiver.archived(2, 1_000)).rejects.toMatchObject(failure);
    expect(store.operations).toBe(operations);
  });

  test("archived() says after its deadline whether the archive is only behind", async () => {
    await begin();
    const { archiver } = cluster.node(1);
    vi.spyOn(cluster.environment, "after").mockImplementation((ms, run) => {
      if (ms === 1) queueMicrotask(run);
      return { cancel() {} };
    });
    insert();
    const late = (index: number) => archiver.archived(index, 1).catch((error) => error.facts);
    expect(await Promise.all([late(2), late(3)])).toEqual([{ archive: "behind" }, {}]);
    await archiver.archived(2, 1_000);
  });

  test("archived() fails on a node whose log does not go back far enough, without triggering a base copy", async () => {
    await begin(3);
    insert(3);
    const node = cluster.node(3);
    node.firstIndex = 4;
    node.restart();
    await expect(node.archiver.archived(4, 1_000)).rejects.toThrow(/begins after the end/);
    cluster.nowMs += 200_000;
    await cluster.node(2).archiver.archived(4, 1_000);
    expect(await cluster.bases()).toHaveLength(1);
  });

  test("archived() is refused if the archive holds a different history", async () => {
    await withOtherHistory(async (other) => {
      for (let at = 0; at < 5; at += 1) other.write("INSERT INTO t (a) VALUES ('other')");
      const refused = { code: "REFUSED", message: expect.stringMatching(/history differs/) };
      const { archiver } = other.node(1);
      await expect(archiver.archived(2, 1_000)).rejects.toMatchObject(refused);
      await expect(archiver.archived(2, 1_000)).rejects.toMatchObject(refused);
    });
  });
});

describe("three nodes", () => {
  test("only the first follower uploads, and another follower takes over when it fails", async () => {
    await begin(3);
    const puts: string[] = [];
    for (const { id, store } of cluster.nodes) {
      store.fault = (operation, stage) => {
        if (stage === "after" && operation.startsWith("put")) puts.push(`${id}`);
      };
    }
    insert();
    await cluster.pass(5_000);
    insert();
    await cluster.pass(5_000);
    expect(puts).toEqual(["2", "2"]);
    cluster.node(2).store.fault = () => {
      throw new Error("no route");
    };
    insert();
    await cluster.pass(15_000);
    insert();
    await cluster.pass(3_000);
    // After the takeover, node 3 no longer waits for the failed node.
    expect(puts).toEqual(["2", "2", "3", "3"]);
    expect(await ranges()).toEqual([2, 3, 4, 5].map((index) => [index, index]));
  });

  test("a first follower that catches up uploads an interval after the commit", async () => {
    await begin(3);
    const [first, others] = [cluster.node(2), [cluster.node(1), cluster.node(3)]];
    cluster.intervalMs = 10_000;
    for (const node of cluster.nodes) node.restart();
    first.isBehind = true;
    insert();
    await cluster.pass(8_000, others);
    first.applied = 2;
    await cluster.pass(1_000);
    expect(await ranges()).toEqual([]);
    await cluster.pass(2_000);
    expect(await ranges()).toEqual([[2, 2]]);
  });

  test("a node whose log does not go back far enough leaves uploads to the other nodes", async () => {
    await begin(3);
    insert(3);
    cluster.node(2).firstIndex = 4;
    await cluster.pass(20_000);
    expect(await ranges()).toEqual([[2, 4]]);
    expect(await cluster.bases()).toHaveLength(1);
  });
});
