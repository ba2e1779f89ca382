/** Tests what the client sends for optimistic transactions and when it reruns the function. */

import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { SqlConnection } from "../../src/client/sql-connection.ts";
import { Turns } from "../../src/client/transaction/turns.ts";
import { NOT_APPLIED } from "../../src/wire/result-codec.ts";
import { gate } from "../support/gate.ts";
import { writeSeed } from "../support/random.ts";
import { CONFLICT, insert, OptimisticCluster, RETRIES, resultOf } from "./optimistic-cluster.ts";

let cluster: OptimisticCluster;
let db: Database;

beforeEach(async () => {
  cluster = new OptimisticCluster();
  await cluster.start(3);
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

const ends = () => cluster.validations.map(({ end }) => end);

test("each request validates the earlier steps, and concurrent steps are sent together", async () => {
  const result = await db.transaction(async (tx) => {
    await insert(tx);
    await Promise.all([insert(tx), insert(tx)]);
    return insert(tx);
  }, RETRIES);
  expect(cluster.begins).toBe(0);
  expect(cluster.validations.map(({ steps }) => steps.length)).toEqual([1, 3, 4, 4]);
  expect(cluster.validations[2]).toMatchObject({ timeMs: 1_000, seed: writeSeed(7), end: "open" });
  expect(cluster.validations[2]?.steps.map(({ checksum }) => checksum.length)).toEqual([
    1, 1, 1, 0,
  ]);
  expect(ends()).toEqual(["open", "open", "open", "commit"]);
  // The result has the rowid assigned at commit, because the function never read the provisional
  // one.
  expect(result).toEqual({ changes: 1, lastInsertRowid: 6, index: 0 });
});

test("a rowid that is too large for a JavaScript number does not cause a committed transaction to fail", async () => {
  cluster.answer = (optimistic, id, stream) => {
    const result = resultOf(optimistic, 2n ** 60n);
    stream.send(id, { kind: "execute", result, index: 4 });
    return true;
  };
  const result = await db.with({ integers: "number" }).transaction(insert, RETRIES);
  expect(result.changes).toBe(1);
  expect(() => result.lastInsertRowid).toThrow("too large for a number");
});

test("a rowid that the callback has read is pinned in later validations", async () => {
  await db.transaction(async (tx) => {
    const { lastInsertRowid } = await insert(tx);
    await tx.prepare("UPDATE t SET a = 1 WHERE id = ?").run(lastInsertRowid);
  }, RETRIES);
  expect(cluster.validations.map(({ steps }) => steps[0]?.rowids)).toEqual([[], [5], [5]]);
});

test("the callback is rerun after a conflict, and the last attempt locks the writer", async () => {
  cluster.answer = (_optimistic, id, stream) => {
    stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  let runs = 0;
  const once = async (tx: Transaction) => {
    runs += 1;
    await insert(tx);
  };
  await db.transaction(once, RETRIES);
  expect([runs, cluster.validations.length, cluster.begins]).toEqual([4, 3, 1]);
  expect(cluster.nodes.flatMap((node) => node.of("step")).map(({ step }) => step)).toEqual([
    "run",
    "commit",
  ]);
});

test("setting retries does not make a transaction optimistic", async () => {
  for (const retries of [0, 1, 3]) await db.transaction(insert, { retries });
  expect([cluster.validations.length, cluster.begins]).toEqual([0, 3]);
});

test.each([
  ["conflict", "TRANSACTION_ABORTED"],
  ["needsWriter", "REFUSED"],
])(
  "an optimistic transaction without retries that is aborted for %s fails with %s",
  async (reason, code) => {
    cluster.answer = (_optimistic, id, stream) => {
      stream.fail(id, "TRANSACTION_ABORTED", { facts: { reason } });
      return true;
    };
    await expect(db.transaction(insert, { locking: "optimistic" })).rejects.toMatchObject({ code });
    expect([cluster.validations.length, cluster.begins]).toEqual([1, 0]);
  },
);

test("a query builder's transaction uses the client's locking mode unless it is IMMEDIATE", async () => {
  const connection = new SqlConnection(db.with(RETRIES));
  for (const begin of ["BEGIN", "BEGIN IMMEDIATE"]) {
    for (const sql of [begin, "INSERT INTO t VALUES (1)", "COMMIT"]) await connection.query(sql);
  }
  expect([ends(), cluster.begins]).toEqual([["open", "commit"], 1]);
});

test("the callback's error is thrown only if the data it has read is still current", async () => {
  let conflicts = 1;
  cluster.answer = ({ end }, id, stream) => {
    if (end !== "rollback" || conflicts === 0) return false;
    conflicts -= 1;
    stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  let runs = 0;
  const failing = db.transaction(async (tx) => {
    runs += 1;
    await insert(tx);
    throw new Error("not enough money");
  }, RETRIES);
  await expect(failing).rejects.toThrow("not enough money");
  expect([runs, ends()]).toEqual([2, ["open", "rollback", "open", "rollback"]]);
});

test.each([
  ["is retried if it was not applied", NOT_APPLIED, 2],
  ["succeeds if it was applied", resultOf({ steps: [], end: "commit" } as never), 1],
])("a commit that conflicts after a lost response %s", async (_what, outcome, expected) => {
  let commits = 0;
  const settled: number[] = [];
  for (const node of cluster.nodes) {
    node.script = (request, stream) => {
      const { id, body } = request;
      if (body.kind !== "execute" || body.resolveTransaction !== true)
        return cluster.serveTransactions(request, stream);
      settled.push(body.sequence);
      stream.send(id, { kind: "execute", result: outcome, index: 9 });
      return true;
    };
  }
  cluster.answer = ({ end }, id, stream) => {
    if (end !== "commit") return false;
    commits += 1;
    if (commits > 2) return false;
    if (commits === 1) stream.drop();
    else stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  let runs = 0;
  await db.transaction(async (tx) => {
    runs += 1;
    await insert(tx);
  }, RETRIES);
  expect([runs, settled]).toEqual([expected, [1]]);
});

test("a resent commit that has conflicted reports that it was not applied", async () => {
  for (const node of cluster.nodes) {
    node.script = (request, stream) =>
      !("resolveTransaction" in request.body && request.body.resolveTransaction === true) &&
      cluster.serveTransactions(request, stream);
  }
  let commits = 0;
  cluster.answer = ({ end }, id, stream) => {
    if (end !== "commit") return false;
    if (++commits === 1) stream.drop();
    else stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  await expect(db.transaction(insert, { locking: "optimistic" })).rejects.toMatchObject({
    code: "TRANSACTION_ABORTED",
    outcome: "not-applied",
    ...CONFLICT,
  });
});

test("a conflict does not cause unhandled rejections in concurrent calls", async () => {
  let conflicts = 1;
  cluster.answer = ({ steps }, id, stream) => {
    if (steps.length < 3 || conflicts === 0) return false;
    conflicts -= 1;
    stream.fail(id, "TRANSACTION_ABORTED", CONFLICT);
    return true;
  };
  const unhandled: unknown[] = [];
  const note = (error: unknown) => unhandled.push(error);
  const others = process.listeners("unhandledRejection");
  process.removeAllListeners("unhandledRejection");
  process.on("unhandledRejection", note);
  try {
    await db.transaction(async (tx) => {
      await insert(tx);
      const both = [insert(tx), insert(tx)] as const;
      await both[0];
      await both[1];
    }, RETRIES);
    // Node reports unhandled rejections only after the microtask queue has drained.
    await new Promise((resolve) => setImmediate(resolve));
  } finally {
    process.off("unhandledRejection", note);
    for (const other of others) process.on("unhandledRejection", other);
  }
  expect([conflicts, unhandled]).toEqual([0, []]);
});

test("a transaction with slow statements locks the writer on its next attempt", async () => {
  cluster.answer = (_optimistic, id, stream) => {
    stream.fail(id, "DEADLINE_EXCEEDED");
    return true;
  };
  await db.transaction(insert, RETRIES);
  expect([cluster.validations.length, cluster.begins]).toEqual([1, 1]);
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

test("a transaction ends its turn at a contended step without waiting for the response to its commit", async () => {
  const endTurn = vi.fn();
  const take = vi.spyOn(Turns.prototype, "take").mockResolvedValue(endTurn);
  onTestFinished(() => take.mockRestore());
  const ended: number[] = [];
  cluster.answer = () => {
    ended.push(endTurn.mock.calls.length);
    return false;
  };
  await db.transaction(insert, RETRIES);
  expect(ends()).toEqual(["open", "commit"]);
  expect(ended).toEqual([0, 1]);
});
