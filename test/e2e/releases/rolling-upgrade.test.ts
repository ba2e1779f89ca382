/** Follows the upgrade in docs/: one node at a time, while clients write. */

import { realpathSync, rmSync } from "node:fs";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { ownEngineVersion } from "../../../src/engine/shared/tables/cluster-settings.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa } from "../../cli/command.ts";
import { checksumsIn } from "../../support/faults/damage.ts";
import { loadPreviousRelease } from "./previous-release.ts";
import { startWriter, underFullLoad } from "./writers.ts";

const WAIT_MS = 90_000;
const WRITES_PER_STEP = 20;

test("no writes are lost or fail during a rolling upgrade, after which the files gain checksums", {
  timeout: 900_000,
  tags: ["history"],
}, async () => {
  const { TestCluster } = await loadPreviousRelease();
  // This gives balsa upgrade work to do even if the engine has not changed since the release.
  const args = ["--engine-version", "previous release"];
  const cluster = await TestCluster.start({ args, directConnections: true });
  const { endpoints } = cluster;
  const db = connect({ endpoints, deadlineMs: WAIT_MS });
  onTestFinished(() => db.close({ deadlineMs: 0 }).then(() => cluster.stop()));
  await db.exec("CREATE TABLE event (writer INTEGER, n INTEGER, noise INTEGER)");

  const writers = [db, db, db, db].map(startWriter);
  const awaitWrites = () =>
    underFullLoad(async () => {
      const goals = writers.map(({ acknowledged }) => acknowledged + WRITES_PER_STEP);
      await cluster.until("the writers made no progress", WAIT_MS, async () => {
        return writers.every((one, at) => one.error || one.acknowledged >= goals[at]!) || null;
      });
      expect(writers.flatMap(({ error }) => error ?? [])).toEqual([]);
    });
  const replace = async (old: NodeProcess) => {
    await underFullLoad(() => old.stop());
    await awaitWrites();
    const node = new NodeProcess({ ...old.options, args: [] });
    cluster.nodes[old.id - 1] = node;
    node.start();
    await cluster.until(`node ${old.id} did not rejoin`, WAIT_MS, async () => {
      return (await db.status()).canLose === 1 || null;
    });
    await awaitWrites();
  };

  await awaitWrites();
  const leader = await cluster.leader();
  for (const node of cluster.nodes.filter(({ id }) => id !== leader.id)) {
    await replace(node);
  }
  const upgraded = await underFullLoad(() =>
    balsa("upgrade", "--majority", "--endpoints", endpoints.join()),
  );
  expect(upgraded.code, upgraded.err).toBe(0);
  expect(upgraded.out).toContain(`engine version ${ownEngineVersion()} (`);
  await awaitWrites();
  // The old node would write to these files without updating their checksums.
  const file = join(cluster.dir, "app.db");
  new Sqlite(file).exec("CREATE TABLE t AS SELECT randomblob(3000000)").close();
  const run = async (...args: string[]) =>
    expect(await balsa(...args, "--endpoints", endpoints.join())).toMatchObject({ code: 0 });
  await db.databases.create("created");
  await db.databases.create("forked", { from: "created" });
  await run("database", "import", "imported", file);
  await cluster.caughtUp(WAIT_MS);
  for (const { dir } of cluster.nodes) expect(checksumsIn(dir).with).toEqual([]);
  await replace(leader);

  const problems = async () => (await db.status()).problems;
  const lacking = { code: "NO_CHECKSUMS", fix: "run balsa vacuum" };
  await expect.poll(problems).toMatchObject([lacking, lacking, lacking]);
  await db.databases.create("later", { from: "imported" });
  await cluster.caughtUp(WAIT_MS);
  expect(checksumsIn(cluster.node(1).dir).with).toEqual(["later"]);
  await underFullLoad(() => run("vacuum"));
  await expect.poll(problems).toEqual([]);
  for (const { dir } of cluster.nodes) expect(checksumsIn(dir).lacking).toEqual([]);
  await awaitWrites();

  for (const writer of writers) writer.isRunning = false;
  await Promise.all(writers.map(({ ended }) => ended));
  expect(writers.flatMap(({ error }) => error ?? [])).toEqual([]);
  const counts =
    "SELECT count(*) AS total, count(DISTINCT n) AS uniq FROM event GROUP BY writer ORDER BY writer";
  expect(await db.prepare(counts).all()).toEqual(
    writers.map(({ acknowledged }) => ({ total: acknowledged, uniq: acknowledged })),
  );
  const verified = await balsa("verify", "--endpoints", endpoints.join());
  expect(verified.code, verified.out + verified.err).toBe(0);
  // A node that diverged would have repaired itself by now, so only its log shows that.
  expect(cluster.logTail(10_000)).not.toMatch(/diverg/);
});

