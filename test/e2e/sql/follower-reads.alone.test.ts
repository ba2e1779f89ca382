/**
 * Tests that followers serve session and linearizable reads while the leader's only reader is
 * occupied.
 */

import { afterAll, afterEach, beforeAll, beforeEach, expect, it } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import type { NodeProcess } from "../../../src/server/node-process.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { Load } from "../../support/histories/load.ts";

const ENDLESS_READ =
  "WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c) SELECT count(*) FROM c";

let cluster: TestCluster;
let db: Database;
let leader: number;
let faulty: NodeProcess;
let healthy: NodeProcess;
let stop: AbortController;

beforeAll(async () => {
  // A long election timeout keeps the leader in place on a busy machine.
  const args = ["--readers-max", "1", "--read-deadline-ms", "300000", "--election-ms", "3000"];
  cluster = await TestCluster.start({ args });
  await cluster.connect().exec("CREATE TABLE t (n); INSERT INTO t VALUES (0)");
});
afterAll(() => cluster.stop());

beforeEach(async () => {
  leader = (await cluster.ready()).id;
  [faulty, healthy] = cluster.nodes.filter(({ id }) => id !== leader) as [NodeProcess, NodeProcess];
  // With such a long `silenceMs`, the client never closes the connection to a silent node.
  db = cluster.connect({ deadlineMs: 300_000, silenceMs: 300_000 });
  stop = new AbortController();
  await db.exec("UPDATE t SET n = 0");
});
afterEach(async () => {
  stop.abort();
  await expect.poll(nodesWithRunningReads).toEqual([]);
});

/** Starts a read that runs until the test ends. */
function startEndlessRead(client: Database): void {
  const read = client.with({ signal: stop.signal, deadlineMs: 300_000 }).prepare(ENDLESS_READ);
  read.get().catch(() => {});
}

async function nodesWithRunningReads(): Promise<number[]> {
  const requests = await clientRequests(cluster);
  return requests.flatMap(({ state, node }) => (state === "running" ? [node] : [])).sort();
}

async function occupy(id: number): Promise<void> {
  startEndlessRead(cluster.connectTo(id));
  await expect.poll(nodesWithRunningReads).toContain(id);
}

/** Writes a new value and checks that a read sees it. Returns the node that served the read. */
async function writeAndRead(client = db): Promise<number | null> {
  const written = await client.prepare("UPDATE t SET n = n + 1 RETURNING n").get();
  const { node, rows } = await client.prepare("SELECT n FROM t").query();
  expect(rows).toEqual([written]);
  return node;
}

it.for(["linearizable", "session"] as const)(
  "a %s read moves to a follower while another client occupies the leader",
  async (consistency) => {
    const client = db.with({ consistency });
    await occupy(leader);
    for (let n = 0; n < 20; n += 1) expect(await writeAndRead(client)).not.toBe(leader);
    stop.abort();
    await expect.poll(() => writeAndRead(client)).toBe(leader);
  },
);

it("reads that move to followers are linearizable, even while one follower is cut off from the leader", async () => {
  await occupy(leader);
  const connect = () => cluster.connect({ deadlineMs: 300_000, silenceMs: 300_000 });
  const load = new Load({ ids: [], connect }, { clients: 6, keys: 2, paceMs: 0 });
  await load.start();
  try {
    await load.progress(200);
    await cluster.partition([[faulty.id], [leader, healthy.id]]);
    await load.progress(200);
  } finally {
    await cluster.heal();
    await load.stop();
  }
  await load.readAll();
  // The leader's only reader was occupied throughout, so followers served every read.
  expect(await nodesWithRunningReads()).toContain(leader);
  expect([...load.failures]).toEqual([]);
  load.expectLinearizable();
});

it("a client that was given only the leader's address finds the only free node", async () => {
  await Promise.all([occupy(leader), occupy(faulty.id)]);
  const endpoints = [cluster.node(leader).endpoint];
  expect(await writeAndRead(cluster.connect({ endpoints, deadlineMs: 300_000 }))).toBe(healthy.id);
});

it("three slow reads that one client starts together run on three nodes", async () => {
  for (let n = 0; n < 3; n += 1) startEndlessRead(db);
  await expect.poll(nodesWithRunningReads).toEqual([1, 2, 3]);
});

it.for<[string, () => unknown, () => unknown]>([
  ["paused", () => faulty.signal("SIGSTOP"), () => faulty.signal("SIGCONT")],
  [
    "partitioned",
    () => cluster.partition([[faulty.id], [leader, healthy.id]]),
    () => cluster.heal(),
  ],
  ["killed", () => faulty.kill(), () => faulty.start()],
])("reads succeed when a follower that was serving them is %s", async ([, strike, repair]) => {
  await occupy(leader);
  await expect.poll(() => writeAndRead()).toBe(faulty.id);
  await strike();
  try {
    for (const consistency of ["linearizable", "session"] as const) {
      await db.exec("UPDATE t SET n = 0");
      const select = db.with({ consistency }).prepare("SELECT n FROM t");
      const results = await Promise.all(Array.from({ length: 8 }, () => select.query()));
      for (const result of results)
        expect(result).toMatchObject({ node: healthy.id, rows: [{ n: 0 }] });
    }
  } finally {
    await repair();
  }
});
