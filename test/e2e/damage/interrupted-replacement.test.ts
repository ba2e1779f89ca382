/** Tests CLI commands on the directory of a node that was killed while replacing its database. */

import { existsSync, mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import Database from "better-sqlite3";
import { afterAll, beforeAll, expect, test } from "vitest";
import { packDatabases } from "../../../src/engine/shared/copies/copy-databases.ts";
import { unpack } from "../../../src/engine/shared/data-dir/pack.ts";
import { openLog } from "../../../src/log/open-log.ts";
import type { EntryId } from "../../../src/raft/entry.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { balsa } from "../../cli/in-process.ts";

let cluster: TestCluster;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.connect().exec("CREATE TABLE t (v); INSERT INTO t VALUES ('right')");
  await cluster.caughtUp();
  await cluster.stopNodes();
});

afterAll(() => cluster.stop());

/** Restarts the log after the snapshot, but leaves the old database in place. */
async function restartLog({ id, dir }: NodeProcess, mark: EntryId): Promise<void> {
  const log = openLog({ dir: join(dir, "log"), nodeId: id });
  await new Promise<void>((resolve) => log.restart(mark, resolve));
  await new Promise<void>((resolve) => log.close(resolve));
}

/**
 * Recreates the state after a crash: the good copy is stored under `name`, and main.db has
 * incorrect rows.
 */
async function interrupt(node: NodeProcess, name: "ready" | "chosen"): Promise<void> {
  const main = join(node.dir, "main.db");
  const snapshots = join(node.dir, "snapshots");
  mkdirSync(snapshots, { recursive: true });
  const copy = join(snapshots, "copy.db");
  const { index, term } = await packDatabases(main, copy);
  unpack(copy, join(snapshots, `${name}-${index}-${term}`));
  const wrong = new Database(main);
  wrong.exec("UPDATE t SET v = 'wrong'");
  wrong.close();
  rmSync(join(node.dir, "catalog.db.seal"));
  if (name === "ready") await restartLog(node, { index, term });
}

test.each([
  ["by a snapshot that also restarts the log", "ready", 1],
  ["by another node's copy without a log restart", "chosen", 2],
] as const)(
  "a database that was being replaced %s is not exported, and recover completes the replacement",
  async (_how, name, id) => {
    const node = cluster.node(id);
    await interrupt(node, name);
    const target = join(cluster.dir, "refused.db");
    expect(await balsa("export", target, "--dir", node.dir)).toMatchObject({
      code: 1,
      err: expect.stringContaining("Start the node once"),
    });
    expect(existsSync(target)).toBe(false);
    expect(await balsa("recover", "--dir", node.dir, "--yes")).toMatchObject({ code: 0 });
    expect(await balsa("export", join(cluster.dir, `${id}.db`), "--dir", node.dir)).toMatchObject({
      code: 0,
    });
    node.start();
    const db = cluster.connectTo(id).with({ deadlineMs: 60_000 });
    await db.prepare("INSERT INTO t VALUES ('new')").run();
    expect(await db.prepare("SELECT v FROM t ORDER BY rowid").all()).toEqual([
      { v: "right" },
      { v: "new" },
    ]);
  },
);
