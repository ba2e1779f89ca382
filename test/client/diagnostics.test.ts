import * as channels from "node:diagnostics_channel";
import { inspect } from "node:util";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { SqlConnection } from "../../src/client/adapter/sql-connection.ts";
import {
  type CallMessage,
  type ChannelMessages,
  connect,
  type Database,
  subscribe,
} from "../../src/client/index.ts";
import { ObservedCall } from "../../src/client/tracking/diagnostics.ts";
import { SqlError } from "../../src/model/errors.ts";
import { insert, RETRIES, TransactionCluster } from "./transaction-cluster.ts";

let cluster: TransactionCluster;
let db: Database;

beforeEach(async () => {
  cluster = new TransactionCluster();
  await cluster.start(2);
  db = connect({ endpoints: cluster.endpoints });
});

afterEach(async () => {
  await db.close({ deadlineMs: 0 });
  cluster.stop();
});

function collect<Name extends keyof ChannelMessages>(name: Name): ChannelMessages[Name][] {
  const messages: ChannelMessages[Name][] = [];
  onTestFinished(subscribe(name, (message) => messages.push(message)));
  return messages;
}

const lines = (calls: readonly CallMessage[]) =>
  calls.map(({ method, sql }) => `${method} ${sql ?? ""}`.trim());

test("each call is published once when it starts and once when it ends, with its values redacted", async () => {
  const [starts, ends] = [collect("balsa:call:start"), collect("balsa:call:end")];
  const read = db.prepare("SELECT 'secret', ? -- secret");
  for (const method of ["run", "get", "all", "query"] as const) await read[method]("secret");
  for await (const _ of db.prepare("DELETE FROM t RETURNING 1").iterate());
  await db.exec("DELETE FROM t WHERE a = x'5ec4e7'; DROP TABLE t");
  await db.batch(["SELECT 1", "SELECT 2", "VALUES (?)"].map((sql) => ({ sql, args: ["secret"] })));
  expect(lines(ends)).toEqual([
    ...["run", "get", "all", "query"].map((method) => `${method} SELECT ?, ?`),
    "iterate DELETE FROM t RETURNING ?",
    "exec DELETE FROM t WHERE a = ?; DROP TABLE t",
    "batch SELECT ?; VALUES (?)",
  ]);
  expect(starts.map((call) => ends.indexOf(call))).toEqual([0, 1, 2, 3, 4, 5, 6]);
  expect(ends[0]).toMatchObject({ address: cluster.leader?.address, hasFailed: false });
  expect(inspect(ends, { depth: 9 }) + JSON.stringify(ends)).not.toContain("secret");
  expect(ends[0]?.statements()).toEqual([{ sql: read.source, args: ["secret"] }]);
});

const UNRESOLVED = new SqlError("SQLITE_ERROR", 'no such column: "secret"');
const UNIQUE = new SqlError("SQLITE_CONSTRAINT_UNIQUE", "UNIQUE constraint failed: t.a");
const INVALID = "(invalid or refused SQL)";

test.for<[string, Error | null, string | null, string | null]>([
  [
    'SELECT "a", "t"."b" FROM "t"',
    null,
    'SELECT ?, "t"."b" FROM "t"',
    'SELECT "a", "t"."b" FROM "t"',
  ],
  [
    'INSERT INTO "t" ("a") VALUES (true)',
    UNIQUE,
    'INSERT INTO "t" (?) VALUES (?)',
    'INSERT INTO "t" ("a") VALUES (?)',
  ],
  ['VALUES ("secret", `secret`, [secret])', UNRESOLVED, "VALUES (?, ?, ?)", INVALID],
  [
    'SELECT a IS DISTINCT FROM "secret"',
    new Error("lost"),
    "SELECT a IS DISTINCT FROM ?",
    "SELECT a IS DISTINCT FROM ?",
  ],
  [
    "SELECT secret(1)",
    new SqlError("SQLITE_ERROR", "no such function"),
    "SELECT secret(?)",
    INVALID,
  ],
  ["PRAGMA key(secret)", null, "PRAGMA key(?)", "PRAGMA key(?)"],
  ["PRAGMA key = secret", null, "PRAGMA key = ?", "PRAGMA key = ?"],
  ["VALUES ('O'secret', 'O'secret')", new Error("lost"), null, null],
  [
    'CREATE TABLE "t" (a DEFAULT "secret", b DEFAULT secret)',
    null,
    'CREATE TABLE "t" (a DEFAULT ?, b DEFAULT ?)',
    'CREATE TABLE "t" (a DEFAULT ?, b DEFAULT ?)',
  ],
  [
    'CREATE VIEW v AS SELECT "secret"',
    null,
    "CREATE VIEW v AS SELECT ?",
    "CREATE VIEW v AS SELECT ?",
  ],
])(
  "the text of %s has quoted names only once SQLite has resolved them",
  async ([sql, error, atStart, atEnd]) => {
    const call = new ObservedCall("run", [{ sql }]);
    expect(call.sql).toBe(atStart);
    await call.observe(() => (error ? Promise.reject(error) : Promise.resolve())).catch(() => {});
    expect(call.sql).toBe(atEnd);
  },
);

