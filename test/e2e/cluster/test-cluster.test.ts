/** Tests `TestCluster` from `balsa/testing`. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, expect, onTestFinished, test, vi } from "vitest";
import type { Transaction } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { removeDirectory } from "../../../src/std/files.ts";
import { assertNoStaleReads, record, TestCluster } from "../../../src/testing/index.ts";
import { isSoak } from "../../support/runner/cases.ts";

test("a test cluster finds its leader even if that node was added with add()", async () => {
  const cluster = await TestCluster.start({ nodes: 1 });
  onTestFinished(() => cluster.stop());
  await cluster.ready();
  const added = await cluster.add();
  await cluster.admin.transferLeadership(added.id);
  expect(await cluster.leader()).toBe(added);
  expect(await cluster.ready()).toBe(added);
  expect((await cluster.status()).leader?.id).toBe(added.id);
  expect(await cluster.killLeader()).toBe(added);
});

let shared: TestCluster | undefined;

afterAll(() => shared?.stop());

/** Returns the cluster that most tests share, which uses TLS and has only a table with one row. */
async function clusterWithRow(): Promise<{ cluster: TestCluster; leader: number }> {
  shared ??= await TestCluster.start({ tls: true });
  const cluster = shared;
  await cluster.reset();
  await cluster.connect().exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
  await cluster.caughtUp();
  return { cluster, leader: (await cluster.ready()).id };
}

test("an isolated leader is replaced, stays isolated across a restart, and rejoins after heal()", async () => {
  const { cluster, leader } = await clusterWithRow();
  await cluster.partition([[leader]]);
  const db = cluster.connect();
  await db.exec("INSERT INTO t VALUES (2)");
  const { id: next } = await cluster.leader();
  expect(next).not.toBe(leader);

  // A restarted node must not find a way around the partition.
  await cluster.node(leader).kill();
  cluster.node(leader).start();
  const alone = cluster.connectTo(leader);
  const stale = alone.with({ consistency: "stale" }).prepare("SELECT count(*) AS rows FROM t");
  await cluster.until("the node did not start", 30_000, () => stale.get());
  await db.exec("INSERT INTO t VALUES (3)");
  expect(await stale.get()).toEqual({ rows: 1 });

  await cluster.heal();
  await cluster.heal();
  await cluster.ready();
  expect(await alone.prepare("SELECT count(*) AS rows FROM t").get()).toEqual({ rows: 3 });
});

test("partition() replaces the previous partition, and rejects unknown or duplicate node ids", async () => {
  const { cluster } = await clusterWithRow();
  const db = cluster.connect({ deadlineMs: 1_000 });
  await cluster.partition([[1], [2], [3]]);
  await expect(db.exec("INSERT INTO t VALUES (2)")).rejects.toThrow();
  await cluster.partition([[1, 2], [3]]);
  await cluster.connect().exec("INSERT INTO t VALUES (3)");

  await expect(cluster.partition([[1], [4]])).rejects.toThrow("no node 4: the nodes are 1, 2, 3");
  await expect(cluster.partition([[1, 2], [2]])).rejects.toThrow("node 2 appears twice");
  await expect(cluster.cut({ from: 0 })).rejects.toThrow("no node 0");
  await expect(cluster.cut({ from: 1, to: 1 })).rejects.toThrow("from node 1 to itself");
});

test("start(), partition(), cut() and slow() reject invalid options instead of silently skipping a fault", async () => {
  const temporary = mkdtempSync(join(tmpdir(), "balsa-options-"));
  onTestFinished(() => removeDirectory(temporary));
  vi.stubEnv("TMPDIR", temporary);
  const start = (options: object) => TestCluster.start(options);
  await expect(start({ node: 1 })).rejects.toThrow('unknown option "node": did you mean "nodes"?');
  await expect(start({ nodes: 0 })).rejects.toThrow('"nodes" must be an integer from 1 to 30');
  await expect(start({ args: "--version" })).rejects.toThrow('"args" must be a list of strings');
  await expect(start({ tls: {} })).rejects.toThrow('"tls" must be true or false');
  expect(readdirSync(temporary)).toEqual([]);
  vi.unstubAllEnvs();

  const { cluster } = await clusterWithRow();
  const slow = (options: object) => cluster.slow(options);
  await expect(slow({ delay: 5 })).rejects.toThrow('did you mean "delayMs"?');
  await expect(slow({ delayMs: "5" })).rejects.toThrow('from 0 to 60000, not "5"');
  await expect(slow({ from: 1 })).rejects.toThrow("as in slow({ delayMs: 50 })");
  await expect(slow({ stallChance: 2 })).rejects.toThrow('"stallChance" must be a number from 0');
  await expect(cluster.cut({ form: 1 } as object)).rejects.toThrow('did you mean "from"?');
  const flat = [1, 2] as unknown as number[][];
  await expect(cluster.partition(flat)).rejects.toThrow("as in [[1], [2, 3]], not [ 1, 2 ]");
});

