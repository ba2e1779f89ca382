/** Tests how a recorded database describes its operations in reports. */

import { sql } from "drizzle-orm";
import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { record, recordingOf } from "../../src/testing/recorded-database.ts";
import { drizzle } from "../../src/toolkit/adapters/drizzle/index.ts";
import { TransactionCluster } from "../client/transaction-cluster.ts";

let cluster: TransactionCluster;
let db: Database;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(1);
  db = record(connect({ endpoints: cluster.endpoints }));
});

afterEach(async () => {
  await db.close();
  cluster.stop();
});

const texts = () => recordingOf(db)?.operations.map(({ text }) => text);

test("a recorded transaction lists its statements and parameters, including nested ones", async () => {
  await db.transaction(async function placeOrder(tx) {
    await tx.prepare("INSERT INTO t\n  VALUES (?, ?)").run(1, "a");
    await tx.transaction((inner) =>
      inner.prepare("SELECT a FROM t").raw().pluck().safeIntegers().all(),
    );
    await tx.exec("DELETE FROM t");
    await tx.batch([{ sql: "DELETE FROM u" }]);
    for await (const _ of tx.prepare("SELECT :b").iterate({ b: 2 }));
  });
  expect(texts()).toEqual([
    "transaction: INSERT INTO t VALUES (?, ?)  [ 1, 'a' ]; SELECT a FROM t; DELETE FROM t; DELETE FROM u; SELECT :b  { b: 2 }",
  ]);
});

test("a recorded Drizzle transaction lists its statements and omits empty parameter lists", async () => {
  const orm = drizzle(db);
  await orm.transaction(async (tx) => {
    await tx.run(sql`DELETE FROM t`);
    await tx.run(sql`INSERT INTO t VALUES (${"a"})`);
  });
  await orm.run(sql`DELETE FROM u`);
  expect(texts()).toEqual([
    "transaction: DELETE FROM t; INSERT INTO t VALUES (?)  [ 'a' ]",
    "DELETE FROM u",
  ]);
});

test("a recorded transaction lists only its last attempt and truncates long statement lists", async () => {
  let runs = 0;
  const insertMany = async (tx: Transaction) => {
    runs += 1;
    const insert = tx.prepare("INSERT INTO t VALUES (?)");
    for (let value = 1; value <= 12; value += 1) await insert.run(runs * 100 + value);
  };
  cluster.abortAt("commit");
  await db.transaction(insertMany, { locking: "rows", retries: 1 });
  expect(texts()).toHaveLength(1);
  expect(texts()?.[0]).toMatch(/^transaction: INSERT INTO t VALUES \(\?\) {2}\[ 201 \]; /);
  expect(texts()?.[0]).toMatch(/\[ 210 \]; … and 2 more$/);
});
