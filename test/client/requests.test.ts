/** Tests how requests are encoded and what each method returns. */

import { afterEach, beforeEach, expect, test } from "vitest";
import { BalsaError, connect, type Database } from "../../src/client/index.ts";
import { RowChunkWriter } from "../../src/wire/result-codec.ts";
import { LAG_NEVER } from "../../src/wire/sql-codec.ts";
import { decodeStatement } from "../../src/wire/statement-codec.ts";
import { headerOf } from "../support/data/header.ts";
import { FakeCluster, until } from "./fake-cluster.ts";

let cluster: FakeCluster;
let db: Database;

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(3);
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

test("run() returns the index, along with changes and lastInsertRowid as in better-sqlite3", async () => {
  const result = await db.prepare("INSERT INTO t(name) VALUES (?)").run("Lisboa");
  expect(result).toEqual({ changes: 1, lastInsertRowid: 1, index: 2 });
  expect(cluster.executed).toEqual(["INSERT INTO t(name) VALUES (?)"]);
  expect(cluster.args).toEqual([{ kind: "positional", values: ["Lisboa"] }]);
});

test("parameters can be passed by position, as an array, or by name", async () => {
  const insert = db.prepare("INSERT INTO t VALUES (?, ?)");
  await insert.run(1, "a");
  await insert.run([2, null]);
  await insert.run({ id: 3n, at: "noon", on: true });
  await insert.run(new Uint8Array([7]), 1.5);
  await insert.run();
  expect(cluster.args).toEqual([
    { kind: "positional", values: [1n, "a"] },
    { kind: "positional", values: [2n, null] },
    { kind: "named", values: { id: 3n, at: "noon", on: 1n } },
    { kind: "positional", values: [Buffer.from([7]), 1.5] },
    { kind: "positional", values: [] },
  ]);
});

test("get() returns the first row or undefined, and all() returns every row", async () => {
  cluster.columns = ["id", "name"];
  cluster.rows = [
    [1n, "a"],
    [2n, "b"],
    [3n, null],
  ];
  const select = db.prepare<{ id: number; name: string | null }>("SELECT * FROM t");
  expect(await select.get()).toEqual({ id: 1, name: "a" });
  expect(await select.all()).toEqual([
    { id: 1, name: "a" },
    { id: 2, name: "b" },
    { id: 3, name: null },
  ]);
  cluster.rows = [];
  expect(await select.get()).toBeUndefined();
  expect(await select.all()).toEqual([]);
});

test("get() cancels the query after the first chunk", async () => {
  cluster.rows = Array.from({ length: 100 }, (_, n) => [BigInt(n)]);
  expect(await db.prepare("SELECT n FROM t").get()).toEqual({ n: 0 });
  await until(() => cluster.queries.size === 0);
  expect(cluster.nodes.flatMap((node) => node.of("query"))).toMatchObject([{ window: 1 }]);
  expect(cluster.nodes.flatMap((node) => node.of("cancel"))).toHaveLength(1);
});

test("get(), all() and iterate() each report how they consume the rows", async () => {
  const select = db.prepare("SELECT n FROM t");
  await select.get();
  await select.all();
  await select.iterate().next();
  const queries = cluster.nodes.flatMap((node) => node.of("query"));
  const wanted = queries.map(({ statement }) => decodeStatement(statement).wanted);
  expect(wanted.sort()).toEqual(["all", "first", undefined]);
});

test("integers are returned according to the integers option", async () => {
  cluster.columns = ["small", "large", "real"];
  cluster.rows = [[1n, 2n ** 53n + 1n, 2]];
  const select = db.prepare("SELECT 1");
  expect(await select.get()).toEqual({ small: 1, large: 2n ** 53n + 1n, real: 2 });
  const bigints = select.with({ integers: "bigint" });
  expect(await bigints.get()).toEqual({ small: 1n, large: 2n ** 53n + 1n, real: 2 });
  const numbers = select.with({ integers: "number" });
  await expect(numbers.get()).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  await expect(numbers.all()).rejects.toThrow("9007199254740993");
  await expect(numbers.iterate().next()).rejects.toThrow("9007199254740993");
  // The connection still works.
  expect(await select.get()).toBeDefined();
});