test("start() reports the node's error and leaves no files behind when a node cannot start", async () => {
  const temporary = mkdtempSync(join(tmpdir(), "balsa-options-"));
  onTestFinished(() => removeDirectory(temporary));
  vi.stubEnv("TMPDIR", temporary);
  await expect(TestCluster.start({ nodes: 2, args: ["--no-such-flag"] })).rejects.toThrow(
    /^node \d could not start: exit[\s\S]*no-such-flag/,
  );
  vi.unstubAllEnvs();
  expect(readdirSync(temporary)).toEqual([]);
});

test("a cluster that is partitioned right after startup serves requests, and a new node can join it", async () => {
  const cluster = await TestCluster.start();
  onTestFinished(() => cluster.stop());
  await cluster.partition([[1]]);
  const db = cluster.connect({ deadlineMs: 60_000 });
  await db.exec("CREATE TABLE t (a)");
  const added = await cluster.add();
  const status = await cluster.connectTo(1).status();
  expect(status.nodes[0]?.status?.leader).toBe(0);
  await cluster.heal();
  await cluster.ready();
  expect(await cluster.connectTo(added.id).prepare("SELECT a FROM t").all()).toEqual([]);
  await cluster.assertIdentical();
});

test("cut() and slow() affect only the given direction", async () => {
  const { cluster, leader } = await clusterWithRow();
  const follower = leader === 1 ? 2 : 1;
  const stale = cluster.connectTo(follower).with({ consistency: "stale" });
  const count = stale.prepare("SELECT count(*) AS rows FROM t");
  const db = cluster.connect();
  await cluster.cut({ from: follower, to: leader });
  await db.exec("INSERT INTO t VALUES (2)");
  // The leader still reaches the follower.
  await cluster.until("the follower did not receive the write", 30_000, async () => {
    return (await count.get())?.["rows"] === 2 || null;
  });
  await cluster.heal();
  await cluster.slow({ from: leader, delayMs: 20, stallChance: 0.1 });
  await db.exec("INSERT INTO t VALUES (3)");
  await cluster.caughtUp();
  expect(await count.get()).toEqual({ rows: 3 });
});

test("partition() explains why it fails on a cluster that is stopped or uses direct connections", async () => {
  const direct = await TestCluster.start({ nodes: 1, directConnections: true });
  onTestFinished(() => direct.stop());
  await expect(direct.partition([[1]])).rejects.toThrow("without directConnections");
  const cluster = await TestCluster.start({ nodes: 1 });
  await cluster.stop();
  await cluster.stop();
  await expect(cluster.partition([[1]])).rejects.toThrow("the test cluster is stopped");
});

test("assertNoStaleReads() explains a stale read on an isolated node, and accepts all other calls", async () => {
  const { cluster, leader } = await clusterWithRow();
  const follower = (leader % 3) + 1;
  const db = record(cluster.connect());
  const other = record(cluster.connect());
  const alone = record(cluster.connectTo(follower)).with({ consistency: "stale" });

  const count = db.prepare("SELECT count(*) AS rows FROM t WHERE a >= ?");
  const insert = db.prepare("INSERT INTO t VALUES (?)");
  await Promise.all([insert.run(2), count.get(1), insert.run(3), count.all(1)]);
  await db.exec("UPDATE t SET a = 4 WHERE a = 5; SELECT 1");
  await db.exec("SELECT 1");
  await db.batch([{ sql: "SELECT 1" }]);
  expect(await other.prepare("INSERT INTO t VALUES (4) RETURNING a").get()).toEqual({ a: 4 });
  expect(await count.raw().get(1)).toEqual([4]);
  for await (const row of other.prepare("SELECT a FROM t").iterate()) expect(row).toBeTruthy();
  const add = async (tx: Transaction) => {
    await tx.prepare("INSERT INTO t VALUES (5)").run();
  };
  await db.transaction(add);
  await other.transaction(add, { locking: "rows", retries: 3 });
  await db.transaction((tx) => tx.prepare("SELECT a FROM t").all(), { readOnly: true });
  await expect(insert.all(1)).rejects.toThrow("use run() instead of all()");
  await cluster.caughtUp();
  assertNoStaleReads(db, other, alone);

  await cluster.partition([[follower]]);
  await insert.run(6);
  const seen = await alone.prepare("SELECT count(*) AS rows FROM t").get();
  expect(seen).toEqual({ rows: 6 });
  // The isolated node may lag as long as only its own client is checked.
  assertNoStaleReads(alone);
  const time = String.raw`\d\d:\d\d:\d\d\.\d{3}`;
  expect(() => assertNoStaleReads(db, alone)).toThrow(
    new RegExp(
      [
        String.raw`^stale reads: 1 of \d+ operations[^]*`,
        String.raw`${time} {2}SELECT count\(\*\) AS rows FROM t\n`,
        String.raw` +saw the state after log entry \d+ on node ${follower}, but[^]*\n`,
        String.raw`${time} {2}INSERT INTO t VALUES \(\?\) {2}\[ 6 \]\n`,
        String.raw` +had written log entry \d+, and finished [\d.]+ ms before`,
      ].join(""),
    ),
  );
});

