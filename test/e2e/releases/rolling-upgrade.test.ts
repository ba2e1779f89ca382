/**
 * Follows the upgrades in docs/: one node at a time while clients write, and from 0.2.0 with a full
 * stop.
 */

import { execFile } from "node:child_process";
import { mkdirSync, readdirSync, rmSync } from "node:fs";
import { extname, join } from "node:path";
import { promisify } from "node:util";
import { expect, onTestFinished, test } from "vitest";
import manifest from "../../../package.json" with { type: "json" };
import { ClusterAdmin, connect } from "../../../src/client/index.ts";
import { ownEngineVersion } from "../../../src/engine/shared/tables/cluster-settings.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { hashToken } from "../../../src/tls/token.ts";
import { balsa } from "../../cli/command.ts";
import { VERSIONS } from "../../releases/stored-data.ts";
import { loadRelease } from "./load-release.ts";
import { startWriter, underFullLoad } from "./writers.ts";

const WAIT_MS = 90_000;
const WRITES_PER_STEP = 20;

/** The release whose protocols differ from this build's. */
const INCOMPATIBLE = "0.2.0";

test("nodes and clients of 0.2.0 are refused with advice, and its cluster upgrades with a full stop", {
  timeout: 300_000,
}, async () => {
  const { dir, TestCluster } = await loadRelease(INCOMPATIBLE);
  const cluster = await TestCluster.start({ directConnections: true });
  onTestFinished(() => cluster.stop());
  const { endpoints } = cluster;
  const connectNew = () => {
    const db = connect({ endpoints, deadlineMs: WAIT_MS });
    onTestFinished(() => db.close({ deadlineMs: 0 }));
    return db;
  };
  const refusal = (side: string) => ({
    code: "PROTOCOL",
    message: expect.stringMatching(`the ${side} uses version 1 .*install the same release`),
  });
  const old = cluster.connect({ deadlineMs: WAIT_MS });
  await old.databases.create("acme");
  for (const db of [old, old.database("acme")]) await db.exec("CREATE TABLE t AS SELECT 7 AS n");
  await old.close();
  await expect(connectNew().exec("DELETE FROM t")).rejects.toMatchObject(refusal("node"));

  const upgrade = async (node: NodeProcess) => {
    await node.stop();
    const upgraded = new NodeProcess(node.options);
    cluster.nodes[node.id - 1] = upgraded;
    return upgraded;
  };
  (await upgrade(cluster.node(1))).start();
  await cluster.until("the new node did not refuse the old ones", WAIT_MS, async () => {
    const advice = /uses protocol version 4.*stop all nodes, install the newer release/;
    return advice.test(cluster.node(1).logTail(1_000)) || null;
  });
  for (const node of await Promise.all(cluster.nodes.map(upgrade))) node.start();

  const db = connectNew();
  for (const each of [db, db.database("acme")])
    expect(await each.prepare("UPDATE t SET n = n + 1 RETURNING n").all()).toEqual([{ n: 8 }]);
  const late = cluster.connect({ deadlineMs: WAIT_MS });
  await expect(late.exec("DELETE FROM t")).rejects.toMatchObject(refusal("client"));
  const oldVerify = [`${dir}/dist/cli/main.js`, "verify", "--endpoints", endpoints.join()];
  await expect(promisify(execFile)(process.execPath, oldVerify)).rejects.toMatchObject({
    stderr: refusal("client").message,
  });
  await cluster.until("a node did not rejoin", WAIT_MS, async () => {
    return (await db.status()).canLose === 1 || null;
  });
  const verified = await balsa("verify", "--endpoints", endpoints.join());
  expect(verified.code, verified.out + verified.err).toBe(0);
});

