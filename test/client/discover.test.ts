/** Tests that a client with `discover: false` uses only its configured endpoints. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { FakeCluster } from "./fake-cluster.ts";

let cluster: FakeCluster;
let db: Database;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
  db = connect({ endpoints: [cluster.node(1).address], discover: false });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

test("a follower relays writes and serves reads for a client that has discovery disabled", async () => {
  cluster.relays = true;
  await db.prepare("INSERT INTO t VALUES (1)").run();
  expect(cluster.nodes.map((node) => node.of("execute").length)).toEqual([1, 0, 0]);
  for (const consistency of ["linearizable", "session", "stale"] as const) {
    await db.with({ consistency }).prepare("SELECT 1").all();
  }
  expect(cluster.nodes.map((node) => node.of("query").length)).toEqual([0, 3, 0]);
  expect((await db.status()).nodes).toHaveLength(1);
});

test("the discover option must be true or false", () => {
  const options = { endpoints: ["127.0.0.1:1"], discover: "no" as unknown as boolean };
  expect(() => connect(options)).toThrow(/option "discover" must be true or false/);
});