test("a write whose result does not fit in a number fails but is reported as applied", async () => {
  cluster.columns = ["large"];
  cluster.returned = [[2n ** 60n]];
  const insert = db
    .prepare("INSERT INTO t VALUES (1) RETURNING large")
    .with({ integers: "number" });
  await expect(insert.get()).rejects.toMatchObject({ outcome: "applied" });
  expect(cluster.executed).toHaveLength(1);
});

test("a returned blob has its own buffer", async () => {
  cluster.rows = [[Buffer.from([1, 2, 3])]];
  const row = await db.prepare("SELECT x").get();
  const blob = row?.["n"];
  expect(blob).toEqual(Buffer.from([1, 2, 3]));
  expect((blob as Uint8Array).buffer.byteLength).toBe(3);
});

test("a write with RETURNING returns its rows through get(), all() and iterate()", async () => {
  cluster.returned = [[1n], [2n]];
  const insert = db.prepare("INSERT INTO t VALUES (1), (2) RETURNING n");
  expect(await insert.get()).toEqual({ n: 1 });
  expect(await insert.all()).toEqual([{ n: 1 }, { n: 2 }]);
  const rows = [];
  for await (const row of insert.iterate()) rows.push(row);
  expect(rows).toEqual([{ n: 1 }, { n: 2 }]);
  expect(cluster.executed).toHaveLength(3);
});

test("get(), all() and iterate() reject a write without RETURNING before sending anything", async () => {
  const update = db.prepare("UPDATE t SET n = 1");
  await expect(update.get()).rejects.toMatchObject({ code: "REFUSED" });
  await expect(update.all()).rejects.toThrow("use run() instead of all()");
  expect(() => update.iterate()).toThrow("use run()");
  expect(cluster.nodes.flatMap((node) => node.received)).toEqual([]);
});

test("a script is one log entry, and a batch is one request with a result per statement", async () => {
  const script = await db.exec("CREATE TABLE t (n); CREATE INDEX i ON t(n);");
  expect(script).toMatchObject({ changes: 1, index: 2 });
  const results = await db.batch([
    { sql: "INSERT INTO t VALUES (?)", args: [1] },
    { sql: "INSERT INTO t VALUES (:n)", args: { n: 2 } },
  ]);
  expect(results).toMatchObject([
    { changes: 1, rows: [], index: 3 },
    { changes: 1, rows: [], index: 3 },
  ]);
  expect(cluster.node(0).of("execute")).toHaveLength(2);
  expect(await db.batch([])).toEqual([]);
});

test("requests made in the same tick are sent in one frame", async () => {
  await db.prepare("INSERT INTO t VALUES (0)").run();
  const before = cluster.node(0).frames;
  const insert = db.prepare("INSERT INTO t VALUES (?)");
  await Promise.all(Array.from({ length: 100 }, (_, n) => insert.run(n)));
  expect(cluster.node(0).frames - before).toBe(1);
});

test("request frames stay below 1 MB, and a larger request is sent in its own frame", async () => {
  await db.prepare("INSERT INTO t VALUES (0)").run();
  const before = cluster.node(0).frames;
  const insert = db.prepare("INSERT INTO t VALUES (?)");
  const blob = new Uint8Array(400_000);
  const large = new Uint8Array(2_000_000);
  await Promise.all([insert.run(blob), insert.run(blob), insert.run(blob), insert.run(large)]);
  expect(cluster.node(0).frames - before).toBe(3);
});

