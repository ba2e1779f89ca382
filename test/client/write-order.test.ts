/**
 * Tests that a client's writes keep their order through failed attempts, and wait only for their
 * own database.
 */

import { afterEach, beforeEach, expect, test } from "vitest";
import { SqlConnection } from "../../src/client/adapter/sql-connection.ts";
import { connect, type Database } from "../../src/client/index.ts";
import { NO_BLOB_TABLES } from "../../src/model/databases.ts";
import { decodeBatch } from "../../src/wire/statement-codec.ts";
import { type Body, FakeCluster, type FakeStream, type Script, until } from "./fake-cluster.ts";

type Execute = Body<"execute">;

let cluster: FakeCluster;
let db: Database;
/** The SQL of each attempt that a leader has received. */
let attempts: string[];
/** Handles an attempt, or returns false to execute it. */
let fault: (sql: string, id: number, stream: FakeStream, body: Execute) => unknown;

const numbers = (count: number) => Array.from({ length: count }, (_, at) => `WRITE ${at}`);

/** Like a real leader, refuses a write whose predecessor has not run. */
const serve: Script = ({ id, body }, stream) => {
  if (body.kind !== "execute" || stream.node !== cluster.leader) return false;
  const sql = decodeBatch(body.batch).statements[0]?.sql ?? "";
  attempts.push(sql);
  if (fault(sql, id, stream, body) !== false) return true;
  const { follows = 0, session } = body;
  if (follows === 0 || cluster.sessions.get(session)?.has(follows) !== false) return false;
  stream.fail(id, "OUT_OF_ORDER");
  return true;
};

/** Runs `handle` instead of the first attempt of a write. */
function atFirst(sql: string, handle: (id: number, stream: FakeStream) => void): void {
  fault = (each, id, stream) => {
    if (each !== sql) return false;
    fault = () => false;
    return handle(id, stream);
  };
}

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(2);
  for (const node of cluster.nodes) node.script = serve;
  db = connect({ endpoints: cluster.endpoints });
  attempts = [];
  fault = () => false;
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

test("writes are pipelined, and each names the pending write that it follows", async () => {
  await db.exec("FIRST");
  fault = () => true;
  for (const sql of numbers(3)) db.exec(sql).catch(() => {});
  await until(() => attempts.length === 4);
  const sent = cluster.node(0).of("execute");
  expect(sent.map(({ sequence, follows }) => [sequence, follows])).toEqual([
    [1, 0],
    [2, 0],
    [3, 2],
    [4, 3],
  ]);
});

test.each(["OVERLOADED", "NO_LEADER", "NO_SPACE", "LEADERSHIP_LOST", "SESSION_EXPIRED"] as const)(
  "after %s, a write is sent again ahead of all later ones, and each only once more",
  async (code) => {
    let late: Promise<unknown> | undefined;
    atFirst("WRITE 2", (id, stream) => {
      if (code === "SESSION_EXPIRED") cluster.sessions.clear();
      stream.fail(id, code);
      late = db.exec("LATE");
    });
    await Promise.all(numbers(20).map((sql) => db.exec(sql)));
    await late;
    expect(cluster.executed).toEqual([...numbers(20), "LATE"]);
    expect(attempts.length).toBeLessThanOrEqual(2 * 21);
  },
);

test("a write waits for an earlier one that a former leader has not answered", async () => {
  const held: (() => void)[] = [];
  atFirst("WRITE 0", (id, stream) => held.push(() => stream.fail(id, "LEADERSHIP_LOST")));
  const first = db.exec("WRITE 0");
  await until(() => held.length === 1);
  cluster.lead(cluster.node(1));
  const second = db.exec("WRITE 1");
  await until(() => attempts.includes("WRITE 1"));
  held[0]?.();
  await Promise.all([first, second]);
  expect(cluster.executed).toEqual(numbers(2));
  expect(attempts).toEqual([...numbers(2), ...numbers(2)]);
});

test("later writes continue when the write that they follow has given up", async () => {
  fault = (sql) => sql === "WRITE 0";
  const cancel = new AbortController();
  const first = db.with({ signal: cancel.signal }).exec("WRITE 0");
  const second = db.exec("WRITE 1");
  await until(() => attempts.includes("WRITE 1"));
  cancel.abort();
  await expect(first).rejects.toMatchObject({ code: "CANCELLED" });
  await second;
  expect(cluster.executed).toEqual(["WRITE 1"]);
});

test("a write that needs the blob tables keeps its place while they are created", async () => {
  atFirst("WRITE 0", (id, stream) => stream.fail(id, "SQLITE_ERROR", { message: NO_BLOB_TABLES }));
  await db.exec("FIRST");
  cluster.sessions.set(0, new Map());
  await Promise.all(numbers(2).map((sql) => db.exec(sql)));
  expect(cluster.executed.slice(1)).toEqual([expect.stringContaining("db_blob"), ...numbers(2)]);
});

test("a connection's write waits for a batch of reads from the same turn, which is not stored", async () => {
  const connection = new SqlConnection(db);
  atFirst("SELECT 1", (_, stream) => stream.drop());
  await Promise.all([connection.db.batch([{ sql: "SELECT 1" }]), connection.db.exec("WRITE 0")]);
  const sent = cluster.node(0).of("execute");
  expect(sent.map(({ acknowledgedThrough }) => acknowledgedThrough)).toEqual([0, 0, 1]);
});

test("the lookup of a write's outcome is not subject to the client's limit", async () => {
  await db.close();
  db = connect({ endpoints: cluster.endpoints, limits: { pendingRequests: 1 } });
  fault = (sql, id, stream) => {
    if (sql !== "WRITE 0") return false;
    return attempts.length === 1 ? stream.drop() : stream.fail(id, "REFUSED");
  };
  await expect(db.exec("WRITE 0")).rejects.toMatchObject({
    code: "REFUSED",
    outcome: "not-applied",
  });
});

test("changes to the catalog have no order, because each waits for the database that it concerns", async () => {
  cluster.node(0).script = ({ body }) => body.kind === "execute";
  for (const name of ["a", "b"]) db.databases.drop(name).catch(() => {});
  await until(() => cluster.node(0).of("execute").length === 2);
  const sent = cluster.node(0).of("execute");
  expect(sent.map(({ follows }) => follows)).toEqual([undefined, undefined]);
});

test("large writes wait in the client, while another database's writes are sent", async () => {
  fault = (sql) => sql.startsWith("INSERT");
  const upload = db.database("busy").prepare("INSERT INTO t VALUES (?)");
  for (let count = 0; count < 8; count += 1) upload.run(Buffer.alloc(3_000_000)).catch(() => {});
  await until(() => attempts.length >= 3);
  await db.exec("OTHER");
  expect(attempts.indexOf("OTHER")).toBe(3);
});

test("one database's waiting writes leave room for other databases in the client's limit", async () => {
  await db.close();
  db = connect({ endpoints: cluster.endpoints, limits: { pendingRequests: 16 } });
  fault = (sql) => sql.startsWith("WRITE");
  const busy = db.database("busy");
  for (const sql of numbers(16)) busy.exec(sql).catch(() => {});
  await expect(busy.exec("MORE")).rejects.toMatchObject({ code: "OVERLOADED" });
  await db.exec("OTHER");
  expect(cluster.executed).toEqual(["OTHER"]);
});
