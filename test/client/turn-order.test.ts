/** Tests that the calls of one turn keep their order, and that other callers do not wait. */

import { sql } from "drizzle-orm";
import { afterEach, beforeEach, expect, test } from "vitest";
import { connect, type Database } from "../../src/client/index.ts";
import { nextTurn } from "../../src/std/timers.ts";
import { drizzle } from "../../src/toolkit/adapters/drizzle/index.ts";
import { FakeCluster, until } from "./fake-cluster.ts";

let cluster: FakeCluster;
let db: Database;
/** The kind of request that the node leaves unanswered. */
let holding: "execute" | "query" | null;
let held: (() => void)[];

const read = (on = db) => on.prepare("SELECT 1").get();
/** Resolves when the node has received all that the client has sent. */
const roundTrip = () => read(db.database("other"));

function release(): void {
  holding = null;
  for (const answer of held.splice(0)) answer();
}

beforeEach(async () => {
  cluster = new FakeCluster();
  await cluster.start(1);
  [holding, held] = [null, []];
  cluster.node(0).script = (request, stream) => {
    const { body } = request;
    if (body.kind !== holding || (body.kind === "query" && body.database)) return false;
    held.push(() => cluster.serve(request, stream));
    return true;
  };
  db = connect({ endpoints: cluster.endpoints });
  await db.exec("FIRST");
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

test.each<[string, () => unknown[]]>([
  ["get", () => [db.exec("WRITE"), read()]],
  ["all", () => [db.exec("WRITE"), db.prepare("SELECT 1").all()]],
  ["iterate", () => [db.exec("WRITE"), db.prepare("SELECT 1").iterate().next()]],
  ["a template", () => [db.sql`DELETE FROM t`, db.sql`SELECT 1`]],
  ["an adapter", () => [db.exec("WRITE"), drizzle(db).all(sql`SELECT 1`)]],
  ["the client, after an adapter's write,", () => [drizzle(db).run("DELETE FROM t"), read()]],
  ["a second adapter", () => [drizzle(db).run("DELETE FROM t"), drizzle(db).all("SELECT 1")]],
])("a read through %s waits for an earlier write of its turn", async (_, issue) => {
  holding = "execute";
  const calls = Promise.all(issue());
  await until(() => held.length === 1);
  await roundTrip();
  expect(cluster.node(0).of("query")).toHaveLength(1);
  release();
  await calls;
});

test("a session read requires the index of the write that it has waited for", async () => {
  const [{ index }] = await Promise.all([db.exec("W"), read(db.with({ consistency: "session" }))]);
  expect(cluster.node(0).of("query")[0]?.atLeast).toBe(index);
});

test("a write waits for an earlier read of its turn, and later writes do not overtake it", async () => {
  holding = "query";
  const calls = [read(), db.exec("SECOND")];
  await until(() => held.length === 1);
  calls.push(db.exec("THIRD"));
  await roundTrip();
  expect(cluster.executed).toEqual(["FIRST"]);
  release();
  await Promise.all(calls);
  expect(cluster.executed).toEqual(["FIRST", "SECOND", "THIRD"]);
});

test("a write waits only for the first row of an iterator", async () => {
  cluster.rows = Array.from({ length: 100 }, () => [1n]);
  const rows = db.prepare("SELECT 1").iterate();
  await Promise.all([rows.next(), db.exec("SECOND")]);
  await rows.return?.();
  expect(cluster.executed).toEqual(["FIRST", "SECOND"]);
});

test("stale reads and the reads of a later turn do not wait for a blocked write", async () => {
  holding = "execute";
  const write = db.exec("BLOCKED");
  expect(await read(db.with({ consistency: "stale" }))).toEqual({ n: 1 });
  await nextTurn();
  expect(await read()).toEqual({ n: 1 });
  release();
  await write;
});

test("callers whose responses arrive together do not wait for each other", async () => {
  holding = "query";
  const writer = read().then(() => db.exec("BLOCKED"));
  const reader = read().then(() => read());
  await until(() => held.length === 2);
  release();
  holding = "execute";
  expect(await reader).toEqual({ n: 1 });
  release();
  await writer;
});

test("a waiting call fails at its own deadline, and a failed call holds up no other", async () => {
  holding = "execute";
  const abort = new AbortController();
  const write = db.exec("BLOCKED", { signal: abort.signal }).catch(() => {});
  const [hurried, patient] = [read(db.with({ deadlineMs: 20 })), read()];
  await expect(hurried).rejects.toMatchObject({ code: "DEADLINE_EXCEEDED" });
  abort.abort();
  expect(await patient).toEqual({ n: 1 });
  await write;
});
