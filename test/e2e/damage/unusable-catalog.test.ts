/** A killed node whose catalog is too damaged to open. */

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { TestCluster } from "../../../src/testing/cluster.ts";

type TestNode = ReturnType<TestCluster["node"]>;

/** Kills the node, destroys its catalog's first page, and runs it until it exits. */
async function damage(node: TestNode): Promise<void> {
  await node.kill();
  const path = join(node.dir, "catalog.db");
  writeFileSync(path, readFileSync(path).fill(0, 0, 512));
  writeFileSync(`${path}-wal`, "");
  node.start();
  expect(await node.exited).toBe("exit status 1");
}

test("a node with peers sets its files aside at its next start, and rejoins", async () => {
  await using cluster = await TestCluster.start({ nodes: 3, directConnections: true });
  await cluster.connect().exec("CREATE TABLE t AS SELECT 7 AS a");
  const node = cluster.node(3);
  await damage(node);
  node.start();
  const own = cluster.connect({
    endpoints: [node.endpoint],
    discover: false,
    consistency: "stale",
  });
  const read = () => own.prepare("SELECT a FROM t").get();
  await expect.poll(read, { timeout: 60_000 }).toEqual({ a: 7 });
  for (const name of ["catalog.db", "databases"])
    expect(existsSync(join(node.dir, "log.damaged-1", name))).toBe(true);
});

test("a single node keeps its files, and does not start", async () => {
  await using cluster = await TestCluster.start({ nodes: 1, directConnections: true });
  const node = cluster.node(1);
  await damage(node);
  node.start();
  expect(await node.exited).toBe("exit status 1");
  expect(existsSync(join(node.dir, "catalog.db"))).toBe(true);
  expect(existsSync(join(node.dir, "log.damaged-1"))).toBe(false);
});
