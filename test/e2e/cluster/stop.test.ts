/** Tests graceful shutdowns and leadership transfers under load. */

import { setTimeout as pause } from "node:timers/promises";
import { createClient } from "@libsql/client/http";
import Knex from "knex";
import { afterEach, expect, it } from "vitest";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { knexClient } from "../../../src/toolkit/adapters/knex/index.ts";
import { cases, isSoak } from "../../support/runner/cases.ts";

const WRITERS = 16;
const READERS = 4;
const ROUNDS = isSoak ? 3 : 1;

let cluster: TestCluster | undefined;

afterEach(() => cluster?.stop());

interface Leadership {
  readonly leader: number;
  readonly term: number;
  readonly role: string;
}

/** Returns the last leader change that the node logged. */
function lastLeadership(node: NodeProcess): Leadership {
  const lines = node.logTail(1_000).split("\n");
  const events = lines.flatMap((line) => {
    const event = JSON.parse(line) as Leadership & { readonly event?: string };
    return event.event === "leader" ? [event] : [];
  });
  const { leader, term, role } = events.at(-1) ?? { leader: 0, term: 0, role: "none" };
  return { leader, term, role };
}

it("a leader that shuts down transfers leadership without causing an error or losing a write", async () => {
  cluster = await TestCluster.start({ args: ["--log-format", "json"], directConnections: true });
  await cluster.ready();
  const db = cluster.connect();
  await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY)");
  const insert = db.prepare("INSERT INTO t VALUES (?)");
  const count = db.prepare("SELECT count(*) AS n FROM t");
  let next = 1;
  let written = 0;
  let read = 0;
  let running = true;
  const failures: unknown[] = [];
  const loop = async (turn: () => Promise<void>) => {
    while (running) await turn().catch((error: unknown) => failures.push(error));
  };
  const write = async () => {
    next += 1;
    await insert.run(next);
    written += 1;
  };
  const ask = async () => {
    await count.get();
    read += 1;
  };
  const loops = [
    ...Array.from({ length: WRITERS }, () => loop(write)),
    ...Array.from({ length: READERS }, () => loop(ask)),
  ];
  const progress = async () => {
    const [writes, reads] = [written + cases(500, 100), read + cases(50, 10)];
    await cluster?.until("no progress", 30_000, async () => {
      return (written >= writes && read >= reads) || null;
    });
  };
  for (let round = 0; round < ROUNDS; round += 1) {
    await progress();
    const leader = await cluster.ready();
    const { term } = lastLeadership(leader);
    await leader.stop();
    const last = lastLeadership(leader);
    expect(last).toMatchObject({ term: term + 1, role: "follower" });
    expect([0, leader.id]).not.toContain(last.leader);
    await progress();
    leader.start();
    await cluster.ready();
  }
  running = false;
  await Promise.all(loops);
  expect(failures).toEqual([]);
  expect(await count.get()).toEqual({ n: written });
});

it("transfers and rolling restarts fail no transaction that has seen a generated id", {
  timeout: isSoak ? 900_000 : 120_000,
}, async () => {
  // A long election timeout keeps a busy machine from adding failovers.
  const own = await TestCluster.start({ args: ["--election-ms", "3000"], directConnections: true });
  cluster = own;
  const db = own.connect({ deadlineMs: 30_000 });
  await db.exec("CREATE TABLE cart (id INTEGER PRIMARY KEY, n); CREATE TABLE item (cart)");
  let [running, committed] = [true, 0];
  const failures: unknown[] = [];
  const loops = [1, 2, 3].map(async (n) => {
    const knex = Knex({ client: knexClient(own.connect({ deadlineMs: 30_000 })) });
    while (running) {
      try {
        await knex.transaction(async (tx) => {
          const [cart] = await tx("cart").insert({ n });
          await pause(5);
          await tx("item").insert({ cart });
        });
        committed += 1;
      } catch (error) {
        failures.push(error);
      }
    }
  });
  const progress = () => {
    const goal = committed + 6;
    return own.until("no progress", 30_000, async () => committed >= goal || null);
  };
  try {
    for (let transfer = 0; transfer < (isSoak ? 50 : 4); transfer += 1) {
      await progress();
      await own.admin.transferLeadership(((await own.ready()).id % 3) + 1);
    }
    for (let round = 0; round < (isSoak ? 10 : 1); round += 1) {
      for (const node of isSoak ? own.nodes : [await own.ready()]) {
        await progress();
        await node.stop();
        node.start();
        await own.ready();
      }
    }
  } finally {
    running = false;
    await Promise.all(loops);
  }
  expect(failures).toEqual([]);
  const counts = "SELECT count(*), count(DISTINCT cart), (SELECT count(*) FROM cart) FROM item";
  expect(await db.prepare(counts).raw().get()).toEqual([committed, committed, committed]);
});

it("a follower that shuts down lets a libSQL transaction finish, also through another node", async () => {
  cluster = await TestCluster.start({ directConnections: true });
  const leader = await cluster.ready();
  const follower = cluster.node((leader.id % 3) + 1);
  const db = cluster.connect();
  await db.exec("CREATE TABLE t (n)");
  let { endpoint } = follower;
  const balance = async (request: Request) => {
    const url = `http://${endpoint}${new URL(request.url).pathname}`;
    return fetch(url, { method: "POST", body: await request.text() });
  };
  await createClient({ url: `http://${leader.endpoint}` }).execute("SELECT 1");
  const tx = await createClient({ url: "http://balancer", fetch: balance }).transaction("write");
  await tx.execute("INSERT INTO t VALUES (1)");
  const stopped = follower.stop();
  while (!/stopping/.test(follower.logTail(5))) await tx.execute("SELECT 1");
  for (let at = 0; at < 5; at += 1) await tx.execute("SELECT 1");
  endpoint = leader.endpoint;
  await tx.commit();
  await stopped;
  expect(await db.prepare("SELECT n FROM t").all()).toEqual([{ n: 1 }]);
});

it.each([
  ["a write transaction", false],
  ["a read-only transaction", true],
])("a single node that shuts down lets %s finish", async (_, readOnly) => {
  cluster = await TestCluster.start({ nodes: 1, directConnections: true });
  const [db, node] = [cluster.connect({ deadlineMs: 3_000 }), await cluster.ready()];
  await db.exec("CREATE TABLE t (n)");
  let stopped: Promise<unknown> | undefined;
  await db.transaction(
    async (tx) => {
      const step = tx.prepare(readOnly ? "SELECT 1" : "INSERT INTO t VALUES (1) RETURNING n");
      await step.get();
      stopped ??= node.stop();
      while (!/stopping/.test(node.logTail(5))) await step.get();
      for (let at = 0; at < 5; at += 1) await step.get();
    },
    { readOnly },
  );
  await stopped;
});
