/** Tests how the last node of a three-node cluster responds after the other two are killed. */

import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database, Transaction } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";

const QUERY = "SELECT * FROM t";

let cluster: TestCluster;
/** A client of the surviving node, which has not served any reads yet. */
let db: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({ directConnections: true });
  await cluster.ready();
  await cluster.connect().exec("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
  await cluster.caughtUp();
  const { id: leader } = await cluster.leader();
  const remaining = (leader % 3) + 1;
  db = cluster.connectTo(remaining);
  const unbounded = db.with({ consistency: "stale" }).prepare(QUERY);
  await cluster.until("the node does not know the age of its data", 10_000, async () => {
    const { lagMs } = await unbounded.query();
    return lagMs ?? null;
  });
  await Promise.all(cluster.nodes.filter(({ id }) => id !== remaining).map((node) => node.kill()));
});

afterAll(() => cluster?.stop());

test("a node without a majority serves bounded-staleness reads as long as its data is recent enough", async () => {
  const bounded = db.with({ consistency: "stale", maxStalenessMs: 600_000 });
  expect(await bounded.prepare(QUERY).all()).toEqual([{ a: 1 }]);
});

test("all calls that need a majority fail with the same code and outcome when the majority is lost", async () => {
  const late = db.with({ deadlineMs: 500 });
  const write = "INSERT INTO t VALUES (2)";
  const run = async (tx: Transaction) => void (await tx.prepare(write).run());
  const calls = [
    late.prepare(write).run(),
    late.prepare(QUERY).all(),
    late.with({ consistency: "stale", maxStalenessMs: 1 }).prepare(QUERY).all(),
    late.transaction(run),
    late.transaction(run, { locking: "rows", retries: 3 }),
    late.transaction((tx) => tx.prepare(QUERY).all(), { readOnly: true }),
    late.blob.write("name", Buffer.alloc(1)),
  ];
  const answer = { code: "DEADLINE_EXCEEDED", outcome: "not-applied" };
  const failures = await Promise.all(calls.map((call) => call.catch((error: unknown) => error)));
  for (const failure of failures) expect(failure).toMatchObject(answer);
});
