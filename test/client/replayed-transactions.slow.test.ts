/**
 * Tests how the client replays a transaction after it has lost its node, the node's writer or the
 * connection.
 */

import { afterEach, beforeEach, expect, test } from "vitest";
import { SqlConnection } from "../../src/client/adapter/sql-connection.ts";
import { connect, type Database, type Transaction } from "../../src/client/index.ts";
import { WRITER_EXITED } from "../../src/model/transaction-ends.ts";
import type { Request } from "../../src/wire/generated/messages.ts";
import { BatchResultWriter } from "../../src/wire/result-codec.ts";
import { decodeBatch } from "../../src/wire/statement-codec.ts";
import { decodeReplay, lockedAtOf, withContext } from "../../src/wire/transaction-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { writeSeed } from "../support/runner/random.ts";
import { FakeCluster, type FakeNode, type FakeStream, type Script, until } from "./fake-cluster.ts";

const EMPTY = Buffer.alloc(0);
const ABORTED = { code: "TRANSACTION_ABORTED", outcome: "not-applied" };
let cluster: FakeCluster;
let db: Database;
/** The SQL or the kind of each request that the leaders have received. */
let received: string[];
/** The value and the rowid that every statement returns. */
let data: { value: bigint; rowid: number };
let open: { readonly id: number; readonly stream: FakeStream };
let lockedAt: { index: number; term: number } | undefined;
/** Handles a request by its name in `received`, or returns false for the default response. */
let fault: (name: string, id: number, stream: FakeStream) => unknown;

function nameOf({ body }: Request): string {
  if (body.kind === "step" && body.step !== "run") return body.step;
  if (body.kind === "execute" && body.resolveTransaction === true) return "resolve";
  if (body.kind !== "step" && body.kind !== "execute") return body.kind;
  return decodeBatch(body.batch).statements[0]?.sql ?? "";
}

const serve: Script = (request, stream) => {
  const { id, body } = request;
  if (body.kind !== "begin" && body.kind !== "step" && body.kind !== "execute") return false;
  if (stream.node !== cluster.leader && !(body.kind === "begin" && body.readOnly)) {
    stream.fail(id, "NOT_LEADER", { facts: { leader: cluster.leader?.address ?? "" } });
    return true;
  }
  const name = nameOf(request);
  received.push(name);
  if (body.kind === "begin") open = { id, stream };
  if (fault(name, id, stream) !== false) return true;
  if (body.kind === "execute") return false;
  if (body.kind === "begin")
    stream.send(id, { kind: "begin", node: 1, index: 1, lagMs: 0, result: EMPTY, lockedAt });
  else if (name.startsWith("BAD")) stream.fail(id, "SQLITE_ERROR", { message: `${data.value}` });
  else stream.send(id, { kind: "execute", result: resultOf(name), index: 0 });
  return true;
};

function resultOf(sql: string): Uint8Array {
  const writer = new BatchResultWriter();
  writer.start();
  writer.beginResult(headerOf(["n"]));
  if (sql.startsWith("SELECT")) writer.row([data.value]);
  writer.endResult(1, data.rowid);
  const result = writer.finish();
  return sql.includes("now") ? withContext(result, { timeMs: 77, seed: writeSeed(3) }) : result;
}

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
  for (const node of cluster.nodes) node.script = serve;
  [received, data, fault] = [[], { value: 1n, rowid: 5 }, () => false];
  lockedAt = { index: 9, term: 1 };
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

const run = (tx: Transaction, sql: string) => tx.prepare(sql).query();
const begins = () => cluster.nodes.flatMap((node) => node.of("begin"));

function failOver(): void {
  const former = cluster.leader;
  cluster.lead(cluster.node((former?.id ?? 0) % 3));
  for (const stream of former?.streams ?? []) stream.drop();
}

function endOnNode(reason: string): void {
  open.stream.fail(open.id, "TRANSACTION_ABORTED", { facts: { reason } });
}

/** Injects the fault in place of the first `times` responses to a request. */
function at(request: string, inject: typeof fault, times = 1): void {
  let left = times;
  fault = (name, id, stream) => name === request && left-- > 0 && void inject(name, id, stream);
}