test("repeatTransactions reveals side effects in a transaction callback", async () => {
  const { cluster } = await clusterWithRow();
  const db = cluster.connect({ repeatTransactions: true, locking: "rows", retries: 1 });
  await db.exec("CREATE TABLE invoice (id INTEGER PRIMARY KEY)");
  const mails: unknown[] = [];
  await db.transaction(async (tx) => {
    const { lastInsertRowid } = await tx.prepare("INSERT INTO invoice DEFAULT VALUES").run();
    mails.push(lastInsertRowid);
  });
  expect(mails).toEqual([1, 1]);
  expect(await db.prepare("SELECT id FROM invoice").all()).toEqual([{ id: 1 }]);
});

test("assertIdentical() passes during writes, and names the table that differs on a node", async () => {
  const { cluster } = await clusterWithRow();
  const insert = cluster.connect().prepare("INSERT INTO t VALUES (2)");
  await Promise.all([cluster.assertIdentical(), insert.run(), insert.run()]);

  await cluster.partition([[2]]);
  await expect(cluster.assertIdentical()).rejects.toThrow("call heal() first");
  await cluster.heal();

  const node = cluster.node(2);
  await node.stop();
  await expect(cluster.assertIdentical()).rejects.toThrow("node 2 cannot be compared");
  // Unlike another program, this keeps the checksums valid.
  withDatabaseFile(join(node.dir, "main.db"), {}, (file) =>
    file.exec("UPDATE t SET a = 3 WHERE rowid = 1"),
  );
  node.start(["--accept-changed-file"]);
  await expect(cluster.assertIdentical()).rejects.toThrow(/the nodes differ\nt differs on node 2/);
});

const ENTRY = new URL("../../../dist/testing/index.js", import.meta.url).href;

interface Script {
  readonly child: ChildProcess;
  /** Lists the script's temporary files. */
  readonly files: () => readonly string[];
  /** Returns the pids of the script and its nodes that are still running. */
  readonly running: () => readonly number[];
}

/**
 * Runs a script that starts a cluster and uses it, but does not stop it. Resolves when the cluster
 * is in use.
 */
async function runScript(flags: readonly string[], options: string, end: string): Promise<Script> {
  const home = mkdtempSync(join(tmpdir(), "balsa-script-"));
  onTestFinished(() => removeDirectory(home));
  const temporary = mkdtempSync(join(home, "tmp-"));
  const path = join(home, "script.mjs");
  const pids = join(home, "pids.json");
  const text = `
    import { writeFileSync } from "node:fs";
    import { test } from "node:test";
    import { TestCluster } from "${ENTRY}";
    const run = async () => {
      const cluster = await TestCluster.start(${options});
      await cluster.connect().exec("CREATE TABLE t (a)");
      await cluster.killLeader();
      const all = [process.pid, ...cluster.nodes.flatMap(({ pid }) => pid ?? [])];
      writeFileSync(${JSON.stringify(pids)}, JSON.stringify(all));
      ${end}
    };`;
  writeFileSync(path, `${text}\n${flags.includes("--test") ? "test(run)" : "await run()"};`);
  // Node refuses to run tests if it detects that it is inside another test runner.
  const env = { ...process.env, TMPDIR: temporary, NODE_TEST_CONTEXT: undefined };
  const child = spawn(process.execPath, [...flags, path], { env, stdio: "ignore" });
  onTestFinished(() => void child.kill("SIGKILL"));
  const read = () => JSON.parse(readFileSync(pids, "utf8")) as number[];
  await vi.waitFor(() => expect(read()).toHaveLength(2), { timeout: 60_000 });
  const all = read();
  return { child, files: () => readdirSync(temporary), running: () => all.filter(isRunning) };
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

test.for(["{ nodes: 2, tls: true }", ...(isSoak ? ["{ nodes: 2 }"] : [])])(
  "a script that never stops its cluster exits and leaves no nodes or temporary files (options: %s)",
  async (options) => {
    const { child, files, running } = await runScript([], options, "");
    if (child.exitCode === null) await once(child, "exit");
    expect(child.exitCode).toBe(0);
    await vi.waitFor(() => expect([...running(), ...files()]).toEqual([]), { timeout: 60_000 });
  },
);

test("killing the runner of a hanging test stops all nodes and removes their temporary files", async () => {
  const end = "await new Promise((resolve) => setInterval(resolve, 2 ** 31 - 1));";
  const { child, files, running } = await runScript(["--test"], "{ nodes: 2 }", end);
  expect(running()).toHaveLength(2);
  expect(files()).toHaveLength(2);
  child.kill("SIGKILL");
  await vi.waitFor(() => expect([...running(), ...files()]).toEqual([]), { timeout: 60_000 });
});
