/** Tests that `close` waits for work in progress and refuses new work. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { trackedBy } from "../../src/client/options/options.ts";
import { ConnectionTracker } from "../../src/client/tracking/connection-tracker.ts";
import { gate } from "../support/runner/gate.ts";
import { insert, RETRIES, TransactionCluster } from "./transaction-cluster.ts";

const CLOSED = { code: "CLOSED", outcome: "not-applied" };

let cluster: TransactionCluster;
let db: Database;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(1);
  db = connect(`balsa://${cluster.endpoints}?deadlineMs=60000`);
});

afterEach(() => cluster.stop());

test("`await using` waits for pending calls, including those queued by an adapter", async () => {
  const calls: Promise<unknown>[] = [];
  {
    await using client = db;
    for (const each of [client, client.with(trackedBy(new ConnectionTracker()))]) {
      calls.push(each.prepare("SELECT 1").get(), each.prepare("SELECT 2").all());
    }
    calls.push(client.status());
  }
  await Promise.all(calls);
});

test("close refuses new calls but lets an open transaction commit", async () => {
  const proceed = gate();
  const transaction = db.transaction(async (tx) => {
    await proceed.opened;
    await insert(tx);
  }, RETRIES);
  const closed = db.close();
  await expect(db.exec("DELETE FROM t")).rejects.toMatchObject(CLOSED);
  await expect(db.prepare("SELECT 1").get()).rejects.toMatchObject(CLOSED);
  await expect(db.prepare("SELECT 1").iterate().next()).rejects.toMatchObject(CLOSED);
  await expect(db.transaction(insert)).rejects.toMatchObject(CLOSED);
  await expect(db.blob.write("a", Buffer.from("a"))).rejects.toMatchObject(CLOSED);
  proceed.open();
  await Promise.all([closed, transaction]);
  expect(cluster.steps.at(-1)).toBe("commit");
});

test("an iterator delivers its remaining rows while close waits", async () => {
  cluster.rows = Array.from({ length: 100 }, (_, at) => [BigInt(at)]);
  let count = 0;
  let closed: Promise<void> | undefined;
  for await (const _row of db.prepare("SELECT n FROM t").iterate()) {
    closed ??= db.close();
    count += 1;
  }
  await closed;
  expect(count).toBe(100);
});

test("a second close with a shorter deadline cuts the first one short", async () => {
  const proceed = gate();
  const transaction = db.transaction((tx) => proceed.opened.then(() => insert(tx)), RETRIES);
  await Promise.all([db.close(), db.close({ deadlineMs: 0 })]);
  proceed.open();
  await expect(transaction).rejects.toMatchObject(CLOSED);
});