const LOSSES = {
  "the leader fails": failOver,
  "the connection breaks": () => open.stream.drop(),
  "the writer exits": () => endOnNode(WRITER_EXITED),
  "the leader steps down": () => endOnNode("the node is no longer the leader"),
};

test.each(
  Object.entries(LOSSES).flatMap(([how, lose]) =>
    ["begin", "SELECT 1", "savepoint", "INSERT 2", "commit"].map((when) => ({ how, lose, when })),
  ),
)(
  "a transaction continues without rerunning its function if $how at $when",
  async ({ lose, when }) => {
    at(when, lose);
    let runs = 0;
    await db.transaction(async (tx) => {
      runs += 1;
      await run(tx, "SELECT 1");
      await expect(run(tx, "BAD")).rejects.toThrow("1");
      await tx.transaction((inner) =>
        Promise.all([run(inner, "INSERT 1"), run(inner, "INSERT 2")]),
      );
    });
    const whole = ["SELECT 1", "BAD", "savepoint", "INSERT 1", "INSERT 2", "release", "commit"];
    expect(received.slice(received.lastIndexOf("begin") + 1)).toEqual(whole);
    expect([runs, begins().map(({ sequence }) => sequence)]).toEqual([1, [1, 1]]);
  },
);

test.each(["SELECT 1", "BAD"])(
  "a replay in which %s has a different outcome aborts the transaction and fails all its statements",
  async (sql) => {
    at("INSERT 1", () => {
      data.value = 2n;
      failOver();
    });
    let pending: Promise<unknown>[] = [];
    const failed = db.transaction(async (tx) => {
      await run(tx, sql).catch(() => {});
      pending = [run(tx, "INSERT 1"), run(tx, "INSERT 2")];
      await Promise.all(pending);
    });
    await expect(failed).rejects.toMatchObject({ ...ABORTED, facts: { reason: "conflict" } });
    for (const statement of pending) await expect(statement).rejects.toMatchObject(ABORTED);
    expect(received.slice(received.lastIndexOf("begin"))).toEqual(["begin", sql]);
  },
);

test.each(["run", "exec"])(
  "a replay may change the rowid of %s only if the caller has not read it",
  async (method) => {
    const insert = async (tx: Transaction, reads: boolean) => {
      const result = await (method === "run" ? tx.prepare("INSERT").run() : tx.exec("INSERT"));
      if (reads) expect(result.lastInsertRowid).toBe(6);
      at("commit", () => {
        data.rowid += 1;
        failOver();
      });
      return result;
    };
    expect((await db.transaction((tx) => insert(tx, false))).lastInsertRowid).toBe(6);
    await expect(db.transaction((tx) => insert(tx, true))).rejects.toMatchObject(ABORTED);
    expect(received.at(-1)).toBe("resolve");
  },
);

test("a replay asks for the times and the seed that its steps have used", async () => {
  at("commit", failOver);
  await db.transaction(async (tx) => {
    await run(tx, "SELECT 1");
    await tx.transaction((inner) => run(inner, "SELECT now"));
  });
  const replay = decodeReplay(begins()[1]?.batch ?? EMPTY);
  expect(replay).toMatchObject({ stepTimesMs: [0, 77], seed: Buffer.from(writeSeed(3)) });
});

test("a transaction waits for earlier writes only for session reads that cannot be detected", async () => {
  const session = db.with({ consistency: "session" });
  await session.transaction((tx) => run(tx, "INSERT 1"));
  const held = new SqlConnection(session);
  for (const sql of ["BEGIN", "INSERT 2", "INSERT 3", "COMMIT"]) await held.query(sql);
  // The fake node does not run the step in a begin request, and the barrier is an empty step.
  expect(received.join()).toBe("begin,INSERT 1,commit,begin,,INSERT 2,INSERT 3,commit");
});

test("a transaction fails if it could not wait for earlier writes", async () => {
  at("", (_, id, stream) => stream.fail(id, "LIMIT_EXCEEDED"));
  const held = new SqlConnection(db);
  await expect(held.query("BEGIN IMMEDIATE")).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
  expect(held.isInTransaction).toBe(false);
});

test("a connection that is released while BEGIN IMMEDIATE waits does not keep the lock", async () => {
  const held = new SqlConnection(db);
  await Promise.all([held.query("BEGIN IMMEDIATE"), held.release()]);
  expect(received).toEqual(["begin", "", "rollback"]);
});

