/** Tests that a write survives the loss of all nodes once `db.archived` has resolved. */

import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database as Client } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa, killAll } from "../../cli/command.ts";

let home = "";
let url = "";
let cluster: TestCluster;
let db: Client;

beforeAll(async () => {
  home = mkdtempSync(join(tmpdir(), "balsa-archived-"));
  mkdirSync(join(home, "backup"));
  url = `file://${home}/backup`;
  // The interval is so long that only a call triggers an upload during the tests.
  const args = ["--archive", url, "--archive-interval-ms", "86400000"];
  cluster = await TestCluster.start({ args, directConnections: true });
  await cluster.ready();
  db = cluster.connect();
  const { index } = await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, a)");
  await db.archived(index, { deadlineMs: 60_000 });
});

afterAll(async () => {
  killAll();
  await cluster?.stop();
  rmSync(home, { recursive: true, force: true });
});

test("archived() fails with the reason for an invalid or future index, or when there is no archive", async () => {
  await expect(db.archived(-1)).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  await expect(db.archived(1e9, { deadlineMs: 600 })).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
    outcome: "applied",
    message: expect.stringMatching(/entry 1000000000 .* has only applied the log up to entry \d+$/),
  });
  const other = await TestCluster.start({ nodes: 1 });
  try {
    await other.ready();
    await expect(other.connect().archived(1)).rejects.toMatchObject({
      code: "REFUSED",
      outcome: "applied",
      message: expect.stringMatching(/no archive: start all nodes of the cluster with --archive/),
    });
  } finally {
    await other.stop();
  }
});

test("while the archive is unreachable, archived() fails at its deadline with the reason, and writes succeed", async () => {
  const backup = join(home, "backup");
  renameSync(backup, `${backup}-aside`);
  const { index } = await db.prepare("INSERT INTO t (a) VALUES ('during the outage')").run();
  await expect(db.archived(index, { deadlineMs: 1_000 })).rejects.toMatchObject({
    code: "DEADLINE_EXCEEDED",
    outcome: "applied",
    message: expect.stringMatching(/cannot be written: .*backup does not exist: create it/),
  });
  renameSync(`${backup}-aside`, backup);
  await db.archived(index, { deadlineMs: 60_000 });
});

test("stopping nodes upload their last writes, or warn that the upload timed out", async () => {
  const { index } = await db.exec("CREATE TABLE before_the_stop (a)");
  await cluster.stopNodes();
  const { out } = await balsa("archive", "status", url, "--json");
  for (const node of cluster.nodes) node.start();
  await cluster.ready();
  const [found] = JSON.parse(out) as { restorable: { to: { index: number } }[] }[];
  const logs = cluster.nodes.map(({ id }) =>
    readFileSync(join(cluster.dir, `node${id}.log`), "utf8"),
  );
  // A very busy machine can exceed the time limit.
  if (logs.some((text) => text.includes("the upload timed out"))) return;
  expect(found?.restorable.at(-1)?.to.index).toBeGreaterThanOrEqual(index);
});

test("a write can be restored even if all nodes are destroyed right after archived() resolves", async () => {
  let last = 0;
  for (let at = 0; at < 5; at += 1) {
    const { index } = await db.prepare("INSERT INTO t (a) VALUES (?)").run(`order ${at}`);
    await db.archived(index);
    last = index;
  }
  await Promise.all(cluster.nodes.map((node) => node.kill()));
  for (const { dir } of cluster.nodes) rmSync(dir, { recursive: true, force: true });
  const path = join(home, "restored.db");
  const restored = await balsa("restore", url, path, "--latest");
  expect(restored, restored.err).toMatchObject({
    code: 0,
    out: expect.stringMatching(new RegExp(`as of entry ${last},`)),
  });
  const file = new Database(path, { readonly: true });
  const rows = file.prepare("SELECT a FROM t").pluck().all();
  file.close();
  expect(rows).toEqual(["during the outage", ...[0, 1, 2, 3, 4].map((at) => `order ${at}`)]);
});
