/** Tests what the client sends for transactions that lock rows, and when it reruns the function. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { SqlConnection } from "../../src/client/adapter/sql-connection.ts";
import { WINDOW } from "../../src/client/call/session.ts";
import type { NumberedCall } from "../../src/client/call/write-call.ts";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { UnorderedQueue } from "../../src/client/write-order/unordered-queue.ts";
import { gate } from "../support/runner/gate.ts";
import { insert, RETRIES, TransactionCluster } from "./transaction-cluster.ts";

let cluster: TransactionCluster;
let db: Database;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(3);
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

const ROWS = { locking: "rows" } as const;
const begins = () => cluster.nodes.flatMap((node) => node.of("begin"));
const lockedRows = () => begins().map(({ locksRows }) => locksRows === true);

test("row locks are chosen by an option or the URL, and never by default", async () => {
  await using byUrl = connect(`balsa://${cluster.endpoints}?locking=rows`);
  await db.transaction(insert, { retries: 3 });
  await db.transaction(insert, { locking: "rows" });
  await byUrl.transaction(insert);
  await byUrl.transaction(insert, { locking: "database" });
  await byUrl.transaction(insert, { foreignKeys: false });
  expect(lockedRows()).toEqual([false, true, true, false, false]);
});

test("a query builder's transaction uses the client's locking mode unless it is IMMEDIATE", async () => {
  const connection = new SqlConnection(db.with(RETRIES));
  for (const begin of ["BEGIN", "BEGIN IMMEDIATE"]) {
    for (const sql of [begin, "INSERT INTO t VALUES (1)", "COMMIT"]) await connection.query(sql);
  }
  expect(lockedRows()).toEqual([true, false]);
});

test.each(["deadlock", "conflict"])(
  "a %s is never replayed, but reruns the callback if it has retries, and the last retry locks the database",
  async (reason) => {
    cluster.abortAt("run", 4, { facts: { reason } });
    let runs = 0;
    const once = async (tx: Transaction) => {
      runs += 1;
      await insert(tx);
    };
    const aborted = { code: "TRANSACTION_ABORTED", outcome: "not-applied", facts: { reason } };
    await expect(db.transaction(once, ROWS)).rejects.toMatchObject(aborted);
    await db.transaction(once, RETRIES);
    expect([runs, lockedRows()]).toEqual([5, [true, true, true, true, false]]);
  },
);

test("a transaction that locks rows follows no write, and no write follows it", async () => {
  const [isOpen, isWritten] = [gate(), gate()];
  const transaction = db.transaction(async (tx) => {
    await insert(tx);
    isOpen.open();
    await isWritten.opened;
  }, ROWS);
  await isOpen.opened;
  await db.exec("DELETE FROM t");
  await db.transaction(insert, ROWS);
  isWritten.open();
  await transaction;
  const [write] = cluster.nodes.flatMap((node) => node.of("execute"));
  expect(write).toMatchObject({ follows: 0 });
  expect(begins().map(({ session, follows }) => [session === write?.session, follows])).toEqual([
    [false, undefined],
    [false, undefined],
  ]);
});

test("an open transaction does not delay later ones when they have filled its session's window", () => {
  let [sessions, sent] = [0, 0];
  const queue = new UnorderedQueue({
    openSession: () => queue.opened(++sessions),
    send: () => void sent++,
  });
  for (let count = 0; count <= WINDOW; count += 1) {
    const call = { session: null, deadline: 0 } as NumberedCall;
    queue.add(call);
    if (count > 0) queue.settled(call);
  }
  expect([sessions, sent]).toEqual([2, WINDOW + 1]);
});

test("a transaction whose connection breaks is replayed with the same number and row locks", async () => {
  let drops = 1;
  cluster.answerStep = (_id, stream, step) => {
    if (step !== "commit" || drops-- <= 0) return false;
    stream.drop();
    return true;
  };
  await db.transaction(insert, ROWS);
  const [{ session, sequence } = {}] = begins();
  expect(begins()).toMatchObject(Array(2).fill({ session, sequence, locksRows: true }));
});

test("a closed client does not rerun the transaction callback", async () => {
  let runs = 0;
  const closed = db.transaction(async (tx) => {
    runs += 1;
    await insert(tx);
    void db.close({ deadlineMs: 0 });
    await insert(tx);
  }, RETRIES);
  await expect(closed).rejects.toMatchObject({ facts: { reason: "CLOSED" } });
  expect(runs).toBe(1);
});

test("the callback's error becomes the cause of an abort if its reads cannot be validated", async () => {
  const own = new Error("not enough money");
  const failing = db.transaction(async (tx) => {
    await insert(tx);
    void db.close({ deadlineMs: 0 });
    throw own;
  }, RETRIES);
  await expect(failing).rejects.toMatchObject({ code: "TRANSACTION_ABORTED", cause: own });
});

test("a nested transaction that was not awaited cannot continue after its parent has ended", async () => {
  let late: Promise<unknown> = Promise.resolve();
  const ended = gate();
  const outer = db.transaction(async (tx) => {
    late = tx.transaction(async (inner) => {
      await insert(inner);
      await ended.opened;
      return insert(inner);
    });
  }, RETRIES);
  await expect(outer).rejects.toThrow("not awaited");
  ended.open();
  await expect(late).rejects.toThrow("transaction has ended");
});