test("a replay asks for no time for the step that waits for earlier writes", async () => {
  at("commit", failOver);
  const held = new SqlConnection(db.with({ consistency: "session" }));
  for (const sql of ["BEGIN", "SELECT now", "COMMIT"]) await held.query(sql);
  expect(decodeReplay(begins()[1]?.batch ?? EMPTY).stepTimesMs).toEqual([77]);
});

test("the client sends a replay ahead of its later writes, which follow it", async () => {
  await db.exec("FIRST");
  const held = new SqlConnection(db);
  await held.query("BEGIN");
  await held.query("SELECT 1");
  fault = (name) => name === "LATER";
  const later = db.exec("LATER");
  await until(() => received.includes("LATER"));
  received = [];
  fault = () => false;
  failOver();
  await later;
  expect(received.slice(0, 2)).toEqual(["begin", "LATER"]);
  const leader = cluster.leader as FakeNode;
  expect(leader.of("execute")[0]?.follows).toBe(leader.of("begin")[0]?.sequence);
});

test("each replay names the position at which the transaction last had its lock", async () => {
  await db.transaction(async (tx) => {
    for (const index of [10, 11]) {
      await run(tx, "INSERT");
      lockedAt = { index, term: 1 };
      failOver();
    }
  });
  const positions = begins().map(({ batch }) => lockedAtOf(batch)?.index);
  expect(positions).toEqual([undefined, 9, 10]);
});

test("a replay names no position if the function has seen no result, or has locked only rows", async () => {
  at("INSERT 1", failOver);
  await db.transaction((tx) => run(tx, "INSERT 1"));
  at("commit", failOver);
  await db.transaction((tx) => run(tx, "INSERT 2"), { locking: "rows" });
  expect(begins().map(({ batch }) => lockedAtOf(batch))).toEqual(Array(4).fill(undefined));
});

test("a transaction is not replayed by a leader that does not check for other writes", async () => {
  const transaction = db.transaction(async (tx) => {
    await run(tx, "LOCK");
    lockedAt = undefined;
    failOver();
    await run(tx, "WITHDRAW");
  });
  await expect(transaction).rejects.toMatchObject(ABORTED);
  expect(received).not.toContain("WITHDRAW");
});

test("another client's write waits until a transaction of this process has its lock again", async () => {
  await using other = connect({ endpoints: cluster.endpoints });
  await other.exec("FIRST");
  const held = new SqlConnection(db);
  for (const sql of ["BEGIN", "INSERT"]) await held.query(sql);
  at("begin", () => {});
  endOnNode(WRITER_EXITED);
  await until(() => begins().length === 2);
  const write = other.exec("OTHER");
  // This request follows the write on its connection, so the write would have arrived by now.
  await other.database("elsewhere").exec("ELSEWHERE");
  expect(received).not.toContain("OTHER");
  open.stream.send(open.id, {
    kind: "begin",
    node: 1,
    index: 1,
    lagMs: 0,
    result: EMPTY,
    lockedAt,
  });
  await write;
  await held.query("COMMIT");
});

const OUTER_READS = {
  "a read": () => db.prepare("SELECT 2").get(),
  "an iterator": () => db.prepare("SELECT 2").iterate().next(),
  "a read-only transaction": () => db.transaction(async () => {}, { readOnly: true }),
};
const readStale = () => db.with({ consistency: "stale" }).prepare("SELECT 2").all();

test.each(Object.entries(OUTER_READS))(
  "%s through the outer client waits for the lock, and fails once the transaction has written",
  async (_, read) => {
    const writes = [
      (tx: Transaction) => run(tx, "DELETE FROM t"),
      (tx: Transaction) => tx.exec("DELETE FROM t"),
      (tx: Transaction) => tx.batch([{ sql: "SELECT 1" }, { sql: "DELETE FROM t" }]),
      (tx: Transaction) => tx.transaction((inner) => run(inner, "DELETE FROM t")),
    ];
    for (const write of writes) {
      received = [];
      await db.transaction(async (tx) => {
        await run(tx, "SELECT 1");
        await read();
        expect(received.slice(0, 3)).toEqual(["begin", "SELECT 1", ""]);
        await write(tx);
        await expect(read()).rejects.toMatchObject({ code: "NESTED_CALL" });
        await readStale();
      });
    }
  },
);

