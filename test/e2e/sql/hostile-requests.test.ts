/**
 * Tests requests that crash the process executing them or use too much memory. Only those requests
 * fail, and the client does not retry them.
 */

import { afterAll, beforeAll, describe, expect, test } from "vitest";
import type { BalsaError, Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { childrenOf, ticksOf } from "../../support/clusters/process-tree.ts";

const MIB = 1024 * 1024;
const MEMORY_BYTES = 160 * MIB;
const numbers = (last: number) =>
  `(WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < ${last}) SELECT x FROM c)`;
/** This query builds a string that grows by 1 MiB per row. */
const GREEDY = `SELECT length(group_concat(printf('%.*c', ${MIB}, 'x'))) AS n FROM ${numbers(500)}`;
const ENDLESS = `INSERT INTO t SELECT count(*) FROM ${numbers(1e15)}`;
const TOO_MUCH = {
  code: "LIMIT_EXCEEDED",
  outcome: "not-applied",
  facts: { limit: "memoryBytes" },
};

const failureOf = (call: Promise<unknown>): Promise<BalsaError> =>
  call.then(
    (value) => Promise.reject(new Error(`it should have failed: ${JSON.stringify(value)}`)),
    (error: BalsaError) => error,
  );

describe("a cluster whose clients send hostile requests", () => {
  let cluster: TestCluster;
  let db: Database;
  let pids: readonly (number | null)[];

  beforeAll(async () => {
    cluster = await TestCluster.start({
      args: ["--max-memory-bytes", `${MEMORY_BYTES}`],
      directConnections: true,
    });
    await cluster.ready();
    pids = cluster.nodes.map(({ pid }) => pid);
    db = cluster.connect({ deadlineMs: 60_000 });
    await db.exec(`
      CREATE TABLE t (n);
      CREATE VIRTUAL TABLE place USING rtree(id, x0, x1); INSERT INTO place VALUES (1,0,1), (2,0,1);
      CREATE TABLE shop (id INTEGER PRIMARY KEY, near);
      CREATE TRIGGER tr AFTER INSERT ON shop BEGIN INSERT INTO place VALUES (new.id, 0, 1); END;`);
  });

  afterAll(() => cluster.stop());

  test("a statement that writes to an R*Tree while reading it always fails with SQLite's error", async () => {
    const sql = "INSERT INTO shop VALUES (10, (SELECT id FROM place WHERE x0 >= 0 LIMIT 1))";
    for (let count = 0; count < 12; count += 1) {
      expect(await failureOf(db.prepare(sql).run())).toMatchObject({ code: "SQLITE_LOCKED_VTAB" });
    }
  });

  test("a write that uses too much memory is refused, and concurrent writes succeed", async () => {
    const greedy = failureOf(db.exec(`INSERT INTO t ${GREEDY}`));
    const others = Array.from({ length: 20 }, () => db.exec("INSERT INTO t VALUES (1)"));
    expect(await greedy).toMatchObject(TOO_MUCH);
    await Promise.all(others);
  });

  test("a transaction with a statement that uses too much memory fails and is not retried", async () => {
    let runs = 0;
    const failed = db.transaction(
      async (tx) => {
        runs += 1;
        await tx.exec(`INSERT INTO t ${GREEDY}`);
      },
      { locking: "rows", retries: 9, totalMs: 60_000, idleMs: 60_000 },
    );
    expect(await failureOf(failed)).toMatchObject(TOO_MUCH);
    expect(runs).toBe(1);
  });

  test("a read that uses too much memory is refused", async () => {
    expect(await failureOf(db.prepare(GREEDY).all())).toMatchObject(TOO_MUCH);
  });

  test("a write that sorts more data than fits into memory is applied by all nodes", async () => {
    const rows = `SELECT DISTINCT x, printf('%0200d', x) FROM ${numbers(300_000)}`;
    await db.exec(`INSERT INTO t SELECT count(*) FROM (${rows})`);
    await cluster.caughtUp();
  });

  test("a write that crashes the writer twice is refused, and not sent to another node", async () => {
    const leader = await cluster.leader();
    const refused = failureOf(db.exec(ENDLESS));
    const killed = new Set<number>();
    // Only the endless statement uses this much CPU time.
    const busy = () => childrenOf(leader.pid ?? 0).find((pid) => ticksOf(pid) > usedBefore(pid));
    const before = new Map(childrenOf(leader.pid ?? 0).map((pid) => [pid, ticksOf(pid)]));
    const usedBefore = (pid: number) => (before.get(pid) ?? 0) + 100;
    while (killed.size < 2) {
      const writer = await cluster.until("no writer is busy", 30_000, async () => busy() ?? null);
      if (!killed.has(writer)) process.kill(writer, "SIGSEGV");
      killed.add(writer);
    }
    expect(await refused).toMatchObject({ code: "PROCESS_CRASHED", outcome: "not-applied" });
  });

  test("hostile requests do not stop any node or make the nodes diverge", async () => {
    await db.exec("INSERT INTO t VALUES (2)");
    await cluster.caughtUp();
    const nodes = (await cluster.status()).nodes.map(({ status }) => status);
    expect(nodes.map((status) => status && !status.unavailableReason)).toEqual([true, true, true]);
    expect(cluster.nodes.map(({ pid }) => pid)).toEqual(pids);
  });
});
