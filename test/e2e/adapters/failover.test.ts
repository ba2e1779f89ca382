/**
 * Tests that the transactions of every adapter survive a failover, and that they end cleanly when
 * they cannot.
 */

import { join } from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from "vitest";
import { SqlConnection } from "../../../src/client/adapter/sql-connection.ts";
import type { Database } from "../../../src/client/index.ts";
import { withDatabaseFile } from "../../../src/engine/shared/sqlite/database-file.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import sqlite3 from "../../../src/toolkit/adapters/sqlite3/index.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { writerOf } from "../../support/clusters/process-tree.ts";
import { isSoak } from "../../support/runner/cases.ts";
import { gate } from "../../support/runner/gate.ts";
import { type Send, TOOLS, type Tool } from "./tools.ts";

const CALLERS = 16;
const KILLS = isSoak ? 10 : 1;
/**
 * The idle limit of a transaction that is meant to be lost. Its first statement must arrive within
 * this time.
 */
const IDLE_MS = 700;

let cluster: TestCluster;
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start();
  db = cluster.connect();
  await db.exec(
    `CREATE TABLE item (id INTEGER PRIMARY KEY, n INTEGER, at DEFAULT CURRENT_TIMESTAMP, token DEFAULT (random()))`,
  );
});
afterAll(() => cluster.stop());
beforeEach(async () => {
  await restartNodes();
  await db.exec("DELETE FROM item");
});

function restartNodes(): Promise<unknown> {
  for (const node of cluster.nodes) node.start();
  return cluster.ready();
}

const ids = async () => (await db.prepare("SELECT id FROM item ORDER BY id").raw().all()).flat();

/** Resolves once a transaction no longer holds the writer. */
const writerReleased = () => db.exec("DELETE FROM item WHERE 0");

/**
 * Queues an insert behind the open transaction, and kills the leader's writer, so that the insert
 * runs before the replay.
 */
async function overtake(): Promise<void> {
  const write = db.exec("INSERT INTO named VALUES ('other')");
  await expect.poll(() => clientRequests(cluster)).toHaveLength(2);
  const { pid, dir } = await cluster.leader();
  withDatabaseFile(join(dir, "main.db"), { readonly: true }, (file) => {
    const inserted = file.prepare("SELECT 1 FROM named");
    process.kill(writerOf(pid), "SIGKILL");
    // A prompt replay would go first, so this blocks the client.
    const endMs = performance.now() + 30_000;
    while (inserted.get() === undefined && performance.now() < endMs);
  });
  await write;
}

/**
 * Inserts row 1 in a transaction, and calls `rest` inside it once the node has rolled it back for
 * being idle.
 */
function loseTransaction(tool: Tool, rest: (send: Send) => unknown = () => {}): Promise<unknown> {
  const opened = gate();
  const released = opened.opened.then(writerReleased);
  return tool.transaction(async (send) => {
    await send("INSERT INTO item (id) VALUES (1)");
    opened.open();
    await released;
    await rest(send);
  });
}

describe.each(Object.entries(TOOLS))("with %s", (_name, open) => {
  test("no transaction fails or is lost when the leader is killed while one is open", async () => {
    const tool = await open(cluster.url);
    let started = 0;
    let isDone = false;
    /** Runs inside the next transaction. */
    let fault: (() => Promise<void>) | null = null;
    const callers = Promise.all(
      Array.from({ length: CALLERS }, async () => {
        while (!isDone) {
          await tool.transaction(async (send) => {
            const id = ++started;
            await send(`INSERT INTO item (id, n) VALUES (${id}, 0)`);
            const inject = fault;
            fault = null;
            await inject?.();
            await send(`UPDATE item SET n = n + 1 WHERE id = ${id}`);
          });
        }
      }),
    );
    const kill = async () => {
      for (let round = 0; round < KILLS; round += 1) {
        await restartNodes();
        const leader = await cluster.leader();
        const killed = gate();
        fault = () => leader.kill().then(killed.open);
        await killed.opened;
        const goal = started + CALLERS;
        await expect.poll(() => started).toBeGreaterThan(goal);
      }
    };
    await Promise.race([callers, kill()]).finally(() => (isDone = true));
    await callers;
    const stored = await db.prepare("SELECT count(*) AS rows, sum(n) AS updates FROM item").get();
    expect(stored).toEqual({ rows: started, updates: started });
  });

  test("the pending and the late statements of a lost transaction all fail, and later calls work", async () => {
    const tool = await open(`${cluster.url}?idleMs=${IDLE_MS}`);
    const ended = gate();
    let statements: Promise<unknown>[] = [];
    const lost = loseTransaction(tool, (send) => {
      const insert = (id: number) => send(`INSERT INTO item (id) VALUES (${id})`);
      const pending = [2, 3, 4].map(insert);
      statements = [...pending, ended.opened.then(() => insert(5))];
      return Promise.all(pending);
    });
    await expect(lost).rejects.toThrow();
    ended.open();
    const outcomes = await Promise.allSettled(statements);
    expect(outcomes.map(({ status }) => status)).toEqual(Array(4).fill("rejected"));
    await tool.send("INSERT INTO item (id) VALUES (6)");
    expect(await ids()).toEqual([6]);
  });

  test("a lost COMMIT is reported, and later calls work", async () => {
    const tool = await open(`${cluster.url}?idleMs=${IDLE_MS}`);
    await expect(loseTransaction(tool)).rejects.toThrow(
      RegExp(`idle for ${IDLE_MS} ms|Transaction`),
    );
    await tool.send("INSERT INTO item (id) VALUES (2)");
    expect(await ids()).toEqual([2]);
  });
});