test("a read through the outer client fails in a transaction that locks rows, unless it is stale", async () => {
  const rows = { locking: "rows" } as const;
  await db.transaction(readStale, rows);
  for (const read of Object.values(OUTER_READS)) {
    const transaction = db.transaction(async () => void (await read()), rows);
    await expect(transaction).rejects.toMatchObject({ code: "NESTED_CALL" });
  }
});

test("a transaction is replayed after a read of another database through the outer client", async () => {
  await db.transaction(async (tx) => {
    await tx.exec("LOCK");
    await db.database("other").prepare("SELECT 2").get();
    failOver();
    await tx.exec("WITHDRAW");
  });
  expect(received.slice(-3)).toEqual(["LOCK", "WITHDRAW", "commit"]);
});

test("the function's own error survives a loss during the rollback", async () => {
  at("rollback", failOver);
  const own = new Error("insufficient funds");
  const failed = db.transaction((tx) => run(tx, "SELECT 1").then(() => Promise.reject(own)));
  await expect(failed).rejects.toBe(own);
});

test("a read-only transaction continues on a new snapshot if its results are unchanged", async () => {
  at("SELECT 2", LOSSES["the connection breaks"]);
  cluster.nodes.slice(1).forEach((node) => void node.kill());
  const read = async (tx: Transaction) => [await run(tx, "SELECT 1"), await run(tx, "SELECT 2")];
  expect(await db.transaction(read, { readOnly: true })).toHaveLength(2);
  expect(received.slice(-3)).toEqual(["begin", "SELECT 1", "SELECT 2"]);
});

test("a step that crashes the writer twice aborts the transaction", async () => {
  at("INSERT", LOSSES["the writer exits"], 100);
  const failed = db.transaction((tx) => run(tx, "INSERT"));
  await expect(failed).rejects.toMatchObject({ ...ABORTED, facts: { reason: WRITER_EXITED } });
  expect(begins()).toHaveLength(2);
});

test("a transaction that makes progress survives any number of writer exits", async () => {
  await db.transaction(async (tx) => {
    for (let step = 0; step < 10; step += 1) {
      at(`INSERT ${step}`, LOSSES["the writer exits"]);
      await run(tx, `INSERT ${step}`);
    }
  });
  expect(begins()).toHaveLength(11);
});

test.each(["DEADLINE_EXCEEDED", "CANCELLED", "OVERLOADED"] as const)(
  "a transaction is not replayed after a step has failed with %s",
  async (code) => {
    at("INSERT", (_, id, stream) => {
      stream.fail(id, code);
      endOnNode(WRITER_EXITED);
    });
    const failed = db.transaction((tx) => run(tx, "INSERT").catch(() => {}));
    await expect(failed).rejects.toMatchObject(ABORTED);
    expect(begins()).toHaveLength(1);
  },
);

test("a transaction is not replayed in a new session, because its database has been replaced", async () => {
  at("INSERT", () => {
    at("begin", (_, id, stream) => stream.fail(id, "SESSION_EXPIRED"));
    failOver();
  });
  await expect(db.transaction((tx) => run(tx, "INSERT"))).rejects.toMatchObject(ABORTED);
  expect(begins()).toHaveLength(2);
});

test("a transaction whose steps exceed the size of a request is not replayed", async () => {
  const small = connect({ endpoints: cluster.endpoints, limits: { requestBytes: 1_000 } });
  at("commit", LOSSES["the writer exits"]);
  const long = async (tx: Transaction) => {
    for (let step = 0; step < 30; step += 1) await run(tx, "SELECT 1");
  };
  await expect(small.transaction(long)).rejects.toMatchObject(ABORTED);
  at("commit", LOSSES["the writer exits"]);
  await db.transaction((tx) => long(tx).then(() => long(tx)));
  await small.close({ deadlineMs: 0 });
});