test("a batch that returns an error among its results does not reveal that statement's values", async () => {
  const call = new ObservedCall("batch", [{ sql: 'SELECT "secret"' }]);
  await call.observe(async () => [{ error: UNRESOLVED }]);
  expect(call.sql).toBe(INVALID);
});

test("an iterator's call spans from the first row until the loop exits", async () => {
  cluster.rows = [[1n], [2n], [3n]];
  const [starts, ends] = [collect("balsa:call:start"), collect("balsa:call:end")];
  const rows = db.prepare("SELECT n FROM t").iterate();
  expect(starts).toEqual([]);
  for await (const _ of rows) {
    expect([starts.length, ends.length, rows.columns]).toEqual([1, 0, ["n"]]);
    break;
  }
  expect(ends).toMatchObject([{ method: "iterate", hasFailed: false }]);
});

test("statement events reference their transaction, and rerunning the callback is published as a retry", async () => {
  const [ends, retries] = [collect("balsa:call:end"), collect("balsa:retry")];
  cluster.abortAt("run");
  await db.transaction((tx) => tx.transaction(insert), RETRIES);
  const [statement, nested, outer] = ends.slice(2);
  expect(ends.map(({ hasFailed }) => hasFailed)).toEqual([true, true, false, false, false]);
  expect(statement?.transaction).toBe(nested);
  expect(nested?.transaction).toBe(outer);
  expect(statement?.address).toBe(cluster.leader?.address);
  expect(retries.filter(({ kind }) => kind === "transaction")).toMatchObject([
    { call: outer, error: { code: "TRANSACTION_ABORTED" } },
  ]);
});

test("a query builder's ROLLBACK is not published as a failed transaction", async () => {
  const ends = collect("balsa:call:end");
  const connection = new SqlConnection(db);
  for (const sql of ["BEGIN", "DELETE FROM t", "ROLLBACK"]) await connection.query(sql);
  expect(lines(ends)).toEqual(["query DELETE FROM t", "transaction"]);
  expect(ends[1]).toMatchObject({ hasFailed: false, error: undefined });
});

test.each(["steps down", "dies"])(
  "a leader that %s causes a retry and one leader change",
  async (fate) => {
    const leaders = collect("balsa:leader");
    const write = db.prepare("DELETE FROM t");
    await write.run();
    const [ends, retries] = [collect("balsa:call:end"), collect("balsa:retry")];
    const [old, next] = [cluster.node(0), cluster.node(1)];
    old.script = () => {
      cluster.lead(next);
      if (fate === "dies") old.kill();
      return fate === "dies";
    };
    await write.run();
    await db.status();
    expect(ends).toMatchObject([{ address: next.address, retries: retries.length }]);
    expect(retries[0]).toMatchObject({ call: ends[0], kind: "request" });
    expect(leaders).toMatchObject([
      { leader: old.address, previous: undefined },
      { leader: next.address, previous: old.address },
    ]);
  },
);

test("a failed call is published with the caller's error, even if its arguments are invalid", async () => {
  const ends = collect("balsa:call:end");
  const errors = [
    await db
      .prepare("DELETE FROM t")
      .get()
      .catch((error) => error),
    await db.batch([null as never]).catch((error) => error),
    await db.exec(5 as never).catch((error) => error),
  ];
  expect(errors.map(({ code }) => code)).toEqual([
    "REFUSED",
    "INVALID_ARGUMENT",
    "INVALID_ARGUMENT",
  ]);
  expect(ends.map(({ error }) => error)).toEqual(errors);
});

test("a subscriber that throws or rejects causes one warning and does not fail the calls", async () => {
  const warn = vi.spyOn(process, "emitWarning").mockReturnValue();
  onTestFinished(() => warn.mockRestore());
  onTestFinished(subscribe("balsa:call:start", () => JSON.parse("{")));
  onTestFinished(subscribe("balsa:call:end", async () => JSON.parse("{")));
  for (let count = 0; count < 2; count += 1) {
    expect(await db.prepare("SELECT n FROM t").get()).toEqual({ n: 1 });
  }
  expect(warn).toHaveBeenCalledTimes(2);
});

test("subscribe uses the Node diagnostics channel of the same name and rejects unknown names", () => {
  const unsubscribe = subscribe("balsa:retry", () => {});
  expect(channels.hasSubscribers("balsa:retry")).toBe(true);
  unsubscribe();
  expect(channels.hasSubscribers("balsa:retry")).toBe(false);
  expect(() => subscribe("balsa:call" as never, () => {})).toThrow("balsa:call:start");
});
