/** Upgrades the previous release with a running archive, while old and new clients write. */

import { mkdirSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Sqlite from "better-sqlite3";
import { expect, onTestFinished, test } from "vitest";
import { connect } from "../../../src/client/index.ts";
import { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { balsa } from "../../cli/command.ts";
import { PREVIOUS_RELEASE } from "../../releases/previous-commit.ts";
import { loadPreviousRelease } from "./previous-release.ts";
import { startWriter } from "./writers.ts";

const WAIT_MS = 90_000;
const WRITES_PER_STEP = 100;
const DATABASES = ["main", "acme"];
const CONTENT = "SELECT count(*) AS count, total(noise % 1000) AS sum FROM event";

test("no request fails during an upgrade, and each of its moments restores", {
  tags: ["history"],
}, async () => {
  const { TestCluster } = await loadPreviousRelease();
  const dir = mkdtempSync(join(tmpdir(), "balsa-upgrade-"));
  onTestFinished(() => removeDirectory(dir));
  const archive = `file://${join(dir, "archive")}`;
  mkdirSync(new URL(archive));
  const cluster = await TestCluster.start({
    args: ["--archive", archive],
    directConnections: true,
  });
  const endpoints = ["--endpoints", cluster.endpoints.join()];
  const db = connect({ endpoints: cluster.endpoints });
  onTestFinished(() => db.close({ deadlineMs: 0 }).then(() => cluster.stop()));
  const old = cluster.connect();
  await old.databases.create("acme");
  for (const name of DATABASES)
    await old.database(name).exec("CREATE TABLE event (writer, n, noise)");
  const writers = DATABASES.flatMap((name) => [old.database(name), db.database(name)]).map(
    startWriter,
  );

  const moments: { name: string; index: number; content: unknown }[] = [];
  const markMoment = async () => {
    const goals = writers.map(({ acknowledged }) => acknowledged + WRITES_PER_STEP);
    await cluster.until("the writers made no progress", WAIT_MS, async () => {
      return writers.every((one, at) => one.error || one.acknowledged >= goals[at]!) || null;
    });
    expect(writers.flatMap(({ error }) => error ?? [])).toEqual([]);
    for (const name of DATABASES) {
      // The write records the content at its own index.
      const table = `moment${moments.length}`;
      const { index } = await db.database(name).exec(`CREATE TABLE ${table} AS ${CONTENT}`);
      const content = await db.database(name).prepare(`SELECT * FROM ${table}`).get();
      moments.push({ name, index, content });
    }
  };
  const replace = async (node: NodeProcess) => {
    await node.stop();
    await markMoment();
    cluster.nodes[node.id - 1] = new NodeProcess(node.options);
    cluster.node(node.id).start();
    await cluster.until(`node ${node.id} did not rejoin`, WAIT_MS, async () => {
      return (await db.status()).canLose === 1 || null;
    });
    await markMoment();
  };

  await markMoment();
  const leader = await cluster.leader();
  for (const node of cluster.nodes.filter(({ id }) => id !== leader.id)) await replace(node);
  expect(await balsa("upgrade", "--majority", ...endpoints)).toMatchObject({ code: 0 });
  await markMoment();
  await replace(leader);
  expect((await db.status()).nodes.map(({ status }) => status?.version)).not.toContain(
    PREVIOUS_RELEASE.version,
  );

  for (const writer of writers) writer.isRunning = false;
  await Promise.all(writers.map(({ ended }) => ended));
  expect(writers.flatMap(({ error }) => error ?? [])).toEqual([]);
  const counts = "SELECT count(*) FROM event GROUP BY writer ORDER BY writer";
  const stored = DATABASES.map((name) => db.database(name).prepare(counts).pluck().all());
  expect((await Promise.all(stored)).flat()).toEqual(writers.map((one) => one.acknowledged));
  await db.archived(moments.at(-1)!.index, { deadlineMs: WAIT_MS });
  for (const { name, index, content } of moments) {
    const file = join(dir, `${index}.db`);
    const restored = await balsa(
      "restore",
      archive,
      file,
      "--index",
      `${index}`,
      "--database",
      name,
    );
    expect(restored.code, restored.err).toBe(0);
    const copy = new Sqlite(file, { readonly: true });
    expect(copy.prepare(CONTENT).get(), `${name} at ${index}`).toEqual(content);
    copy.close();
  }
  expect(await balsa("archive", "drill", archive, ...endpoints)).toMatchObject({ code: 0 });
  expect(cluster.logTail(10_000)).not.toMatch(/diverg/);
});
