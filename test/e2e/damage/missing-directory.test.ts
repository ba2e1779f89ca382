/**
 * Tests data directories that vanish under a running node or are replaced by an older copy. The
 * steps follow the runbooks.
 */

import { cpSync, existsSync, readdirSync, renameSync } from "node:fs";
import { afterAll, beforeAll, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const LIMIT_MS = 60_000;
let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  db = cluster.connect({ deadlineMs: LIMIT_MS });
  await db.exec("CREATE TABLE t (n)");
});

afterAll(() => cluster.stop());

async function problemsOf({ endpoint }: NodeProcess): Promise<string[] | undefined> {
  const found = (await cluster.status()).nodes.find((node) => node.endpoint === endpoint);
  return found?.status?.problems.map(({ code }) => code);
}

async function followers(): Promise<[NodeProcess, NodeProcess]> {
  const leader = await cluster.leader();
  return cluster.nodes.filter(({ id }) => id !== leader.id) as [NodeProcess, NodeProcess];
}

async function expectReported(node: NodeProcess): Promise<void> {
  await expect.poll(() => problemsOf(node), { timeout: LIMIT_MS }).toContain("DIRECTORY_MISSING");
}

async function expectVoter(node: NodeProcess): Promise<void> {
  await cluster.voter(node.id, LIMIT_MS);
  await cluster.caughtUp(LIMIT_MS);
}

it("a follower whose directory is deleted does not count toward the majority, and creates no files", async () => {
  const [victim, other] = await followers();
  await other.kill();
  await db.exec("INSERT INTO t VALUES (1)");
  removeDirectory(victim.dir);
  await expect(db.exec("INSERT INTO t VALUES (2)", { deadlineMs: 2_000 })).rejects.toThrow();
  await expectReported(victim);
  await victim.stop();
  expect(existsSync(victim.dir)).toBe(false);
  other.start();
  victim.start();
  await expectVoter(victim);
});

it("an idle leader whose volume disappears is replaced, and resumes with its log when the volume returns", async () => {
  const leader = await cluster.leader();
  renameSync(leader.dir, `${leader.dir}.volume`);
  await expectReported(leader);
  await db.exec("INSERT INTO t VALUES (3)");
  await leader.stop();
  renameSync(`${leader.dir}.volume`, leader.dir);
  leader.start();
  await expectVoter(leader);
  expect(readdirSync(leader.dir)).not.toContain("log.damaged-1");
});

it("a leader that restarts from an older copy of its directory is readmitted as a new node", async () => {
  const [node] = await followers();
  await node.stop();
  cpSync(node.dir, `${node.dir}.older`, { recursive: true, preserveTimestamps: true });
  node.start();
  await expectVoter(node);
  await cluster.admin.transferLeadership(node.id);
  await db.exec("INSERT INTO t VALUES (4)");
  await cluster.caughtUp(LIMIT_MS);
  await node.kill();
  removeDirectory(node.dir);
  renameSync(`${node.dir}.older`, node.dir);
  node.start();
  expect(await node.exited).toBe("exit status 1");
  expect(node.logTail()).toMatch(/LOG_COPIED: the directory of node \d is an older copy/);
  node.start();
  await expectVoter(node);
  expect(readdirSync(node.dir)).toContain("log.damaged-1");
  await cluster.assertIdentical();
});

it("a node stops serving and keeps its directory if it has a committed write that the other nodes have lost", async () => {
  const holder = await cluster.leader();
  const [copy, lagging] = await followers();
  const statusOf = async ({ endpoint }: NodeProcess) =>
    (await cluster.status()).nodes.find((node) => node.endpoint === endpoint)?.status;
  const poll = { timeout: LIMIT_MS };
  await copy.stop();
  cpSync(copy.dir, `${copy.dir}.older`, { recursive: true, preserveTimestamps: true });
  copy.start();
  await expectVoter(copy);
  await lagging.stop();
  await db.exec("INSERT INTO t VALUES (5)");
  const { commitIndex = 0, term = 0 } = (await statusOf(await cluster.leader())) ?? {};
  await expect
    .poll(async () => (await statusOf(holder))?.appliedIndex, poll)
    .toBeGreaterThanOrEqual(commitIndex);
  await copy.kill();
  await holder.stop();
  removeDirectory(copy.dir);
  renameSync(`${copy.dir}.older`, copy.dir);
  copy.start();
  lagging.start();
  // The older copy may also predate the term of the lost write.
  await expect
    .poll(async () => {
      const leader = await cluster.leader();
      const reached = (await statusOf(leader))?.term ?? 0;
      if (reached > term) return true;
      await cluster.admin.transferLeadership(leader === copy ? lagging.id : copy.id);
      return false;
    }, poll)
    .toBe(true);
  holder.start();
  await expect
    .poll(async () => (await statusOf(holder))?.unavailableReason, poll)
    .toMatch(/conflicts with the log of the leader.*move its directory aside/);
  expect(await problemsOf(holder)).toContain("NOT_SERVING");
  expect((await fetch(`http://${holder.endpoint}/readyz`)).status).toBe(503);
  await holder.stop();
  renameSync(holder.dir, `${holder.dir}.kept`);
  holder.start();
  await expectVoter(holder);
  await cluster.assertIdentical();
});
