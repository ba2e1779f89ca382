/** Tests that an archiver replaces lost or damaged objects and recovers from any failed request. */

import {
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { brotliCompressSync } from "node:zlib";
import { afterEach, expect, test } from "vitest";
import { ArchivingCluster, CLUSTER } from "./harness.ts";
import { MemoryStore } from "./memory-store.ts";

let cluster: ArchivingCluster;

afterEach(() => cluster.close());

/** Archives a base copy at entry 1, and one log object for each of entries 2 to 4. */
async function begin(nodes = 1): Promise<void> {
  cluster = await ArchivingCluster.open(nodes);
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  for (let count = 0; count < 3; count += 1) {
    cluster.write("INSERT INTO t VALUES (1)");
    await cluster.pass(1_500);
  }
}

function pathOf(pattern: RegExp): string {
  const names = readdirSync(join(cluster.dir, CLUSTER), { recursive: true, encoding: "utf8" });
  return join(cluster.dir, CLUSTER, names.find((name) => pattern.test(name)) ?? "none");
}

async function expectLatestRestores(): Promise<void> {
  const { digest } = await cluster.restore({ kind: "latest" });
  expect(digest).toBe(cluster.digests.get(cluster.writer.log.length));
  expect(cluster.nodes.map(({ problems }) => problems).join("")).toBe("");
}

/**
 * Overwrites a file and sets its modification time, because the file system's clock may not have
 * advanced since the upload.
 */
function rewrite(path: string, change: (content: Buffer) => void): void {
  const content = readFileSync(path);
  change(content);
  writeFileSync(path, content);
  utimesSync(path, 1, 1);
}

const flipByte = (content: Buffer) => void content.fill(~(content[20] ?? 0), 20, 21);

const LOSSES = {
  everything: () => rmSync(join(cluster.dir, CLUSTER), { recursive: true }),
  "the manifest": () => rmSync(pathOf(/manifest/)),
  "the manifest's content": () => truncateSync(pathOf(/manifest/)),
  "a piece": () => rmSync(pathOf(/00001\.br/)),
  "the end of a piece": () => truncateSync(pathOf(/00001\.br/), 100),
  "a log object in the middle": () => rmSync(pathOf(/0003-0+3-/)),
  "a log object's content": () => truncateSync(pathOf(/0003-0+3-/)),
  "a byte of a piece": () => rewrite(pathOf(/00001\.br/), flipByte),
  "a piece's content to other compressed data": () =>
    rewrite(pathOf(/00001\.br/), (content) => brotliCompressSync("other").copy(content.fill(0))),
  "a byte of a log object": () => rewrite(pathOf(/0003-0+3-/), flipByte),
  "a byte of the last log object": () => rewrite(pathOf(/0004-0+4-/), flipByte),
  "the end of a log object": () => truncateSync(pathOf(/0003-0+3-/), 30),
  "the last log object": () => rmSync(pathOf(/0004-0+4-/)),
};

test.each(Object.entries(LOSSES))(
  "after the loss of %s, archived() for an old write resolves only once the write can be restored",
  async (_name, lose) => {
    await begin();
    cluster.node(1).compact();
    lose();
    const { archiver } = cluster.node(1);
    const restored = archiver.archived(4, 1_000).then(() => {
      archiver.stop();
      return expectLatestRestores();
    });
    await cluster.pass(3_000);
    await restored;
  },
);

test.each(Object.entries(LOSSES))(
  "after the loss of %s while the node was down, archived() resolves only once the write can be restored",
  async (_name, lose) => {
    await begin();
    const node = cluster.node(1);
    node.compact();
    node.restart();
    lose();
    const restored = node.archiver.archived(4, 1_000).then(() => {
      node.archiver.stop();
      return expectLatestRestores();
    });
    await cluster.pass(3_000);
    await restored;
  },
);

/**
 * Archives a base copy and 20 log objects in memory, and restarts the node.
 * @returns the keys of the log objects
 */
async function restartWithLongLog(store: MemoryStore): Promise<string[]> {
  cluster = await ArchivingCluster.open(1, () => store);
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  for (let count = 0; count < 20; count += 1) {
    cluster.write("INSERT INTO t VALUES (1)");
    await cluster.pass(1_500);
  }
  await cluster.node(1).archiver.close();
  cluster.node(1).restart();
  return [...store.objects.keys()].filter((key) => key.includes("/log/"));
}

test("a restarted node downloads neither the base copy nor the log objects in its checkpoint", async () => {
  const keys = await restartWithLongLog(new MemoryStore());
  const requests = cluster.record();
  await cluster.node(1).archiver.archived(21, 1_000);
  const transfers = requests.filter((request) => /\.(gz|br)$/.test(request));
  expect(keys.slice(16).map((key) => `get ${key}`)).toEqual(expect.arrayContaining(transfers));
});

test("a restarted node detects an overwritten log object that its checkpoint covers", async () => {
  const store = new MemoryStore();
  const keys = await restartWithLongLog(store);
  store.overwrite(keys[3] as string, flipByte);
  await cluster.node(1).archiver.archived(21, 1_000);
  await expectLatestRestores();
});

test("a node uploads new entries while it verifies a slow archive, and archived() waits for the verification", async () => {
  await restartWithLongLog(new MemoryStore());
  rmSync(join(cluster.dir, "known-1.json"));
  const { archiver, store } = cluster.node(1);
  const events: string[] = [];
  store.fault = (operation, stage) => {
    if (stage === "before" || !/\.(gz|br)$/.test(operation)) return;
    events.push(operation.slice(0, 3));
    cluster.nowMs += 1_000;
  };
  const call = archiver.archived(21, 1_000).then(() => events.push("resolved"));
  await cluster.pass(2_000);
  cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(60_000);
  await call;
  expect(events.join(" ")).toMatch(/^(get )+put (get )+resolved$/);
  expect(events).toHaveLength(22);
});

test("the reported index and lag cover only verified objects", async () => {
  await begin();
  const node = cluster.node(1);
  LOSSES["a byte of a log object"]();
  node.restart();
  const states: object[] = [];
  node.store.fault = (operation, stage) => {
    if (stage === "after" || !/^get .*log/.test(operation)) return;
    cluster.nowMs += 100;
    states.push(node.archiver.state);
  };
  await cluster.pass(500);
  expect(states).toMatchObject([
    { archivedIndex: 1, lagMs: 100 },
    { archivedIndex: 2, lagMs: 200 },
    { archivedIndex: 0 },
  ]);
  expect(node.archiver.state).toEqual({ lagMs: 0, archivedIndex: 4, gaps: 0 });
});

test.each([
  ["an object that stays unreadable is replaced by a new base copy", "object", 2],
  ["an outage of the whole store during verification causes no new base copy", "store", 1],
])("%s", async (_title, failing, copies) => {
  await begin();
  const node = cluster.node(1);
  node.compact();
  node.restart();
  let outageEndMs: number | undefined;
  node.store.fault = (operation) => {
    const isObject = /^get .*0003-0+3-/.test(operation);
    if (isObject) outageEndMs ??= cluster.nowMs + 10_000;
    if (failing === "object" ? isObject : cluster.nowMs < (outageEndMs ?? 0))
      throw new Error("permission denied");
  };
  const index = cluster.write("INSERT INTO t VALUES (1)");
  await cluster.pass(12_000);
  await node.archiver.archived(index, 1_000);
  expect(await cluster.bases()).toHaveLength(copies);
  await expectLatestRestores();
});

test.each(["a byte of a piece", "the end of a log object"] as const)(
  "after the loss of %s, a node that has never listed the object replaces it",
  async (loss) => {
    cluster = await ArchivingCluster.open(2);
    const [leader, uploader] = [cluster.node(1), cluster.node(2)];
    cluster.write("CREATE TABLE t (a)");
    await cluster.pass(500, [leader]);
    for (let count = 0; count < 3; count += 1) {
      await cluster.pass(1_500, [uploader]);
      cluster.write("INSERT INTO t VALUES (1)");
    }
    LOSSES[loss]();
    uploader.archiver.stop();
    cluster.nodes.pop();
    await Promise.all([leader.archiver.archived(4, 1_000), cluster.pass(3_000)]);
    await expectLatestRestores();
  },
);

test("a damaged base copy is not trusted again when its replacement is lost", async () => {
  await begin();
  const { archiver } = cluster.node(1);
  LOSSES["a byte of a piece"]();
  await Promise.all([archiver.archived(4, 1_000), cluster.pass(3_000)]);
  const index = cluster.write("INSERT INTO t VALUES (1)");
  rmSync(pathOf(/base\/0+4-.*00001\.br/));
  const restored = archiver.archived(index, 1_000).then(() => {
    archiver.stop();
    return expectLatestRestores();
  });
  await cluster.pass(3_000);
  await restored;
});

test("objects rewritten with the same content are verified once and not replaced", async () => {
  await begin();
  for (const pattern of [/00001\.br/, /0003-0+3-/]) rewrite(pathOf(pattern), () => {});
  const requests = cluster.record();
  for (let call = 0; call < 2; call += 1) {
    await Promise.all([cluster.node(1).archiver.archived(4, 1_000), cluster.pass(1_000)]);
  }
  expect(requests.filter((request) => /\.(gz|br)$/.test(request))).toEqual([
    expect.stringMatching(/^get .*00001/),
    expect.stringMatching(/^get .*0003-/),
  ]);
});

test("an idle cluster notices an emptied archive, reports it, and uploads one new copy", async () => {
  await begin(3);
  LOSSES.everything();
  const requests = cluster.record();
  const problems = new Set<string>();
  for (let ms = 0; ms < 100_000; ms += 2_000) {
    await cluster.pass(500);
    problems.add(cluster.node(2).problems);
    cluster.nowMs += 1_500;
  }
  expect([...problems]).toEqual([
    "",
    expect.stringMatching(/^ARCHIVE_GAP .*lost all its base copies/),
  ]);
  expect(requests.filter((request) => /^put.*manifest/.test(request))).toHaveLength(1);
  await expectLatestRestores();
});

test("a lost log object is uploaded again from the log, or a new base copy records the gap", async () => {
  await begin();
  const { archiver } = cluster.node(1);
  LOSSES["a log object in the middle"]();
  cluster.nowMs += 30_000;
  await cluster.pass(1_000);
  expect((await cluster.restore({ kind: "index", index: 3 })).digest).toBe(cluster.digests.get(3));
  expect(archiver.state).toEqual({ lagMs: 0, archivedIndex: 4, gaps: 0 });
  cluster.node(1).compact();
  LOSSES["a log object in the middle"]();
  cluster.nowMs += 30_000;
  await cluster.pass(500);
  expect(archiver.state).toMatchObject({ archivedIndex: 2, gaps: 1 });
  expect(cluster.node(1).problems).toMatch(/^ARCHIVE_GAP .*lacks the log from entry 3 on/);
  await cluster.pass(500);
  expect(archiver.state).toEqual({ lagMs: 0, archivedIndex: 4, gaps: 1 });
  await expectLatestRestores();
});

test.each(["before", "after"])(
  "an archiver recovers when any single request fails %s it takes effect, including during startup",
  async (failedStage) => {
    for (let failed = 1, count = 1; failed <= count; failed += 1) {
      if (failed > 1) await cluster.close();
      cluster = await ArchivingCluster.open(1, () => new MemoryStore());
      const node = cluster.node(1);
      count = 0;
      node.store.fault = (_operation, stage) => {
        if (stage !== failedStage) return;
        count += 1;
        if (count === failed) throw new Error("status 503");
      };
      cluster.write("CREATE TABLE t (a)");
      await cluster.pass(3_000);
      node.restart();
      cluster.write("INSERT INTO t VALUES (1)");
      await cluster.pass(4_000);
      expect(node.archiver.state, `request ${failed}`).toEqual({
        lagMs: 0,
        archivedIndex: 2,
        gaps: 0,
      });
      expect(node.logged.join("\n"), `request ${failed}`).not.toMatch(/lost|lacks/);
      await expectLatestRestores();
    }
  },
);

test("a node's base copy error clears once another node has made the copy", async () => {
  cluster = await ArchivingCluster.open(3);
  cluster.node(2).store.fault = (operation) => {
    if (operation.startsWith("put")) throw new Error("read-only");
  };
  cluster.write("CREATE TABLE t (a)");
  await cluster.pass(1_000);
  expect(cluster.node(2).problems).toMatch(/^ARCHIVE_COPY_FAILING .*read-only/);
  cluster.leader = 2;
  await cluster.pass(3_000);
  await expectLatestRestores();
});

test("closing an archiver uploads the pending entries", async () => {
  await begin(3);
  cluster.write("INSERT INTO t VALUES (2)");
  await cluster.node(1).archiver.close();
  await expectLatestRestores();
  expect(cluster.node(1).logged).toEqual([]);
});

test("closing an archiver logs a warning if the store fails, and times out if the store hangs", async () => {
  await begin(3);
  cluster.write("INSERT INTO t VALUES (2)");
  const [failing, hanging] = [cluster.node(1), cluster.node(3)];
  failing.store.fault = () => {
    throw new Error("status 503");
  };
  await failing.archiver.close();
  hanging.store.put = () => new Promise(() => {});
  cluster.environment.after = (_ms, run) => {
    const timer = setImmediate(run);
    return { cancel: () => clearImmediate(timer) };
  };
  await hanging.archiver.close();
  for (const { logged } of [failing, hanging]) {
    expect(logged.at(-1)).toMatch(/stopping before its last writes are archived/);
  }
});