test("query() returns the rows and columns, the node that served them, and their freshness", async () => {
  const result = await db.prepare<{ n: number }>("SELECT n FROM t").query();
  const [node] = cluster.nodes.filter((each) => each.of("query").length > 0);
  expect(result).toEqual({
    columns: ["n"],
    types: [null],
    rows: [{ n: 1 }],
    changes: 0,
    lastInsertRowid: 0,
    node: node?.id,
    index: cluster.index,
    lagMs: 0,
  });
  const rows = db.prepare("SELECT n FROM t").iterate();
  expect(rows.served).toBeNull();
  await rows.next();
  expect(rows.served).toMatchObject({ index: cluster.index, lagMs: 0 });
  const write = db.prepare("INSERT INTO t VALUES (1) RETURNING n");
  expect(write.iterate().served).toBeNull();
});

test("a read reports a null lag if its freshness is unknown", async () => {
  for (const node of cluster.nodes) {
    node.script = ({ id, body }, stream) => {
      if (body.kind !== "query") return false;
      const writer = new RowChunkWriter();
      writer.start(headerOf(["n"]));
      const chunk = writer.finish();
      const lagMs = LAG_NEVER;
      stream.send(id, { kind: "query", chunk, done: true, node: node.id, index: 3, lagMs });
      return true;
    };
  }
  expect(await db.prepare("SELECT n FROM t").query()).toMatchObject({ rows: [], lagMs: null });
});

test("a session token is refused for reads that would ignore it", async () => {
  expect(() => db.with({ consistency: "stale", atLeast: 5 })).toThrow(/"atLeast".*"session"/);
  // A linearizable read already sees every acknowledged write.
  await db.with({ atLeast: 5 }).prepare("SELECT 1").get();
});

test("a session read sends the highest index that the client has seen", async () => {
  const session = db.with({ consistency: "session" });
  const { index } = await db.prepare("INSERT INTO t VALUES (1)").run();
  await session.prepare("SELECT 1").all();
  expect(db.seenIndex).toBe(index);
  cluster.index = 70;
  await db.prepare("SELECT 1").all();
  await session.prepare("SELECT 1").all();
  await session.with({ atLeast: 90 }).prepare("SELECT 1").all();
  const asked = cluster.nodes.flatMap((node) => node.of("query"));
  expect(asked.map((query) => query.atLeast)).toEqual([index, 0, 70, 90]);
});

test("SQLite errors reach the caller as SqlError", async () => {
  cluster.node(0).script = (request, stream) => {
    if (request.body.kind !== "execute") return false;
    stream.fail(request.id, "SQLITE_CONSTRAINT_UNIQUE", {
      message: "UNIQUE constraint failed: t.n",
    });
    return true;
  };
  const failed = db.prepare("INSERT INTO t VALUES (1)").run();
  await expect(failed).rejects.toMatchObject({
    name: "SqlError",
    code: "SQLITE_CONSTRAINT_UNIQUE",
    message: "UNIQUE constraint failed: t.n",
  });
});

test("an error's stack shows the line that awaits the call", async () => {
  for (const node of cluster.nodes) {
    node.script = ({ id, body: { kind } }, stream) => {
      if (kind !== "execute" && kind !== "query") return false;
      stream.fail(id, "SQLITE_ERROR");
      return true;
    };
  }
  const [select, insert] = [db.prepare("SELECT x"), db.prepare("INSERT INTO t VALUES (x)")];
  const calls = {
    get: () => select.get(),
    all: () => select.all(),
    query: () => select.query(),
    next: () => select.iterate().next(),
    run: () => insert.run(),
    returning: () => db.prepare("DELETE FROM t RETURNING x").get(),
    batch: () => db.batch([{ sql: "DELETE FROM t" }]),
    exec: () => db.exec("DELETE FROM t"),
  };
  const stackOf = async (call: () => Promise<unknown>): Promise<unknown> => {
    try {
      return await call();
    } catch (error) {
      return error instanceof Error ? error.stack : error;
    }
  };
  for (const [name, call] of Object.entries(calls)) {
    expect(await stackOf(call), name).toMatch(/^SqlError: .*\n(.*\n)*.*requests\.test\.ts/);
  }
});

