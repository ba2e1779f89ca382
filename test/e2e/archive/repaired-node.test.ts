/** Tests that the archive stops trusting a base copy whose node has since needed a repair. */

import { mkdirSync, mkdtempSync, realpathSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { Archive } from "../../../src/archive/archive.ts";
import { isSuspect } from "../../../src/archive/base-copy.ts";
import { listCopies } from "../../../src/archive/coverage.ts";
import { DirectoryStore } from "../../../src/archive/directory-store.ts";
import { removeDatabaseFiles } from "../../../src/engine/shared/data-dir/pack.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const WAIT = { timeout: 60_000 };

test("a node that restarts after a repair still replaces the base copy that it made before", async () => {
  const home = mkdtempSync(join(tmpdir(), "balsa-repaired-"));
  const backup = join(home, "backup");
  mkdirSync(backup);
  const args = ["--archive", `file://${backup}`];
  const cluster = await TestCluster.start({ args, directConnections: true });
  onTestFinished(async () => {
    await cluster.stop();
    rmSync(home, { recursive: true, force: true });
  });
  const db = cluster.connect({ deadlineMs: WAIT.timeout });
  await db.archived((await db.exec("CREATE TABLE t (n)")).index);
  const clusterId = (await cluster.status()).nodes[0]?.status?.clusterId ?? "";
  const archive = new Archive(new DirectoryStore(backup), clusterId);
  const copies = async () => (await listCopies(archive)).manifests;
  const before = (await copies()).at(-1) ?? expect.unreachable("there is no base copy");
  const node = cluster.node(before.node);

  // Without the archive, the node cannot publish a copy between its repair and its restart.
  await node.kill();
  renameSync(backup, `${backup}-aside`);
  const file = realpathSync(join(node.dir, "main.db"));
  removeDatabaseFiles(file);
  writeFileSync(file, "not a database");
  await db.exec("INSERT INTO t VALUES (1)");
  node.start();
  await expect.poll(() => node.logTail(1_000), WAIT).toContain("no longer quarantined");
  await node.kill();
  renameSync(`${backup}-aside`, backup);
  node.start();

  await expect.poll(async () => isSuspect(before, await copies()), WAIT).toBe(true);
});
