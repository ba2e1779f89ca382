/** Tests interactive transactions in the client, including retries, lost responses and outcomes. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { WINDOW } from "../../src/client/call/session.ts";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import type { Request } from "../../src/wire/generated/messages.ts";
import { BatchResultWriter, NOT_APPLIED } from "../../src/wire/result-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { FakeCluster, type FakeNode, type FakeStream, type Script, until } from "./fake-cluster.ts";

const EMPTY = Buffer.alloc(0);
let cluster: FakeCluster;
let db: Database;
let leader: FakeNode;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
  leader = cluster.node(0);
  for (const node of cluster.nodes) node.script = serve;
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

/** Accepts every transaction that begins on the leader, and executes every step. */
const serve: Script = ({ id, body }, stream) => {
  if (body.kind === "begin") {
    if (stream.node === cluster.leader) {
      stream.send(id, { kind: "begin", node: stream.node.id, index: 1, lagMs: 0, result: EMPTY });
    } else {
      stream.fail(id, "NOT_LEADER", { facts: { leader: cluster.leader?.address ?? "" } });
    }
    return true;
  }
  if (body.kind !== "step") return false;
  const writer = new BatchResultWriter();
  writer.start();
  writer.beginResult(headerOf(["n"]));
  writer.row([7n]);
  writer.endResult(1, 5);
  stream.send(id, { kind: "execute", result: writer.finish(), index: 0 });
  return true;
};

/** Returns a script that tries `own` first and falls back to `serve`. */
function but(own: (request: Request, stream: FakeStream) => boolean): Script {
  return (request, stream) => own(request, stream) || serve(request, stream);
}

const isCommit = ({ body }: Request) => body.kind === "step" && body.step === "commit";
const isSettle = ({ body }: Request) => body.kind === "execute" && body.resolveTransaction === true;
const steps = () => cluster.nodes.flatMap((node) => node.of("step").map(({ step }) => step));
const settles = () => cluster.nodes.flatMap((node) => node.received.filter(isSettle));
const insert = (tx: Transaction) => tx.prepare("INSERT INTO t VALUES (?)").run(1);

test("a transaction sends its steps in order on one connection, then the commit", async () => {
  const result = await db.transaction(async (tx) => {
    expect(await insert(tx)).toEqual({ changes: 1, lastInsertRowid: 5, index: 0 });
    expect(await tx.prepare("SELECT n FROM t").get()).toEqual({ n: 7 });
    await tx.transaction((inner) => insert(inner));
    return "mine";
  });
  expect(result).toBe("mine");
  expect(steps()).toEqual(["run", "run", "savepoint", "run", "release", "commit"]);
  const [begin] = leader.of("begin");
  expect(begin).toMatchObject({ sequence: 1, idleMs: 5_000, totalMs: 30_000, readOnly: false });
  expect(settles()).toEqual([]);
});

test("tx.exec() returns the rows of each statement, as db.exec() does", async () => {
  const result = await db.transaction((tx) => tx.exec("INSERT INTO t VALUES (7) RETURNING n"));
  const inserted = {
    columns: ["n"],
    types: [null],
    rows: [{ n: 7 }],
    changes: 1,
    lastInsertRowid: 5,
  };
  expect(result).toEqual({ changes: 1, lastInsertRowid: 5, index: 0, results: [inserted] });
});

test("an error thrown by the callback rolls the transaction back and reaches the caller", async () => {
  const failure = new Error("no");
  const failed = db.transaction(async (tx) => {
    await tx
      .transaction(async (inner) => {
        await insert(inner);
        throw failure;
      })
      .catch(() => {});
    throw failure;
  });
  await expect(failed).rejects.toBe(failure);
  await until(() => leader.of("cancel").length === 1);
  expect(steps()).toEqual(["savepoint", "run", "rollbackTo", "rollback"]);
});

test("savepoints sent as SQL behave as nested transactions with SQLite's semantics", async () => {
  const name = '"Second one"';
  await db.transaction(async (tx) => {
    await tx.exec("SAVEPOINT first;");
    await tx.prepare(`savepoint ${name}`).run();
    await tx.prepare("RELEASE SAVEPOINT First").run();
    await expect(tx.exec(`ROLLBACK TO ${name}`)).rejects.toThrow("no such savepoint: second one");
    await tx.exec("savepoint third");
    await Promise.all([
      insert(tx),
      tx.exec("rollback transaction to savepoint `third`"),
      insert(tx),
    ]);
  });
  const nested = ["savepoint", "savepoint", "release", "release", "savepoint"];
  const rolledBack = ["run", "rollbackTo", "savepoint", "run", "release", "commit"];
  expect(steps()).toEqual([...nested, ...rolledBack]);
});

