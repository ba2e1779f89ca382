/** Tests that writes which wait for an open transaction hold up neither it nor other databases. */

import { afterAll, beforeAll, expect, test } from "vitest";
import type { Database } from "../../../src/client/index.ts";
import { TestCluster } from "../../../src/testing/cluster.ts";
import { clientRequests } from "../../support/clusters/blocked.ts";
import { gate } from "../../support/runner/gate.ts";

const PENDING_WRITES = 64;
const PATIENT = { deadlineMs: 60_000, idleMs: 60_000, totalMs: 60_000 };

let cluster: TestCluster;
let db: Database;
let busy: Database;

beforeAll(async () => {
  cluster = await TestCluster.start({
    nodes: 1,
    args: ["--max-pending-writes", `${PENDING_WRITES}`, "--transaction-idle-ms", "60000"],
  });
  db = cluster.connect({ ...PATIENT, limits: { pendingRequests: 200 } });
  await db.databases.create("busy");
  busy = db.database("busy");
  for (const each of [db, busy]) await each.exec("CREATE TABLE item (n, data)");
});
afterAll(() => cluster.stop());

test.each([
  ["more writes than the node and the client admit", 199, 1],
  ["large writes", 6, 4_000_000],
])("a transaction and other databases continue while %s wait for it", async (_, count, bytes) => {
  const [opened, served] = [gate(), gate()];
  const transaction = busy.transaction(async (tx) => {
    await tx.exec("DELETE FROM item");
    opened.open();
    await served.opened;
    await tx.exec("INSERT INTO item (n) VALUES (-1)");
  });
  await opened.opened;
  const insert = busy.prepare("INSERT INTO item VALUES (?, ?)");
  const numbers = Array.from({ length: count }, (_each, n) => n);
  const writes = numbers.map((n) => insert.run(n, Buffer.alloc(bytes)));
  await expect.poll(async () => (await clientRequests(cluster)).length).toBeGreaterThan(2);
  await db.exec("INSERT INTO item (n) VALUES (1)");
  await db.blob.write("other", Buffer.alloc(1_000));
  served.open();
  await Promise.all([transaction, ...writes]);
  const stored = await busy.prepare("SELECT n FROM item ORDER BY rowid").pluck().all();
  expect(stored).toEqual([-1, ...numbers]);
});