test("a node with an empty directory replaces the first member of the previous release's cluster", {
  timeout: 900_000,
  tags: ["history"],
}, async () => {
  const { TestCluster } = await loadPreviousRelease();
  await using cluster = await TestCluster.start({ directConnections: true });
  await cluster.connect({ deadlineMs: WAIT_MS }).exec("CREATE TABLE t AS SELECT 7 AS n");
  const old = cluster.node(1);
  await old.stop();
  removeDirectory(old.dir);
  const node = new NodeProcess(old.options);
  cluster.nodes[0] = node;
  node.start();
  const db = connect({ endpoints: [node.endpoint], discover: false, consistency: "stale" });
  onTestFinished(() => db.close({ deadlineMs: 0 }));
  const read = () => db.prepare("SELECT n FROM t").query();
  await expect.poll(read, { timeout: WAIT_MS }).toMatchObject({ node: 1 });
  await cluster.voter(1, WAIT_MS);
});

test("an old node can copy a new one whose files have checksums, and refuses those files themselves", {
  timeout: 900_000,
  tags: ["history"],
}, async () => {
  const { TestCluster } = await loadPreviousRelease();
  const cluster = await TestCluster.start({ directConnections: true });
  onTestFinished(() => cluster.stop());
  const db = cluster.connect({ deadlineMs: WAIT_MS });
  await db.exec("CREATE TABLE t AS SELECT 'row' AS v");
  const leader = await cluster.leader();
  const [old, upgraded] = cluster.nodes.filter(({ id }) => id !== leader.id) as [
    NodeProcess,
    NodeProcess,
  ];
  await upgraded.stop();
  expect((await balsa("vacuum", "--dir", upgraded.dir)).code).toBe(0);
  expect(checksumsIn(upgraded.dir).lacking).toEqual([]);
  upgraded.start();
  expect(await upgraded.exited).not.toBe(0);
  expect(upgraded.logTail(20)).toContain("cannot open the database");
  const node = new NodeProcess(upgraded.options);
  cluster.nodes[node.id - 1] = node;
  node.start();
  await cluster.caughtUp(WAIT_MS);

  await old.stop();
  rmSync(realpathSync(join(old.dir, "main.db")));
  old.start();
  await expect
    .poll(() => old.logTail(100), { timeout: WAIT_MS })
    .toContain("no longer quarantined");
  expect(old.logTail(100)).toContain(`"database":"main","from":${node.id}`);
  expect(checksumsIn(old.dir).with).toEqual([]);
  await db.exec("INSERT INTO t VALUES ('later')");
  await cluster.assertIdentical();
});

test("a database that this release's command has loaded into an old cluster opens after the upgrade", {
  timeout: 900_000,
  tags: ["history"],
}, async () => {
  const { TestCluster } = await loadPreviousRelease();
  await using cluster = await TestCluster.start({ nodes: 1, directConnections: true });
  const db = cluster.connect({ deadlineMs: WAIT_MS }).database("shop");
  const file = join(cluster.dir, "app.db");
  new Sqlite(file).exec("CREATE TABLE t AS SELECT 1 AS n").close();
  const at = ["--endpoints", cluster.endpoints.join()];
  expect(await balsa("database", "import", "shop", file, ...at)).toMatchObject({ code: 0 });
  await db.exec("INSERT INTO t VALUES (2)");
  await cluster.node(1).stop();
  cluster.nodes[0] = new NodeProcess(cluster.node(1).options);
  cluster.node(1).start();
  expect(await db.prepare("SELECT n FROM t").all()).toEqual([{ n: 1 }, { n: 2 }]);
});
