/**
 * Tests transactions that are interrupted by an error, a lost connection, a deadline or an abort.
 */

import { inspect } from "node:util";
import { afterEach, beforeEach, expect, test } from "vitest";
import { SqlConnection } from "../../src/client/adapter/sql-connection.ts";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { CONFLICT, insert, TransactionCluster } from "./transaction-cluster.ts";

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

async function unhandledOf(run: () => Promise<unknown>): Promise<string[]> {
  const unhandled: string[] = [];
  const note = (error: unknown) => unhandled.push(String(error));
  const others = process.listeners("unhandledRejection");
  process.removeAllListeners("unhandledRejection");
  process.on("unhandledRejection", note);
  try {
    await run();
    // Node reports unhandled rejections only after the microtask queue has drained.
    for (let turn = 0; turn < 3; turn += 1) await new Promise((resolve) => setImmediate(resolve));
  } finally {
    process.off("unhandledRejection", note);
    for (const other of others) process.on("unhandledRejection", other);
  }
  return unhandled;
}

test("a session read sees everything that a failed transaction has read", async () => {
  const failing = db.transaction(
    async (tx) => {
      await tx.prepare("SELECT 1").query();
      throw new Error("own");
    },
    { locking: "rows", retries: 3 },
  );
  await expect(failing).rejects.toThrow("own");
  expect(db.seenIndex).toBe(40);
});

test("an error thrown after the transaction was lost for good is reported as the cause of TRANSACTION_ABORTED", async () => {
  const own = new Error("own");
  const failing = db.transaction(async (tx) => {
    await tx.prepare("SELECT 1").query();
    cluster.answerStep = (_id, stream) => {
      stream.drop();
      return true;
    };
    await expect(tx.prepare("SELECT 1").query()).rejects.toThrow();
    // This error might be based on a write that was never committed.
    throw own;
  });
  await expect(failing).rejects.toMatchObject({ code: "TRANSACTION_ABORTED", cause: own });
});

test("a query builder's transaction is aborted by a conflict even if the client has retries enabled", async () => {
  cluster.answerStep = (id, stream) => {
    stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  const client = connect({ endpoints: cluster.endpoints, locking: "database", retries: 3 });
  const connection = new SqlConnection(client);
  await connection.query("BEGIN");
  await expect(connection.query("INSERT INTO t VALUES (1)")).rejects.toThrow();
  await expect(connection.query("COMMIT")).rejects.toMatchObject({ code: "TRANSACTION_ABORTED" });
  await client.close();
});

test("a query builder's script that starts with BEGIN is sent as is and does not open a transaction", async () => {
  const connection = new SqlConnection(db);
  await connection.query("BEGIN; INSERT INTO t VALUES (1); COMMIT");
  expect([connection.isInTransaction, cluster.begins]).toEqual([false, 0]);
});

test("a callback that throws while calls are in progress leaves no unhandled rejections", async () => {
  let steps = 0;
  let slow = 0;
  for (const node of cluster.nodes) {
    node.script = (request, stream) => {
      // Like a real node, finish the statement before the rollback.
      const isRollback = request.body.kind === "step" && request.body.step === "rollback";
      if (isRollback) stream.fail(slow, "SQLITE_CONSTRAINT");
      return cluster.serveTransactions(request, stream);
    };
  }
  cluster.answerStep = (id, stream) => {
    steps += 1;
    if (steps === 1) stream.fail(id, "SQLITE_CONSTRAINT");
    else slow = id;
    return true;
  };
  const unhandled = await unhandledOf(() => {
    const failing = db.transaction(async (tx) => {
      const both = [insert(tx), insert(tx)] as const;
      await both[0];
      await both[1];
    });
    return expect(failing).rejects.toMatchObject({ code: "SQLITE_CONSTRAINT" });
  });
  expect(unhandled).toEqual([]);
});

test("a conflict rejects every pending statement, and none of them is an unhandled rejection", async () => {
  const started: Promise<unknown>[] = [];
  cluster.abortAt("run");
  const unhandled = await unhandledOf(() =>
    db.transaction(
      async (tx) => {
        const all = [insert(tx), insert(tx), insert(tx)];
        started.push(...all);
        for (const statement of all) await statement;
      },
      { locking: "rows", retries: 3 },
    ),
  );
  const outcomes = (await Promise.allSettled(started)).map(({ status }) => status);
  expect(outcomes.slice(0, 4)).toEqual(["rejected", "rejected", "rejected", "fulfilled"]);
  expect(unhandled).toEqual([]);
});

test("util.inspect prints the result of a statement in a transaction", async () => {
  const result = await db.transaction(insert, { locking: "rows", retries: 3 });
  expect(inspect(result)).toContain("lastInsertRowid: 5");
});

test("a transaction fails at its first deadline if the cluster has no majority", async () => {
  for (const node of cluster.nodes) {
    node.script = ({ id, body }, stream) => {
      if (body.kind === "begin" || body.kind === "openSession") stream.fail(id, "NO_LEADER");
      return true;
    };
  }
  const failing = db.transaction(insert, { locking: "rows", retries: 3, deadlineMs: 1_500 });
  await expect(failing).rejects.toMatchObject({ facts: { last: "NO_LEADER" } });
});

test("a write that gets no session until its deadline reports why", async () => {
  for (const node of cluster.nodes) {
    node.script = ({ id, body }, stream) => {
      if (body.kind === "openSession") stream.fail(id, "OVERLOADED");
      return true;
    };
  }
  const failing = db.with({ deadlineMs: 1_500 }).exec("INSERT INTO t VALUES (1)");
  await expect(failing).rejects.toMatchObject({ facts: { last: "OVERLOADED" } });
});

test("using a statement from an earlier attempt fails with INVALID_ARGUMENT instead of a conflict", async () => {
  cluster.abortAt("run");
  let runs = 0;
  let statement: ReturnType<Transaction["prepare"]> | undefined;
  const error = await db
    .transaction(
      async (tx) => {
        runs += 1;
        statement ??= tx.prepare("INSERT INTO t VALUES (?)");
        await statement.run(1);
      },
      { locking: "rows", retries: 10 },
    )
    .catch((error) => error);
  expect([runs, error.code]).toEqual([2, "INVALID_ARGUMENT"]);
});

test("an abort signal aborts the transaction even between attempts", async () => {
  const controller = new AbortController();
  cluster.abortAt("run", 100);
  let runs = 0;
  const error = await db
    .transaction(
      async (tx) => {
        runs += 1;
        try {
          await insert(tx);
        } finally {
          controller.abort();
        }
      },
      { locking: "rows", retries: 10, signal: controller.signal },
    )
    .catch((error) => error);
  expect([runs, error.code]).toEqual([1, "CANCELLED"]);
});
