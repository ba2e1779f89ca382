/**
 * Tests how node, network and clock faults appear in the status, the exit status and the alerts.
 */

import { mkdirSync, renameSync } from "node:fs";
import { join } from "node:path";
import { expect } from "vitest";
import type { TestCluster } from "../../../src/testing/cluster.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { childrenOf, writerOf } from "../../support/clusters/process-tree.ts";
import { balsa, testFaults } from "../../support/faults/fault-table.ts";

/** One SIGUSR2 sets the process's clock a minute ahead, and the next one sets it back. */
const CLOCK = `const now = Date.now; let off = 0; Date.now = () => now() + off;
process.on("SIGUSR2", () => { off = 60000 - off; });`;
const env = { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(CLOCK)}` };

/** The SQLite processes of a follower. */
let frozen: number[] = [];
let crashing: ReturnType<TestCluster["node"]> | null = null;

async function restartWithArchive(cluster: TestCluster, ...ids: number[]): Promise<void> {
  const dir = join(cluster.dir, "archive");
  mkdirSync(dir, { recursive: true });
  for (const id of ids) {
    await cluster.node(id).stop();
    cluster.node(id).start(["--archive", `file://${dir}`]);
  }
}

async function returnAfterRecover(cluster: TestCluster): Promise<void> {
  await cluster.connect().exec("CREATE TABLE t (a)");
  await cluster.caughtUp();
  await cluster.stopNodes();
  expect(await balsa("recover", "--dir", cluster.node(1).dir, "--yes")).toMatchObject({
    exitCode: 0,
  });
  for (const node of cluster.nodes) node.start();
}

async function addOldNodes(cluster: TestCluster): Promise<void> {
  for (const id of [2, 3]) {
    await cluster.until(`node ${id} still serves`, 30_000, async () => {
      const { nodes } = await cluster.connectTo(id).status();
      return nodes[0]?.status?.unavailableReason?.includes("balsa recover") || null;
    });
  }
  // The recovered node reports them even to a client that does not know their addresses.
  const { problems } = await cluster.connectTo(1).status();
  expect(problems.filter(({ message }) => message.includes("is an old node"))).toHaveLength(2);
  await cluster.connect().exec("INSERT INTO t VALUES (1)");
  const write = cluster.connectTo(2).exec("INSERT INTO t VALUES (1)", { deadlineMs: 1_000 });
  await expect(write).rejects.toMatchObject({ outcome: "not-applied" });
  const old = [cluster.node(2), cluster.node(3)];
  await Promise.all(old.map((node) => node.stop()));
  for (const node of old) {
    renameSync(node.dir, `${node.dir}.old`);
    node.start();
  }
  for (const { id, endpoint: address } of old) {
    await cluster.admin.changeMembers({ steps: [{ kind: "add", id, address }] });
    await cluster.voter(id);
  }
}

function shiftClocks(cluster: TestCluster): void {
  for (const node of cluster.nodes) node.signal("SIGUSR2");
}

async function writeWithWrongClocks(cluster: TestCluster): Promise<void> {
  const db = cluster.connect();
  await db.exec("CREATE TABLE times (s)");
  shiftClocks(cluster);
  await cluster.until("log time does not follow the clocks", 30_000, async () => {
    const row = await db.prepare("INSERT INTO times VALUES (unixepoch()) RETURNING s").get();
    return Number(row?.["s"]) * 1_000 > Date.now() + 50_000 || null;
  });
  shiftClocks(cluster);
}

/**
 * Kills three successive writer processes of the leader. A backoff can delay the next one, and move
 * the leadership.
 */
async function crashWriter(cluster: TestCluster): Promise<void> {
  const node = await cluster.leader();
  crashing = node;
  const db = cluster.connect({ deadlineMs: 30_000 });
  const killed = new Set<number>();
  while (killed.size < 3) {
    const writer = await cluster.until("no new writer was started", 30_000, async () => {
      const pid = writerOf(node.pid);
      return killed.has(pid) ? null : pid;
    });
    process.kill(writer, "SIGKILL");
    killed.add(writer);
    await db.exec(`CREATE TABLE after_crash_${killed.size} (a)`);
  }
}

/** Leaves a transaction open until it is cancelled. */
function forgetTransaction(cluster: TestCluster): void {
  const forgotten = cluster.connect({ deadlineMs: 60_000, silenceMs: 60_000 }).transaction(
    async (tx) => {
      await tx.exec("CREATE TABLE forgotten (a)");
      await new Promise(() => {});
    },
    { idleMs: 60_000, totalMs: 60_000 },
  );
  forgotten.catch(() => {});
}

testFaults({ env }, [
  {
    fault: "a forgotten transaction",
    code: "WRITER_BLOCKED",
    exitCode: 1,
    inject: forgetTransaction,
    repair: async (cluster) => {
      for (const { id } of await clientRequests(cluster)) await cluster.admin.cancel(id);
    },
  },
  {
    fault: "a writer that keeps crashing",
    code: "WRITER_CRASHING",
    exitCode: 4,
    tags: ["linux"],
    inject: crashWriter,
    async repair() {
      await crashing?.stop();
      crashing?.start();
    },
  },
  {
    fault: "a killed node",
    code: "NO_SPARE_VOTER",
    exitCode: 1,
    inject: (cluster) => cluster.node(3).kill(),
    repair: (cluster) => cluster.node(3).start(),
  },
  {
    fault: "a node that is partitioned from the others",
    code: "NODE_UNREACHABLE",
    exitCode: 1,
    inject: (cluster) => cluster.partition([[2]]),
    repair: (cluster) => cluster.heal(),
  },
  {
    fault: "a follower that has stopped applying writes",
    code: "NODE_BEHIND",
    exitCode: 1,
    tags: ["linux"],
    async inject(cluster) {
      const { id: leader } = await cluster.leader();
      frozen = childrenOf(cluster.node((leader % 3) + 1).pid ?? -1);
      for (const pid of frozen) process.kill(pid, "SIGSTOP");
      await cluster.connect().exec("CREATE TABLE unapplied (a)");
    },
    repair: () => frozen.map((pid) => process.kill(pid, "SIGCONT")),
  },
  {
    fault: "a lost majority",
    code: "NO_LEADER",
    exitCode: 3,
    inject: (cluster) => Promise.all([2, 3].map((id) => cluster.node(id).kill())),
    repair: (cluster) => [2, 3].map((id) => cluster.node(id).start()),
  },
  {
    fault: "a clock that is a minute ahead",
    code: "CLOCK_SKEW",
    exitCode: 4,
    inject: (cluster) => cluster.node(2).signal("SIGUSR2"),
    repair: (cluster) => cluster.node(2).signal("SIGUSR2"),
  },
  {
    fault: "an archive that is configured on only one node",
    code: "ARCHIVE_NOT_ON_ALL_NODES",
    exitCode: 4,
    inject: (cluster) => restartWithArchive(cluster, 1),
    repair: (cluster) => restartWithArchive(cluster, 2, 3),
  },
  {
    fault: "the return of lost nodes after balsa recover",
    code: "TWO_CLUSTERS",
    exitCode: 1,
    inject: returnAfterRecover,
    repair: addOldNodes,
  },
  {
    fault: "a write made while all clocks were a minute ahead",
    code: "LOG_TIME_AHEAD",
    exitCode: 4,
    inject: writeWithWrongClocks,
    // A minute passes.
    repair: shiftClocks,
  },
]);