test("unbindable values and oversized requests fail before they are sent", async () => {
  const insert = db.prepare("INSERT INTO t VALUES (:a, :b)");
  // @ts-expect-error undefined is not a valid value
  await expect(insert.run({ a: 1, b: undefined })).rejects.toThrow("parameter b is undefined");
  // @ts-expect-error a Map is not a valid value
  await expect(insert.run(1, new Map())).rejects.toThrow("parameter 2");
  await expect(insert.run(2n ** 64n)).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  await expect(insert.run(new Uint8Array(7 << 20))).rejects.toMatchObject({
    code: "LIMIT_EXCEEDED",
    facts: { limit: "valueBytes" },
  });
  const long = `SELECT '${"x".repeat(10_000_000)}'`;
  await expect(db.exec(long)).rejects.toMatchObject({ facts: { limit: "statementBytes" } });
  await expect(db.prepare(long).all()).rejects.toMatchObject({ code: "LIMIT_EXCEEDED" });
  // @ts-expect-error a statement must be a string
  expect(() => db.prepare(17)).toThrow(BalsaError);
  // @ts-expect-error a symbol is not a valid value
  const second = db.batch([{ sql: "SELECT 1" }, { sql: "SELECT ?", args: [Symbol("x")] }]);
  await expect(second).rejects.toMatchObject({ code: "INVALID_ARGUMENT", statementIndex: 1 });
  // @ts-expect-error a statement in a batch must be an object
  await expect(db.batch([null])).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  // @ts-expect-error a batch must be an array
  await expect(db.batch("SELECT 1")).rejects.toMatchObject({ code: "INVALID_ARGUMENT" });
  expect(cluster.nodes.flatMap((node) => node.received)).toEqual([]);
});

test("status() lists every endpoint and gives the reason for each unreachable one", async () => {
  cluster.node(2).kill();
  const status = await db.status();
  expect(status.leader).toEqual({ id: 1, address: cluster.node(0).address });
  expect(status.nodes.map((node) => node.status?.role ?? node.error?.code)).toEqual([
    "leader",
    "follower",
    "UNAVAILABLE",
  ]);
  expect(status.nodes[2]?.error?.message).toContain(cluster.node(2).address);
});

test("status() lists a node only once even if it is reachable at two addresses", async () => {
  const [one, two] = cluster.endpoints as [string, string];
  const members = cluster.nodes.map(({ id, address }) => ({
    id,
    address,
    role: "voter" as const,
    awaitsVote: false,
    connected: true,
    matchIndex: 0,
    caughtUp: false,
    stuck: false,
    engineVersion: "",
  }));
  for (const node of cluster.nodes) node.statusOverrides = { members };
  const other = connect({ endpoints: [one.replace("127.0.0.1", "localhost"), two] });
  cluster.node(2).kill();
  const { nodes, leader } = await other.status();
  expect(leader?.id).toBe(1);
  expect(nodes.map((node) => node.status?.id ?? node.endpoint)).toEqual([
    1,
    2,
    cluster.node(2).address,
  ]);
  await other.close();
});

test("ready() resolves once a linearizable read has succeeded", async () => {
  await db.with({ consistency: "stale" }).ready();
  const queries = cluster.nodes.flatMap((node) => node.of("query"));
  expect(queries).toMatchObject([{ consistency: "linearizable" }]);
});

test("every error from archived() reports the outcome as applied, because the preceding write took effect", async () => {
  const { index } = await db.prepare("INSERT INTO t VALUES (1)").run();
  const outcome = "applied";
  const cancelled = { signal: AbortSignal.abort("enough") };
  await expect(db.archived(index, cancelled)).rejects.toMatchObject({
    code: "CANCELLED",
    cause: "enough",
    outcome,
  });
  await expect(db.archived(index, { deadlineMs: 0 })).rejects.toMatchObject({
    code: "INVALID_ARGUMENT",
    facts: { option: "deadlineMs" },
    outcome,
  });
  await db.close();
  await expect(db.archived(index)).rejects.toMatchObject({ code: "CLOSED", outcome });
});
