import { spawn } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from "vitest";
import type { BalsaError, Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { childrenOf, parentOf } from "../../support/clusters/process-tree.ts";

const ENDLESS = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) ";

function caught(call: Promise<unknown>): Promise<BalsaError> {
  return call.then(
    () => Promise.reject(new Error("it should have failed")),
    (error: BalsaError) => error,
  );
}

describe("endless statements", () => {
  let cluster: TestCluster;
  let db: Database;
  const options = ["--write-deadline-ms", "1500", "--read-deadline-ms", "1000"];

  beforeAll(async () => {
    cluster = await TestCluster.start({ args: options });
    await cluster.ready();
    db = cluster.connect();
    await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)");
  });

  afterAll(() => cluster.stop());

  async function restarts() {
    const page = await fetch(`http://${(await cluster.leader()).endpoint}/metrics`);
    return (await page.text()).match(/^balsa_writer_restarts_total.*/gm);
  }

  it("an endless INSERT is stopped at its deadline, and waiting writes succeed without an election", async () => {
    const before = (await cluster.status()).nodes.map(({ status }) => status?.term);
    const insert = db.prepare("INSERT INTO t(n) VALUES (?)");
    const endless = caught(db.prepare(`INSERT INTO t(n) ${ENDLESS} SELECT n FROM c`).run());
    const others = Array.from({ length: 20 }, (_, n) => insert.run(n));
    const read = await db.with({ consistency: "stale" }).prepare("SELECT 1 AS one").get();
    expect(read).toEqual({ one: 1 });
    const error = await endless;
    expect(error).toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "not-applied" });
    expect(error.message).toContain("writeDeadlineMs");
    await Promise.all(others);
    expect(await db.prepare("SELECT count(*) AS n FROM t").get()).toEqual({ n: 20 });
    expect((await cluster.status()).nodes.map(({ status }) => status?.term)).toEqual(before);
  });

  it("balsa migrate runs beyond the node's limit until Ctrl-C, which stops the migration", async () => {
    const dir = join(cluster.dir, "migrations");
    mkdirSync(dir);
    writeFileSync(join(dir, "1_endless.sql"), `INSERT INTO t(n) ${ENDLESS} SELECT max(n) FROM c`);
    const flags = ["--dir", dir, "--baseline", "none", "--endpoints", cluster.endpoints.join()];
    const command = spawn(process.execPath, ["dist/cli/main.js", "migrate", "up", ...flags]);
    onTestFinished(() => void command.kill("SIGKILL"));
    const output = text(command.stderr);
    await cluster.until("the migration does not outlast the limit", 60_000, async () => {
      const { requests } = await cluster.admin.activity();
      return requests.find(({ state, ageMs }) => state === "running" && ageMs > 2_500) ?? null;
    });
    command.kill("SIGINT");
    expect(await output).toContain("interrupted; a running migration is rolled back");
    await db.exec("DELETE FROM t WHERE 0", { deadlineMs: 30_000 });
  });

  it("an endless SELECT is stopped on every node, and other reads succeed", async () => {
    for (const { id } of cluster.nodes) {
      const one = cluster.connectTo(id).with({ consistency: "stale" });
      const endless = caught(one.prepare(`${ENDLESS} SELECT max(n) FROM c`).get());
      const others = Array.from({ length: 20 }, () => one.prepare("SELECT 2 AS two").get());
      expect(await Promise.all(others)).toEqual(Array(20).fill({ two: 2 }));
      expect(await endless).toMatchObject({ code: "DEADLINE_EXCEEDED" });
    }
  });

  it("a client's deadline stops its write before the node's deadline", async () => {
    const hasty = db.with({ deadlineMs: 400 });
    const error = await caught(hasty.prepare(`INSERT INTO t(n) ${ENDLESS} SELECT n FROM c`).run());
    expect(error.code).toBe("DEADLINE_EXCEEDED");
    await db.prepare("INSERT INTO t(n) VALUES (99)").run();
    expect(await db.prepare("SELECT count(*) AS n FROM t WHERE n = 99").get()).toEqual({ n: 1 });
  });

  it("a timeout or OR ROLLBACK in one database leaves the open transaction of another and the writer alone", async () => {
    await db.databases.create("other");
    const other = cluster.connect().database("other");
    await other.exec("CREATE TABLE t (n UNIQUE); INSERT INTO t VALUES (1)");
    const before = await restarts();
    await db.transaction(
      async (tx) => {
        await tx.exec("INSERT INTO t(n) VALUES (-7)");
        const outcomes = await Promise.allSettled([
          other.exec("INSERT INTO t VALUES (2)"),
          other.exec("INSERT OR ROLLBACK INTO t VALUES (3), (1)"),
          other.exec(`INSERT INTO t ${ENDLESS} SELECT max(n) FROM c`, { deadlineMs: 400 }),
          other.exec("INSERT INTO t VALUES (4)"),
        ]);
        expect(outcomes.map(({ status }) => status === "fulfilled")).toEqual([
          true,
          false,
          false,
          true,
        ]);
        expect(await other.sql`SELECT n FROM t ORDER BY n`.raw()).toEqual([[1], [2], [4]]);
      },
      { idleMs: 30_000 },
    );
    expect(await db.sql`SELECT n FROM t WHERE n < 0`.raw()).toEqual([[-7]]);
    expect(await restarts()).toEqual(before);
  });

  it("small writes that time out while the writer gets no CPU time do not replace it", {
    tags: ["linux"],
  }, async () => {
    const { id } = await cluster.leader();
    const before = await restarts();
    const children = childrenOf(cluster.node(id).pid ?? -1);
    for (const pid of children) process.kill(pid, "SIGSTOP");
    try {
      for (const n of [1, 2]) {
        const write = db.with({ deadlineMs: 300 }).sql`INSERT INTO t(n) VALUES (${n})`.run();
        await expect(write).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
      }
    } finally {
      for (const pid of children) process.kill(pid, "SIGCONT");
    }
    await db.prepare("INSERT INTO t(n) VALUES (3)").run();
    expect(await restarts()).toEqual(before);
  });

  it("an endless read stops when its iteration is abandoned", async () => {
    let seen = 0;
    for await (const _ of db.prepare(`${ENDLESS} SELECT n FROM c`).iterate()) {
      seen += 1;
      if (seen === 10_000) break;
    }
    expect(await db.prepare("SELECT 3 AS three").get()).toEqual({ three: 3 });
  });

  it("child processes exit when their node is killed during an endless statement", async () => {
    const leader = await cluster.leader();
    const pid = leader.pid ?? 0;
    const one = cluster.connectTo(leader.id).with({ consistency: "stale", deadlineMs: 900 });
    const read = caught(one.prepare(`${ENDLESS} SELECT max(n) FROM c`).get());
    const write = caught(db.prepare(`INSERT INTO t(n) ${ENDLESS} SELECT n FROM c`).run());
    await cluster.until("no children", 5_000, async () => childrenOf(pid).length >= 2 || null);
    const children = childrenOf(pid);
    await leader.kill();
    await cluster.until("children outlive their node", 5_000, async () => {
      return children.every((child) => parentOf(child) === null) || null;
    });
    leader.start();
    await cluster.ready();
    await Promise.all([read, write]);
    expect((await db.prepare("INSERT INTO t(n) VALUES (1)").run()).changes).toBe(1);
  });
});
