/** Follows the upgrade in docs/: one node at a time, while clients write. */

import { expect, onTestFinished, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { ownEngineVersion } from "../../../src/engine/shared/tables/cluster-settings.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa } from "../../cli/command.ts";
import { loadPreviousRelease } from "./previous-release.ts";
import { startWriter, underFullLoad } from "./writers.ts";

const WAIT_MS = 90_000;
const WRITES_PER_STEP = 20;

test("no writes are lost or fail during a rolling upgrade", {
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
  await replace(leader);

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