test("a replay keeps the generated id, time and random value that the caller has seen, and a schema change", async () => {
  const client = cluster.connect();
  const insert = "INSERT INTO item (n) VALUES (unixepoch('subsec')) RETURNING *";
  const opened = gate();
  const waiting = opened.opened.then(() => client.prepare(insert).get());
  const seen = await client.transaction(async (tx) => {
    await tx.exec("CREATE TABLE added (x); INSERT INTO added VALUES (1)");
    const row = await tx.prepare(insert).get();
    opened.open();
    (await cluster.killLeader()).start();
    return row;
  });
  const rows = [seen, await waiting];
  expect(await db.prepare("SELECT * FROM item ORDER BY id").all()).toEqual(rows);
  expect(await db.prepare("SELECT * FROM added").all()).toEqual([{ x: 1 }]);
});

test.each(Object.keys(TOOLS))(
  "with %s, a transaction fails if another write has run while its lock was lost",
  { tags: ["linux"] },
  async (name) => {
    await db.exec("CREATE TABLE IF NOT EXISTS named (key TEXT PRIMARY KEY); DELETE FROM named");
    await cluster.caughtUp();
    const tool = (await TOOLS[name]?.(cluster.url)) as Tool;
    const opened = gate();
    const overtaken = opened.opened.then(overtake);
    const transaction = tool.transaction(async (send) => {
      await send("INSERT INTO item (id) VALUES (1)");
      opened.open();
      await overtaken;
    });
    await expect(transaction).rejects.toThrow(/another write/);
    expect(await ids()).toEqual([]);
  },
);

test("concurrent writes and transactions keep their order through a partition, a transfer and a restart", async () => {
  const tools = await Promise.all(
    ["Drizzle", "Knex", "Kysely"].map((name) => TOOLS[name]?.(`${cluster.url}?deadlineMs=60000`)),
  );
  const writes: Promise<unknown>[] = [];
  let issued = 0;
  const issue = () => {
    issued += 1;
    for (const [at, tool] of (tools as Tool[]).entries()) {
      const sql = `INSERT INTO item (n, token) VALUES (${issued}, ${at})`;
      writes.push(issued % 7 === 0 ? tool.transaction((send) => send(sql)) : tool.send(sql));
    }
  };
  const timer = setInterval(issue, 20);
  onTestFinished(() => clearInterval(timer));
  const faults = [
    (id: number) => cluster.partition([[id]]).then(() => writerReleased()),
    (id: number) => cluster.admin.transferLeadership((id % 3) + 1),
    (id: number) => cluster.node(id).stop(),
  ];
  for (const fault of faults) {
    await Promise.all(writes);
    await fault((await cluster.ready()).id);
    await cluster.heal();
  }
  clearInterval(timer);
  await Promise.all(writes);
  const stored = db.prepare("SELECT n FROM item WHERE token = ? ORDER BY id").pluck();
  const expected = Array.from({ length: issued }, (_, at) => at + 1);
  for (const at of tools.keys()) expect(await stored.all(at)).toEqual(expected);
});

test("the error of a lost COMMIT has the caller in its stack", async () => {
  const connection = new SqlConnection(db, { idleMs: IDLE_MS });
  await connection.query("BEGIN");
  await connection.query("INSERT INTO item (id) VALUES (1)");
  await writerReleased();
  const commitOrder = async () => void (await connection.query("COMMIT"));
  await expect(commitOrder()).rejects.toMatchObject({
    stack: expect.stringContaining("commitOrder"),
  });
});

test("sqlite3 fails the statements that were queued behind a lost COMMIT", async () => {
  sqlite3.useCluster("app.db", `${cluster.url}?idleMs=${IDLE_MS}`);
  const file = new sqlite3.Database("app.db");
  const run = (sql: string) =>
    new Promise((resolve) =>
      file.run(sql, (error) => resolve((error as { code?: string })?.code ?? "ok")),
    );
  await Promise.all([run("BEGIN"), run("INSERT INTO item (id) VALUES (1)")]);
  await writerReleased();
  const queued = [run("COMMIT"), run("INSERT INTO item (id) VALUES (2)"), run("ROLLBACK")];
  expect(await Promise.all(queued)).toEqual(["TRANSACTION_TIMEOUT", "TRANSACTION_ABORTED", "ok"]);
  expect(await run("INSERT INTO item (id) VALUES (3)")).toBe("ok");
  await new Promise((resolve) => file.close(resolve));
  expect(await ids()).toEqual([3]);
});