test("tokens get a creation time only when no member runs 0.3.0", async () => {
  const { TestCluster } = await loadRelease("0.3.0");
  const cluster = await TestCluster.start({ nodes: 2, directConnections: true });
  const { endpoints } = cluster;
  const admin = new ClusterAdmin({ endpoints, deadlineMs: WAIT_MS });
  onTestFinished(() => cluster.stop().finally(() => admin.close()));
  await cluster.connect().databases.create("acme");
  expect((await admin.leader()).highestId).toBe(2);
  const upgradeAndAddTokens = async (id: number) => {
    await cluster.node(id).stop();
    cluster.nodes[id - 1] = new NodeProcess(cluster.node(id).options);
    cluster.node(id).start();
    await cluster.caughtUp();
    await cluster.until(`node ${id} does not lead`, WAIT_MS, () =>
      admin.transferLeadership(id).catch(() => null),
    );
    const hashes = [
      await admin.addToken("admin"),
      await admin.addDatabaseToken("acme", "read"),
    ].map(hashToken);
    const verified = await balsa("verify", "--endpoints", endpoints.join());
    expect(verified.code, verified.out + verified.err).toBe(0);
    const all = [...(await admin.users())[0]!.tokens, ...(await admin.databaseTokens("acme"))];
    return all.filter(({ sha256 }) => hashes.includes(sha256)).map(({ createdMs }) => createdMs);
  };
  expect(await upgradeAndAddTokens(1)).toEqual([0, 0]);
  const beforeMs = Date.now();
  const times = await upgradeAndAddTokens(2);
  expect(times.map((ms) => ms >= beforeMs && ms <= Date.now())).toEqual([true, true]);
});

test("base copies keep the format of 0.3.0 until no member runs it", async () => {
  const { dir, TestCluster } = await loadRelease("0.3.0");
  const archive = join(dir, "archive");
  mkdirSync(archive);
  const args = ["--archive", `file://${archive}`];
  const cluster = await TestCluster.start({ nodes: 2, args, directConnections: true });
  const db = connect({ endpoints: cluster.endpoints, deadlineMs: WAIT_MS });
  onTestFinished(() => db.close({ deadlineMs: 0 }).then(() => cluster.stop()));
  const admin = new ClusterAdmin({ endpoints: cluster.endpoints, deadlineMs: WAIT_MS });
  onTestFinished(() => admin.close());
  const lead = (id: number) =>
    cluster.until(`node ${id} does not lead`, WAIT_MS, () =>
      admin.transferLeadership(id).catch(() => null),
    );
  /** Makes an upgraded follower replace all copies. @returns the extension of its first piece */
  const upgradeAndCopy = async (id: number) => {
    await cluster.node(id).stop();
    cluster.nodes[id - 1] = new NodeProcess(cluster.node(id).options);
    cluster.node(id).start();
    await cluster.caughtUp();
    await lead(3 - id);
    const copies = join(archive, readdirSync(archive)[0] ?? "", "base");
    const { index } = await db.exec("CREATE TABLE IF NOT EXISTS t (a); INSERT INTO t VALUES (1)");
    const own = () => readdirSync(copies).filter((name) => name.endsWith(`-${id}`));
    const isNew = (name: string) => Number.parseInt(name, 10) >= index;
    return cluster.until(`node ${id} made no copy`, WAIT_MS, async () => {
      await db.archived(index, { deadlineMs: 1_000 }).catch(() => {});
      for (const name of readdirSync(copies))
        if (!isNew(name)) rmSync(join(copies, name, "manifest.json"), { force: true });
      const files = own()
        .filter(isNew)
        .flatMap((name) => readdirSync(join(copies, name)));
      return files.includes("manifest.json") ? extname(files.sort()[0] ?? "") : null;
    });
  };
  await db.archived((await db.exec("CREATE TABLE t (a)")).index, { deadlineMs: WAIT_MS });
  expect(await upgradeAndCopy(1)).toBe(".gz");
  const restore = ["restore", `file://${archive}`, join(dir, "old.db"), "--latest"];
  await promisify(execFile)(process.execPath, [`${dir}/dist/cli/main.js`, ...restore]);
  expect(await upgradeAndCopy(2)).toBe(".br");
});

test("no writes are lost or fail during a rolling upgrade", { timeout: 900_000 }, async () => {
  const previous = VERSIONS.findLast((version) => version !== manifest.version);
  const { TestCluster } = await loadRelease(`${previous}`);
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