test("statements that are not awaited one by one stay within the limits on pending requests", async () => {
  const limits = { pendingRequests: 1_010, pendingBytes: 4_900_000 };
  const patient = { silenceMs: 60_000, deadlineMs: 60_000 };
  const small = connect({ endpoints: cluster.endpoints, limits, ...patient });
  const texts = [
    ...Array(1_020).fill("INSERT"),
    ...Array(11).fill(`INSERT ${"x".repeat(500_000)}`),
  ];
  let commitMs = 0;
  const record: Script = (request, stream) => {
    if (request.body.kind === "step") commitMs = request.body.timeoutMs;
    return serve(request, stream);
  };
  for (const node of cluster.nodes) node.script = record;
  await small.transaction((tx) => Promise.all(texts.map((sql) => run(tx, sql))));
  expect(received).toHaveLength(texts.length + 2);
  // The commit has more time than its deadline, to replicate the steps.
  expect(commitMs).toBeGreaterThan(60_000);
  await small.close({ deadlineMs: 0 });
});

test("totalMs spans all attempts", async () => {
  at("INSERT", () => {
    fault = (name) => name === "INSERT";
    failOver();
  });
  const failed = db.transaction((tx) => run(tx, "INSERT"), { totalMs: 300, deadlineMs: 60_000 });
  await expect(failed).rejects.toMatchObject({
    code: "TRANSACTION_TIMEOUT",
    facts: { value: "300" },
  });
});

test("a connection returns to autocommit once a lost COMMIT is answered, and fails the statements issued before", async () => {
  const connection = new SqlConnection(db);
  await connection.query("BEGIN");
  await connection.query("INSERT 1");
  at("commit", (_, id, stream) => stream.fail(id, "TRANSACTION_TIMEOUT"));
  const commit = connection.query("COMMIT");
  const early = [
    connection.query("INSERT 2"),
    connection.exec("INSERT 3"),
    connection.query("BEGIN"),
  ];
  const settled = Promise.allSettled(early);
  await expect(commit).rejects.toMatchObject({ code: "TRANSACTION_TIMEOUT" });
  await connection.query("SELECT 4");
  expect(await settled).toMatchObject(early.map(() => ({ reason: ABORTED })));
  expect(cluster.executed).toEqual([]);
  await connection.query("ROLLBACK");
  await expect(connection.query("ROLLBACK")).rejects.toThrow("no transaction is active");
});

test.each(["COMMIT", "ROLLBACK"])(
  "a %s after a lost COMMIT does not claim that a later write had no effect",
  async (end) => {
    const connection = new SqlConnection(db);
    await connection.query("BEGIN");
    await connection.query("INSERT 1");
    at("commit", (_, id, stream) => stream.fail(id, "TRANSACTION_TIMEOUT"));
    await expect(connection.query("COMMIT")).rejects.toThrow();
    await connection.query("INSERT 2");
    expect(cluster.executed).toEqual(["INSERT 2"]);
    await expect(connection.query(end)).rejects.toThrow("no transaction is active");
  },
);

test("the client's limit on pending requests does not refuse a replay", async () => {
  const small = connect({ endpoints: cluster.endpoints, limits: { pendingRequests: 3 } });
  at("commit", failOver);
  await small.transaction(async (tx) => {
    for (let step = 0; step < 10; step += 1) await run(tx, "SELECT 1");
  });
  await small.close();
  expect(begins()).toHaveLength(2);
});

test("a ROLLBACK fails after a COMMIT whose outcome is unknown", async () => {
  const connection = new SqlConnection(db, { deadlineMs: 1_000 });
  await connection.query("BEGIN");
  await connection.query("INSERT 1");
  fault = (name) => name === "commit" || name === "resolve";
  await expect(connection.query("COMMIT")).rejects.toMatchObject({ outcome: "unknown" });
  expect(connection.isInTransaction).toBe(false);
  await expect(connection.query("ROLLBACK")).rejects.toMatchObject({ outcome: "unknown" });
});

test("idleMs and totalMs can be set in the URL, and overridden by with and by a transaction", async () => {
  const slow = connect(`balsa://${cluster.endpoints}?idleMs=60000&totalMs=600000`);
  await slow.transaction((tx) => run(tx, "INSERT"));
  await slow.with({ idleMs: 7 }).transaction((tx) => run(tx, "INSERT"), { totalMs: 9_000 });
  await slow.close();
  expect(begins()).toMatchObject([
    { idleMs: 60_000, totalMs: 600_000 },
    { idleMs: 7, totalMs: 9_000 },
  ]);
});
