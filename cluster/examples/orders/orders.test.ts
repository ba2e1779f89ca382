/** Failover tests, which check that no order is lost or duplicated and that no stock is sold twice. */

import assert from "node:assert/strict";
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { after, before, beforeEach, type TestContext, test } from "node:test";
import type { Database } from "balsa";
import { migrate } from "balsa/migrate";
import { assertNoStaleReads, record, TestCluster } from "balsa/testing";
import { placeOrder, stockOf } from "./orders.ts";
import { createOrderServer } from "./server.ts";

let cluster: TestCluster;

before(async () => {
  cluster = await TestCluster.start();
});

beforeEach(async () => {
  await cluster.reset();
  await migrate(cluster.connect(), "migrations");
});

after(() => cluster.stop());

/** Starts an instance of the service, and returns its URL. */
async function startService(context: TestContext, db: Database): Promise<string> {
  const server = createOrderServer(db).listen(0, "127.0.0.1");
  context.after(() => server.close());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Resends an order until the service has stored or refused it, and returns the response status. */
async function order(url: string, id: string, item: string): Promise<number> {
  for (let attempt = 0; attempt < 20; attempt += 1) {
    const body = JSON.stringify({ item, quantity: 1 });
    const { status } = await fetch(`${url}/orders/${id}`, { method: "PUT", body });
    if (status !== 503) return status;
  }
  throw new Error(`the service did not answer order ${id}`);
}

async function countOrders(db: Database, item: string): Promise<unknown> {
  const query = db.prepare("SELECT count(*) AS orders FROM orders WHERE item = ?");
  return (await query.get(item))?.orders;
}

test("no order is lost or duplicated when the leader is killed", async (context) => {
  const db = cluster.connect();
  const url = await startService(context, db);
  const leader = await cluster.leader();

  const orders = Array.from({ length: 40 }, (_, number) => order(url, `tea-${number}`, "tea"));
  await Promise.race(orders);
  await leader.kill();
  assert.deepEqual(new Set(await Promise.all(orders)), new Set([200]));

  assert.equal(await countOrders(db, "tea"), 40);
  assert.equal(await stockOf(db, "tea"), 60);
  leader.start();
  await cluster.assertIdentical();
});

test("no stock is sold twice when the leader is cut off from the network", async (context) => {
  const db = cluster.connect();
  const url = await startService(context, db);
  const leader = await cluster.leader();

  const orders = Array.from({ length: 30 }, (_, number) =>
    order(url, `coffee-${number}`, "coffee"),
  );
  await Promise.race(orders);
  await cluster.partition([[leader.id]]);
  const answers = await Promise.all(orders);
  await cluster.heal();

  assert.equal(answers.filter((status) => status === 200).length, 20);
  assert.equal(answers.filter((status) => status === 409).length, 10);
  assert.equal(await countOrders(db, "coffee"), 20);
  assert.equal(await stockOf(db, "coffee"), 0);
});

test("every instance of the service sees a new order immediately", async (context) => {
  const databases = [record(cluster.connect()), record(cluster.connect())] as const;
  const [first = "", second = ""] = await Promise.all(
    databases.map((db) => startService(context, db)),
  );
  const leader = await cluster.leader();
  const follower = (leader.id % 3) + 1;

  // This node will not receive any of the orders, but it still responds to clients.
  await cluster.partition([[follower]]);
  for (let number = 0; number < 20; number += 1) {
    assert.equal(await order(first, `seen-${number}`, "tea"), 200);
    await fetch(`${second}/orders/seen-${number}`);
  }
  await cluster.heal();
  assertNoStaleReads(...databases);
});

test("an order reduces the stock only once, even if its transaction callback runs twice", async () => {
  const db = cluster.connect({ repeatTransactions: true });
  const before = Number(await stockOf(db, "tea"));
  await placeOrder(db, { id: "twice", item: "tea", quantity: 2 });
  assert.equal(await stockOf(db, "tea"), before - 2);
});
