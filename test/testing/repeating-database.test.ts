import { afterEach, beforeEach, expect, test } from "vitest";
import type { Database } from "../../src/client/index.ts";
import { connectRepeating } from "../../src/testing/repeating-database.ts";
import { insert, RETRIES, TransactionCluster } from "../client/transaction-cluster.ts";

let cluster: TransactionCluster;
let db: Database;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(1);
  db = connectRepeating({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close();
  cluster.stop();
});

test("with repeatTransactions, a callback with retries enabled runs twice and only the second run commits", async () => {
  let runs = 0;
  const count = async (tx: Parameters<typeof insert>[0]) => {
    await insert(tx);
    runs += 1;
    return runs;
  };
  expect(await db.transaction(count, { locking: "rows", retries: 1 })).toBe(2);
  expect(cluster.steps).toEqual(["run", "rollback", "run", "commit"]);
  // Options set through `with` also apply.
  expect(await db.with(RETRIES).transaction(count)).toBe(4);
  expect(await db.transaction(count)).toBe(5);
});

test("with repeatTransactions, the callback's error is thrown only after its second run", async () => {
  let runs = 0;
  const failing = db.transaction(async (tx) => {
    await insert(tx);
    runs += 1;
    throw new Error(`run ${runs}`);
  }, RETRIES);
  await expect(failing).rejects.toThrow("run 2");
  expect(cluster.steps).toEqual(["run", "rollback", "run", "rollback"]);
});