test("savepoints left open by a nested transaction are closed when it ends", async () => {
  const open = (tx: Transaction) => tx.exec("SAVEPOINT s");
  await db.transaction(async (tx) => {
    await tx.transaction(open);
    const failed = tx.transaction(async (inner) => {
      await open(inner);
      throw new Error("no");
    });
    await expect(failed).rejects.toThrow("no");
  });
  const undone = ["savepoint", "savepoint", "rollbackTo", "rollbackTo", "commit"];
  expect(steps()).toEqual(["savepoint", "savepoint", "release", "release", ...undone]);
});

test("a transaction's begin request is sent to the leader and retried with the same sequence number", async () => {
  let lost = 0;
  leader.script = but(({ body }, stream) => {
    if (body.kind !== "begin" || lost > 0) return false;
    lost += 1;
    stream.drop();
    return true;
  });
  await db.transaction(insert);
  const begins = cluster.nodes.flatMap((node) => node.of("begin"));
  expect(begins.map(({ sequence }) => sequence)).toEqual([1, 1]);
  cluster.lead(cluster.node(1));
  await db.transaction(insert);
  expect(cluster.node(1).of("begin").at(-1)?.sequence).toBe(2);
});

test("a transaction that was rolled back by a failed statement is not retried", async () => {
  const message = "rolled back by a statement that failed: UNIQUE constraint failed";
  const error = { code: "SQLITE_CONSTRAINT_UNIQUE", message: "UNIQUE constraint failed" };
  const facts = { reason: "statement", ...error };
  leader.script = but(({ id, body }, stream) => {
    if (body.kind !== "step") return false;
    stream.send(id, {
      kind: "failure",
      failure: {
        ...{ message, facts },
        code: "TRANSACTION_ABORTED",
        outcome: "not-applied",
        statementIndex: 0,
      },
    });
    return true;
  });
  const failed = db.transaction(insert, { locking: "database", retries: 3 });
  await expect(failed).rejects.toMatchObject(error);
  expect(steps()).toEqual(["run"]);
});

test("the client resolves a commit whose response was lost by querying its sequence number", async () => {
  leader.script = but((request, stream) => {
    if (!isCommit(request)) return false;
    cluster.lead(cluster.node(1));
    stream.drop();
    return true;
  });
  const settle: Script = but((request, stream) => {
    if (request.body.kind === "begin")
      stream.fail(request.id, "SEQUENCE_EXPIRED", { outcome: "unknown" });
    else if (isSettle(request))
      stream.send(request.id, { kind: "execute", result: EMPTY, index: 9 });
    else return false;
    return true;
  });
  for (const node of cluster.nodes.slice(1)) node.script = settle;
  await db.transaction(insert);
  const [begin] = leader.of("begin");
  const [asked] = settles();
  expect(asked?.body).toMatchObject({ session: begin?.session, sequence: begin?.sequence });
  expect(steps().filter((step) => step === "commit")).toHaveLength(1);
  expect(db.seenIndex).toBe(9);
});

test.each([
  ["UNAVAILABLE", "unknown"],
  ["LEADERSHIP_LOST", "unknown"],
] as const)(
  "a commit that keeps failing with %s (outcome %s) is reported as not applied once the nodes confirm that",
  async (code, outcome) => {
    leader.script = but((request, stream) => {
      if (isCommit(request)) stream.fail(request.id, code, { outcome });
      else if (!isSettle(request)) return false;
      else stream.send(request.id, { kind: "execute", result: Buffer.from(NOT_APPLIED), index: 3 });
      return true;
    });
    await expect(db.transaction(insert)).rejects.toMatchObject({
      code: "TRANSACTION_ABORTED",
      outcome: "not-applied",
    });
    expect(settles()).toHaveLength(1);
  },
);

test("the client does not query the outcome of a refused commit", async () => {
  leader.script = but((request, stream) => {
    if (!isCommit(request)) return false;
    stream.fail(request.id, "SQLITE_CONSTRAINT_FOREIGNKEY");
    return true;
  });
  await expect(db.transaction(insert)).rejects.toMatchObject({
    name: "SqlError",
    code: "SQLITE_CONSTRAINT_FOREIGNKEY",
  });
  expect(settles()).toEqual([]);
});

test("a commit's outcome remains unknown if its session has expired or no node responds", async () => {
  leader.script = but((request, stream) => {
    if (isCommit(request)) stream.fail(request.id, "LEADERSHIP_LOST", { outcome: "unknown" });
    else if (isSettle(request)) stream.fail(request.id, "SESSION_EXPIRED");
    else return false;
    return true;
  });
  const gone = db.transaction(insert);
  await expect(gone).rejects.toMatchObject({ code: "SESSION_EXPIRED", outcome: "unknown" });
  leader.script = but((request, stream) => {
    if (isCommit(request)) stream.fail(request.id, "LEADERSHIP_LOST", { outcome: "unknown" });
    return isCommit(request) || isSettle(request);
  });
  const late = db.transaction(insert, { deadlineMs: 300 });
  await expect(late).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED", outcome: "unknown" });
});

test("a transaction aborted by the node sends no more steps and reports the reason", async () => {
  let begun = 0;
  leader.script = but(({ id, body }, stream) => {
    if (body.kind === "begin") begun = id;
    if (body.kind !== "step") return false;
    stream.fail(id, "TRANSACTION_TIMEOUT", { facts: { limit: "totalMs" } });
    stream.fail(begun, "TRANSACTION_TIMEOUT", { facts: { limit: "totalMs" } });
    return true;
  });
  const failed = db.transaction(async (tx) => {
    await insert(tx).catch(() => {});
    await expect(insert(tx)).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
    return "as if nothing had happened";
  });
  await expect(failed).rejects.toMatchObject({
    code: "TRANSACTION_TIMEOUT",
    outcome: "not-applied",
    facts: { limit: "totalMs" },
  });
  expect(steps()).toEqual(["run"]);
});

test("writes continue even if an aborted transaction's callback never returns", async () => {
  leader.script = but(({ id, body }, stream) => {
    if (body.kind === "step") stream.fail(id, "TRANSACTION_TIMEOUT");
    return body.kind === "step";
  });
  await new Promise<void>((resolve) => {
    void db.transaction(async (tx) => {
      await expect(insert(tx)).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
      resolve();
      await new Promise(() => {});
    });
  });
  const write = db.prepare("INSERT INTO t VALUES (1)");
  await Promise.all(Array.from({ length: 2 * WINDOW }, () => write.run()));
});

test("a transaction's sequence number is not acknowledged before its outcome is known", async () => {
  await db.prepare("INSERT INTO t VALUES (0)").run();
  await db.transaction(async (tx) => {
    await insert(tx);
    // A separate client is not part of the transaction.
    const outside = connect({ endpoints: cluster.endpoints });
    await outside.close();
  });
  await db.prepare("INSERT INTO t VALUES (1)").run();
  expect(leader.of("begin")[0]).toMatchObject({ sequence: 2, acknowledgedThrough: 1 });
  expect(leader.of("execute").at(-1)).toMatchObject({ sequence: 3, acknowledgedThrough: 2 });
});

test("writes through db inside the callback are refused, because they would wait for the transaction", async () => {
  await db.transaction(async () => {
    for (const call of [
      db.prepare("INSERT INTO t VALUES (1)").run(),
      db.prepare("INSERT INTO t VALUES (1) RETURNING n").get(),
      db.exec("DELETE FROM t"),
      db.batch([{ sql: "DELETE FROM t" }]),
      db.with({ deadlineMs: 50 }).transaction(async () => {}),
    ]) {
      await expect(call).rejects.toMatchObject({ code: "NESTED_CALL" });
    }
    await db.with({ consistency: "stale" }).prepare("SELECT 1").get();
  });
  await db.exec("DELETE FROM t");
  expect(leader.of("execute")).toHaveLength(1);
});

test("an abort signal aborts the transaction", async () => {
  const controller = new AbortController();
  const aborted = db.transaction(
    async (tx) => {
      await insert(tx);
      controller.abort(new Error("enough"));
      await insert(tx);
    },
    { signal: controller.signal },
  );
  await expect(aborted).rejects.toMatchObject({ code: "CANCELLED", outcome: "not-applied" });
  await until(() => leader.of("cancel").length > 0);
  expect(steps()).toEqual(["run"]);
});

test("nested transactions must be awaited, one at a time", async () => {
  await db.transaction(async (tx) => {
    const first = tx.transaction(insert);
    await expect(tx.transaction(insert)).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
    await expect(insert(tx)).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
    await first;
    await insert(tx);
  });
  const careless = db.transaction(async (tx) => {
    void tx.transaction(insert).catch(() => {});
  });
  await expect(careless).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
});

test("errors for invalid transaction options name the option", async () => {
  const of = (options: object) => db.transaction(insert, options);
  await expect(of({ idleMS: 1 })).rejects.toThrow('did you mean "idleMs"');
  await expect(of({ totalMs: 0 })).rejects.toThrow("totalMs");
  await expect(of({ readOnly: 1 })).rejects.toThrow("readOnly");
  await expect(of({ locking: "none" })).rejects.toThrow('one of "database", "rows"');
  await expect(of({ retries: 101 })).rejects.toThrow("retries");
  await expect(db.transaction(null as never)).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  await expect(db.batch([], { onError: "ignore" as never })).rejects.toThrow("onError");
});
